//! Real processes that are paused, or whose wall clocks are set wrong by libfaketime.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::Cluster;
use support::membership::wait_for_page;
use support::tools::{raftline, skip};
use support::wait::let_pass;

/// The file from which a node reads the offset of its wall clock.
pub struct FakeClock(PathBuf);

impl FakeClock {
    /// Returns the clock, and a program in `directory` that runs raftline with it.
    pub fn create(directory: &Path) -> Option<(FakeClock, PathBuf)> {
        let library = format!(
            "/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1",
            std::env::consts::ARCH
        );
        if !fs::exists(&library).unwrap() {
            skip("libfaketime is not installed");
            return None;
        }
        let clock = FakeClock(directory.join("offset"));
        clock.set("+0");
        let wrapper = directory.join("faked");
        let script = format!(
            "#!/bin/sh\nexport FAKETIME_DONT_FAKE_MONOTONIC=1 FAKETIME_NO_CACHE=1 FAKETIME_TIMESTAMP_FILE={:?}\n\
             LD_PRELOAD={library} exec {:?} \"$@\"\n",
            clock.0,
            raftline()
        );
        fs::write(&wrapper, script).unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        Some((clock, wrapper))
    }

    /// Restarts node 1 under libfaketime and makes it the leader.
    fn install(cluster: &mut Cluster) -> Option<FakeClock> {
        let (clock, wrapper) = FakeClock::create(cluster.folder())?;
        wait_for_page(cluster, 1, &format!("feature level: {}", FeatureLevel::LATEST));
        cluster.terminate(1);
        cluster.restart_as(1, &wrapper);
        cluster.make_leader(1);
        Some(clock)
    }

    pub fn set(&self, offset: &str) {
        let next = self.0.with_extension("next");
        fs::write(&next, offset).unwrap();
        fs::rename(next, &self.0).unwrap();
    }
}

fn take_lock_and_token(cluster: &Cluster) {
    assert_eq!(cluster.call(1, "SET lock me NX PX 600000"), Reply::ok());
    assert_eq!(cluster.call(1, "ONCE t1 INCR n"), Reply::Integer(1));
}

fn assert_time_is_right(cluster: &Cluster) {
    assert_eq!(cluster.call(1, "SET lock you NX PX 600000"), Reply::Nothing);
    assert_eq!(cluster.call(1, "ONCE t1 INCR n"), Reply::Integer(1));
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
    assert_eq!(
        cluster.call(1, &format!("SET a 1 EXAT {}", now + 3600)),
        Reply::ok()
    );
    assert!(matches!(cluster.call(1, "TTL a"), Reply::Integer(3500..=3602)));
    assert!(matches!(cluster.call(1, "TTL lock"), Reply::Integer(300..=600)));
    let Reply::List(time) = cluster.call(1, "TIME") else {
        panic!("TIME returns a list")
    };
    assert!(matches!(&time[0], Reply::Text(seconds) if seconds.parse::<u64>().unwrap().abs_diff(now) < 100));
}

#[test]
fn a_leader_whose_clock_is_a_year_ahead_expires_nothing() {
    let mut cluster = Cluster::start(3);
    let Some(clock) = FakeClock::install(&mut cluster) else {
        return;
    };
    take_lock_and_token(&cluster);
    clock.set("+365d");
    wait_for_page(&cluster, 2, "PROBLEM: the clock of node 1 is");
    assert_time_is_right(&cluster);
    clock.set("+0");
    wait_for_page(&cluster, 2, "all is well");
}

#[test]
fn synctime_brings_back_a_single_node_that_ran_ahead() {
    let mut cluster = Cluster::start(1);
    let Some(clock) = FakeClock::install(&mut cluster) else {
        return;
    };
    take_lock_and_token(&cluster);
    clock.set("+365d");
    cluster.told(1, &["setting cluster time"]);
    cluster.whole();
    cluster.kill_9(1);
    clock.set("+0");
    cluster.restart(1);
    wait_for_page(&cluster, 1, "RAFT SYNCTIME");
    assert_eq!(cluster.call(1, "RAFT SYNCTIME"), Reply::ok());
    assert_time_is_right(&cluster);
    cluster.kill_9(1);
    cluster.restart(1);
    cluster.leader();
    assert_time_is_right(&cluster);
}

#[test]
fn a_lock_keeps_its_ttl_when_paused_followers_take_over_and_all_nodes_restart() {
    const TTL_MS: i64 = 600_000;
    let mut cluster = Cluster::start(3);
    let old = cluster.leader();
    wait_for_page(&cluster, old, &format!("feature level: {}", FeatureLevel::LATEST));
    let at_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64 + TTL_MS;
    assert_eq!(
        cluster.call(old, &format!("SET before 1 PXAT {at_ms}")),
        Reply::ok()
    );
    let followers = cluster.ids_without(old);
    followers.iter().for_each(|id| cluster.stop(*id));
    // The leader sends a report every second, so one waits in each socket after this.
    let_pass(Duration::from_millis(1300));
    cluster.stop(old);
    // That report must be stale when it is read.
    let_pass(Duration::from_millis(2000));
    followers.iter().for_each(|id| cluster.cont(*id));
    let new = cluster.leader_among(&followers);
    let locked = Instant::now();
    assert_eq!(
        cluster.call(new, &format!("SET lock A NX PX {TTL_MS}")),
        Reply::ok()
    );
    cluster.ids().into_iter().for_each(|id| cluster.kill_9(id));
    cluster.ids().into_iter().for_each(|id| cluster.restart(id));
    let leader = cluster.leader();
    let replies = ["PTTL lock", "PEXPIRETIME before"].map(|line| cluster.call(leader, line));
    let [Reply::Integer(left_ms), Reply::Integer(before_ms)] = replies else {
        panic!("{replies:?}")
    };
    let lost_ms = TTL_MS - left_ms - locked.elapsed().as_millis() as i64;
    assert!(lost_ms < 500, "the lock ends {lost_ms} ms early");
    assert!(
        before_ms - at_ms < 1900,
        "log time fell {} ms behind",
        before_ms - at_ms
    );
}
