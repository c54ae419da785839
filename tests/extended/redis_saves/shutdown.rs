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
use super::volume::{APPEND_ONLY, Server, Volume, assert_exits};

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

const DISCARDED: &str = "discarded unsaved writes";

#[test]
fn nosave_brings_back_no_key_that_flushall_has_deleted() {
    for (flags, flush, restores, expected) in [
        (&[][..], "FLUSHALL", false, ""),
        (&[], "FLUSHALL", true, "v"),
        (&[], "FLUSHDB", false, "v"),
        (NO_RULES, "FLUSHALL", false, "v"),
    ] {
        for program in programs() {
            let volume = Volume::new(flags);
            let mut server = volume.start(&program);
            server.run("SET k v");
            server.run("SAVE");
            let backup = volume.backup();
            server.run(flush);
            shut_down(&mut server, "NOSAVE");
            if restores {
                volume.restore(&backup);
            }
            let found = volume.start(&program).value();
            assert_eq!(found, expected, "{flags:?} {flush} {restores} {program:?}");
        }
    }
}

#[test]
fn after_nosave_the_files_of_redis_are_current() {
    let other = stopped_with("other", &[]);
    for (flags, dump, expected) in [
        (&[][..], "another server's", "other"),
        (&[], "an older save", "older"),
        (&[], "the latest save", "latest"),
        (&[], "untouched", "latest"),
        (NO_RULES, "untouched", "latest"),
        (&[], "copied afterwards", "older"),
        (&[], "deleted afterwards", ""),
        (APPEND_ONLY, "another server's", "unsaved"),
    ] {
        for program in programs() {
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
                _ => {}
            }
            shut_down(&mut server, "NOSAVE");
            match dump {
                "copied afterwards" => volume.restore(&older),
                "deleted afterwards" => fs::remove_file(volume.path("dump.rdb")).unwrap(),
                _ => {}
            }
            let server = volume.start(&program);
            assert_eq!(server.value(), expected, "{dump}, {program:?}");
            let is_replaced = program == raftline() && flags.is_empty();
            assert_eq!(volume.path("raftline.replaced-1").exists(), is_replaced);
            if program == raftline() {
                server.wait_for_status(DISCARDED, is_replaced);
            }
        }
    }
}

/// A volume whose node has saved `k` as `saved`, and has run `line` before `SHUTDOWN NOSAVE`.
fn abandoned(volume: Volume, line: &str) -> Volume {
    let mut node = volume.start(&raftline());
    for line in ["ACL SETUSER app on >secret", "SET k saved", "SAVE", line] {
        node.run(line);
    }
    shut_down(&mut node, "NOSAVE");
    volume
}

#[test]
fn the_writes_that_nosave_discards_are_reported_and_can_be_brought_back() {
    let volume = abandoned(Volume::new(&[]), "APPEND k ,unsaved");
    let (own, replaced) = (volume.path("raftline"), volume.path("raftline.replaced-1"));
    // The command applies to one start only, but the problem stays.
    for expected in ["saved", "later"] {
        let mut node = volume.start(&raftline());
        assert_eq!(node.value(), expected);
        node.run("SET k later");
        node.wait_for_status("raftline.replaced-1", true);
        node.run("AUTH app secret");
    }
    let node = volume.start(&raftline());
    fs::rename(&replaced, volume.path("elsewhere")).unwrap();
    node.wait_for_status(DISCARDED, false);
    drop(node);
    fs::remove_dir_all(&own).unwrap();
    fs::rename(volume.path("elsewhere"), own).unwrap();
    assert_eq!(volume.start(&raftline()).value(), "saved,unsaved");
}

#[test]
fn nosave_undoes_a_flush_and_replaces_nothing_without_unsaved_writes() {
    for (line, is_replaced) in [("FLUSHDB", true), ("DEL absent", false)] {
        let volume = abandoned(Volume::new(&[]), line);
        for expected in ["saved", "later"] {
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), expected);
            node.run("SET k later");
        }
        assert_eq!(volume.path("raftline.replaced-1").exists(), is_replaced);
    }
}

#[test]
fn after_nosave_a_node_that_cannot_load_the_dump_exits() {
    let mut inside = Volume::new(&[]);
    let dir = inside.path("raftline.own").to_str().unwrap().to_owned();
    inside.variables.push(("RAFTLINE_NODE__DATA_DIR", dir));
    let mut member = abandoned(Volume::new(&[]), "SET k unsaved");
    member.join(1);
    for (volume, dir) in [
        (abandoned(inside, "SET k unsaved"), "raftline.own"),
        (member, "raftline"),
    ] {
        let mark = volume.path(dir).join("log/nosave.tmp");
        assert_exits(&volume, &format!("delete {}", mark.display()));
        fs::remove_file(mark).unwrap();
        assert_eq!(volume.start(&raftline()).value(), "unsaved");
    }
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
