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

#[test]
fn last_skips_caches_and_asks_which_other_deletion_is_meant() {
    for is_cache in [true, false] {
        let databases = if is_cache { "1" } else { "2" };
        let cluster = after(&format!(
            "CONFIG SET cache-databases {databases}; RPUSH jobs a; SET b 1; FLUSHDB"
        ));
        expect(
            &cluster,
            "raftline cli --db 1 SET role old; raftline cli --db 1 FLUSHDB",
            0,
            &[],
        );
        let list = run(&cluster, 1, "raftline undo").1;
        assert!(
            list.contains("DATABASE") && list.contains("1 (cache)") == is_cache,
            "{list}"
        );
        let warning = if is_cache {
            "FLUSHDB of 2 keys"
        } else {
            "FLUSHDB of 1 key"
        };
        expect(&cluster, "raftline cli STATUS", 0, &[warning]);
        if !is_cache {
            for options in ["--yes", "--dry-run", "--yes --from-db 0"] {
                let texts = ["nothing was restored", "replace it with an ID"];
                expect(&cluster, &format!("raftline undo last {options}"), 1, &texts);
            }
        }
        let id = if is_cache {
            "last"
        } else {
            "$(raftline undo | awk 'NR == 2 { print $1 }')"
        };
        expect(
            &cluster,
            &format!("raftline undo {id} --yes"),
            0,
            &["restored 2 keys"],
        );
        assert_eq!(run(&cluster, 1, "raftline cli --db 1 DBSIZE").1, "0");
        // A deletion that has been undone is no candidate.
        expect(&cluster, "raftline undo last --yes", 0, &[]);
        assert_eq!(run(&cluster, 1, "raftline cli --db 1 DBSIZE").1 == "0", is_cache);
    }
    let cluster = after("CONFIG SET cache-databases 0; SET page old; FLUSHDB");
    expect(&cluster, "raftline undo last --yes", 1, &["cache databases"]);
    assert!(!run(&cluster, 1, "raftline status").1.contains("bulk deletion"));
}
