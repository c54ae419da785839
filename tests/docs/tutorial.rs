//! Follows the tutorial from start to end, on a cluster from `raftline dev`.
//!
//! A `console` block that runs `raftline dev` is the first terminal, and a `text` block is what that terminal prints
//! later. All other blocks are the second terminal.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::{env, fs, process};

use rustix::process::{Pid, Signal, kill_process};
use support::process::KillOnDrop;
use support::tools::skip;
use support::wait::{SOON, wait_for, wait_until};
use tempfile::NamedTempFile;

use crate::page::blocks;
use crate::programs::{Shell, matches};

pub const PAGE: &str = "docs/tutorial.md";

/// `raftline dev` gives each node this many ports.
const PORTS_PER_NODE: u16 = 10;

/// A running `raftline dev`. Its nodes exit when it does.
struct Dev {
    process: KillOnDrop,
    output: NamedTempFile,
    /// The number of lines of the output that have been compared.
    seen: usize,
}

impl Dev {
    fn start(shell: &Shell, command: &str, base_port: u16) -> Dev {
        let output = NamedTempFile::new().unwrap();
        let script = format!("exec {} --base-port {base_port}", shell.here(command));
        let process = KillOnDrop(shell.spawn(&script, output.reopen().unwrap()));
        Dev {
            process,
            output,
            seen: 0,
        }
    }

    /// Waits until it has printed these lines, in this order. Other lines may come between them.
    fn wait_for_lines(&mut self, shell: &Shell, lines: &[String]) {
        for expected in lines.iter().filter(|line| *line != "…") {
            let expected = shell.here(expected);
            self.seen += wait_until(&expected, SOON, || {
                let output = fs::read_to_string(&self.output).unwrap();
                let mut unseen = output.lines().skip(self.seen);
                let found = unseen.position(|line| matches(&expected, line));
                found.map(|index| index + 1).ok_or(output)
            });
        }
    }

    /// Presses Ctrl-C.
    fn stop(mut self) {
        kill_process(Pid::from_child(&self.process.0), Signal::INT).unwrap();
        wait_for("raftline dev to exit", SOON, || {
            self.process.0.try_wait().unwrap()
        });
    }
}

/// The first of enough free ports for three nodes. No other test uses this range on 127.0.0.1.
fn free_base_port() -> u16 {
    let len = 3 * PORTS_PER_NODE;
    let bases: Vec<u16> = (12_000..13_900).step_by(len.into()).collect();
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    // Concurrent runs start their search at different ports.
    let candidates = bases.iter().cycle().skip(process::id() as usize % bases.len());
    let mut candidates = candidates.take(bases.len()).copied();
    candidates
        .find(|&base| (base..base + len).all(is_free))
        .expect("no free ports")
}

#[test]
fn the_tutorial_works() {
    let Some(libraries) = env::var_os("RAFTLINE_COMPAT") else {
        return skip("RAFTLINE_COMPAT does not name a directory that .ci/run has filled");
    };
    let base_port = free_base_port();
    // The proxy takes the last port, which no node uses.
    let offsets = [0, PORTS_PER_NODE, 2 * PORTS_PER_NODE, 3 * PORTS_PER_NODE - 1].into_iter();
    let nodes = offsets.map(|offset| SocketAddr::from((Ipv4Addr::LOCALHOST, base_port + offset)));
    let shell = Shell::new(nodes.collect(), "demo/node-1/data".into())
        .with_programs(Path::new(&libraries).join("venv/bin"));
    let mut dev: Option<Dev> = None;
    for block in blocks(PAGE) {
        let (first, output) = block.lines.split_first().unwrap();
        match block.kind.as_str() {
            "console" if first.starts_with("$ raftline dev") => {
                if let Some(earlier) = dev.take() {
                    earlier.stop();
                }
                dev.insert(Dev::start(&shell, &first[2..], base_port))
                    .wait_for_lines(&shell, output);
            }
            "text" => dev.as_mut().unwrap().wait_for_lines(&shell, &block.lines),
            "console" => shell.play(&block),
            "python" => shell.keep(&block),
            // These install raftline and redis-py, which the test already has.
            "sh" => assert!(first.contains(" install "), "{} is not run", block.place()),
            kind => panic!("{}: unknown kind of code block '{kind}'", block.place()),
        }
    }
    dev.expect("the tutorial starts no cluster").stop();
}
