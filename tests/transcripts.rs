//! Plays `tests/transcripts/*.txt` against real nodes, in both protocols. `support::transcript` describes the format.
//! The unit tests of `client` play the same files against a node without disk or peers.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::Path;

use support::client::Reply;
use support::cluster::Cluster;
use support::transcript;

support::isolate_environment!();

/// Every conversation is held with each node: one of the two leads, the other one follows.
#[test]
fn transcripts() {
    let cluster = Cluster::builder(2).like_the_manual().start().flushed();
    for (name, text) in conversations() {
        for id in cluster.ids() {
            assert_eq!(cluster.call(id, "FLUSHALL"), Reply::ok());
            transcript::play(&name, &text, || {
                TcpStream::connect(cluster.client_address(id)).unwrap()
            });
        }
    }
}

/// Every row of the command table is said in each dialect.
#[test]
fn every_command_is_covered_in_both_protocols() {
    let cluster = Cluster::builder(1).like_the_manual().start().flushed();
    let (mut lines, mut arrays) = (BTreeSet::new(), BTreeSet::new());
    for (_, text) in conversations() {
        for line in text.lines() {
            if let Some(request) = line.strip_prefix("> ") {
                lines.extend(request.split_whitespace().next().map(str::to_lowercase));
            }
            // `*1\r\n$4\r\nPING`: the word behind the first length.
            let parts: Vec<&str> = line
                .strip_prefix(">> ")
                .unwrap_or_default()
                .split("\\r\\n")
                .collect();
            let is_array = |part: &str| part.starts_with('*') && part[1..].parse::<u32>().is_ok();
            let arrays_here = parts
                .windows(3)
                .filter(|parts| is_array(parts[0]) && parts[1].starts_with('$'));
            arrays.extend(arrays_here.map(|parts| parts[2].to_lowercase()));
        }
    }
    let mut names = cluster.call(1, "COMMAND LIST").into_texts();
    names.retain(|name| !name.contains('|'));
    let missing = |said: &BTreeSet<String>| -> Vec<String> {
        names
            .iter()
            .filter(|name| !said.contains(*name))
            .cloned()
            .collect()
    };
    let (lines, arrays) = (missing(&lines), missing(&arrays));
    assert!(
        lines.is_empty() && arrays.is_empty(),
        "as a line {lines:?}, as an array {arrays:?}"
    );
}

/// The conversations, each with the name of its file.
fn conversations() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut all = Vec::new();
    for entry in fs::read_dir(root.join("tests/transcripts")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "txt") {
            let name = path.strip_prefix(root).unwrap().to_string_lossy().into_owned();
            all.push((name, fs::read_to_string(&path).unwrap()));
        }
    }
    assert!(!all.is_empty(), "no conversation was found");
    all
}
