//! Checks the manual: runs its examples, follows its links, and compares its reference tables with the code.
//!
//! Each page's examples run in order against a node of their own.
//!
//! | Code block | How it is tested |
//! | --- | --- |
//! | `transcript` | Played on a new connection, in the format of `tests/transcripts` |
//! | `transcript with users` | The same, on a node configured with the page's `[[auth.users]]` |
//! | `console` with only `$ nc …` or `$ telnet …` | Typed into that program |
//! | other `console` | Run by bash and compared with the output shown; `…` matches anything |
//! | `bash` | Saved as a script, under the name that starts its second line |
//! | `toml` starting with `[node]` | Parsed as a complete configuration |
//! | `sh`, `text`, other `toml` | Not run |
//!
//! Port 7238 is replaced by the test node's port. A reply of the form `:47xx` stands for a number chosen by the node.
//!
//! Examples that need a missing program are skipped, unless `RAFTLINE_REQUIRE_CLIENTS` is set.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "docs/links.rs"]
mod links;
#[path = "common/nodes.rs"]
mod nodes;
#[path = "docs/page.rs"]
mod page;
#[path = "docs/programs.rs"]
mod programs;
#[path = "docs/reference.rs"]
mod reference;
#[path = "transcripts/runner.rs"]
mod runner;
#[path = "common/waiting.rs"]
mod waiting;

use std::cell::LazyCell;
use std::net::TcpStream;

use nodes::Cluster;
use page::{Block, blocks, pages};
use programs::Shell;
use raftline::config::Config;

#[test]
fn examples_work() {
    let played: usize = pages().iter().map(|page| play(&blocks(page))).sum();
    assert!(played > 0, "no examples found");
}

/// Runs the examples of one page and returns their number.
fn play(blocks: &[Block]) -> usize {
    let cluster = LazyCell::new(|| Cluster::start(1));
    let with_users = LazyCell::new(|| {
        let users = blocks.iter().find(|block| block.lines[0] == "[[auth.users]]");
        let users = users.expect("the page defines no users");
        Cluster::start_with(1, &users.lines.join("\n"), "AUTH ops root")
    });
    let shell = LazyCell::new(|| Shell::new(cluster.clients[0]));
    let mut played = 0;
    for block in blocks {
        match block.kind.as_str() {
            "transcript" => play_transcript(block, &cluster),
            "transcript with users" => play_transcript(block, &with_users),
            "console" => shell.play(block),
            "bash" => shell.keep(block),
            "toml" if block.lines[0] == "[node]" => {
                Config::parse(&block.place(), &block.lines.join("\n"), []).unwrap();
            }
            "sh" | "text" | "toml" => continue,
            kind => panic!("{}: unknown kind of code block '{kind}'", block.place()),
        }
        played += 1;
    }
    played
}

fn play_transcript(block: &Block, cluster: &Cluster) {
    let connect = || TcpStream::connect(cluster.clients[0]).unwrap();
    runner::play(&block.page, &block.conversation(), connect);
}
