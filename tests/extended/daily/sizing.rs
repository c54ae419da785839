//! What `raftline import` says about the size of its input.

use std::fs::{self, File};

use support::cluster::Cluster;

use super::{expect, run};

/// The size in MiB that follows `before`.
fn mebibytes(report: &str, before: &str) -> f64 {
    let mut words = report.split_once(before).expect(report).1.split([' ', ',']);
    let number: f64 = words.next().unwrap().parse().unwrap();
    match words.next() {
        Some("MiB") => number,
        Some("GiB") => number * 1024.0,
        _ => panic!("{report}"),
    }
}

#[test]
fn a_dry_run_prints_the_memory_the_container_and_the_disk() {
    const KEYS: usize = 4000;
    let cluster = Cluster::start(1);
    let dry_run = |kind: &str, value: &str, keys: usize| {
        let line = |n| format!("{{\"key\":\"{n}\",\"type\":\"{kind}\",\"value\":{value}}}\n");
        fs::write(
            cluster.folder().join("input"),
            String::from_iter((0..keys).map(line)),
        )
        .unwrap();
        let (code, report) = run(&cluster, 1, "raftline import --dry-run input");
        assert_eq!(code, 0, "{report}");
        ["needs about ", "a container of ", ", and "].map(|before| mebibytes(&report, before))
    };
    let [empty, ..] = dry_run("string", "\"\"", 0);
    let numbers = format!(
        "{:?}",
        Vec::from_iter((0..20).map(|n| (1_000_000 + n).to_string()))
    );
    // A key takes about 100 bytes, and a packed integer of this size 4.
    for (kind, value, bytes) in [
        ("string", "\"1\"".to_owned(), 100.0),
        ("set", numbers, 200.0),
        ("string", format!("\"{}\"", "x".repeat(1000)), 1120.0),
    ] {
        let [memory, container, disk] = dry_run(kind, &value, KEYS);
        let ratio = (memory - empty) * 1_048_576.0 / KEYS as f64 / bytes;
        assert!((0.85..1.15).contains(&ratio), "{kind} of {bytes} bytes: {ratio}");
        assert!((1.5..1.6).contains(&(container / memory)), "{container}");
        assert!((3072.0..3100.0).contains(&disk), "{disk}");
    }

    // Keys that the cluster has already need as much.
    let before = dry_run("string", "\"1\"", KEYS);
    expect(&cluster, "raftline import input", 0, &["imported 4,000 keys"]);
    assert_eq!(
        dry_run("string", "\"1\"", KEYS).map(f64::to_bits),
        before.map(f64::to_bits)
    );
}

#[test]
fn an_overlong_line_is_rejected_without_holding_it() {
    let cluster = Cluster::start(1);
    let long = " ".repeat(5 << 20);
    let lines = format!("{{\"key\":\"a\",{long}\"value\":\"1\"}}\n{{\"key\":\"b\",\"value\":\"2\"}}\n");
    let path = cluster.folder().join("input");
    fs::write(&path, lines).unwrap();
    expect(&cluster, "raftline import input", 0, &["imported 2 keys"]);

    File::options()
        .write(true)
        .open(path)
        .unwrap()
        .set_len(600 << 20)
        .unwrap();
    let limited = "ulimit -d 262144; raftline import input";
    expect(&cluster, limited, 1, &["line 3 is longer than"]);
}

#[test]
fn the_query_of_a_url_is_named_as_the_fault() {
    let cluster = Cluster::start(1);
    let import = "raftline import \"redis://$RAFTLINE_ADDR/0?ssl_cert_reqs=none\"";
    expect(&cluster, import, 2, &["cannot have a query"]);
}
