//! `raftline undo` beside cache databases.

use support::client::Reply;
use support::cluster::Cluster;

use super::undo_conflicts::after;
use super::{expect, run};

fn fill(cluster: &Cluster, db: u32, prefix: &str, count: u32) {
    let mut client = cluster.client(1);
    assert_eq!(client.call(&format!("SELECT {db}")).unwrap(), Reply::ok());
    for n in 0..count {
        assert_eq!(
            client
                .call(&format!("SETRANGE {prefix}:{n} 50000 x"))
                .unwrap()
                .code(),
            None
        );
    }
}

#[test]
fn jobs_return_although_the_cache_has_refilled() {
    for (jobs_db, cache_db, refilled) in [(0, 1, 40), (0, 1, 90), (1, 0, 90)] {
        let cluster = after(&format!("CONFIG SET cache-databases {cache_db} maxmemory 4mb"));
        fill(&cluster, jobs_db, "job", 20);
        fill(&cluster, cache_db, "old", 70);
        assert_eq!(cluster.call(1, "FLUSHALL"), Reply::ok());
        fill(&cluster, cache_db, "new", refilled);
        let (code, said) = run(&cluster, 1, "raftline undo last --yes");
        assert!(
            code == 1 && said.ends_with(&format!("--from-db {jobs_db} --yes")),
            "{said}"
        );
        expect(&cluster, said.lines().last().unwrap(), 0, &["restored 20 keys"]);
    }
}

#[test]
fn no_cache_is_advised_as_a_spare_database() {
    for (setting, advice) in [
        ("cache-databases \"1 2\"", "--into-db 3 "),
        (
            "cache-databases \"1 2 3 4 5 6 7 8 9 10 11 12 13 14 15\"",
            "CONFIG SET databases 17",
        ),
        ("maxmemory-policy volatile-lru", "--into-db 1 "),
    ] {
        let cluster = after(&format!(
            "CONFIG SET {setting}; XADD jobs * a 1; FLUSHALL; XADD jobs * a 2"
        ));
        expect(&cluster, "raftline undo last --yes", 1, &[advice]);
        let (_, said) = run(&cluster, 1, "raftline undo last --dry-run --into-db 1");
        assert_eq!(
            said.contains("is a cache"),
            setting.starts_with("cache"),
            "{said}"
        );
    }
}
