//! The configuration of one node: a TOML file, and environment variables that override it.
//!
//! [`Settings::load`] returns plain values in plain units. [`server`](crate::server) turns them into each module's own
//! `Options`, so no lower layer depends on the file. All errors are reported at once, each with the file and line (or
//! the variable), the key, the value found and what was expected.
//!
//! The parser's spanned tree is traversed by hand instead of through serde, whose errors name a key or a location but
//! not both, stop at the first problem, and cannot distinguish the file from the environment.

mod check;
mod exposure;
mod extensions;
mod members;
mod persistence;
mod read;
mod secret;
mod settings;
mod source;

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::base::units;
use crate::client::User;
use crate::net::TlsFiles;
use crate::raft::NodeId;

pub(crate) use check::MEMBERS_MAX;
pub use extensions::Extensions;
pub(crate) use persistence::Persistence;
pub(crate) use read::{is_name, is_user_name};
pub(crate) use secret::{PASSWORD_FILE_MAX_BYTES, password_in, read_password};
pub use settings::Settings;

/// The core keys of the configuration. [`Settings`] holds these and all others.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `[node]`: this node's identity.
    pub node: Identity,
    /// `[listen]`: where this node listens.
    pub listen: Listen,
    /// `[cluster]`: the cluster's name and initial members.
    pub cluster: Cluster,
    /// `[raft]`: the protocol's timers and windows.
    pub raft: Raft,
    /// `[storage]`: the disk.
    pub storage: Storage,
    /// `[limits]`: limits on clients and their requests.
    pub limits: Limits,
    /// `[auth]`: the users and their permissions, at least one. `None` without the section: every client has full
    /// access.
    pub users: Option<Vec<User>>,
    /// `[tls]`: which ports use TLS, and their files.
    pub tls: Tls,
    /// `[log]`: what is logged and how.
    pub log: Log,
}

/// `[tls]`. Without a file the port is plain TCP.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// For clients; with `ca`, they must present a certificate.
    pub client: Option<TlsFiles>,
    /// Between nodes, always in both directions.
    pub peer: Option<TlsFiles>,
}

/// `[node]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Identity {
    /// This node's ID: at least 1, never reused in a cluster. Default: that of the member with its host name.
    pub id: NodeId,
    /// The directory of the log and the snapshots; default `/var/lib/raftline`.
    pub data_dir: PathBuf,
}

/// `[listen]`. Each address is `host:port` with a host that can be bound; port 0 lets the system choose.
#[derive(Clone, Debug, PartialEq)]
pub struct Listen {
    /// For clients; default `0.0.0.0:7238`, or loopback for a member on loopback without a login.
    pub client: String,
    /// For the other nodes; default `0.0.0.0:7239`, or loopback for a member on loopback without a secret or TLS.
    pub peer: String,
    /// For the admin HTTP server; `None` (the default) disables it.
    pub admin: Option<String>,
}

/// `[cluster]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Cluster {
    /// A peer with a different cluster name is rejected in the handshake; default `raftline`.
    pub name: String,
    /// Whether the node starts without a membership and waits for RAFT ADD; ignored once `data_dir` holds state.
    /// Default false.
    pub join: bool,
    /// Whether `members` is ignored, because the node joins or `data_dir` holds state.
    pub ignores_members: bool,
    /// The initial membership, by id; ignored if the node joins, and once `data_dir` holds state. No default.
    pub members: Vec<Member>,
}

/// One server of the initial membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its node ID.
    pub id: NodeId,
    /// `host:port` where other nodes reach it.
    pub peer: String,
    /// `host:port` where clients reach it.
    pub client: String,
}

/// `[raft]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Raft {
    /// How often an idle leader sends heartbeats; 1 ms to 10 min, at most half of `election_timeout`, default 50 ms.
    pub heartbeat_interval: Duration,
    /// Each election timeout is chosen at random between 1 and 2 times this; 2 ms to 1 h, default 500 ms.
    pub election_timeout: Duration,
    /// AppendEntries in flight to one peer; 1 to 65536, default 256.
    pub max_inflight: usize,
    /// Bytes of entries in one write to the disk and, up to 256 KiB, in one AppendEntries; 1 KiB to 64 MiB, default
    /// 1 MiB.
    pub max_batch_bytes: u64,
    /// A leader steps down if its disk completes no write for this long; 10 ms to 1 h, default 2 s.
    pub disk_stall_timeout: Duration,
    /// `read_mode = "lease"`: connections use lease reads by default, and this node makes the promise that leader
    /// leases depend on.
    pub lease_reads: bool,
    /// The fraction by which one clock may run faster than another, from 0 to below 1; used only for leases.
    pub max_clock_drift: f64,
}

/// `[storage]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Storage {
    /// Whether a write waits for the disk; default true. False loses acknowledged writes at power loss.
    pub fsync: bool,
    /// The size of one log segment; 1 KiB to 4 GiB, default 64 MiB. A segment always has at least 8 KiB.
    pub segment_size: u64,
    /// A snapshot is taken at the latest when the log since the last one exceeds this; 1 KiB or more, default 256 MiB.
    pub snapshot_log_bytes: u64,
    /// Writes are rejected below this much free space; default 256 MiB, 0 never rejects.
    pub min_free_space: u64,
}

/// The default and maximum value of `limits.max_request`.
pub const REQUEST_MAX_BYTES: u64 = crate::base::limits::REQUEST_MAX_BYTES as u64;

/// `[limits]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Limits {
    /// One line, or one RESP request, in bytes; 64 to 65 MiB, which is the default.
    pub max_request: u64,
    /// Client connections; 1 to 1,000,000, default 10,000.
    pub max_connections: usize,
    /// Dedicated client threads; 0 to 64, default 0, in which case the main thread serves clients.
    pub client_threads: usize,
    /// Requests waiting for commit; 1 to 16,777,216, default 65,536.
    pub max_pending: usize,
    /// Bytes of keys and values, `None` without a bound (the default, written "0").
    pub max_memory: Option<u64>,
    /// How long a request may wait for its reply; 10 ms to 10 min, default 4 s.
    pub request_timeout: Duration,
    /// How long ONCE tokens are remembered; 1 ms to 30 days, default 1 h. See [`Config::warnings`].
    pub once_window: Duration,
    /// A client connection is closed after being idle for this long; `None` (the default, written "0s") disables this.
    pub idle_timeout: Option<Duration>,
}

/// `[log]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// A level (`info`) or a filter (`info,raftline::raft=debug`); default `info`.
    pub level: String,
    /// How a line is written; default text.
    pub format: LogFormat,
}

/// How log lines are written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text, on stderr.
    #[default]
    Text,
    /// One JSON object per line, on stderr.
    Json,
    /// To the journal, with its fields.
    Journald,
}

/// Why a configuration was rejected: one line per problem, in file order.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .problems.join("\n"))]
pub struct ConfigError {
    problems: Vec<String>,
}

impl Config {
    /// Reads `path` and the `RAFTLINE_SECTION__KEY` variables of this process.
    ///
    /// # Errors
    /// The file cannot be read, or it or a variable is invalid.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Settings::load(path).map(|settings| settings.config)
    }

    /// Parses `text` and the `RAFTLINE_SECTION__KEY` variables in `environment`. `file` is the name used in errors.
    ///
    /// # Errors
    /// The text or a variable is invalid.
    pub fn parse(
        file: &str,
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        Settings::parse(file, text, environment).map(|settings| settings.config)
    }

    /// The sections and keys that differ in `newer` and take effect only after a restart. `cluster.members` is not
    /// among them, because it matters only until the node has a membership.
    pub fn needs_restart(&self, newer: &Config) -> Vec<&'static str> {
        let parts = [
            ("node", self.node != newer.node),
            ("listen", self.listen != newer.listen),
            ("cluster.name", self.cluster.name != newer.cluster.name),
            ("raft", self.raft != newer.raft),
            ("storage", self.storage != newer.storage),
            ("limits", self.limits != newer.limits),
            ("log.format", self.log.format != newer.log.format),
        ];
        let differing = parts.into_iter().filter(|(_, differs)| *differs);
        differing.map(|(name, _)| name).collect()
    }

    /// One warning for each setting that is valid but unsafe.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.storage.fsync {
            warnings.push("storage.fsync is false: a power loss can destroy acknowledged writes".into());
        }
        // `raftline cli` retries a write for almost a minute, and a node may hold the last attempt for
        // `request_timeout`.
        let least = Duration::from_secs(60) + self.limits.request_timeout;
        if self.limits.once_window < least {
            warnings.push(format!(
                "limits.once_window is \"{}\", but raftline cli retries for up to \"{}\": a ONCE write retried \
                 after the window is executed twice. Increase the window",
                units::duration(self.limits.once_window),
                units::duration(least)
            ));
        }
        warnings
    }

    /// This node's entry in `cluster.members`.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        let mut members = self.cluster.members.iter();
        members.find(|member| member.id == self.node.id && !self.cluster.join)
    }

    /// A one-line description of this node and its listeners.
    pub fn summary(&self) -> String {
        let members = match self.cluster.members.len() {
            _ if self.cluster.join => "joining".into(),
            0 => "with the membership stored in its log".into(),
            1 => "with 1 member".into(),
            count => format!("with {count} members"),
        };
        format!(
            "node {} of cluster \"{}\" {members}; clients on {}, peers on {}, admin {}; data in {}",
            self.node.id,
            self.cluster.name,
            self.listen.client,
            self.listen.peer,
            match &self.listen.admin {
                Some(address) => format!("on {address}"),
                None => "off".into(),
            },
            self.node.data_dir.display(),
        )
    }
}

impl ConfigError {
    /// One line per problem.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }
}
