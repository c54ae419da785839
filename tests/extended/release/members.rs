//! Opens the data of three members that were killed together, which is stored in `tests/releases/VERSION/members/`.
//!
//! | Node | Its log ends with |
//! | --- | --- |
//! | 1 | A write that it appended as the leader, and that no other node has |
//! | 2 | The last committed entry. From level 4, that offers a job to a client of node 3. |
//! | 3 | An earlier entry |
//!
//! The logs name their members, so the nodes of each release always run at the same addresses. The directory is
//! recorded like the other [`stored`](super::stored) data.

use std::fs;
use std::path::Path;

use raftline::kv::FeatureLevel;
use serde_json::{Map, Value, json};
use support::client::Reply;
use support::cluster::{Builder, Cluster};
use support::files::copy;
use support::snapshots::small_log;
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::state::is_shifted;
use super::stored::directory_of;
use super::{Release, State, assert_reads_as, inspect};
use crate::blocking::block;

fn builder(release: &Release) -> Builder {
    small_log(3).on_fixed_host(release.level.0 as u8)
}

pub fn check(release: &Release) {
    let stored = directory_of(release).join("members");
    if !stored.exists() {
        record(release, &stored);
        panic!(
            "recorded {}: commit it, and run this test again",
            stored.display()
        );
    }
    let expected: Value = serde_json::from_slice(&fs::read(stored.join("expected.json")).unwrap()).unwrap();
    let mut cluster = builder(release).start();
    for (absent, [a, b]) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        for id in cluster.ids() {
            cluster.kill_9(id);
            cluster.wipe(id);
            copy(&stored.join(id.to_string()), &cluster.data_folder(id));
            assert_reads_as(&cluster.data_folder(id), &expected[id.to_string()]);
        }
        // Without a majority, a node leaves its data as its old release can read it.
        cluster.restart(absent);
        cluster.answering(absent);
        assert!(cluster.terminate(absent).0.success());
        assert_reads_as(&cluster.data_folder(absent), &expected[absent.to_string()]);

        cluster.restart(a);
        cluster.restart(b);
        let leader = cluster.leader();
        // The first request waits for the new level. This one needs level 3.
        assert_eq!(cluster.call(a, "SWAPDB 0 0"), Reply::ok());
        assert_eq!(
            cluster.answering(leader).feature_level,
            Some(FeatureLevel::FLOOR.0)
        );
        let uncommitted = if leader == 1 {
            Reply::text("1")
        } else {
            Reply::Nothing
        };
        assert_serves(&cluster, a, release, &expected["replies"], &uncommitted);

        cluster.restart(absent);
        cluster.await_level(FeatureLevel::LATEST.0);
        cluster.whole();
        assert_serves(&cluster, absent, release, &expected["replies"], &uncommitted);
    }
}

fn assert_serves(cluster: &Cluster, id: u64, release: &Release, replies: &Value, uncommitted: &Reply) {
    for (line, expected) in replies.as_object().unwrap() {
        let (reply, expected) = (
            format!("{:?}", cluster.call(id, line)),
            expected.as_str().unwrap(),
        );
        let [times, expected_times] = [reply.as_str(), expected].map(integers);
        if !(line.contains("EXPIRETIME") && is_shifted(&times, &expected_times, cluster.corrected_ms())) {
            assert_eq!(reply, expected, "{line}");
        }
    }
    assert_eq!(&cluster.call(id, "GET uncommitted"), uncommitted);
    assert_eq!(cluster.call(id, "GET committed"), Reply::text("1"));
    if release.level >= FeatureLevel::V4 {
        wait_until("the offered job", SOON, || {
            let jobs = cluster.call(id, "LRANGE jobs 0 -1").into_texts();
            (jobs == ["1", "2", "3"]).then_some(()).ok_or(jobs)
        });
    }
}

/// The integers in the debug text of a reply.
fn integers(text: &str) -> Reply {
    let numbers = text.split(['(', ')']).filter_map(|part| part.parse().ok());
    Reply::List(numbers.map(Reply::Integer).collect())
}

fn record(release: &Release, into: &Path) {
    let old = release.binary().expect("recording needs the released binary");
    let mut cluster = builder(release).steady().alone().program(&old).start();
    cluster.whole();
    cluster.make_leader(1);
    let state = State::write(&cluster, "members");
    let _waiter = block(&cluster, 3, "BLPOP jobs 0");
    let mut client = cluster.client(1);
    put(&mut client, "SET waiter logged");
    let before = cluster.whole().last_index;

    cluster.stop(3);
    put(&mut client, "SET committed 1");
    assert_eq!(client.call("RPUSH jobs 1 2 3").unwrap(), Reply::Integer(3));
    cluster.stop(2);
    let committed = cluster.answering(1).commit;
    assert_eq!(committed, before + 2, "an entry has ended the offer");
    client.send("SET uncommitted 1").unwrap();
    wait_until("the write on the leader's disk", SOON, || {
        let status = cluster.answering(1);
        let segments = fs::read_dir(cluster.data_folder(1).join("log")).unwrap();
        let mut contents = segments.filter_map(|file| fs::read(file.unwrap().path()).ok());
        let is_written = contents.any(|bytes| bytes.windows(11).any(|text| text == b"uncommitted"));
        is_written.then_some(()).ok_or(Box::new(status))
    });

    let replies = state.lasting.into_iter();
    let replies: Map<String, Value> = replies
        .map(|(line, reply)| (line, format!("{reply:?}").into()))
        .collect();
    let mut expected = json!({ "replies": replies });
    fs::create_dir_all(into).unwrap();
    for id in cluster.ids() {
        cluster.kill_9(id);
        copy(&cluster.data_folder(id), &into.join(id.to_string()));
        expected[id.to_string()] = inspect(&old, &cluster.data_folder(id));
    }
    fs::write(into.join("expected.json"), format!("{expected:#}\n")).unwrap();
}
