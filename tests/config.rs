//! The configuration file and its variables: what is read, and what is said about what is wrong.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use raftline::raft::NodeId;
use raftline::unstable::client::{PasswordHash, Rule};
use raftline::unstable::config::{Config, ConfigError, LogFormat, Member};
use support::environment::NO_DATA;

support::isolate_environment!();

/// A good configuration in seven lines; tests append to it.
const GOOD: &str = "\
[node]
id = 1

[cluster]
members = [
  { id = 1, peer = \"a:7239\", client = \"a:7238\" },
]
";

/// Adds [`NO_DATA`] to the variables, unless they or the text name a data directory.
fn isolated(text: &str, variables: impl IntoIterator<Item = (String, String)>) -> BTreeMap<String, String> {
    let data_dir = (!text.contains("data_dir =")).then(|| (NO_DATA.0.into(), NO_DATA.1.into()));
    data_dir.into_iter().chain(variables).collect()
}

fn settings(
    text: &str,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, ConfigError> {
    Config::parse("c.toml", text, isolated(text, variables))
}

fn parse(text: &str, environment: &[(&str, &str)]) -> Result<Config, String> {
    let environment = environment.iter().map(|(n, v)| (n.to_string(), v.to_string()));
    Config::parse("c.toml", text, isolated(text, environment)).map_err(|error| error.to_string())
}

/// What is said about `GOOD` with `text` after it.
fn refused(text: &str) -> String {
    parse(&format!("{GOOD}{text}"), &[]).expect_err(text)
}

#[test]
fn the_sample_is_valid_and_shows_the_defaults() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("config/raftline.toml");
    let text = std::fs::read_to_string(path).unwrap();
    let sample = parse(&text, &[NO_DATA]).unwrap();
    assert_eq!(sample.cluster.members.len(), 3);
    assert_eq!(sample.listen.admin.as_deref(), Some("127.0.0.1:7240"));

    // What the sample spells out is what a file that leaves it out gets.
    let mut defaults = parse(GOOD, &[]).unwrap();
    assert_eq!(
        (&*defaults.cluster.name, &defaults.listen.admin),
        ("raftline", &None)
    );
    defaults.cluster = sample.cluster.clone();
    defaults.listen.admin = sample.listen.admin.clone();
    assert_eq!(defaults, sample);
}

#[test]
fn redis_mode_has_three_values_and_needs_a_restart() {
    let parse = |value: &str| settings(&format!("{GOOD}[redis]\nmode = '{value}'"), []);
    let unset = settings(GOOD, []).unwrap();
    for value in ["cluster", "sentinel", "standalone"] {
        assert_eq!(unset.needs_restart(&parse(value).unwrap()), ["redis.mode"]);
    }
    let error = parse("auto").unwrap_err().to_string();
    let parts = [
        "redis.mode: found",
        "\"standalone\"",
        "\"sentinel\"",
        "\"cluster\"",
    ];
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    let error = refused("[redis]\nmode = 'sentinel'\n[shard]\nslots = '0-16383'");
    assert!(error.contains("a shard needs Cluster clients"), "{error}");
}

#[test]
fn auto_join_needs_authentication_and_a_reachable_address() {
    let directory = tempfile::tempdir().unwrap();
    let secret = |text: &str| {
        let path = directory.path().join(text.len().to_string());
        std::fs::write(&path, text).unwrap();
        format!("auto_join = true\nsecret_file = '{}'\n", path.display())
    };
    let valid = secret("0123456789abcdef\n");
    for (text, expected) in [
        ("auto_join = true".into(), "tls.peer or cluster.secret_file"),
        (secret("short"), "a secret of 16 to 4096 bytes"),
    ] {
        assert!(refused(&text).contains(expected), "{}", refused(&text));
    }
    let error = refused("secret_file = 'the secret by mistake'");
    assert!(
        error.contains("no readable file") && !error.contains("by mistake"),
        "{error}"
    );

    let (text, unlisted) = (format!("{GOOD}{valid}"), ("RAFTLINE_NODE__ID", "4"));
    parse(&text, &[]).unwrap();
    assert!(parse(&text, &[unlisted]).unwrap_err().contains("node.advertise"));
    parse(&text, &[unlisted, ("RAFTLINE_NODE__ADVERTISE", "d")]).unwrap();
}

#[test]
fn history_is_an_hour_by_default_and_needs_a_restart() {
    let parse = |value: &str| settings(&format!("{GOOD}[storage]\nhistory = {value}"), []);
    let default = parse("'1h'").unwrap();
    assert_eq!(default, settings(GOOD, []).unwrap());
    assert_eq!(default.needs_restart(&parse("0").unwrap()), ["storage.history"]);
    let error = parse("'400d'").unwrap_err().to_string();
    assert!(error.contains("storage.history: found"), "{error}");
}

#[test]
fn tcp_keepalive_is_bounded_and_needs_a_restart() {
    let parse = |value: &str| settings(&format!("{GOOD}[limits]\ntcp_keepalive = {value}"), []);
    let default = parse("'12s'").unwrap();
    assert_eq!(default, settings(GOOD, []).unwrap());
    assert_eq!(
        default.needs_restart(&parse("0").unwrap()),
        ["limits.tcp_keepalive"]
    );
    let error = parse("'10h'").unwrap_err().to_string();
    assert!(error.contains("limits.tcp_keepalive: found"), "{error}");
}

#[test]
fn max_resident_memory_is_a_size_or_auto_and_needs_a_restart() {
    let parse = |value: &str| settings(&format!("{GOOD}[limits]\nmax_resident_memory = {value}"), []);
    let auto = parse("'auto'").unwrap();
    assert_eq!(auto, settings(GOOD, []).unwrap());
    for value in ["0", "'1GiB'"] {
        assert_eq!(
            auto.needs_restart(&parse(value).unwrap()),
            ["limits.max_resident_memory"]
        );
    }
    for value in ["'80%'", "'Auto'", "'2000TiB'"] {
        let error = parse(value).unwrap_err().to_string();
        assert!(error.contains("limits.max_resident_memory: found"), "{error}");
        assert!(error.contains("expected \"auto\" or a size"), "{error}");
    }
}

#[test]
fn every_key_is_read() {
    let text = "\
[node]
id = 2
data_dir = \"/d\"
[listen]
client = \"[::1]:1\"
peer = \"localhost:2\"
admin = \"127.0.0.1:0\"
[cluster]
name = \"test\"
join = false
[[cluster.members]]
id = 2
peer = \"h:3\"
client = \"h:4\"
[raft]
heartbeat_interval = \"10s\"
election_timeout = \"1m\"
read_mode = \"quorum\"
max_clock_drift = 0
max_inflight = 7
max_batch_bytes = \"2MiB\"
disk_stall_timeout = \"3s\"
[storage]
fsync = false
segment_size = \"1MiB\"
snapshot_log_bytes = \"1GiB\"
min_free_space = \"0\"
[limits]
max_request = \"64KiB\"
max_connections = 5
client_threads = 2
max_pending = 6
max_memory = \"1GiB\"
request_timeout = \"1s\"
once_window = \"2h\"
idle_timeout = \"9s\"
[log]
level = \"info,raftline::raft=debug\"
format = \"json\"
";
    let config = parse(text, &[]).unwrap();
    assert_eq!(config.node.id, NodeId(2));
    assert_eq!(config.node.data_dir, Path::new("/d"));
    assert_eq!(config.listen.client, "[::1]:1");
    assert_eq!(config.listen.admin.as_deref(), Some("127.0.0.1:0"));
    let member = Member {
        id: NodeId(2),
        peer: "h:3".into(),
        client: "h:4".into(),
    };
    assert_eq!(config.cluster.members, [member]);
    assert_eq!(config.raft.heartbeat_interval, Duration::from_secs(10));
    assert_eq!(
        (config.raft.max_inflight, config.raft.max_batch_bytes),
        (7, 2 << 20)
    );
    assert!(!config.storage.fsync);
    assert_eq!(
        (config.storage.segment_size, config.storage.min_free_space),
        (1 << 20, 0)
    );
    assert_eq!((config.limits.max_connections, config.limits.max_pending), (5, 6));
    assert_eq!(config.limits.client_threads, 2);
    assert_eq!(config.limits.max_memory, Some(1 << 30));
    assert_eq!(config.limits.idle_timeout, Some(Duration::from_secs(9)));
    assert_eq!(config.log.format, LogFormat::Json);
}

#[test]
fn changes_that_need_a_restart_are_identified() {
    let config = parse(GOOD, &[]).unwrap();
    assert!(config.needs_restart(&config).is_empty());
    let newer = parse(
        GOOD,
        &[
            ("RAFTLINE_LIMITS__MAX_PENDING", "7"),
            ("RAFTLINE_LOG__LEVEL", "debug"),
        ],
    );
    assert_eq!(config.needs_restart(&newer.unwrap()), ["limits"]);
}

#[test]
fn an_optional_variable_sets_a_known_key_unless_the_plain_one_does() {
    let parse = |variables: &[(&str, &str)]| {
        let variables = variables
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()));
        settings(GOOD, variables)
    };
    let (plain, optional) = ("RAFTLINE_NODE__STOP_DELAY", "OPTIONAL_RAFTLINE_NODE__STOP_DELAY");
    let expected = parse(&[(plain, "7s")]).unwrap();
    assert_eq!(
        parse(&[(optional, "7s"), ("OPTIONAL_RAFTLINE_NODE__LATER", "1")]).unwrap(),
        expected
    );
    assert_eq!(parse(&[(plain, "7s"), (optional, "1s")]).unwrap(), expected);
    assert!(
        parse(&[(optional, "soon")])
            .unwrap_err()
            .to_string()
            .contains(optional)
    );
}

#[test]
fn the_stop_delay_is_checked_and_needs_a_restart() {
    let parse = |name: &str, value: &str| settings(GOOD, [(name.into(), value.into())]);
    let delay = |value| parse("RAFTLINE_NODE__STOP_DELAY", value);
    let default = delay("auto").unwrap();
    assert_eq!(default.needs_restart(&delay("0").unwrap()), ["node.stop_delay"]);
    assert!(delay("11m").is_err());
}

#[test]
fn a_priority_is_bounded_and_needs_a_restart() {
    let parse = |value: &str| settings(GOOD, [("RAFTLINE_NODE__PRIORITY".into(), value.into())]);
    let default = settings(GOOD, []).unwrap();
    assert_eq!(parse("0").unwrap(), default);
    assert_eq!(default.needs_restart(&parse("1000").unwrap()), ["node.priority"]);
    for value in ["-1", "1001", "high"] {
        let error = parse(value).unwrap_err().to_string();
        assert!(error.contains("a whole number from 0 to 1000"), "{error}");
    }
}

#[test]
fn the_feature_level_can_be_pinned_until_a_restart() {
    let unpinned = settings(GOOD, []).unwrap();
    let pinned = settings(&format!("{GOOD}max_feature_level = 8"), []).unwrap();
    assert_eq!(unpinned.cluster.max_feature_level, None);
    assert_eq!(pinned.cluster.max_feature_level, Some(8));
    assert_eq!(pinned.needs_restart(&unpinned), ["cluster.max_feature_level"]);
    let variable = [("RAFTLINE_CLUSTER__MAX_FEATURE_LEVEL".into(), "8".into())];
    assert_eq!(settings(GOOD, variable), Ok(pinned));
}

#[test]
fn a_feature_level_below_the_floor_is_rejected_with_the_remedy() {
    for level in 0..FeatureLevel::FLOOR.0 {
        let variable = [("RAFTLINE_CLUSTER__MAX_FEATURE_LEVEL", &*level.to_string())];
        let in_file = refused(&format!("max_feature_level = {level}"));
        for error in [in_file, parse(GOOD, &variable).unwrap_err()] {
            assert!(error.contains("cluster.max_feature_level: found"), "{error}");
            assert!(
                error.contains("at no lower feature level; remove the key"),
                "{error}"
            );
        }
    }
}

#[test]
fn common_spellings_of_sizes_and_durations_are_accepted() {
    let limits = |line: &str| parse(&format!("{GOOD}[limits]\n{line}"), &[]).unwrap().limits;
    for size in ["'64mb'", "'64Mi'", "'0.0625GiB'", "67108864", "67_108_864"] {
        assert_eq!(limits(&format!("max_memory = {size}")).max_memory, Some(64 << 20));
        let variable = [("RAFTLINE_LIMITS__MAX_MEMORY", size.trim_matches('\''))];
        assert_eq!(
            parse(GOOD, &variable).unwrap().limits.max_memory,
            Some(64 << 20),
            "{size}"
        );
    }
    for duration in ["1.5h", "1h 30m", "90 min"] {
        assert_eq!(
            limits(&format!("once_window = '{duration}'"))
                .once_window
                .as_secs(),
            5400
        );
        let variable = [("RAFTLINE_LIMITS__ONCE_WINDOW", duration)];
        assert_eq!(parse(GOOD, &variable).unwrap().limits.once_window.as_secs(), 5400);
    }
    for (size, bytes) in [
        ("1 GiB", 1 << 30),
        ("0100", 100),
        ("0B", 0),
        ("0b", 0),
        ("64MB", 64_000_000),
    ] {
        let config = parse(GOOD, &[("RAFTLINE_STORAGE__MIN_FREE_SPACE", size)]).unwrap();
        assert_eq!(config.storage.min_free_space, bytes, "{size}");
    }
    assert_eq!(limits("idle_timeout = 0\nmax_memory = 0"), limits(""));
}

/// Text after `GOOD` (which has seven lines), and what the message must contain.
const WRONG: &[(&str, &[&str])] = &[
    (
        "join =\u{a0}true",
        &["c.toml:8: cluster.join", "invisible character U+00A0"],
    ),
    ("\u{a0}join = true", &["invisible character U+00A0"]),
    ("name = “prod”", &["typographic quote U+201C"]),
    (
        "delivery = \"twice\"",
        &["c.toml:8: cluster.delivery", "at-least-once"],
    ),
    (
        "delivery_except = [\"sem:*\"]",
        &["cluster.delivery", "at-least-once"],
    ),
    (
        "delivery = \"at-least-once\"\ndelivery_except = [1]",
        &["c.toml:9: cluster.delivery_except", "key patterns"],
    ),
    (
        "max_feature_level = 0",
        &["c.toml:8: cluster.max_feature_level: found 0"],
    ),
    (
        "[raft]\nheartbeat = \"1s\"",
        &["c.toml:9: raft.heartbeat: unknown key", "heartbeat_interval"],
    ),
    (
        "[rafft]\nx = 1",
        &["c.toml:8: rafft: unknown section", "raft, storage"],
    ),
    (
        "[raft]\nmax_inflight = 0",
        &["c.toml:9: raft.max_inflight: found 0, expected a whole number from 1 to 65536"],
    ),
    (
        "[raft]\nmax_inflight = -1",
        &["c.toml:9: raft.max_inflight: found -1"],
    ),
    (
        "[raft]\nmax_inflight = \"many\"",
        &["c.toml:9: raft.max_inflight: found \"many\""],
    ),
    (
        "[raft]\nheartbeat_interval = 50",
        &["c.toml:9: raft.heartbeat_interval: found 50, expected a duration with a unit (ns, us, ms, s, m"],
    ),
    (
        "[raft]\nheartbeat_interval = \"50\"",
        &["c.toml:9: raft.heartbeat_interval: found \"50\""],
    ),
    (
        "[raft]\nelection_timeout = \"1s\"\nheartbeat_interval = \"600ms\"",
        &["c.toml:10: raft.heartbeat_interval: found \"600ms\", \
             expected at most half of raft.election_timeout, which is \"1s\""],
    ),
    (
        "[raft]\nelection_timeout = \"90ms\"",
        &["c.toml:9: raft.election_timeout: found \"90ms\", \
             expected at least twice raft.heartbeat_interval, which is \"50ms\""],
    ),
    (
        "[listen]\nclient = \"0.0.0.0:7239\"",
        &["c.toml:9: listen.client: found \"0.0.0.0:7239\", \
             expected a distinct address: listen.peer has \"0.0.0.0:7239\""],
    ),
    (
        "[raft]\nread_mode = \"any\"",
        &["c.toml:9: raft.read_mode: found \"any\", expected \"quorum\" or \"lease\""],
    ),
    (
        "[raft]\ncommit_mode = \"ram\"",
        &["c.toml:9: raft.commit_mode: found \"ram\", expected \"disk\" or \"memory\""],
    ),
    (
        "[raft]\ncommit_mode = \"memory\"\n[storage]\nfsync = false",
        &[
            "c.toml:9: raft.commit_mode: found \"memory\", expected \"disk\" while storage.fsync is false, \
             because the mode relies on synced votes and logs",
        ],
    ),
    (
        "[raft]\nmax_clock_drift = 1.0",
        &["c.toml:9: raft.max_clock_drift: found 1.0, expected a number from 0 to below 1"],
    ),
    (
        "[raft]\ndisk_stall_timeout = \"0s\"",
        &["c.toml:9: raft.disk_stall_timeout"],
    ),
    (
        "[storage]\nfsync = \"yes\"",
        &["c.toml:9: storage.fsync: found \"yes\", expected true or false"],
    ),
    (
        "[storage]\nsegment_size = \"1000B\"",
        &["c.toml:9: storage.segment_size: found \"1000B\", expected a size from 1KiB to 4GiB"],
    ),
    (
        "[limits]\nmax_request = \"1GiB\"",
        &["c.toml:9: limits.max_request: found \"1GiB\", expected a size from 64B to 65MiB"],
    ),
    (
        "[limits]\nmax_memory = -1",
        &["c.toml:9: limits.max_memory: found -1, expected a size in bytes or with a unit"],
    ),
    (
        "[limits]\nrequest_timeout = \"0s\"",
        &["c.toml:9: limits.request_timeout"],
    ),
    (
        "[listen]\nclient = \"7238\"",
        &["c.toml:9: listen.client: found \"7238\", expected \"HOST:PORT\""],
    ),
    (
        "[listen]\nclient = \"h:70000\"",
        &["c.toml:9: listen.client: found \"h:70000\""],
    ),
    (
        "[listen]\nclient = \"::1:7238\"",
        &["c.toml:9: listen.client: found \"::1:7238\""],
    ),
    (
        "[listen]\npeer = \"0.0.0.0:7238\"",
        &["c.toml:9: listen.peer: found \"0.0.0.0:7238\", \
             expected a distinct address: listen.client has \"0.0.0.0:7238\""],
    ),
    (
        "[listen]\nadmin = \"127.0.0.1:7238\"",
        &["c.toml:9: listen.admin: found \"127.0.0.1:7238\", \
             expected a distinct address: listen.client has \"0.0.0.0:7238\""],
    ),
    (
        "[log]\nlevel = \"inof\"",
        &["c.toml:9: log.level: found \"inof\", expected error, warn"],
    ),
    (
        "[log]\nformat = \"xml\"",
        &["c.toml:9: log.format: found \"xml\", expected \"text\", \"json\" or \"journald\""],
    ),
    (
        "[tls]\nclient = { cert = \"a\" }",
        &["c.toml:9: tls.client.key: missing"],
    ),
    (
        "[tls]\npeer = { cert = \"a\", key = \"b\" }",
        &["c.toml:9: tls.peer.ca: missing, expected the path of a PEM file"],
    ),
    (
        "[tls]\nclient = { cert = \"/no/cert\", key = \"/no/key\" }",
        &["c.toml:9: tls.client.cert: found \"/no/cert\", expected a valid PEM file"],
    ),
    (
        "[auth]",
        &["c.toml:8: auth.users: missing, expected a list of { name, password_hash"],
    ),
    (
        "[auth]\nusers = []",
        &["c.toml:9: auth.users: found an empty list, expected at least one user"],
    ),
    ("[log]\nlevel = ", &["c.toml:9: log.level: invalid TOML"]),
    (
        "[raft] # timers\nheartbeat_interval = 50ms",
        &["c.toml:9: raft.heartbeat_interval: invalid TOML"],
    ),
    ("[node]\nid = 2", &["c.toml:8: node: invalid TOML: duplicate key"]),
    (
        "[log]\nlevel = \"info\"\nlevel = \"info\"",
        &["c.toml:10: log.level: invalid TOML: duplicate key"],
    ),
    (
        "[auth]\nusers = [\n  { name = \"a\", name = \"b\" },\n]",
        &["c.toml:10: auth.users: invalid TOML: duplicate key"],
    ),
];

#[test]
fn errors_name_the_file_line_and_key() {
    for (text, parts) in WRONG {
        let message = refused(text);
        for part in *parts {
            assert!(
                message.contains(part),
                "{text}\n  gave: {message}\n  without: {part}"
            );
        }
    }
}

#[test]
fn wrong_nodes_and_members_are_named() {
    let members = |list: &str| format!("[node]\nid = 1\n[cluster]\nmembers = [\n{list}]\n");
    let one = "{ id = 1, peer = \"a:1\", client = \"a:2\" },\n";
    for (text, part) in [
        (
            "[cluster]\nmembers = []".into(),
            "c.toml: node.id: missing, expected a whole number above 0",
        ),
        (
            "[node]\ndata_dir = \"/d\"\n[cluster]\nmembers = []".into(),
            "c.toml:1: node.id: missing",
        ),
        (
            "[node]\nid = 0\n".into(),
            "c.toml:2: node.id: found 0, expected a whole number above 0",
        ),
        (
            "[node]\nid = 1".into(),
            "c.toml: cluster.members: missing, expected a list",
        ),
        (
            "[node]\nid = 1\n[cluster]\nname = \"x\"".into(),
            "c.toml:3: cluster.members: missing",
        ),
        (
            "[node]\nid = 1\n[cluster]\njoin = 1".into(),
            "c.toml:4: cluster.join: found 1, expected true or false",
        ),
        (
            "[node]\nid = 1\n[cluster]\nmembers = 5".into(),
            "c.toml:4: cluster.members: found 5, expected a list",
        ),
        (
            members(""),
            "c.toml:2: node.id: found 1, expected a member, but cluster.members is empty",
        ),
        (
            members(&one.replace("id = 1", "id = 2")),
            "c.toml:2: node.id: found 1, expected the id of one of cluster.members, which are 2",
        ),
        (
            members(&format!("{one}{one}")),
            "c.toml:6: cluster.members[2].id: found 1, expected a unique id: cluster.members[1]",
        ),
        (
            members(&format!("{one}{}", one.replace("id = 1", "id = 2"))),
            "c.toml:6: cluster.members[2].peer: found \"a:1\", expected a distinct address: cluster.members[1].peer",
        ),
        (
            members(&one.replace("a:2", "a:0")),
            "c.toml:5: cluster.members[1].client: found \"a:0\"",
        ),
        (
            members(&one.replace("a:2", "0.0.0.0:2")),
            "expected an address that the other members can connect to",
        ),
        (
            members("{ id = 1, peer = \"a:1\" },\n"),
            "c.toml:5: cluster.members[1].client: missing",
        ),
        (
            members(&one.replace("peer", "pear")),
            "c.toml:5: cluster.members[1].pear: unknown key, expected one of id, peer, client",
        ),
    ] {
        let message = parse(&text, &[]).expect_err(&text);
        assert!(
            message.contains(part),
            "{text}\n  gave: {message}\n  without: {part}"
        );
    }
}

/// The first membership counts for a node that founds its cluster, and for no other.
#[test]
fn members_are_validated_only_when_bootstrapping() {
    let member = "{ id = 2, peer = \"a:1\", client = \"0.0.0.0:2\" }";
    let members = &format!("members = [{member}, {member}]\n");
    let config = parse(&format!("[node]\nid = 1\n[cluster]\njoin = true\n{members}"), &[]).unwrap();
    assert!(config.summary().contains("joining"), "{}", config.summary());

    let folder = tempfile::tempdir().unwrap();
    let node = format!("[node]\nid = 1\ndata_dir = {:?}\n[cluster]\n", folder.path());
    for members in ["", members] {
        let text = format!("{node}{members}");
        parse(&text, &[]).expect_err("the folder is empty");
        std::fs::write(folder.path().join("raftline.identity"), "").unwrap();
        parse(&text, &[]).unwrap();
        std::fs::remove_file(folder.path().join("raftline.identity")).unwrap();
    }
}

#[test]
fn a_data_directory_of_another_node_is_reported_before_startup() {
    let folder = tempfile::tempdir().unwrap();
    let options = raftline::storage::Options {
        dir: folder.path().join("data"),
        node_id: raftline::raft::NodeId(7),
        segment_size_bytes: 8192,
        fsync: true,
    };
    drop(raftline::storage::Storage::open(raftline::storage::fs::RealFs, &options, 1).unwrap());
    let text = format!("[node]\nid = 1\ndata_dir = {:?}\n", options.dir);
    let message = parse(&text, &[]).unwrap_err();
    assert!(
        message.contains("c.toml:2: node.id: found 1, expected 7, to which"),
        "{message}"
    );
}

#[test]
fn settings_that_risk_data_loss_are_allowed_with_a_warning() {
    let warnings = |text: &str| parse(&format!("{GOOD}{text}"), &[]).unwrap().warnings();
    assert_eq!(warnings(""), [""; 0]);
    assert!(warnings("[storage]\nfsync = false")[0].contains("power loss"));
    assert!(warnings("[limits]\nonce_window = \"1m\"")[0].contains("for up to \"1m4s\""));
}

/// SHA-256 of `secret`, and of nothing.
const SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
const EMPTY: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

#[test]
fn users_are_read() {
    let users = |list: &str| {
        parse(&format!("{GOOD}[auth]\nusers = [\n{list}]"), &[])
            .unwrap()
            .auth
            .users
    };
    let one = format!("{{ name = \"app\", password_hash = \"{SECRET}\" }},\n");
    let [app] = users(&one).unwrap().try_into().unwrap();
    assert_eq!((&*app.name, app.password), ("app", PasswordHash::of(b"secret")));
    assert!(app.keys.is_empty() && app.commands.is_empty());
    let more = one.replace(" }", ", keys = [\"a/*\"], commands = [\"+read\", \"-get\"] }");
    let mut expected = app;
    expected.keys = vec!["a/*".into()];
    expected.commands = ["+read", "-get"].map(|rule| Rule::parse(rule).unwrap()).into();
    assert_eq!(users(&more), Some(vec![expected]));
    assert_eq!(parse(GOOD, &[]).unwrap().auth.users, None);
    let variable = [("RAFTLINE_AUTH__USERS", &*format!("[{}]", one.trim()))];
    assert_eq!(
        parse(GOOD, &variable)
            .unwrap()
            .auth
            .users
            .map(|users| users.len()),
        Some(1)
    );
}

#[test]
fn wrong_users_are_named() {
    let user = |more: &str| format!("{{ name = \"app\", password_hash = \"{SECRET}\"{more} }},\n");
    for (list, part) in [
        ("{ },\n".into(), "c.toml:10: auth.users[1].name: missing"),
        (
            "{ name = \"app\" },\n".into(),
            "c.toml:10: auth.users[1].password_hash: missing, expected the SHA-256",
        ),
        (
            user("").replace("app", "a b"),
            "c.toml:10: auth.users[1].name: found \"a b\", expected a name of 1 to 64",
        ),
        (
            user("").replace(SECRET, "secret"),
            "auth.users[1].password_hash: found an invalid value (not shown), expected the SHA-256",
        ),
        (
            user("").replace(SECRET, EMPTY),
            "expected the SHA-256 of a non-empty password",
        ),
        (
            user("") + &user(""),
            "c.toml:11: auth.users[2].name: found \"app\", expected a unique name: auth.users[1]",
        ),
        (
            user(", key = []"),
            "c.toml:10: auth.users[1].key: unknown key, expected one of name, password_hash, keys",
        ),
        (
            user(", keys = \"a\""),
            "c.toml:10: auth.users[1].keys: found \"a\", expected a list",
        ),
        (
            user(", keys = [\"a\", \"\"]"),
            "auth.users[1].keys[2]: found \"\", expected a key pattern",
        ),
        (
            user(", commands = [\"+reed\"]"),
            "c.toml:10: auth.users[1].commands[1]: found \"+reed\", expected + or -",
        ),
        (
            user(", commands = [\"get\"]"),
            "auth.users[1].commands[1]: found \"get\"",
        ),
        (
            user(", commands = [\"+get\", \"-nosuch\"]"),
            "commands[2]: found \"-nosuch\", expected + or -",
        ),
        (
            user(", databases = [1, 1024]"),
            "expected a database number from 0 to 1023",
        ),
        (user(", databases = []"), "at least one database number"),
    ] {
        let message = refused(&format!("[auth]\nusers = [\n{list}]"));
        assert!(
            message.contains(part),
            "{list}\n  gave: {message}\n  without: {part}"
        );
    }
}

#[test]
fn all_errors_are_reported_together_in_file_order() {
    let message = refused("[raft]\nmax_inflight = 0\n[limits]\nmax_pending = 0\n[log]\nlevel = \"x\"");
    let lines: Vec<_> = message
        .lines()
        .map(|line| line.split(": ").next().unwrap())
        .collect();
    assert_eq!(lines, ["c.toml:9", "c.toml:11", "c.toml:13"]);
}

#[test]
fn variables_win_over_the_file() {
    let members = "[{ id = 7, peer = \"p:1\", client = \"c:1\" }]";
    let config = parse(
        &format!("{GOOD}[listen]\nclient = \"wrong\"\n[log]\nlevel = \"info\""),
        &[
            ("RAFTLINE_NODE__ID", "7"),
            ("RAFTLINE_NODE__DATA_DIR", "/bare/path"),
            ("RAFTLINE_LISTEN__CLIENT", "127.0.0.1:1234"),
            ("RAFTLINE_CLUSTER__MEMBERS", members),
            ("RAFTLINE_LIMITS__MAX_MEMORY", "0"),
            ("RAFTLINE_LIMITS__MAX_PENDING", "12"),
            ("RAFTLINE_STORAGE__FSYNC", "false"),
            ("RAFTLINE_RAFT__ELECTION_TIMEOUT", "2s"),
            ("RAFTLINE_LOG__LEVEL", "\"debug\""),
            ("RAFTLINE_REQUIRE_SYSTEMD", "1"),
            ("OTHER_NODE__ID", "9"),
        ],
    )
    .unwrap();
    assert_eq!(config.node.id, NodeId(7));
    assert_eq!(config.node.data_dir, Path::new("/bare/path"));
    assert_eq!(config.listen.client, "127.0.0.1:1234");
    assert_eq!(config.cluster.members[0].peer, "p:1");
    assert_eq!(config.limits.max_pending, 12);
    assert!(!config.storage.fsync);
    assert_eq!(config.raft.election_timeout, Duration::from_secs(2));
    assert_eq!(config.log.level, "debug");
}

#[test]
fn wrong_variables_are_named() {
    for (name, value, part) in [
        (
            "RAFTLINE_NODE__ID",
            "0",
            "environment variable RAFTLINE_NODE__ID: node.id: found 0",
        ),
        (
            "RAFTLINE_NODE__ID",
            "x y",
            "RAFTLINE_NODE__ID: node.id: found \"x y\"",
        ),
        (
            "RAFTLINE_NODE__IDD",
            "1",
            "environment variable RAFTLINE_NODE__IDD: unknown variable: the configuration has no key node.idd",
        ),
        ("RAFTLINE_NOD__ID", "1", "RAFTLINE_NOD__ID: unknown variable"),
        (
            "RAFTLINE_NODE_ID",
            "1",
            "RAFTLINE_NODE_ID: unknown variable: RAFTLINE_NODE__ID sets node.id",
        ),
        (
            "RAFTLINE_AUTH_USERS",
            "[]",
            "RAFTLINE_AUTH_USERS: unknown variable: RAFTLINE_AUTH__USERS sets auth.users",
        ),
        (
            "RAFTLINE_TLS__CLIENT",
            "{}",
            "RAFTLINE_TLS__CLIENT: tls.client.cert: missing",
        ),
        (
            "RAFTLINE_CLUSTER__MEMBERS",
            "[{ id = 1, pear = 1 }]",
            "RAFTLINE_CLUSTER__MEMBERS: cluster.members[1].pear: unknown key",
        ),
    ] {
        let message = parse(GOOD, &[(name, value)]).expect_err(name);
        assert!(
            message.contains(part),
            "{name}={value}\n  gave: {message}\n  without: {part}"
        );
    }
}

/// Runs the binary, with [`NO_DATA`] if it is given a file; gives exit code, stdout and stderr.
fn raftline(arguments: &[&str]) -> (Option<i32>, String, String) {
    let output = std::process::Command::new(support::tools::raftline())
        .args(arguments)
        .envs(
            arguments
                .iter()
                .any(|name| name.ends_with(".toml"))
                .then_some(NO_DATA),
        )
        .output()
        .unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn check_config_and_serve_exit_with_2_and_say_why() {
    let sample = concat!(env!("CARGO_MANIFEST_DIR"), "/config/raftline.toml");
    let (code, out, err) = raftline(&["check-config", sample]);
    assert_eq!((code, out.as_str()), (Some(2), ""));
    for port in ["listen.client: 0.0.0.0:7238", "listen.peer: 0.0.0.0:7239"] {
        assert!(err.contains(port), "{err}");
    }

    let folder = tempfile::tempdir().unwrap();
    let local = folder.path().join("local.toml");
    let text = std::fs::read_to_string(sample).unwrap();
    std::fs::write(&local, text.replace("0.0.0.0", "127.0.0.1")).unwrap();
    let (code, out, err) = raftline(&["check-config", local.to_str().unwrap()]);
    assert_eq!((code, err.as_str()), (Some(0), ""));
    assert!(
        out.contains("OK: node 1 of cluster \"prod\" with 3 members"),
        "{out}"
    );
    let wrong = folder.path().join("wrong.toml");
    std::fs::write(&wrong, format!("{GOOD}[raft]\nmax_inflight = 0\n")).unwrap();
    let wrong = wrong.to_str().unwrap();
    for arguments in [["check-config", wrong].as_slice(), &["serve", "--config", wrong]] {
        let (code, out, err) = raftline(arguments);
        assert_eq!((code, out.as_str()), (Some(2), ""), "{arguments:?}");
        assert!(err.contains("wrong.toml:9: raft.max_inflight: found 0"), "{err}");
    }
    std::fs::write(wrong, b"[node]\nid = 1 # caf\xe9\n").unwrap();
    let (code, _, err) = raftline(&["check-config", wrong]);
    assert!(
        code == Some(2) && err.contains("wrong.toml:2: this is not UTF-8"),
        "{err}"
    );
    for arguments in [
        ["check-config"].as_slice(),
        &["serve"],
        &["nothing"],
        &["dev", "--nodes", "0"],
        &[],
    ] {
        assert_eq!(raftline(arguments).0, Some(2), "{arguments:?}");
    }
    for arguments in [
        ["--version"].as_slice(),
        &["--help"],
        &["dev", "--help"],
        &["serve", "--help"],
    ] {
        assert_eq!(raftline(arguments).0, Some(0), "{arguments:?}");
    }
}
