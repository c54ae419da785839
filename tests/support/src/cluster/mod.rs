//! Starts, signals and observes a cluster of real `raftline serve` processes.
//!
//! Nodes are numbered from 1. Methods wait for a state with a deadline, and a failing test prints the nodes' logs.

mod builder;
mod host;
mod lease_reads;
mod memory;
mod node;
mod shards;
mod slots;

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tempfile::TempDir;

pub use self::builder::Builder;
pub use self::host::Host;
pub use self::lease_reads::LeaseReads;
pub use self::memory::Cgroup;
use self::node::{FileLimit, Node};
pub use self::shards::Shards;
use self::slots::Slot;
pub use self::slots::concurrency;
use crate::client::{Client, Reply, http_get};
use crate::process::{memory_bytes, process_stat};
use crate::proxy::Proxy;
use crate::wait::{SOON, let_pass, wait_for, wait_until};
use crate::workload::put_eventually;

/// A running cluster. Its processes are killed on drop.
pub struct Cluster {
    nodes: Vec<Node>,
    proxy: Option<Proxy>,
    host: Host,
    builder: Builder,
    folder: TempDir,
    slot: Option<Slot>,
}

/// The part of RAFT STATUS that tests look at.
#[derive(Clone, Debug, Deserialize)]
#[allow(missing_docs)] // The fields are named as in the reply.
pub struct Status {
    pub node: u64,
    pub role: String,
    pub term: u64,
    pub leader: Option<u64>,
    pub commit: u64,
    pub applied: u64,
    pub first_index: u64,
    pub last_index: u64,
    pub snapshot_index: u64,
    pub keys: u64,
    pub state_hash: String,
    pub feature_level: Option<u32>,
    #[serde(default)]
    pub problems: Vec<String>,
    #[serde(default)]
    members: Vec<Progress>,
}

/// What a leader knows to be on a member's disk.
#[derive(Clone, Debug, Deserialize)]
struct Progress {
    id: u64,
    #[serde(rename = "match")]
    match_index: Option<u64>,
}

impl Status {
    /// Whether this node is a leader that waits for member `id` to sync the entry at `index`. A node applies what the
    /// others have committed without waiting for its own disk, so a kill can take an applied entry from its log.
    fn awaits_sync(&self, id: u64, index: u64) -> bool {
        let member = self.members.iter().find(|member| member.id == id);
        member.is_some_and(|member| member.match_index.is_some_and(|synced| synced < index))
    }
}

impl Cluster {
    /// A cluster of this many nodes, numbered from 1, to be configured.
    pub fn builder(nodes: u64) -> Builder {
        Builder::new(nodes)
    }

    /// A cluster of this many nodes with the default configuration.
    pub fn start(nodes: u64) -> Cluster {
        Cluster::builder(nodes).start()
    }

    /// The IDs of all nodes.
    pub fn ids(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.id).collect()
    }

    /// The IDs of all nodes except `id`.
    pub fn ids_without(&self, id: u64) -> Vec<u64> {
        self.ids().into_iter().filter(|other| *other != id).collect()
    }

    /// The quorum size.
    pub fn majority(&self) -> usize {
        self.nodes.len() / 2 + 1
    }

    /// The client addresses, in order of node ID.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.client).collect()
    }

    /// Where clients reach node `id`.
    pub fn client_address(&self, id: u64) -> SocketAddr {
        self.node(id).client
    }

    /// Where node `id` listens for other nodes, behind any proxy.
    pub fn peer_address(&self, id: u64) -> SocketAddr {
        self.node(id).peer
    }

    /// The admin port of node `id`.
    pub fn admin_address(&self, id: u64) -> SocketAddr {
        self.node(id).admin
    }

    /// The proxy of a proxied cluster.
    pub fn proxy(&self) -> &Proxy {
        self.proxy.as_ref().expect("the cluster was built with a proxy")
    }

    /// The cluster's temporary directory, on the same disk as its data.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The data directory of node `id`.
    pub fn data_folder(&self, id: u64) -> PathBuf {
        self.node(id).config.with_extension("data")
    }

    /// The lines of node `id`'s log that contain all of `texts`.
    pub fn logged(&self, id: u64, texts: &[&str]) -> Vec<String> {
        let log = fs::read_to_string(&self.node(id).log).unwrap();
        let says = |line: &&str| texts.iter().all(|text| line.contains(text));
        log.lines().filter(says).map(String::from).collect()
    }

    /// Like [`logged`](Self::logged), but waits for a match, because logging is asynchronous.
    pub fn told(&self, id: u64, texts: &[&str]) -> Vec<String> {
        wait_for("a line of the log", SOON, || {
            Some(self.logged(id, texts)).filter(|lines| !lines.is_empty())
        })
    }

    /// The number of lines that [`logged`](Self::logged) returns.
    pub fn log_lines(&self, id: u64, texts: &[&str]) -> usize {
        self.logged(id, texts).len()
    }

    /// See [`corrected_ms`]. It is 0 unless the machine is so busy that reports take over 100 ms.
    pub fn corrected_ms(&self) -> i64 {
        let lines: Vec<_> = self
            .ids()
            .into_iter()
            .flat_map(|id| self.logged(id, &[]))
            .collect();
        corrected_ms(lines.iter().map(String::as_str))
    }

    /// What enforces the memory cap of node `id`, if the kernel can.
    pub fn cgroup(&self, id: u64) -> Option<&Cgroup> {
        self.node(id).cgroup()
    }

    /// A new connection to node `id`.
    pub fn client(&self, id: u64) -> Client {
        wait_for("a client connection", SOON, || {
            Client::connect(self.node(id).client, SOON).ok()
        })
    }

    /// One request to node `id` on a connection of its own.
    pub fn call(&self, id: u64, line: &str) -> Reply {
        self.client(id)
            .call(line)
            .unwrap_or_else(|error| panic!("node {id}, {line}: {error}"))
    }

    /// RAFT STATUS of node `id`, or `None` if it does not reply.
    pub fn status(&self, id: u64) -> Option<Status> {
        let node = self.node(id);
        if node.process.is_none() || node.stopped {
            return None;
        }
        node.assert_runs();
        if self.builder.has_client_tls() {
            let response = http_get(node.admin, "/status", "HTTP/1.1").ok()?;
            return serde_json::from_str(response.split_once("\r\n\r\n")?.1).ok();
        }
        let mut client = self.log_in(id, Duration::from_secs(2)).ok()?;
        match client.call("RAFT STATUS").ok()? {
            Reply::Text(json) => Some(serde_json::from_str(&json).unwrap_or_else(|e| panic!("{e}: {json}"))),
            _ => None,
        }
    }

    /// Waits until node `id` replies to RAFT STATUS.
    pub fn answering(&self, id: u64) -> Status {
        wait_for("what a node says of itself", SOON, || self.status(id))
    }

    /// Waits for a leader that a majority follows.
    pub fn leader(&self) -> u64 {
        self.leader_among(&self.ids())
    }

    /// Like [`leader`](Self::leader), but polls only these nodes.
    pub fn leader_among(&self, ids: &[u64]) -> u64 {
        wait_for("a leader that a majority follows", SOON + SOON, || {
            let leader = self.agreed_leader(ids);
            if leader.is_none() {
                // Each poll connects to every node, and an election can take seconds.
                let_pass(Duration::from_millis(20));
            }
            leader
        })
    }

    fn agreed_leader(&self, ids: &[u64]) -> Option<u64> {
        let statuses: Vec<Status> = ids.iter().filter_map(|id| self.status(*id)).collect();
        let leaders = statuses.iter().filter(|status| status.role == "leader");
        let leader = leaders.max_by_key(|status| status.term)?;
        let follows = |status: &&Status| status.leader == Some(leader.node) && status.term == leader.term;
        (statuses.iter().filter(follows).count() >= self.majority()).then_some(leader.node)
    }

    /// Deletes every key through each node in turn, and so waits until all nodes accept writes.
    pub fn flushed(self) -> Cluster {
        for id in self.ids() {
            let mut client = wait_until("a client connection", SOON, || self.log_in(id, SOON));
            put_eventually(&mut client, "FLUSHALL");
        }
        self
    }

    /// Waits until every node has applied the entry that raises the cluster to this feature level.
    pub fn await_level(&self, level: u32) {
        for id in self.ids() {
            wait_until("a feature level", SOON, || {
                match self.answering(id).feature_level {
                    Some(reached) if reached == level => Ok(()),
                    other => Err(other),
                }
            });
        }
    }

    /// Transfers leadership to node `id`.
    pub fn make_leader(&self, id: u64) {
        wait_until("a leadership transfer", SOON, || match self.leader() {
            leader if leader == id => Ok(()),
            leader => Err(self.call(leader, &format!("RAFT TRANSFER {id}"))),
        });
    }

    /// A node that does not lead at the moment.
    pub fn follower(&self) -> u64 {
        let leader = self.leader();
        self.ids_without(leader)[0]
    }

    /// Waits until node `id` has applied and synced all that was committed when this was called.
    pub fn caught_up(&self, id: u64) {
        let leader = self.leader();
        let commit = wait_for("the leader's commit index", SOON, || self.status(leader)).commit;
        wait_for("a node that has caught up", SOON, || {
            self.status(id).filter(|s| s.applied >= commit)
        });
        wait_for("a node that has synced its log", SOON, || {
            self.status(leader).filter(|s| !s.awaits_sync(id, commit))
        });
    }

    /// Waits until every node runs and all have applied and synced the same log; panics if they then differ.
    pub fn whole(&self) -> Status {
        let statuses = wait_until("all nodes at the same index", SOON + SOON, || {
            let statuses: Vec<Status> = self
                .nodes
                .iter()
                .filter_map(|node| self.status(node.id))
                .collect();
            let same = |s: &Status| {
                (s.term, s.applied, s.last_index) == (statuses[0].term, statuses[0].applied, s.applied)
                    && s.leader.is_some()
                    && !statuses
                        .iter()
                        .any(|leader| leader.awaits_sync(s.node, s.applied))
            };
            let well = statuses.len() == self.nodes.len() && statuses.iter().all(same);
            if well { Ok(statuses) } else { Err(statuses) }
        });
        for status in &statuses {
            assert_eq!(
                status.state_hash, statuses[0].state_hash,
                "the states differ: {statuses:?}"
            );
        }
        statuses[0].clone()
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill_9(&mut self, id: u64) {
        self.signal(id, Signal::KILL);
        self.exit_status(id);
    }

    /// Sends SIGKILL. [`Cluster::ended`] waits for the exit, which a paused disk delays.
    pub fn begin_to_kill(&self, id: u64) {
        self.signal(id, Signal::KILL);
    }

    /// Sends SIGTERM, and returns the exit status and the time until the exit.
    pub fn terminate(&mut self, id: u64) -> (ExitStatus, Duration) {
        let start = Instant::now();
        self.signal(id, Signal::TERM);
        (self.exit_status(id), start.elapsed())
    }

    /// Sends SIGTERM. [`Cluster::ended`] waits for the exit.
    pub fn begin_to_terminate(&self, id: u64) {
        self.signal(id, Signal::TERM);
    }

    /// Sends SIGSTOP and waits until the process has stopped.
    pub fn stop(&mut self, id: u64) {
        self.signal(id, Signal::STOP);
        let pid = self.pid(id);
        wait_for("a stopped process", SOON, || {
            (process_stat(pid)?.first()? == "T").then_some(())
        });
        self.node_mut(id).stopped = true;
    }

    /// SIGCONT.
    pub fn cont(&mut self, id: u64) {
        self.signal(id, Signal::CONT);
        self.node_mut(id).stopped = false;
    }

    /// Starts a node that has ended, on the data it left.
    pub fn restart(&mut self, id: u64) {
        let files = self.builder.files;
        self.node_mut(id).spawn(files);
    }

    /// Starts a node that has ended from another binary, which later restarts use too.
    pub fn restart_as(&mut self, id: u64, program: &Path) {
        self.node_mut(id).program = program.into();
        self.restart(id);
    }

    /// Starts a node that has ended with a hard limit on open files.
    pub fn restart_with_file_limit(&mut self, id: u64, files: u64) {
        self.node_mut(id).spawn(Some(FileLimit::Hard(files)));
    }

    /// Changes the configuration of node `id`, which its next start reads.
    pub fn reconfigure(&self, id: u64, from: &str, to: &str) {
        let path = &self.node(id).config;
        let config = fs::read_to_string(path).unwrap();
        assert!(config.contains(from), "{config}");
        fs::write(path, config.replace(from, to)).unwrap();
    }

    /// Sends SIGHUP and waits until the node has reloaded its configuration.
    pub fn reload(&self, id: u64) {
        let before = self.log_lines(id, &["reloaded"]);
        self.signal(id, Signal::HUP);
        wait_for("a configuration that was read again", SOON, || {
            (self.log_lines(id, &["reloaded"]) > before).then_some(())
        });
    }

    /// Waits until node `id` has ended by itself.
    pub fn ended(&mut self, id: u64) -> ExitStatus {
        self.exit_status(id)
    }

    /// The response of node `id` to `GET /readyz`.
    pub fn readyz(&self, id: u64) -> String {
        self.http(id, "/readyz")
    }

    /// The response of node `id`'s admin port to a GET request.
    pub fn http(&self, id: u64, path: &str) -> String {
        http_get(self.node(id).admin, path, "HTTP/1.1").unwrap()
    }

    /// Starts another node, which waits to be added or joins automatically, and returns its ID.
    pub fn join(&mut self) -> u64 {
        let id = self.nodes.len() as u64 + 1;
        let mut node = Node::new(id, &self.host, self.folder.path(), self.builder.memory_cap);
        fs::write(
            &node.config,
            self.builder.config(&node, &self.builder.later_members),
        )
        .unwrap();
        node.spawn(self.builder.files);
        self.nodes.push(node);
        self.answering(id);
        id
    }

    /// Deletes the data directory of a node that has exited.
    pub fn wipe(&mut self, id: u64) {
        assert!(self.node(id).process.is_none(), "node {id} runs");
        fs::remove_dir_all(self.node(id).config.with_extension("data")).unwrap();
    }

    /// The command that adds node `id`.
    pub fn add_command(&self, id: u64) -> String {
        let node = self.node(id);
        format!("RAFT ADD {id} {} {}", node.peer, node.client)
    }

    /// The IDs of the voters, according to node `id`.
    pub fn voters(&self, id: u64) -> Vec<u64> {
        let Reply::List(members) = self.call(id, "RAFT MEMBERS") else {
            panic!("a list")
        };
        let voter = |member: &Reply| match member {
            Reply::List(fields) => match fields.as_slice() {
                [Reply::Integer(id), Reply::Text(role), ..] if role != "learner" => Some(*id as u64),
                _ => None,
            },
            _ => panic!("a list of lists"),
        };
        members.iter().filter_map(voter).collect()
    }

    /// STATUS of node `id`, as one text.
    pub fn page(&self, id: u64) -> String {
        let Reply::List(lines) = self.call(id, "STATUS") else {
            // The node is still loading its data.
            return String::new();
        };
        let line = |reply: &Reply| match reply {
            Reply::Text(line) => format!("{line}\n"),
            other => panic!("{other:?}"),
        };
        lines.iter().map(line).collect()
    }

    /// The process of node `id`.
    pub fn pid(&self, id: u64) -> u32 {
        self.node(id).process.as_ref().expect("the node runs").id()
    }

    /// Panics unless every node that was started and not ended by the test still runs.
    pub fn assert_all_run(&self) {
        self.nodes.iter().for_each(Node::assert_runs);
    }

    /// Panics if the kernel has killed a node, or if the peak of a running one has reached its memory cap. Returns the
    /// highest of those peaks.
    pub fn assert_within_memory_cap(&self) -> u64 {
        let mut highest = 0;
        self.assert_all_run();
        for node in &self.nodes {
            if let (Some(process), Some(cap)) = (&node.process, &node.cap) {
                let peak = memory_bytes(process.id(), "VmHWM:");
                assert!(peak < cap.bytes, "node {} reached {} MiB", node.id, peak >> 20);
                highest = highest.max(peak);
            }
        }
        highest
    }

    fn log_in(&self, id: u64, timeout: Duration) -> io::Result<Client> {
        let mut client = Client::connect(self.node(id).client, timeout)?;
        if let Some(login) = &self.builder.login {
            client.call(login)?;
        }
        Ok(client)
    }

    fn signal(&self, id: u64, signal: Signal) {
        let process = self.node(id).process.as_ref().expect("the node runs");
        kill_process(Pid::from_child(process), signal).unwrap();
    }

    fn exit_status(&mut self, id: u64) -> ExitStatus {
        let mut process = self.node_mut(id).process.take().expect("the node runs");
        let status = wait_for("the end of a process", SOON, || process.try_wait().unwrap());
        self.node_mut(id).stopped = false;
        status
    }

    fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    fn node_mut(&mut self, id: u64) -> &mut Node {
        &mut self.nodes[id as usize - 1]
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut process) = node.process.take() {
                let _ = process.kill();
                let _ = process.wait();
            }
        }
        if thread::panicking() {
            for node in &self.nodes {
                let log = fs::read_to_string(&node.log).unwrap_or_default();
                let lines: Vec<&str> = log.lines().collect();
                let last = &lines[lines.len().saturating_sub(80)..];
                println!("--- node {}, the end of its log:\n{}", node.id, last.join("\n"));
            }
        }
    }
}

/// By how much the leaders have set cluster time forward, and with it all absolute expiry times, according to a log.
pub fn corrected_ms<'a>(log: impl Iterator<Item = &'a str>) -> i64 {
    let amount = |line: &str| {
        line.split_once("by_ms=")?
            .1
            .split(' ')
            .next()?
            .parse::<i64>()
            .ok()
    };
    log.filter(|line| line.contains("setting cluster time"))
        .map(|line| amount(line).expect(line).max(0))
        .sum()
}

/// A test for three nodes and one for five of a function that takes the number of nodes.
#[macro_export]
macro_rules! with_three_and_five_nodes {
    ($($name:ident),* $(,)?) => {
        mod three_nodes { $(#[test] fn $name() { super::$name(3) })* }
        mod five_nodes { $(#[test] #[ignore = "slow"] fn $name() { super::$name(5) })* }
    };
}
