//! What may hold a real process up. For a disk that hangs, strace holds the thread that writes the log in its system
//! call.

use std::fs;
use std::process::{Command, Stdio};

use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::tools::skip;
use support::wait::{SOON, wait_for};
use support::workload::{Writers, meanwhile};

use crate::membership::wait_for_page;

/// The value dropped, the disk goes on.
struct HungDisk(KillOnDrop);

impl HungDisk {
    /// The node's next write to its log does not end. `None` where there is no strace, or it may not do that.
    fn of(pid: u32) -> Option<HungDisk> {
        const WRITES: &str = "pwrite64,pwritev,pwritev2,fdatasync,fsync";
        let thread = thread_named(pid, "disk");
        let strace = Command::new("strace")
            .args(["-qq", "-o", "/dev/null", "-p", &thread])
            .args(["-e", &format!("trace={WRITES}")])
            .args(["-e", &format!("inject={WRITES}:delay_enter=600s")])
            .stderr(Stdio::null())
            .spawn();
        let mut hung = HungDisk(KillOnDrop(strace.ok()?));
        wait_for("strace", SOON, || {
            let status = fs::read_to_string(format!("/proc/{pid}/task/{thread}/status")).unwrap();
            let is_held = !status.contains("TracerPid:\t0\n");
            (is_held || hung.0.0.try_wait().unwrap().is_some()).then_some(is_held)
        })
        .then_some(hung)
    }
}

fn thread_named(pid: u32, name: &str) -> String {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap());
    let is_named = |path: &std::path::Path| fs::read_to_string(path.join("comm")).unwrap().trim() == name;
    let found = threads.find(|thread| is_named(&thread.path()));
    found.unwrap().file_name().into_string().unwrap()
}

/// The others do not wait for it, and it says what is wrong; when the disk goes on it follows.
#[test]
fn trap_3_28_a_leader_whose_disk_hangs_is_replaced() {
    let cluster = Cluster::start(3);
    let leader = cluster.leader();
    let others = cluster.ids_without(leader);
    let Some(hung) = HungDisk::of(cluster.pid(leader)) else {
        skip("strace is not installed, or may not attach to a thread");
        return;
    };
    let addresses: Vec<_> = others.iter().map(|id| cluster.client_address(*id)).collect();
    let writers = Writers::new(&addresses, 2);
    meanwhile(
        2,
        |n| writers.write(n),
        || {
            wait_for("another leader", SOON, || {
                let status = cluster.status(others[0])?;
                status.leader.filter(|now| *now != leader)
            });
            writers.wait_for_more(50);
            wait_for_page(&cluster, leader, "a disk write has been pending");
            drop(hung);
            writers.wait_for_more(50);
        },
    );
    cluster.caught_up(leader);
    writers.assert_all_there(&cluster, leader);
    wait_for("the stall and the recovery in the flight recorder", SOON, || {
        let events = cluster.call(leader, "RAFT EVENTS 512").into_texts().concat();
        events.split_once("[disk_stalled]")?.1.find("[disk_recovered]")
    });
}

/// Each time that the kernel's table of descriptors had to grow, the whole node stood still for 10 to 30 ms.
#[test]
fn the_descriptor_table_is_preallocated_for_all_clients() {
    let cluster = Cluster::builder(1).set("limits", "max_connections = 400").start();
    let status = fs::read_to_string(format!("/proc/{}/status", cluster.pid(cluster.leader()))).unwrap();
    let room = status.lines().find_map(|line| line.strip_prefix("FDSize:"));
    let room: u64 = room.unwrap().trim().parse().unwrap();
    assert!(room > 400, "{room}");
}
