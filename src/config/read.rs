//! The keys, their types, ranges and defaults: one function for each section of the file.

mod auth;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use tracing_subscriber::EnvFilter;

use crate::base::address::{is_address, is_unspecified};
use crate::base::limits::PATTERNS_MAX_BYTES;
use crate::base::platform::host_name;
use crate::base::slot::SlotRange;
use crate::base::units;
use crate::client::{KEEPALIVE, KEEPALIVE_MAX};
use crate::kv::{DATABASES_MAX, DbSet, DeliveryKeys, DeliveryMode, FeatureLevel};
use crate::net::TlsFiles;
use crate::net::unix::SocketFile;
use crate::node::RedisMode;
use crate::raft::NodeId;
use crate::storage::{HISTORY_DEFAULT, is_inhabited, owner};
use crate::transport::JoinSecret;

pub(super) use self::auth::UserSources;
use self::auth::auth;
pub(crate) use self::auth::is_user_name;
use super::exposure::{admits_remote_clients, admits_remote_peers, local_listener};
use super::members::{self, Ports};
use super::secret::read_file;
use super::source::{Item, Source, Table};
use super::{
    Cluster, Config, Identity, Launch, Limits, Listen, Log, LogFormat, Member, REQUEST_MAX_BYTES, Raft,
    Redis, Shard, Storage, Tls,
};

/// Every section, for the message about an unknown one.
const SECTIONS: &[&str] = &[
    "node", "listen", "cluster", "shard", "raft", "storage", "limits", "redis", "tls", "auth", "log",
];

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
/// More than any disk, and far from overflow.
const SIZE_MAX: u64 = 1 << 50;
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);

/// Reads the whole configuration; returns `None` if a required key is missing or invalid.
pub(super) fn config(source: &mut Source) -> Option<Config> {
    let mut table = source.section(
        "node",
        &["id", "name", "advertise", "data_dir", "priority", "stop_delay"],
    );
    let priority = count(source, &mut table, "priority", 0..=1000, 0) as u32;
    let stop_delay = span_or_auto(source, &mut table, "stop_delay", Duration::ZERO..=10 * MINUTE);
    let data_dir = data_dir(source, &mut table);
    let listen = listen(source);
    let ports = Ports::of(&listen);
    let mut value_warnings = Vec::new();
    let mut cluster = cluster(source, is_inhabited(&data_dir), ports, &mut value_warnings);
    let id = identity(source, &mut table, &mut cluster, ports);
    let node = id.map(|id| Identity {
        id,
        data_dir,
        priority,
        stop_delay,
    });
    if let Some(node) = &node
        && let Some(owner) = owner(&node.data_dir).filter(|owner| *owner != node.id)
    {
        let dir = node.data_dir.display();
        let expected = format!("{owner}, to which {dir} belongs: correct node.id or node.data_dir");
        source.reject_key("node.id", &node.id.to_string(), &expected);
    }
    let shard = shard(source);
    let raft = raft(source);
    let storage = storage(source);
    let limits = limits(source);
    let redis = redis(source, &shard);
    let log = log(source);
    let auth = auth(source, &mut value_warnings);
    let tls = tls(source);
    source.reject_unknown(SECTIONS);
    let peer_secret = cluster.secret_file.clone().filter(|_| tls.peer.is_none());
    let launch = Launch {
        stores_peer_secret: peer_secret.is_some(),
        peer_secret,
        ..Launch::default()
    };
    Some(Config {
        node: node?,
        shard,
        redis,
        launch,
        value_warnings,
        listen,
        cluster,
        raft,
        storage,
        limits,
        auth,
        tls,
        log,
    })
}

/// Moves a default listener to loopback if nothing protects its port, and the node's own address is on loopback.
pub(super) fn confine_listeners(source: &Source, config: &mut Config) {
    let Some(own) = config.advertised_member().cloned() else {
        return;
    };
    let admits_clients = admits_remote_clients(config, true);
    let admits_peers = admits_remote_peers(config);
    for (key, admits, member, listener) in [
        (
            "listen.client",
            admits_clients,
            own.client,
            &mut config.listen.client,
        ),
        ("listen.peer", admits_peers, own.peer, &mut config.listen.peer),
    ] {
        if let Some(local) = local_listener(&member, listener).filter(|_| !admits && !source.is_given(key)) {
            *listener = local;
        }
    }
}

fn data_dir(source: &mut Source, table: &mut Table) -> PathBuf {
    let path = source.read(
        table,
        "data_dir",
        "a directory path",
        string_if(|path| !path.is_empty()),
    );
    path.as_deref().unwrap_or("/var/lib/raftline").into()
}

/// Returns this node's ID, and records its addresses if `cluster.members` does not list it.
fn identity(source: &mut Source, table: &mut Table, cluster: &mut Cluster, ports: Ports) -> Option<NodeId> {
    const ID: &str = "a whole number above 0";
    let name = source.read(table, "name", "a host name", string_if(|name| !name.is_empty()));
    let name = name.unwrap_or_else(host_name);
    let named = members::find(&cluster.members, &name);
    let is_host =
        |text: &str| members::at_address(NodeId(1), text, ports).is_some_and(|at| !is_unspecified(&at.peer));
    let expected = "the \"HOST\" or \"HOST:PEER_PORT\" at which this node is reachable";
    let advertise = source.read(table, "advertise", expected, string_if(is_host));
    let id = match (source.read(table, "id", ID, node_id), &named) {
        (Some(id), _) => id,
        (None, _) if source.is_given("node.id") => return None,
        (None, Ok(member)) => member.id,
        (None, Err(count)) => {
            let hint = format!(
                "{ID}, or a node.name that identifies a member: \"{name}\" matches {count} in cluster.members"
            );
            source.report_missing(table, "id", if cluster.members.is_empty() { ID } else { &hint });
            return None;
        }
    };
    let is_listed = |id| cluster.members.iter().any(|member| member.id == id);
    if cluster.join || !is_listed(id) {
        let named = named
            .ok()
            .filter(|member| member.id == id || !is_listed(member.id));
        let advertised = advertise.and_then(|address| members::at_address(id, &address, ports));
        cluster.unlisted_member = advertised.or(named.map(|member| Member { id, ..member }));
    }
    Some(id)
}

fn listen(source: &mut Source) -> Listen {
    const EXPECTED: &str = "\"HOST:PORT\" to listen on, such as \"0.0.0.0:7238\" or \"[::]:7238\"";
    let known = [
        "client",
        "peer",
        "admin",
        "unix_socket",
        "unix_socket_mode",
        "allow_unauthenticated_clients",
        "allow_plaintext_peers",
    ];
    let mut table = source.section("listen", &known);
    let allow_unauthenticated_clients = flag(source, &mut table, "allow_unauthenticated_clients", false);
    let allow_plaintext_peers = flag(source, &mut table, "allow_plaintext_peers", false);
    let mode = source.read(
        &mut table,
        "unix_socket_mode",
        "permissions in octal, such as \"660\"",
        |item| SocketFile::parse_mode(item.string()?),
    );
    let path = source.read(
        &mut table,
        "unix_socket",
        "a file path",
        string_if(|path| !path.is_empty()),
    );
    let unix_socket = path.map(|path| SocketFile {
        path: path.into(),
        mode: mode.or(Some(0o600)),
        group: None,
    });
    let mut read = |key| source.read(&mut table, key, EXPECTED, address(0));
    Listen {
        client: read("client").unwrap_or_else(|| "0.0.0.0:7238".into()),
        peer: read("peer").unwrap_or_else(|| "0.0.0.0:7239".into()),
        admin: read("admin"),
        unix_socket,
        allow_unauthenticated_clients,
        allow_plaintext_peers,
    }
}

fn cluster(source: &mut Source, has_state: bool, ports: Ports, warnings: &mut Vec<String>) -> Cluster {
    const NAME: &str = "a name of 1 to 64 letters, digits, '.', '_' or '-'";
    let known = [
        "name",
        "join",
        "auto_join",
        "found_unanimously",
        "secret_file",
        "members",
        "max_feature_level",
        "delivery",
        "delivery_except",
        "cache_databases",
    ];
    let mut table = source.section("cluster", &known);
    let max_feature_level = max_feature_level(source, &mut table);
    let delivery = delivery(source, &mut table, warnings);
    let cache_databases = cache_databases(source, &mut table);
    let name = source.read(&mut table, "name", NAME, string_if(is_name));
    let join = flag(source, &mut table, "join", false);
    let auto_join = flag(source, &mut table, "auto_join", false) && !join;
    let found_unanimously = flag(source, &mut table, "found_unanimously", false);
    let secret_file = join_secret(source, &mut table);
    let ignores_members = !auto_join && (join || has_state);
    let members = members(source, &mut table, ignores_members, ports);
    Cluster {
        name: name.unwrap_or_else(|| "raftline".into()),
        join,
        ignores_members,
        members,
        unlisted_member: None,
        max_feature_level,
        delivery,
        cache_databases,
        auto_join,
        found_unanimously,
        secret_file,
    }
}

fn max_feature_level(source: &mut Source, table: &mut Table) -> Option<u32> {
    let floor = FeatureLevel::FLOOR.0;
    let expected = format!(
        "a whole number of at least {floor}, because this release serves clients at no lower feature level; remove \
         the key"
    );
    let read = |item: &Item| {
        u32::try_from(item.integer()?)
            .ok()
            .filter(|level| *level >= floor)
    };
    source.read(table, "max_feature_level", &expected, read)
}

fn delivery(source: &mut Source, table: &mut Table, warnings: &mut Vec<String>) -> Option<DeliveryKeys> {
    const MODES: &str = "\"at-most-once\" or \"at-least-once\"";
    let parse = |item: &Item| DeliveryMode::parse(item.string()?);
    let (mode, except) = match source.take(table, "delivery_except") {
        None => (source.read(table, "delivery", MODES, parse), None),
        Some(item) => (
            source.require(table, "delivery", MODES, parse),
            Some(key_patterns(source, &item, warnings).into()),
        ),
    };
    Some(DeliveryKeys { mode: mode?, except })
}

/// Takes a list, one number, or one string as for `CONFIG SET`.
fn cache_databases(source: &mut Source, table: &mut Table) -> Option<DbSet> {
    let expected = format!("database numbers below {DATABASES_MAX}, such as [1, 2] or \"1 2\"");
    let item = source.take(table, "cache_databases")?;
    let items = item.list_len().and_then(|_| source.list(&item, &expected));
    let text = |item: &Item| {
        (item.integer().map(|number| number.to_string())).or_else(|| Some(item.string()?.into()))
    };
    let texts: Option<Vec<String>> = match &items {
        Some(items) => items.iter().map(text).collect(),
        None => text(&item).map(|text| vec![text]),
    };
    let databases = texts.and_then(|texts| DbSet::parse(&texts.join(" ").replace(',', " ")));
    if databases.is_none() {
        source.reject(&item, &expected);
    }
    databases
}

/// Takes a list, or one string as for `CONFIG SET`. Returns the patterns, separated by spaces.
fn key_patterns(source: &mut Source, item: &Item, warnings: &mut Vec<String>) -> String {
    let expected = format!("key patterns of at most {PATTERNS_MAX_BYTES} bytes in all");
    let items = item.list_len().and_then(|_| source.list(item, &expected));
    let texts: Option<Vec<&str>> = match &items {
        Some(items) => items.iter().map(Item::string).collect(),
        None => item.string().map(|text| vec![text]),
    };
    let is_split = |text: &&str| text.split_ascii_whitespace().nth(1).is_some();
    if items.is_some() && texts.iter().flatten().any(is_split) {
        warnings.push(
            "cluster.delivery_except: a space separates patterns, even in a list; match one with ?".into(),
        );
    } else if items.is_none() && item.string().is_some_and(|text| text.contains(',')) {
        warnings.push(
            "cluster.delivery_except: a comma is part of its pattern; separate patterns with spaces".into(),
        );
    }
    let joined = texts.map(|texts| texts.join(" "));
    joined
        .filter(|text| text.len() <= PATTERNS_MAX_BYTES)
        .unwrap_or_else(|| {
            source.reject(item, &expected);
            String::new()
        })
}

fn join_secret(source: &mut Source, table: &mut Table) -> Option<JoinSecret> {
    const FILE_MAX_BYTES: u64 = 4096;
    let item = source.take(table, "secret_file")?;
    let path = source.locate(item.string().unwrap_or_default().into());
    let read = read_file(&path, FILE_MAX_BYTES);
    let secret = read.as_deref().ok().and_then(JoinSecret::new);
    if secret.is_none() {
        let least = JoinSecret::MIN_BYTES;
        let expected = format!("the path of a file with a secret of {least} to {FILE_MAX_BYTES} bytes");
        // The value is not shown, because it may be the secret itself.
        let found = read.map_or_else(
            |error| format!("no readable file ({})", error.root_cause()),
            |_| "a shorter one".into(),
        );
        source.reject_key("cluster.secret_file", &found, &expected);
    }
    secret
}

fn members(source: &mut Source, table: &mut Table, ignores_members: bool, ports: Ports) -> Vec<Member> {
    const EXPECTED: &str = "a list of hosts, or of { id = …, peer = \"HOST:PORT\", client = \"HOST:PORT\" }";
    let Some(item) = source.take(table, "members") else {
        if !ignores_members {
            source.report_missing(table, "members", EXPECTED);
        }
        return Vec::new();
    };
    let elements = item.split_at_commas().or_else(|| source.list(&item, EXPECTED));
    let elements = elements.iter().flatten().zip(1..);
    elements
        .filter_map(|(element, position)| member(source, element, position, ports))
        .collect()
}

fn member(source: &mut Source, item: &Item, position: u64, ports: Ports) -> Option<Member> {
    if let Some(text) = item.string() {
        let member = members::parse(text, position, ports);
        if member.is_none() {
            source.reject(
                item,
                "[ID=]HOST[:PEER_PORT], such as \"kv-0.kv\" or \"1=10.0.0.1:7239\"",
            );
        }
        return member;
    }
    let mut table = source.table(item, &["id", "peer", "client"])?;
    let id = source.require(&mut table, "id", "a whole number above 0", node_id);
    let mut address = |key| {
        const EXPECTED: &str = "the \"HOST:PORT\" at which this member is reachable";
        source.require(&mut table, key, EXPECTED, address(1))
    };
    let (peer, client) = (address("peer"), address("client"));
    Some(Member {
        id: id?,
        peer: peer?,
        client: client?,
    })
}

fn raft(source: &mut Source) -> Raft {
    let mut table = source.section(
        "raft",
        &[
            "heartbeat_interval",
            "election_timeout",
            "commit_mode",
            "read_mode",
            "max_clock_drift",
            "max_lease_distance",
            "max_inflight",
            "max_batch_bytes",
            "disk_stall_timeout",
        ],
    );
    let table = &mut table;
    const MODES: &str = "\"quorum\" or \"lease\"";
    let is_mode = |mode: &str| ["quorum", "lease"].contains(&mode);
    let mode = source.read(table, "read_mode", MODES, string_if(is_mode));
    let is_commit_mode = |mode: &str| ["disk", "memory"].contains(&mode);
    let commit_mode = source.read(
        table,
        "commit_mode",
        "\"disk\" or \"memory\"",
        string_if(is_commit_mode),
    );
    let drift = source.read(table, "max_clock_drift", "a number from 0 to below 1", |item| {
        item.number().filter(|drift| (0.0..1.0).contains(drift))
    });
    let ms = Duration::from_millis;
    Raft {
        max_lease_distance: span(source, table, "max_lease_distance", ms(0)..=HOUR, ms(3)),
        heartbeat_interval: span(source, table, "heartbeat_interval", ms(1)..=10 * MINUTE, ms(50)),
        election_timeout: span(source, table, "election_timeout", ms(2)..=HOUR, ms(500)),
        max_inflight: count(source, table, "max_inflight", 1..=65_536, 256),
        max_batch_bytes: size(source, table, "max_batch_bytes", KIB..=64 * MIB, MIB),
        lease_reads: mode.as_deref() == Some("lease"),
        commits_in_memory: commit_mode.as_deref() == Some("memory"),
        max_clock_drift: drift.unwrap_or(0.2),
        disk_stall_timeout: span(source, table, "disk_stall_timeout", ms(10)..=HOUR, ms(2000)),
    }
}

fn storage(source: &mut Source) -> Storage {
    let known = [
        "fsync",
        "segment_size",
        "snapshot_log_bytes",
        "fixed_snapshot_interval",
        "min_free_space",
        "history",
    ];
    let mut table = source.section("storage", &known);
    let table = &mut table;
    let fixed_snapshot_interval = flag(source, table, "fixed_snapshot_interval", false);
    let history = span(
        source,
        table,
        "history",
        Duration::ZERO..=365 * DAY,
        HISTORY_DEFAULT,
    );
    let log_bytes = source.take(table, "snapshot_log_bytes");
    let log_bytes = log_bytes.and_then(|item| size_in(source, &item, KIB..=SIZE_MAX));
    Storage {
        fsync: flag(source, table, "fsync", true),
        segment_size: size(source, table, "segment_size", KIB..=4 * GIB, 64 * MIB),
        snapshot_log_bytes: log_bytes,
        default_log_bytes: 256 * MIB,
        fixed_snapshot_interval,
        history: (history != HISTORY_DEFAULT).then_some(history),
        min_free_space: size(source, table, "min_free_space", 0..=SIZE_MAX, 256 * MIB),
    }
}

fn limits(source: &mut Source) -> Limits {
    let known = [
        "max_request",
        "max_connections",
        "client_threads",
        "max_pending",
        "max_memory",
        "max_resident_memory",
        "request_timeout",
        "max_execution_time",
        "once_window",
        "idle_timeout",
        "tcp_keepalive",
        "run_abandoned_writes",
    ];
    let mut table = source.section("limits", &known);
    let table = &mut table;
    let ms = Duration::from_millis;
    let max_memory = size(source, table, "max_memory", 0..=SIZE_MAX, 0);
    let max_resident_memory = source
        .take(table, "max_resident_memory")
        .filter(|item| item.string() != Some("auto"))
        .and_then(|item| size_or(source, &item, 0..=SIZE_MAX, "\"auto\" or "));
    let max_execution_time = span_or_auto(source, table, "max_execution_time", ms(10)..=HOUR);
    let request_timeout = span_or_auto(source, table, "request_timeout", ms(10)..=10 * MINUTE);
    let tcp_keepalive = span(
        source,
        table,
        "tcp_keepalive",
        Duration::ZERO..=KEEPALIVE_MAX,
        KEEPALIVE,
    );
    let idle_timeout = span(source, table, "idle_timeout", Duration::ZERO..=365 * DAY, ms(0));
    Limits {
        max_request: size(
            source,
            table,
            "max_request",
            64..=REQUEST_MAX_BYTES,
            REQUEST_MAX_BYTES,
        ),
        max_connections: count(source, table, "max_connections", 1..=1_000_000, 10_000),
        client_threads: count(source, table, "client_threads", 0..=64, 0),
        max_pending: count(source, table, "max_pending", 1..=1 << 24, 65_536),
        max_memory: (max_memory > 0).then_some(max_memory),
        request_timeout,
        max_execution_time,
        max_resident_memory,
        tcp_keepalive,
        run_abandoned_writes: flag(source, table, "run_abandoned_writes", false),
        once_window: span(source, table, "once_window", ms(1)..=30 * DAY, HOUR),
        idle_timeout: (!idle_timeout.is_zero()).then_some(idle_timeout),
    }
}

fn shard(source: &mut Source) -> Shard {
    let mut table = source.section("shard", &["slots", "seeds", "await_split"]);
    Shard {
        slots: source.read(&mut table, "slots", SlotRange::SYNTAX, |item| {
            SlotRange::parse(item.string()?)
        }),
        await_split: flag(source, &mut table, "await_split", false),
        seeds: seeds(source, &mut table),
    }
}

fn seeds(source: &mut Source, table: &mut Table) -> Vec<String> {
    let Some(item) = source.take(table, "seeds") else {
        return Vec::new();
    };
    let mut addresses = Vec::new();
    let seeds = item
        .split_at_commas()
        .or_else(|| source.list(&item, "a list of peer addresses"));
    for seed in seeds.iter().flatten() {
        match seed
            .string()
            .filter(|text| is_address(text, 1) && !is_unspecified(text))
        {
            Some(address) => addresses.push(address.into()),
            None => source.reject(seed, "the peer address of a node, as HOST:PORT"),
        }
    }
    addresses
}

fn redis(source: &mut Source, shard: &Shard) -> Redis {
    const MODES: &str = "\"standalone\" for clients with one address or the proxy, \"sentinel\" for Sentinel clients, \
                         or \"cluster\" for Cluster clients";
    let mut table = source.section("redis", &["mode"]);
    let mode = source.read(&mut table, "mode", MODES, |item| RedisMode::parse(item.string()?));
    if mode == Some(RedisMode::Sentinel) && shard.slots.is_some() {
        source.reject_key(
            "redis.mode",
            "\"sentinel\"",
            "another mode, because a shard needs Cluster clients",
        );
    }
    Redis {
        mode: shard.slots.map(|_| RedisMode::Cluster).or(mode),
    }
}

fn log(source: &mut Source) -> Log {
    const LEVELS: &str =
        "error, warn, info, debug, trace or off, or a filter such as \"info,raftline::raft=debug\"";
    let mut table = source.section("log", &["level", "format"]);
    let level = source.read(&mut table, "level", LEVELS, string_if(is_filter));
    let format = source.read(
        &mut table,
        "format",
        "\"text\", \"json\" or \"journald\"",
        |item| match item.string()? {
            "text" => Some(LogFormat::Text),
            "json" => Some(LogFormat::Json),
            "journald" => Some(LogFormat::Journald),
            _ => None,
        },
    );
    Log {
        level: level.unwrap_or_else(|| "info".into()),
        format: format.unwrap_or_default(),
    }
}

fn tls(source: &mut Source) -> Tls {
    let mut table = source.section("tls", &["client", "peer"]);
    Tls {
        client: tls_files(source, &mut table, "client", false),
        peer: tls_files(source, &mut table, "peer", true),
    }
}

/// The files of one port. The peer port requires `ca`, because nodes must distinguish members from non-members.
fn tls_files(source: &mut Source, table: &mut Table, key: &str, needs_ca: bool) -> Option<TlsFiles> {
    const EXPECTED: &str = "the path of a PEM file";
    let path = |item: &Item| {
        item.string()
            .filter(|path| !path.is_empty() && !item.is_pem())
            .map(PathBuf::from)
    };
    let item = source.take(table, key)?;
    let mut files = source.table(&item, &["cert", "key", "ca"])?;
    let cert = source.require(&mut files, "cert", EXPECTED, path);
    let private = source.require(&mut files, "key", EXPECTED, path);
    let ca = if needs_ca {
        Some(source.require(&mut files, "ca", EXPECTED, path)?)
    } else {
        source.read(&mut files, "ca", EXPECTED, path)
    };
    Some(TlsFiles {
        cert: source.locate(cert?),
        key: source.locate(private?),
        ca: ca.map(|ca| source.locate(ca)),
    })
}

/// Reads the elements of an optional list, and reports the invalid ones.
fn each<T>(
    source: &mut Source,
    table: &mut Table,
    key: &str,
    expected: &str,
    read: impl Fn(&Item) -> Option<T>,
) -> Vec<T> {
    source
        .take(table, key)
        .map_or_else(Vec::new, |item| elements(source, &item, expected, read))
}

fn elements<T>(
    source: &mut Source,
    item: &Item,
    expected: &str,
    read: impl Fn(&Item) -> Option<T>,
) -> Vec<T> {
    let elements = source.list(item, &format!("a list, each {expected}"));
    let elements = elements.unwrap_or_default();
    let read = |item: &Item| {
        let value = read(item);
        if value.is_none() {
            source.reject(item, expected);
        }
        value
    };
    elements.iter().filter_map(read).collect()
}

/// A duration in a range.
fn span(
    source: &mut Source,
    table: &mut Table,
    key: &str,
    range: RangeInclusive<Duration>,
    default: Duration,
) -> Duration {
    let item = source.take(table, key);
    item.and_then(|item| span_or(source, &item, range, ""))
        .unwrap_or(default)
}

/// A duration in a range, or `None` for the default, `"auto"`.
fn span_or_auto(
    source: &mut Source,
    table: &mut Table,
    key: &str,
    range: RangeInclusive<Duration>,
) -> Option<Duration> {
    let item = source
        .take(table, key)
        .filter(|item| item.string() != Some("auto"))?;
    span_or(source, &item, range, "\"auto\" or ")
}

/// `alternatives` starts the error's list of what was expected.
fn span_or(
    source: &mut Source,
    item: &Item,
    range: RangeInclusive<Duration>,
    alternatives: &str,
) -> Option<Duration> {
    let value = match item.integer() {
        Some(0) => Some(Duration::ZERO),
        _ => item.string().and_then(units::parse_duration),
    };
    let expected = match value {
        Some(value) if range.contains(&value) => return Some(value),
        Some(_) => format!(
            "a duration from {} to {}",
            units::duration(*range.start()),
            units::duration(*range.end())
        ),
        None => units::DURATION_SYNTAX.into(),
    };
    source.reject(item, &format!("{alternatives}{expected}"));
    None
}

/// A size in a range.
fn size(source: &mut Source, table: &mut Table, key: &str, range: RangeInclusive<u64>, default: u64) -> u64 {
    let item = source.take(table, key);
    item.and_then(|item| size_in(source, &item, range))
        .unwrap_or(default)
}

/// The size that an item holds, or `None` after reporting it.
fn size_in(source: &mut Source, item: &Item, range: RangeInclusive<u64>) -> Option<u64> {
    size_or(source, item, range, "")
}

/// Like [`size_in`]. In the error, `alternatives` precedes the description of a size.
fn size_or(source: &mut Source, item: &Item, range: RangeInclusive<u64>, alternatives: &str) -> Option<u64> {
    let expected = match item.integer().or_else(|| units::parse_size(item.string()?)) {
        Some(value) if range.contains(&value) => return Some(value),
        Some(_) => format!(
            "a size from {} to {}",
            units::size(*range.start()),
            units::size(*range.end())
        ),
        None => units::SIZE_SYNTAX.into(),
    };
    source.reject(item, &format!("{alternatives}{expected}"));
    None
}

/// A boolean.
fn flag(source: &mut Source, table: &mut Table, key: &str, default: bool) -> bool {
    source
        .read(table, key, "true or false", Item::boolean)
        .unwrap_or(default)
}

/// A number in a range.
fn count(
    source: &mut Source,
    table: &mut Table,
    key: &str,
    range: RangeInclusive<usize>,
    default: usize,
) -> usize {
    let expected = format!("a whole number from {} to {}", range.start(), range.end());
    let read = |item: &Item| {
        usize::try_from(item.integer()?)
            .ok()
            .filter(|value| range.contains(value))
    };
    source.read(table, key, &expected, read).unwrap_or(default)
}

/// Returns a reader for strings that satisfy `is_valid`.
fn string_if(is_valid: impl Fn(&str) -> bool) -> impl Fn(&Item) -> Option<String> {
    move |item| item.string().filter(|text| is_valid(text)).map(String::from)
}

fn node_id(item: &Item) -> Option<NodeId> {
    item.integer().filter(|id| *id > 0).map(NodeId)
}

/// `host:port` with a port of at least `port_min`.
fn address(port_min: u16) -> impl Fn(&Item) -> Option<String> {
    string_if(move |text| is_address(text, port_min))
}

/// Whether this is a valid `cluster.name`.
pub(crate) fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len())
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
}

/// Whether this is a valid log filter. A bare word that is not a level is rejected as a likely mistake, although the
/// filter syntax would take it for a module name.
fn is_filter(text: &str) -> bool {
    const LEVELS: [&str; 6] = ["error", "warn", "info", "debug", "trace", "off"];
    let is_meant = |directive: &str| {
        directive.contains('=') || LEVELS.contains(&directive.trim().to_ascii_lowercase().as_str())
    };
    text.split(',').all(is_meant) && EnvFilter::try_new(text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tests of the other defaults parse a whole configuration, which would read this directory.
    #[test]
    fn the_sample_and_the_manual_show_the_default_data_directory() {
        let mut source = Source::new("c.toml", "", []).unwrap();
        let mut table = source.section("node", &["data_dir"]);
        let default = data_dir(&mut source, &mut table);
        for (file, line) in [
            ("config/raftline.toml", format!("\ndata_dir = {default:?}")),
            (
                "docs/reference/settings.md",
                format!("| `node.data_dir` | `{default:?}` |"),
            ),
        ] {
            let text = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
            assert!(text.contains(&line), "{file} lacks {line}");
        }
    }
}
