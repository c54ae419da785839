//! `SHUTDOWN`. Each table also runs on Redis 7.4. In every row, 0.1.5 and 0.1.6 reply with an error and keep running.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

use support::client::{Client, Reply};
use support::datasets::Product;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::reloads::stopped_with;
use super::unread::export;
use super::volume::{APPEND_ONLY, Server, Volume};

const NO_RULES: &[&str] = &["--save", ""];

fn programs() -> impl Iterator<Item = PathBuf> {
    [raftline()].into_iter().chain(Product::Redis7.program())
}

#[track_caller]
fn shut_down(server: &mut Server, options: &str) {
    server.client.call(&format!("SHUTDOWN {options}")).unwrap_err();
    assert!(server.wait().success(), "{}", server.log());
}

#[track_caller]
fn assert_rejected(server: &mut Server, options: &str, reason: &str) {
    let reply = format!(
        "{:?}",
        server.client.call(&format!("SHUTDOWN {options}")).unwrap()
    );
    assert!(reply.contains(reason), "{options}: {reply}");
}

#[test]
fn the_options_and_the_directives_decide_what_is_saved() {
    for (flags, options, has_dump, value) in [
        (&[][..], "", true, "v"),
        (&[], "now force\r\nSET k late", true, "v"),
        (&[], "NOSAVE", false, ""),
        (NO_RULES, "", false, ""),
        (NO_RULES, "SAVE SAVE", true, "v"),
        (APPEND_ONLY, "NOSAVE", false, "v"),
    ] {
        for program in programs() {
            let volume = Volume::new(flags);
            let mut server = volume.start(&program);
            server.run("SET k v");
            shut_down(&mut server, options);
            assert_eq!(volume.path("dump.rdb").exists(), has_dump, "{flags:?} {options}");
            assert_eq!(
                volume.backup().start(&program).value(),
                value,
                "{flags:?} {options}"
            );
        }
    }
}

#[test]
fn an_error_stops_nothing() {
    for program in programs() {
        let volume = Volume::new(&[]);
        let mut server = volume.start(&program);
        fs::create_dir(volume.path("dump.rdb")).unwrap();
        for (options, reason) in [
            ("ABORT", "No shutdown in progress."),
            ("ABORT NOW", "syntax error"),
            ("SAVE NOSAVE", "syntax error"),
            ("NOSAVE x", "syntax error"),
            ("", "Errors trying to SHUTDOWN. Check logs."),
        ] {
            assert_rejected(&mut server, options, reason);
        }
        server.run("MULTI");
        assert_rejected(&mut server, "NOSAVE", "not allowed inside a transaction");
        for line in [
            "DISCARD",
            "ACL SETUSER app on >secret ~* +@all -@admin",
            "AUTH app secret",
        ] {
            server.run(line);
        }
        assert_rejected(&mut server, "NOSAVE", "NOPERM");
        server.run("SET k v");
        server.client = Client::connect(server.address, SOON).unwrap();
        shut_down(&mut server, "FORCE");
    }
}

#[test]
fn nosave_prefers_only_a_dump_that_was_put_there_before() {
    let other = stopped_with("other", &[]);
    for (flags, dump, in_redis, expected) in [
        (&[][..], "another server's", Some("other"), "other"),
        (&[], "an older save", Some("older"), "older"),
        (NO_RULES, "the latest save", Some("latest"), "latest"),
        (&[], "untouched", Some("latest"), "unsaved"),
        (&[], "copied afterwards", Some("older"), "unsaved"),
        (&[], "an export", None, "unsaved"),
        (APPEND_ONLY, "another server's", Some("unsaved"), "unsaved"),
    ] {
        for (program, expected) in programs().zip([expected].into_iter().chain(in_redis)) {
            let volume = Volume::new(flags);
            let mut server = volume.start(&program);
            let [older, latest] = ["older", "latest"].map(|value| {
                server.run(&format!("SET k {value}"));
                server.run("SAVE");
                volume.backup()
            });
            server.run("SET k unsaved");
            match dump {
                "another server's" => volume.copy_from(&other, "dump.rdb"),
                "an older save" => volume.restore(&older),
                "the latest save" => fs::rename(latest.path("dump.rdb"), volume.path("dump.rdb")).unwrap(),
                "an export" => export(&server, &volume, &["--prefix", "none"]),
                _ => {}
            }
            shut_down(&mut server, "NOSAVE");
            if dump == "copied afterwards" {
                volume.restore(&older);
            }
            assert_eq!(volume.start(&program).value(), expected, "{dump}, {program:?}");
            let is_replaced = program == raftline() && expected != "unsaved";
            assert_eq!(volume.path("raftline.replaced-1").exists(), is_replaced);
        }
    }
}

#[test]
fn nosave_beside_a_dump_in_the_data_directory_leaves_a_node_that_starts() {
    let mut volume = Volume::new(&[]);
    let dir = volume.path("").to_str().unwrap().to_owned();
    volume.variables.push(("RAFTLINE_NODE__DATA_DIR", dir));
    let mut node = volume.start(&raftline());
    node.run("SET k saved");
    node.run("SAVE");
    let backup = volume.backup();
    node.run("SET k unsaved");
    volume.restore(&backup);
    shut_down(&mut node, "NOSAVE");
    assert_eq!(volume.start(&raftline()).value(), "unsaved");
}

#[test]
fn when_the_client_returns_the_dump_has_every_acknowledged_write() {
    let volume = Volume::new(&[]);
    let mut node = volume.start(&raftline());
    node.run("SET k 0");
    let mut cli = Command::new(raftline());
    let url = format!("redis://{}", node.address);
    let mut cli = cli
        .arg0("redis-cli")
        .args(["-e", "-u", &url, "shutdown"])
        .spawn()
        .unwrap();
    let mut count = 0;
    while cli.try_wait().unwrap().is_none()
        && let Ok(Reply::Integer(next)) = node.client.call("INCR k")
    {
        count = next;
    }
    assert!(cli.wait().unwrap().success());
    assert!(node.log().contains("saved Redis's files"));
    assert!(volume.backup().start(&raftline()).value().parse::<i64>().unwrap() >= count);
}

#[test]
fn a_member_rejects_it_and_says_at_a_stop_that_its_files_may_be_behind() {
    let mut volumes = [Volume::new(&[]), Volume::new(&[])];
    let [first, second] = [1, 2].map(|id| volumes[id - 1].join(id));
    // Only the membership shows that the first node has peers.
    volumes[0].variables.retain(|(name, _)| !name.ends_with("JOIN"));
    let (mut leader, joining) = (volumes[0].start(&raftline()), volumes[1].spawn(&raftline()));
    leader.run(&first);
    wait_for("the second member", SOON, || {
        (leader.client.call(&second).unwrap() == Reply::ok()).then_some(())
    });
    let mut learner = volumes[1].connect(joining).unwrap();
    for node in [&mut learner, &mut leader] {
        for options in ["", "NOSAVE FORCE", "ABORT", "x"] {
            assert_rejected(node, options, "clients cannot stop a node");
        }
        node.stop();
        node.wait_for_log("saved Redis's files, but they may be behind");
    }
}
