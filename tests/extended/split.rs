//! The split of a shard by hand, with a fence, a backup and restores.

mod command;
mod operator;

use support::client::Reply;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};

use crate::backup::tool;

const KEYS: usize = 200;

/// The numbers that a shard replies with for `command`, in which `#` is each key; `None` for `MOVED`.
fn numbers(shard: &Cluster, command: &str) -> Vec<Option<i64>> {
    let mut client = shard.client(shard.leader());
    let number = |key: usize| {
        wait_until("an owner", SOON, || {
            match client.call(&command.replace('#', &key.to_string())).unwrap() {
                Reply::Integer(number) => Ok(Some(number)),
                reply if reply.code() == Some("MOVED") => Ok(None),
                reply => Err(reply),
            }
        })
    };
    (0..KEYS).map(number).collect()
}

/// Requires exactly one shard to serve each key.
fn from_owners(shards: &[Cluster], command: &str) -> Vec<i64> {
    let all: Vec<_> = shards.iter().map(|shard| numbers(shard, command)).collect();
    let served = |key: usize| all.iter().filter_map(|numbers| numbers[key]).collect::<Vec<_>>();
    (0..KEYS)
        .map(served)
        .inspect(|all| assert_eq!(all.len(), 1, "{command}"))
        .flatten()
        .collect()
}

#[test]
#[ignore = "slow"]
fn a_split_keeps_every_key_once_with_rising_fencing_tokens() {
    let mut shards = Cluster::builder(1).steady().start_shards(2);
    assert_eq!(from_owners(&shards, "ONCE t# INCR #"), [1; KEYS]);
    let tokens = from_owners(&shards, "REV #");
    let (address, folder) = (
        shards[1].client_address(1).to_string(),
        shards[1].folder().to_owned(),
    );
    let path = |name: &str| folder.join(name).display().to_string();
    let succeed = |arguments: &[&str]| {
        let (code, said) = tool(arguments);
        assert_eq!(code, Some(0), "{said}");
    };
    succeed(&["backup", "--addr", &address, "--slots=8192-16383", &path("early")]);
    let grant = |shard: &Cluster| match shard.call(1, "LEASE GRANT 600000 KEY a") {
        Reply::Integer(id) => id,
        other => panic!("{other:?}"),
    };
    let lease = grant(&shards[1]);
    let mut waiter = shards[1].client(1);
    waiter.send("BLPOP a 0").unwrap();
    succeed(&["cli", "--addr", &address, "RAFT", "FENCE", "8192-16383"]);
    assert_eq!(waiter.receive().unwrap().code(), Some("CLUSTERDOWN"));
    assert!(shards[1].http(1, "/readyz").contains(" 200 "));
    succeed(&[
        "backup",
        "--addr",
        &address,
        "--slots=8192-16383",
        &path("fenced"),
    ]);
    for (file, option, error) in [
        ("early", "--slots=8192-9000", "RAFT FENCE 8192-16383"),
        ("fenced", "--slots=0-9000", "only slots 8192-16383"),
        ("fenced", "--generation=1", "--slots"),
    ] {
        let (code, said) = tool(&["restore", &path(file), option, "--data-dir", &path("unused")]);
        assert!(code == Some(1) && said.contains(error), "{said}");
    }
    let (code, said) = tool(&[
        "restore",
        &path("early"),
        "--slots=8192-9000",
        "--unfenced",
        "--data-dir",
        &path("lost"),
    ]);
    assert!(
        code == Some(0) && said.contains("no other serves slots 8192-9000"),
        "{said}"
    );
    let await_problem = |old: &Cluster, is_expected| {
        wait_until("the fenced shard's view of its parts", SOON, || {
            let status = format!("{:?}", old.call(1, "STATUS"));
            (status.contains("was not restored") == is_expected)
                .then_some(())
                .ok_or(status)
        });
    };
    for slots in ["8192-12000", "12001-16383"] {
        let index = shards.add(slots);
        await_problem(&shards[1], true);
        let part = &mut shards[index];
        part.kill_9(1);
        part.wipe(1);
        succeed(&[
            "restore",
            &path("fenced"),
            "--slots",
            slots,
            "--data-dir",
            part.data_folder(1).to_str().unwrap(),
        ]);
        part.restart(1);
        await_problem(&shards[1], false);
    }
    assert_eq!(from_owners(&shards, "ONCE t# INCR #"), [1; KEYS]);
    assert_eq!(from_owners(&shards, "INCR #"), [2; KEYS]);
    assert!(
        from_owners(&shards, "REV #")
            .iter()
            .zip(tokens)
            .all(|(new, old)| *new > old)
    );
    let sizes = [0, 2, 3].map(|index| shards[index].answering(1).keys);
    assert_eq!(sizes.iter().sum::<u64>(), KEYS as u64);
    assert!(grant(&shards[3]) > lease);
    assert_eq!(
        shards[3].call(1, &format!("LEASE KEEPALIVE {lease}")),
        Reply::Integer(600_000)
    );
    wait_until("the end of the split", SOON, || {
        match tool(&["status", "--addr", &address]) {
            (Some(0), said) if said.contains("can be stopped") => Ok(()),
            other => Err(other),
        }
    });
    let (code, said) = tool(&["export", "--addr", &address, &path("old.rdb")]);
    assert!(code == Some(0) && said.contains("current shards"), "{said}");
    succeed(&[
        "export",
        "--stale",
        "--slots=8192-16383",
        "--addr",
        &address,
        &path("old.rdb"),
    ]);
}
