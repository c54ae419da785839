//! Changes for all shards while one of them is down.

use support::client::Reply;
use support::resp::{self, Connection};

use super::{await_reply, run, single_nodes};
use crate::backup::tool;

const LOAD: &str = r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() return 7 end)""##;

#[test]
fn a_change_is_applied_and_names_the_shard_that_missed_it() {
    let mut shards = single_nodes(3);
    for shard in shards.iter() {
        run(&mut shard.client(1), "ACL SETUSER app on >secret");
    }
    shards[2].kill_9(1);
    for shard in &shards[..2] {
        await_reply(shard, 1, "STATUS", "is unreachable");
        for (change, query, effect) in [
            ("ACL DELUSER app", "AUTH app secret", "WRONGPASS"),
            ("acl setuser other on", "ACL USERS", "other"),
            (LOAD, "FCALL f 0", "Integer(7)"),
            ("FUNCTION DELETE l", "FCALL f 0", "not found"),
            (LOAD, "FCALL f 0", "Integer(7)"),
            ("FUNCTION FLUSH", "FCALL f 0", "not found"),
            ("SCRIPT FLUSH", "SCRIPT LOAD return", "Text"),
            ("CONFIG SET databases 77", "CONFIG GET databases", "77"),
            ("CONFIG SET timeout 777", "CONFIG GET timeout", "777"),
        ] {
            let reply = shard.call(1, change);
            assert_eq!(reply.code(), Some("UNKNOWNRESULT"), "{change}: {reply:?}");
            assert!(
                format!("{reply:?}").contains("applied the change, but the shard with slots 10922-16383")
            );
            await_reply(shard, 1, query, effect);
        }
        assert_eq!(shard.call(1, "FUNCTION DELETE l").code(), Some("ERR"));
    }
    shards[2].restart(1);
    for shard in shards.iter() {
        await_reply(shard, 1, "CLUSTER INFO", "cluster_slots_ok:16384");
        run(&mut shard.client(1), "ACL DELUSER app");
    }
}

#[test]
fn slots_without_an_owner_count_as_down_and_do_not_keep_a_change_from_the_other_shards() {
    let shards = single_nodes(3);
    for shard in shards.iter() {
        run(&mut shard.client(1), "ACL SETUSER app on >secret");
    }
    run(&mut shards[2].client(1), "RAFT FENCE 10922-16383");
    await_reply(&shards[0], 1, "FLUSHALL", "covers slots 10922-16383");
    let address = shards[0].client_address(1).to_string();
    let (code, said) = tool(&["cli", "--addr", &address, "--all-shards", "ACL", "DELUSER", "app"]);
    assert!(code == Some(1) && said.contains("slots 10922-16383"), "{said}");
    for shard in &shards[..2] {
        assert_eq!(shard.call(1, "ACL GETUSER app"), Reply::Nothing);
    }
    assert_eq!(shards[0].call(1, "ACL DELUSER app").code(), Some("UNKNOWNRESULT"));
}

#[test]
fn only_the_handshake_of_a_tool_suppresses_the_error() {
    let mut shards = single_nodes(2);
    shards[1].kill_9(1);
    await_reply(&shards[0], 1, "SCRIPT FLUSH", "is down");
    let address = shards[0].client_address(1);
    let (code, said) = tool(&[
        "cli",
        "--addr",
        &address.to_string(),
        "--one-shard",
        "SCRIPT",
        "FLUSH",
    ]);
    assert_eq!(code, Some(0), "{said}");

    // A library can begin like this.
    let mut library = Connection::tcp(address).unwrap();
    let [.., reply] = [
        "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n",
        "*1\r\n$7\r\nCOMMAND\r\n",
        "*2\r\n$6\r\nSCRIPT\r\n$5\r\nFLUSH\r\n",
    ]
    .map(|request| {
        library.send(request.as_bytes()).unwrap();
        library.receive().unwrap()
    });
    assert!(
        matches!(&reply, resp::Reply::Line(b'-', text) if text.starts_with(b"UNKNOWNRESULT")),
        "{reply:?}"
    );
}
