//! The configuration of one node: a TOML file, and environment variables that override it.
//!
//! [`Config::load`] returns plain values in plain units. [`server`](crate::server) turns them into each module's own
//! `Options`, so no lower layer depends on the file. All errors are reported at once, each with the file and line (or
//! the variable), the key, the value found and what was expected.
//!
//! The parser's spanned tree is traversed by hand instead of through serde, whose errors name a key or a location but
//! not both, stop at the first problem, and cannot distinguish the file from the environment.

mod check;
mod exposure;
mod launch;
mod load;
mod members;
mod persistence;
mod read;
mod restart;
mod secret;
mod source;

use std::path::PathBuf;
use std::time::Duration;

use crate::base::limits::DISK_WAIT_MAX_MS;
use crate::base::slot::SlotRange;
use crate::base::units;
use crate::client::User;
use crate::kv::{DbSet, DeliveryKeys};
use crate::net::TlsFiles;
use crate::net::unix::SocketFile;
use crate::node::RedisMode;
use crate::raft::NodeId;
use crate::transport::JoinSecret;

pub(crate) use check::MEMBERS_MAX;
pub(crate) use launch::Launch;
pub(crate) use persistence::Persistence;
pub(crate) use read::{is_name, is_user_name};
pub(crate) use secret::{PASSWORD_FILE_MAX_BYTES, password_in, read_password};

use self::read::UserSources;

/// The default of `auth.login_timeout`: long enough to type AUTH into netcat.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

/// The default of `limits.request_timeout`.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// Enough for what Redis runs within its five seconds of `busy-reply-threshold`, also on a busy machine.
const EXECUTION_TIME: Duration = Duration::from_secs(30);

/// The configuration of a node. Each key is a field of its section.
#[derive(Clone, Debug, PartialEq)]
pub struct Config {
    /// `[node]`: this node's identity.
    pub node: Identity,
    /// `[listen]`: where this node listens.
    pub listen: Listen,
    /// `[cluster]`: the cluster's name and initial members.
    pub cluster: Cluster,
    /// `[shard]`: this cluster's part of a sharded deployment.
    pub(crate) shard: Shard,
    /// `[raft]`: the protocol's timers and windows.
    pub raft: Raft,
    /// `[storage]`: the disk.
    pub storage: Storage,
    /// `[limits]`: limits on clients and their requests.
    pub limits: Limits,
    /// `[redis]`: what kind of Redis the node appears to be.
    pub(crate) redis: Redis,
    /// `[auth]`: who may log in.
    pub auth: Auth,
    /// `[tls]`: which ports use TLS, and their files.
    pub tls: Tls,
    /// `[log]`: what is logged and how.
    pub log: Log,
    pub(crate) launch: Launch,
    /// About values that are valid, but easily mean something else than was intended.
    pub(crate) value_warnings: Vec<String>,
}

/// `[shard]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Shard {
    /// `None` (the default) if the cluster is not a shard.
    pub(crate) slots: Option<SlotRange>,
    /// Peer addresses in other shards.
    pub(crate) seeds: Vec<String>,
    pub(crate) await_split: bool,
}

/// `[redis]`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Redis {
    /// `None` if it is not set. A shard is always in Cluster mode.
    pub(crate) mode: Option<RedisMode>,
}

/// `[auth]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Auth {
    /// The users of all sources, at least one. `None` without the section: every client has full access.
    pub users: Option<Vec<User>>,
    /// The keys that define users.
    pub(crate) sources: UserSources,
    /// How long a new connection has to log in; zero means no limit.
    pub(crate) login_timeout: Duration,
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
    /// Which node should lead; 0 to 1000, default 0.
    pub(crate) priority: u32,
    /// How long a stopping node keeps serving; `None` is `"auto"`.
    pub(crate) stop_delay: Option<Duration>,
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
    /// Includes `unix_socket_mode`.
    pub(crate) unix_socket: Option<SocketFile>,
    /// Whether a client port beyond loopback needs no login.
    pub(crate) allow_unauthenticated_clients: bool,
    /// Whether peers need neither a certificate nor the secret.
    pub(crate) allow_plaintext_peers: bool,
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
    /// This node's entry if it is not an initial member: from `node.advertise`, or by analogy with the listed hosts.
    pub(crate) unlisted_member: Option<Member>,
    /// The highest feature level that the cluster may be raised to, at least the floor. `None` leaves it unpinned.
    pub max_feature_level: Option<u32>,
    /// Includes `delivery_except`.
    pub(crate) delivery: Option<DeliveryKeys>,
    pub(crate) cache_databases: Option<DbSet>,
    /// False if `join` is set.
    pub(crate) auto_join: bool,
    pub(crate) found_unanimously: bool,
    /// The contents of that file.
    pub(crate) secret_file: Option<JoinSecret>,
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
    /// Default 3 ms, which covers the zones of one region.
    pub(crate) max_lease_distance: Duration,
    /// `commit_mode = "memory"`: a write also commits once all voters hold it.
    pub(crate) commits_in_memory: bool,
}

/// `[storage]`.
#[derive(Clone, Debug, PartialEq)]
pub struct Storage {
    /// Whether a write waits for the disk; default true. False loses acknowledged writes at power loss.
    pub fsync: bool,
    /// The size of one log segment; 1 KiB to 4 GiB, default 64 MiB. A segment always has at least 8 KiB.
    pub segment_size: u64,
    /// A snapshot is taken at the latest when the log since the last one exceeds this; 1 KiB or more. With `None`, that
    /// size starts at `default_log_bytes`, and grows with the state.
    pub(crate) snapshot_log_bytes: Option<u64>,
    /// 256 MiB, or what `redis-server` finds to fit its volume.
    pub(crate) default_log_bytes: u64,
    /// Whether the interval between snapshots does not grow with the state.
    pub(crate) fixed_snapshot_interval: bool,
    /// How long old log segments are kept; `None` is the default.
    pub(crate) history: Option<Duration>,
    /// Writes are rejected below this much free space; default 256 MiB, 0 never rejects.
    pub min_free_space: u64,
}

impl Storage {
    pub(crate) fn snapshot_log_bytes(&self) -> u64 {
        self.snapshot_log_bytes.unwrap_or(self.default_log_bytes)
    }
}

/// The default and maximum value of `limits.max_request`.
pub(crate) const REQUEST_MAX_BYTES: u64 = crate::base::limits::REQUEST_MAX_BYTES as u64;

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
    /// How long a request may wait for its reply; 10 ms to 10 min. `None` is `"auto"`.
    request_timeout: Option<Duration>,
    /// How long a script may run; `None` is `"auto"`.
    max_execution_time: Option<Duration>,
    /// 0 is no limit, and `None` is `"auto"`.
    pub(crate) max_resident_memory: Option<u64>,
    /// How long ONCE tokens are remembered; 1 ms to 30 days, default 1 h. See [`Config::warnings`].
    pub once_window: Duration,
    /// A client connection is closed after being idle for this long; `None` (the default, written "0s") disables this.
    pub idle_timeout: Option<Duration>,
    /// The idle time before TCP keepalive probes on client connections; zero means none.
    pub(crate) tcp_keepalive: Duration,
    pub(crate) run_abandoned_writes: bool,
}

impl Limits {
    pub(crate) fn request_timeout(&self) -> Duration {
        self.request_timeout.unwrap_or(REQUEST_TIMEOUT)
    }

    /// An operator who has lowered the request timeout has limited scripts with it.
    pub(crate) fn max_execution_time(&self) -> Duration {
        let timeout = self.request_timeout();
        self.max_execution_time
            .unwrap_or(match timeout < REQUEST_TIMEOUT {
                true => timeout / 4,
                false => EXECUTION_TIME.max(timeout / 4),
            })
    }

    /// What slow disks may add to the request timeout. An operator who has chosen a timeout gets exactly that.
    pub(crate) fn disk_wait(&self) -> Duration {
        match self.request_timeout {
            None => Duration::from_millis(DISK_WAIT_MAX_MS).saturating_sub(REQUEST_TIMEOUT),
            Some(_) => Duration::ZERO,
        }
    }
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
    /// One warning for each setting that is valid, but unsafe or easily misread.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.storage.fsync {
            warnings.push("storage.fsync is false: a power loss can destroy acknowledged writes".into());
        }
        // `raftline cli` retries a write for almost a minute, and a node may hold the last attempt for
        // `request_timeout`.
        let least = Duration::from_secs(60) + self.limits.request_timeout();
        if self.limits.once_window < least {
            warnings.push(format!(
                "limits.once_window is \"{}\", but raftline cli retries for up to \"{}\": a ONCE write retried \
                 after the window is executed twice. Increase the window",
                units::duration(self.limits.once_window),
                units::duration(least)
            ));
        }
        warnings.extend_from_slice(&self.value_warnings);
        warnings
    }

    /// This node's entry in `cluster.members`.
    pub(crate) fn own_member(&self) -> Option<&Member> {
        let mut members = self.cluster.members.iter();
        members.find(|member| member.id == self.node.id && !self.cluster.join)
    }

    /// This node's entry, whether or not `cluster.members` lists it.
    pub(crate) fn advertised_member(&self) -> Option<&Member> {
        self.own_member().or(self.cluster.unlisted_member.as_ref())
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
