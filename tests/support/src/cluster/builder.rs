//! Configures and starts a cluster.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::node::{FileLimit, Node};
use super::slots::Slot;
use super::{Cluster, Host};
use crate::process::raise_file_limit;
use crate::proxy::Proxy;
use crate::tools::raftline;

/// The configuration of a cluster that has not started yet.
#[derive(Clone)]
pub struct Builder {
    pub(super) nodes: u64,
    proxied: bool,
    pub(super) alone: bool,
    documented: bool,
    auto_join: bool,
    fixed_host: Option<u8>,
    /// The `cluster.members` of nodes that are started later; empty for `cluster.join`.
    pub(super) later_members: String,
    users: String,
    pub(super) login: Option<String>,
    pub(super) files: Option<FileLimit>,
    pub(super) memory_cap: Option<u64>,
    program: PathBuf,
    settings: BTreeMap<&'static str, Vec<String>>,
}

impl Builder {
    pub(super) fn new(nodes: u64) -> Builder {
        Builder {
            nodes,
            proxied: false,
            alone: false,
            documented: false,
            auto_join: false,
            fixed_host: None,
            later_members: String::new(),
            users: String::new(),
            login: None,
            files: None,
            memory_cap: None,
            program: raftline(),
            settings: BTreeMap::new(),
        }
    }

    /// Sets a key of the configuration: `("raft", "heartbeat_interval = \"1s\"")`.
    pub fn set(mut self, section: &'static str, line: &str) -> Builder {
        self.settings.entry(section).or_default().push(line.into());
        self
    }

    /// Sets `redis.mode`.
    pub fn in_mode(self, mode: &str) -> Builder {
        self.set("redis", &format!("mode = {mode:?}"))
    }

    /// Matches the manual's examples: a cluster named `prod` on 127.0.0.1, with the default segment size.
    pub fn like_the_manual(mut self) -> Builder {
        self.documented = true;
        self
    }

    /// Adds `[[auth.users]]` tables. The launcher sends the `login` command before it polls a node.
    pub fn users(mut self, tables: &str, login: &str) -> Builder {
        self.users = tables.into();
        self.login = Some(login.into());
        self
    }

    /// Gives all nodes, including later ones, `cluster.auto_join`, a secret and the same initial members.
    pub fn auto_join(mut self) -> Builder {
        self.auto_join = true;
        self.set("cluster", "auto_join = true\nsecret_file = \"secret\"")
    }

    /// Gives the nodes the same addresses in every run. Each test needs a number of its own.
    pub fn on_fixed_host(mut self, number: u8) -> Builder {
        self.fixed_host = Some(number);
        self
    }

    /// Puts a [`Proxy`] between the nodes.
    pub fn proxied(mut self) -> Builder {
        self.proxied = true;
        self
    }

    /// For tests that are sensitive to load: no other test of this process uses a cluster at the same time.
    pub fn alone(mut self) -> Builder {
        self.alone = true;
        self
    }

    /// Lengthens the election timeout, so that a brief stall of the machine does not depose the leader.
    pub fn steady(self) -> Builder {
        self.set("raft", "election_timeout = \"3s\"")
    }

    /// Starts the nodes with this soft limit on open files.
    pub fn soft_file_limit(mut self, files: u64) -> Builder {
        self.files = Some(FileLimit::Soft(files));
        self
    }

    /// Runs each node as in a container with this much memory. Where no cgroup can be created, a note says so, and only
    /// [`Cluster::assert_within_memory_cap`] detects an excess.
    pub fn memory_cap(mut self, bytes: u64) -> Builder {
        self.memory_cap = Some(bytes);
        self
    }

    /// Starts the first nodes from another binary.
    pub fn program(mut self, program: &Path) -> Builder {
        self.program = program.into();
        self
    }

    /// Starts all nodes and waits for a leader that a majority follows.
    pub fn start(self) -> Cluster {
        // Nodes are idle until their first election, so other tests run meanwhile.
        let (mut slot, mut cluster) = Slot::shared_after(|| {
            let host = match self.fixed_host {
                Some(number) => Host::fixed(number),
                None if self.documented => Host::localhost(),
                None => Host::reserve(),
            };
            let cluster = self.launch(host);
            cluster.leader();
            cluster
        });
        if cluster.builder.alone {
            drop(slot);
            slot = Slot::exclusive();
        }
        cluster.slot = Some(slot);
        cluster.leader();
        cluster
    }

    /// Starts all nodes without waiting for them.
    pub(super) fn launch(mut self, host: Host) -> Cluster {
        if self.proxied {
            // Several proxies together can exceed the usual soft limit of 1024.
            raise_file_limit();
        }
        let folder = TempDir::with_prefix("raftline-test-").unwrap();
        let mut nodes: Vec<Node> = (1..=self.nodes)
            .map(|id| Node::new(id, &host, folder.path(), self.memory_cap))
            .collect();
        let routes: Vec<_> = nodes
            .iter()
            .map(|node| (node.id, host.address(node.id * 4), node.peer))
            .collect();
        let proxy = self.proxied.then(|| Proxy::start(&routes));
        let mut members = String::new();
        for (node, (_, proxy_address, _)) in nodes.iter().zip(&routes) {
            let peer = if self.proxied { proxy_address } else { &node.peer };
            writeln!(
                members,
                "  {{ id = {}, peer = \"{peer}\", client = \"{}\" }},",
                node.id, node.client
            )
            .unwrap();
        }
        if self.auto_join {
            fs::write(folder.path().join("secret"), "the secret of a test cluster").unwrap();
            self.later_members.clone_from(&members);
        }
        for node in &mut nodes {
            fs::write(&node.config, self.config(node, &members)).unwrap();
            node.program.clone_from(&self.program);
            node.spawn(self.files);
        }
        Cluster {
            nodes,
            proxy,
            host,
            builder: self,
            folder,
            slot: None,
        }
    }

    pub(super) fn has_client_tls(&self) -> bool {
        let mut lines = self.settings.get("tls").into_iter().flatten();
        lines.any(|line| line.starts_with("client"))
    }

    pub(super) fn config(&self, node: &Node, members: &str) -> String {
        let mut sections = self.settings.clone();
        let mut add = |section, lines: &[String]| {
            sections.entry(section).or_default().extend_from_slice(lines);
        };
        let data = node.config.with_extension("data");
        add(
            "node",
            &[
                format!("id = {}", node.id),
                format!("data_dir = {:?}", data.display().to_string()),
            ],
        );
        add(
            "listen",
            &[
                format!("client = \"{}\"", node.client),
                format!("peer = \"{}\"", node.peer),
                format!("admin = \"{}\"", node.admin),
            ],
        );
        let members = match members.is_empty() {
            true => "join = true".into(),
            false => format!("members = [\n{members}]"),
        };
        let name = if self.documented { "prod" } else { "test" };
        add("cluster", &[format!("name = {name:?}"), members]);
        if !self.documented && !self.settings.contains_key("storage") {
            // Small segments, so that tests fill and recycle some.
            add("storage", &["segment_size = \"1MiB\"".into()]);
        }
        if let (Some(cap), None) = (&node.cap, node.cgroup()) {
            // The default that the node would derive from its cgroup.
            add(
                "limits",
                &[format!(
                    "max_resident_memory = \"{}KiB\"",
                    (cap.bytes / 5 * 4) >> 10
                )],
            );
        }
        let section = |(name, lines): (&&str, &Vec<String>)| format!("[{name}]\n{}\n", lines.join("\n"));
        sections.iter().map(section).collect::<Vec<_>>().join("\n") + &self.users
    }
}
