//! Servers that share a directory, and differ in the names of their files.

use std::fs;

use support::tools::raftline;

use super::reloads::stopped_with;
use super::volume::{APPEND_ONLY, assert_exits};

#[test]
fn a_server_never_serves_the_keys_of_one_with_other_files() {
    let other_log: &[&str] = &["--appendonly", "yes", "--appendfilename", "b.aof"];
    for (first, second, directive) in [
        (
            &["--dbfilename", "a.rdb"][..],
            &["--dbfilename", "b.rdb"][..],
            "dbfilename",
        ),
        (&[], &["--dbfilename", "b.rdb", "--save", ""], "dbfilename"),
        (APPEND_ONLY, &["--dbfilename", "b.rdb"], "dbfilename"),
        (&[], other_log, "appendfilename"),
        (other_log, &[], "appendfilename"),
        (APPEND_ONLY, other_log, "appendfilename"),
        (
            APPEND_ONLY,
            &["--appendonly", "yes", "--appenddirname", "b"],
            "appenddirname",
        ),
    ] {
        let mut volume = stopped_with("first", first);
        volume.flags = second;
        assert_exits(&volume, &format!("a server whose {directive} is"));
        volume.flags = first;
        assert_eq!(volume.start(&raftline()).value(), "first");
        volume.flags = second;
        fs::remove_file(volume.path("raftline/redis-names")).unwrap();
        assert_eq!(volume.start(&raftline()).value(), "first");
    }
}

#[test]
fn a_name_that_does_not_select_the_data_may_change() {
    for (first, second) in [
        (APPEND_ONLY, &["--appendonly", "yes", "--dbfilename", "b.rdb"][..]),
        (&[], &["--appendfilename", "b.aof"]),
    ] {
        let mut volume = stopped_with("first", first);
        volume.flags = second;
        assert_eq!(volume.start(&raftline()).value(), "first");
    }
}
