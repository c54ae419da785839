//! Client programs that run at the same time, and the lines that they print.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant};

use support::process::KillOnDrop;

/// The name of the test clusters, and so their Sentinel service name.
pub const SERVICE: &str = "test";
/// The time between two rounds of an activity.
pub const PAUSE: Duration = Duration::from_millis(100);

/// The name of a program, a line that it printed, and when.
type Line = (String, String, Instant);

/// The programs are killed on drop.
pub struct Fleet {
    processes: Vec<(String, KillOnDrop)>,
    sender: Sender<Line>,
    lines: Receiver<Line>,
}

impl Fleet {
    pub fn new() -> Fleet {
        let (sender, lines) = mpsc::channel();
        Fleet {
            processes: Vec::new(),
            sender,
            lines,
        }
    }

    /// Starts a program with these addresses in `NODES`.
    pub fn spawn(&mut self, name: &str, command: &mut Command, nodes: &[SocketAddr]) {
        let nodes: Vec<String> = nodes.iter().map(ToString::to_string).collect();
        command.env("NODES", nodes.join(",")).env("SERVICE", SERVICE);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        self.processes.push((name.to_owned(), KillOnDrop(child)));
        let (name, sender) = (name.to_owned(), self.sender.clone());
        thread::spawn(move || {
            let mut lines = output.lines().map_while(Result::ok);
            lines.try_for_each(|line| sender.send((name.clone(), line, Instant::now())))
        });
    }

    /// Kills the programs with this name, and ignores what they have printed.
    pub fn remove(&mut self, name: &str) {
        self.processes.retain(|(other, _)| other != name);
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.processes.iter().map(|(name, _)| name)
    }

    /// The lines since the last call. Panics if a program has failed, or has exited before the end of its input.
    pub fn lines(&mut self) -> Vec<Line> {
        for (name, KillOnDrop(child)) in &mut self.processes {
            if let Some(status) = child.try_wait().unwrap() {
                assert!(
                    status.success() && child.stdin.is_none(),
                    "{name} exited: {status}"
                );
            }
        }
        let is_kept = |(name, ..): &Line| self.names().any(|other| other == name);
        self.lines.try_iter().filter(is_kept).collect()
    }

    pub fn close_inputs(&mut self) {
        for (_, process) in &mut self.processes {
            drop(process.0.stdin.take());
        }
    }
}

/// Prints a row for each client, with the seconds of each of its activities.
pub fn print_times(fault: &str, times: impl Iterator<Item = ((String, String), Duration)>) {
    let mut rows: BTreeMap<String, String> = BTreeMap::new();
    for ((client, activity), time) in times {
        let cell = format!("  {activity} {:4.1}", time.as_secs_f64());
        rows.entry(client).or_default().push_str(&cell);
    }
    for (client, cells) in rows {
        println!("{fault}: {client:20}{cells}");
    }
}
