//! The processes of a `dev` cluster.

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::Ipv4Addr;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{env, fmt, process};

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;

use super::control::{Action, Control};
use super::directory::Directory;
use crate::base::slot::SlotRange;
use crate::cmd::say;
use crate::cmd::shell::shell_word;
use crate::node::Faults;
use crate::storage::is_in_use;

/// Where one node listens.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub id: u16,
    /// The host of the client and admin ports. The peer port is on 127.0.0.1.
    pub bind: Ipv4Addr,
    pub client: u16,
    pub peer: u16,
    pub admin: u16,
    pub slots: Option<SlotRange>,
}

impl Plan {
    /// The text that names the node's shard after a noun, if there are shards.
    pub(super) fn of_shard(&self) -> String {
        self.slots
            .map_or(String::new(), |slots| format!(" of shard {slots}"))
    }
}

/// The nodes of each shard, or all nodes if there are no shards.
pub(super) fn shards(plans: &[Plan]) -> impl Iterator<Item = &[Plan]> {
    plans.chunk_by(|a, b| a.slots == b.slots)
}

/// All nodes that were started. Those still running are killed on drop.
pub(super) struct Nodes {
    program: PathBuf,
    nodes: Vec<Node>,
    faults: Faults,
}

struct Node {
    plan: Plan,
    pid: u32,
    /// `None` once it has ended.
    process: Option<Child>,
    is_paused: bool,
    config: PathBuf,
    log: PathBuf,
}

/// What `dev` has done to a node.
#[derive(Debug, Serialize)]
pub(super) struct Condition {
    pub id: u64,
    running: bool,
    pub paused: bool,
    isolated: bool,
    delayed: bool,
    slowed: bool,
}

/// How a node exited, with a description for the user.
pub(super) struct Death {
    pub plan: Plan,
    status: ExitStatus,
    text: String,
}

impl Nodes {
    /// Starts one process for each plan.
    pub(super) fn start(plans: &[Plan], directory: &Directory) -> anyhow::Result<Nodes> {
        let program = env::current_exe().context("cannot locate the raftline executable")?;
        let mut nodes = Nodes {
            program,
            nodes: Vec::new(),
            faults: Faults::default(),
        };
        for plan in plans {
            let (config, log) = (directory.config(plan.id), directory.log(plan.id));
            let process = spawn(&nodes.program, &config, &log)
                .with_context(|| format!("cannot start node {}", plan.id))?;
            nodes.nodes.push(Node {
                plan: *plan,
                pid: process.id(),
                process: Some(process),
                is_paused: false,
                config,
                log,
            });
        }
        Ok(nodes)
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        let condition = |node: &Node| {
            let (id, running) = (node.plan.id.into(), node.process.is_some());
            Condition {
                id,
                running,
                paused: running && node.is_paused,
                isolated: self.faults.isolated.contains(&id),
                delayed: self.faults.delayed.contains(&id),
                slowed: self.faults.slowed.contains(&id),
            }
        };
        self.nodes.iter().map(condition).collect()
    }

    pub(super) fn control(&mut self, control: Control) -> anyhow::Result<()> {
        let id = u64::from(control.node);
        let node = self.nodes.iter_mut().find(|node| node.plan.id == control.node);
        let node = node.with_context(|| format!("there is no node {id}"))?;
        let plan = node.plan;
        match control.action {
            Action::Kill if node.is_stopped() => {}
            Action::Kill => node.signal(Signal::KILL)?,
            Action::Pause => node.signal(Signal::STOP)?,
            Action::Resume => node.signal(Signal::CONT)?,
            Action::Restart => node.restart(&self.program)?,
            Action::Isolate => self.faults.isolated.extend([id]),
            Action::Delay => self.faults.delayed.extend([id]),
            Action::Heal => {
                self.faults.isolated.remove(&id);
                self.faults.delayed.remove(&id);
            }
            Action::SlowDown => self.set_slow_motion(&plan, true),
            Action::SpeedUp => self.set_slow_motion(&plan, false),
        }
        let line = serde_json::to_string(&self.faults)? + "\n";
        let awake = self.nodes.iter().filter(|node| !node.is_paused);
        for mut pipe in awake.filter_map(|node| node.process.as_ref()?.stdin.as_ref()) {
            // The node may have just exited, which `reap` reports.
            pipe.write_all(line.as_bytes()).ok();
        }
        Ok(())
    }

    /// It outlasts the page and slows every client, so the terminal reports it too.
    fn set_slow_motion(&mut self, plan: &Plan, is_on: bool) {
        for node in self.nodes.iter().filter(|node| node.plan.slots == plan.slots) {
            match is_on {
                true => self.faults.slowed.insert(node.plan.id.into()),
                false => self.faults.slowed.remove(&node.plan.id.into()),
            };
        }
        let state = if is_on { "on" } else { "off" };
        say(format_args!(
            "the console{} turned slow motion {state}",
            plan.of_shard()
        ));
    }

    /// The number of running nodes.
    pub(super) fn alive(&self) -> usize {
        self.nodes.iter().filter(|node| node.process.is_some()).count()
    }

    /// Collects the nodes that have ended.
    pub(super) fn reap(&mut self) -> Vec<Death> {
        let mut deaths = Vec::new();
        for node in &mut self.nodes {
            let Some(process) = &mut node.process else {
                continue;
            };
            if let Ok(Some(status)) = process.try_wait() {
                node.process = None;
                let text = node.describe_exit(status, &self.program);
                deaths.push(Death {
                    plan: node.plan,
                    status,
                    text,
                });
            }
        }
        deaths
    }

    /// Says whether the remaining nodes of this node's cluster form a majority.
    pub(super) fn availability(&self, plan: &Plan) -> String {
        let members = self.nodes.iter().filter(|node| node.plan.slots == plan.slots);
        let (all, alive) = (
            members.clone().count(),
            members.filter(|node| node.process.is_some()).count(),
        );
        let verdict = match alive * 2 > all {
            true => "a majority: reads and writes continue",
            false => "no majority: reads and writes fail until more nodes are started",
        };
        format!("{alive} of {all} nodes{} are running, {verdict}", plan.of_shard())
    }

    /// A shell command that writes and reads a key. It ends with QUIT, because some netcat variants do not half-close
    /// the connection at the end of their input. The key is in the first of up to 18 shards.
    pub(super) fn line_to_paste(&self) -> String {
        let port = self.nodes.first().map_or(0, |node| node.plan.client);
        format!("printf 'SET hello world\\nGET hello\\nQUIT\\n' | nc 127.0.0.1 {port}")
    }

    /// Asks every node to stop.
    pub(super) fn terminate(&mut self) {
        self.signal(Signal::TERM);
        self.signal(Signal::CONT);
    }

    /// Kills every running node, and returns their IDs.
    pub(super) fn kill(&mut self) -> Vec<u16> {
        self.signal(Signal::KILL);
        let mut killed = Vec::new();
        for node in &mut self.nodes {
            if let Some(mut process) = node.process.take() {
                process.wait().ok();
                killed.push(node.plan.id);
            }
        }
        killed
    }

    fn signal(&mut self, signal: Signal) {
        for node in &mut self.nodes {
            node.signal(signal).ok();
        }
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        self.kill();
    }
}

impl fmt::Display for Nodes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for node in &self.nodes {
            let Plan {
                id,
                client,
                peer,
                admin,
                ..
            } = node.plan;
            let slots = node
                .plan
                .slots
                .map_or(String::new(), |slots| format!("   slots {slots}"));
            writeln!(
                f,
                "  node {id}{slots}   clients 127.0.0.1:{client}   peers 127.0.0.1:{peer}   \
                 page http://127.0.0.1:{admin}/   pid {}   log {}",
                node.pid,
                node.log.display()
            )?;
        }
        Ok(())
    }
}

impl Node {
    /// Whether it runs neither under `dev` nor separately.
    fn is_stopped(&self) -> bool {
        self.process.is_none() && !is_in_use(&self.config.with_file_name("data"))
    }

    fn signal(&mut self, signal: Signal) -> anyhow::Result<()> {
        let process = self.process.as_ref();
        let process =
            process.with_context(|| format!("node {} is not running under raftline dev", self.plan.id))?;
        // It has not been waited for, so its pid cannot have been reused.
        kill_process(Pid::from_child(process), signal)?;
        self.is_paused = signal == Signal::STOP;
        Ok(())
    }

    fn restart(&mut self, program: &Path) -> anyhow::Result<()> {
        let id = self.plan.id;
        if let Some(mut process) = self.process.take() {
            process.kill()?;
            process.wait()?;
        }
        ensure!(
            self.is_stopped(),
            "node {id} was started separately; stop it first"
        );
        let process = spawn(program, &self.config, &self.log)?;
        (self.pid, self.is_paused) = (process.id(), false);
        self.process = Some(process);
        say(format_args!("node {id} (pid {}) restarted", self.pid));
        Ok(())
    }

    fn describe_exit(&self, status: ExitStatus, program: &Path) -> String {
        let mut text = format!("node {} (pid {}) ended: {status}", self.plan.id, self.pid);
        if status.signal().is_none() {
            for line in last_lines(&self.log, 3) {
                text.push_str(&format!("\n    {line}"));
            }
        }
        text.push_str(&format!(
            "\n  to start it again: {} serve --config {}",
            shell_word(program.display()),
            shell_word(self.config.display())
        ));
        text
    }
}

impl Death {
    /// Whether the node exited with a non-zero code, as opposed to a signal.
    pub(super) fn is_failure(&self) -> bool {
        self.status.code().is_some_and(|code| code != 0)
    }
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn spawn(program: &Path, config: &Path, log: &Path) -> anyhow::Result<Child> {
    let log = OpenOptions::new()
        .create(true)
        .append(true)
        .open(log)
        .with_context(|| log.display().to_string())?;
    let mut command = Command::new(program);
    command
        .args(["dev-node", "--config"])
        .arg(config)
        .args(["--exit-with-parent", &process::id().to_string()])
        .stdin(Stdio::piped())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0);
    // Variables that are meant for this process only, or that would give all nodes the same identity.
    let is_ours = |name: &str| {
        ["NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"].contains(&name)
            || [
                "RAFTLINE_NODE__",
                "RAFTLINE_LISTEN__",
                "RAFTLINE_CLUSTER__",
                "RAFTLINE_SHARD__",
            ]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };
    for (name, _) in env::vars_os() {
        if name.to_str().is_some_and(is_ours) {
            command.env_remove(name);
        }
    }
    Ok(command.spawn()?)
}

fn last_lines(file: &Path, count: usize) -> Vec<String> {
    let bytes = fs::read(file).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let mut lines: Vec<_> = text.lines().rev().take(count).map(String::from).collect();
    lines.reverse();
    lines
}
