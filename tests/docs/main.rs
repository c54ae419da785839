//! Checks the manual: runs its examples, follows its links, and compares its reference tables with the code.
//!
//! Each page's examples run in order against a node of their own. The tutorial starts its own cluster (`tutorial`).
//!
//! | Code block | How it is tested |
//! | --- | --- |
//! | `transcript` | Played on a new connection, in the format of `tests/transcripts` |
//! | `transcript with users` | The same, on a node configured with the page's `[[auth.users]]` |
//! | `console` with only `$ nc …` or `$ telnet …` | Typed into that program |
//! | other `console` | Run by bash beside a copy of `examples/*.sh`; in the output shown, `…` matches anything |
//! | `toml` starting with `[node]` | Parsed as a complete configuration |
//! | `python`, `js`, `rust`, `ruby`, `php`, `go` | Run by `tests/extended/init/manual.rs`, or checked by `recipes` |
//! | The settings for Java, go-redis and rueidis | Run by `libraries`, and checked by `recipes` |
//! | `sh`, `text`, `yaml`, other `toml` | Not run here |
//!
//! Port 7238 and `/var/lib/raftline` are replaced by the test node's port and data directory. A reply of the form
//! `:47xx` stands for a number chosen by the node.
//!
//! Examples that need a missing program are skipped, unless `RAFTLINE_REQUIRE_TOOLS` is set.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod generated;
mod libraries;
mod links;
mod page;
mod programs;
mod recipes;
mod reference;
mod tutorial;

use std::cell::LazyCell;
use std::net::TcpStream;

use raftline::unstable::config::Config;
use support::cluster::Cluster;
use support::transcript;

use page::{Block, blocks, pages};
use programs::Shell;

support::isolate_environment!();

#[test]
fn examples_work() {
    let pages = pages().into_iter().filter(|page| page != tutorial::PAGE);
    let played: usize = pages.map(|page| play(&blocks(&page))).sum();
    assert!(played > 0, "no examples found");
}

/// Runs the examples of one page and returns their number.
fn play(blocks: &[Block]) -> usize {
    let cluster = LazyCell::new(|| Cluster::builder(1).like_the_manual().start().flushed());
    let with_users = LazyCell::new(|| {
        let users = blocks.iter().find(|block| block.lines[0] == "[[auth.users]]");
        let users = users.expect("the page defines no users");
        Cluster::builder(1)
            .like_the_manual()
            .users(&users.lines.join("\n"), "AUTH ops root")
            .start()
            .flushed()
    });
    let shell = LazyCell::new(|| Shell::new(vec![cluster.client_address(1)], cluster.data_folder(1)));
    let mut played = 0;
    for block in blocks {
        match block.kind.as_str() {
            "transcript" => play_transcript(block, &cluster),
            "transcript with users" => play_transcript(block, &with_users),
            "console" => shell.play(block),
            "toml" if block.lines[0] == "[node]" => {
                Config::parse(&block.place(), &block.lines.join("\n"), []).unwrap();
            }
            "python" | "js" | "rust" | "ruby" | "php" | "go" | "java" | "properties" => continue,
            "sh" | "text" | "toml" | "yaml" => continue,
            kind => panic!("{}: unknown kind of code block '{kind}'", block.place()),
        }
        played += 1;
    }
    played
}

fn play_transcript(block: &Block, cluster: &Cluster) {
    let connect = || TcpStream::connect(cluster.client_address(1)).unwrap();
    transcript::play(&block.page, &block.conversation(), connect);
}
