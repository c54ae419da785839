//! The commands outside the state machine that scripts can call. The table of connections includes these declarations.

use bytes::Bytes;

use crate::base::escape::excerpt;
use crate::base::slot::key_slot;
use crate::kv::flag::*;
use crate::kv::{
    Aggregation, Args, Argv, CommandInfo, CommandSpec, DbIndex, Describe, Error, Fanout, Reply, Statement,
    Store, err, spec, subcommand,
};
use crate::node::feeds::{TopicKind, TopicQuery};
use crate::script::REDIS_VERSION;

/// A parsed command.
pub(crate) enum Request {
    Reply(Reply),
    Time,
    /// A connection handles an invalid number when the command runs, not when it is queued.
    Select(Result<DbIndex, Error>),
    /// With the names of the sections, in lower case.
    Info(Vec<String>),
    Wait {
        count: u32,
        timeout_ms: u64,
        /// Whether it is `WAITAOF`, which counts only synced copies.
        is_synced: bool,
    },
    Describe(Describe),
    Topics(TopicQuery),
}

impl From<Describe> for Request {
    fn from(describe: Describe) -> Request {
        Request::Describe(describe)
    }
}

impl<A: From<Request> + 'static> CommandSpec<A> {
    pub(crate) const PING: Self = spec("PING", -1, CONNECTION | FAST, &[])
        .routed(Fanout::AllShards, Aggregation::AllSucceeded)
        .syntax("[message]")
        .summary("returns +PONG, or the message")
        .parser(|args| match args.len() {
            1 => reply(Reply::Text("PONG".into())),
            2 => reply(Reply::Value(args.owned(1))),
            _ => Err(args.wrong_arity()),
        });

    pub(crate) const ECHO: Self = spec("ECHO", 2, CONNECTION | FAST | LOADING, &[])
        .syntax("message")
        .summary("returns the message")
        .parser(|args| reply(Reply::Value(args.owned(1))));

    pub(crate) const TIME: Self = spec("TIME", 1, FAST | LOADING, &[])
        .summary("returns this node's clock as Unix seconds and microseconds")
        .parser(|_| Ok(Request::Time.into()));

    pub(crate) const SELECT: Self = spec("SELECT", 2, CONNECTION | FAST | LOADING, &[])
        .syntax("index")
        .summary("selects the database of this connection")
        .parser(|args| Ok(Request::Select(args.database(1)).into()));

    pub(crate) const INFO: Self = spec("INFO", -1, FAST | LOADING, &[])
        .routed(Fanout::AllShards, Aggregation::Special)
        .syntax("[section …]")
        .summary("returns this node's statistics, using Redis field names")
        .parser(|args| {
            let sections = (1..args.len()).map(|at| args.text(at).to_ascii_lowercase());
            Ok(Request::Info(sections.collect()).into())
        });

    pub(crate) const WAIT: Self = spec("WAIT", 3, CONNECTION, &[])
        .routed(Fanout::AllShards, Aggregation::Min)
        .syntax("count ms")
        .summary(
            "waits until count followers, or all running ones, hold all acknowledged writes; returns how many do",
        )
        .parser(|args| {
            let count = args.integer(1)?;
            Ok(wait(count, args.integer_in(2, .., "timeout is negative")?, false).into())
        });

    pub(crate) const WAITAOF: Self = spec("WAITAOF", 4, CONNECTION, &[])
        .routed(Fanout::AllShards, Aggregation::Min)
        .syntax("local count ms")
        .summary(
            "like WAIT; returns 1 and the number of further members that have synced all acknowledged writes",
        )
        .parser(|args| wait_for_sync(args).map(A::from));

    pub(crate) const CLUSTER_KEYSLOT: Self = subcommand("KEYSLOT", 3)
        .syntax("key")
        .summary("returns the key's hash slot in Redis Cluster")
        .parser(|args| reply(Reply::Integer(key_slot(args.bytes(2)).into())));

    pub(crate) const TOPICS: Self = spec("PUBSUB", -2, READ | PUBSUB | LOADING, &[])
        .syntax("CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB|HELP")
        .summary("inspects the subscriptions on all members, or in Cluster mode on this one")
        .subcommands(Self::PUBSUB_SUBCOMMANDS);

    const PUBSUB_SUBCOMMANDS: &'static [Self] = &[
        subcommand("CHANNELS", -2)
            .syntax("[pattern]")
            .summary("lists the channels that have subscribers")
            .parser(|args| channels(args, TopicKind::Channel)),
        subcommand("NUMSUB", -2)
            .syntax("[channel …]")
            .summary("returns each channel with its number of subscribers")
            .parser(|args| subscribers(args, TopicKind::Channel)),
        subcommand("NUMPAT", 2)
            .summary("returns the number of distinct patterns")
            .parser(|_| Ok(Request::Topics(TopicQuery::Patterns).into())),
        subcommand("SHARDCHANNELS", -2)
            .syntax("[pattern]")
            .summary("the same as CHANNELS, for shard channels")
            .parser(|args| channels(args, TopicKind::Shard)),
        subcommand("SHARDNUMSUB", -2)
            .syntax("[shardchannel …]")
            .summary("the same as NUMSUB, for shard channels")
            .parser(|args| subscribers(args, TopicKind::Shard)),
        Self::HELP,
    ];
}

const SPECS: &[CommandSpec<Request>] = &[
    CommandSpec::TIME,
    CommandSpec::SELECT,
    CommandSpec::PING,
    CommandSpec::ECHO,
    CommandSpec::INFO,
    CommandSpec::WAIT,
    CommandSpec::WAITAOF,
    CommandSpec::TOPICS,
    CommandSpec::OBJECT,
    only("MEMORY", &[CommandSpec::MEMORY_USAGE]),
    only("CLUSTER", &[CommandSpec::CLUSTER_KEYSLOT]),
];

/// A command whose other subcommands need a connection.
const fn only(name: &'static str, subcommands: &'static [CommandSpec<Request>]) -> CommandSpec<Request> {
    spec(name, -2, NO_FLAGS, &[])
        .subcommands(subcommands)
        .otherwise(|args| Err(unsupported(&format!("{} {}", args.spec.name, args.shown(1)))))
}

/// Looks up a command that a script may call.
pub(crate) fn find(argv: &Argv) -> Option<&'static CommandSpec<Request>> {
    SPECS.iter().find(|spec| argv.is(0, spec.name))
}

/// Whether the tables of scripts have the command, and the subcommand if `names` includes one.
pub(crate) fn is_known_to_scripts(names: &Argv) -> bool {
    let has_all = |spec: &CommandSpec<Request>| names.len() == 1 || spec.subcommand_of(names).is_some();
    Statement::spec(names).is_some() || find(names).is_some_and(has_all)
}

/// The error for any other command. `known` is its declaration, if connections have one.
pub(crate) fn rejection(known: Option<&CommandInfo>, argv: &Argv) -> Error {
    match known {
        Some(spec) if spec.has(NO_SCRIPT) => not_allowed(),
        Some(spec) => unsupported(spec.name),
        None => {
            let name = excerpt(argv.get(0).unwrap_or_default(), 128);
            err(format!("Unknown Redis command called from script: '{name}'"))
        }
    }
}

pub(crate) fn not_allowed() -> Error {
    err("This Redis command is not allowed from script")
}

fn unsupported(name: &str) -> Error {
    err(format!(
        "{}: raftline does not support '{name}' in scripts",
        not_allowed().text
    ))
}

fn reply<A: From<Request>>(reply: Reply) -> Result<A, Error> {
    Ok(Request::Reply(reply).into())
}

fn wait(count: i64, timeout_ms: u64, is_synced: bool) -> Request {
    Request::Wait {
        count: u32::try_from(count.max(0)).unwrap_or(u32::MAX),
        timeout_ms,
        is_synced,
    }
}

fn wait_for_sync(args: &Args<'_>) -> Result<Request, Error> {
    // An acknowledged write always has a first copy.
    args.integer_in(1, 0..=1, "value is out of range, value must between 0 and 1")?;
    let count = args.at_least(2, 0, "value is out of range, must be positive")?;
    let timeout = args
        .integer(3)
        .map_err(|_| err("timeout is not an integer or out of range"))?;
    let timeout_ms = timeout.try_into().map_err(|_| err("timeout is negative"))?;
    Ok(wait(count.cast_signed(), timeout_ms, true))
}

fn channels<A: From<Request>>(args: &Args<'_>, kind: TopicKind) -> Result<A, Error> {
    let pattern = match args.len() {
        2 => None,
        3 => Some(args.channel(2)?),
        _ => return Err(args.subcommand_syntax()),
    };
    Ok(Request::Topics(TopicQuery::Names(kind, pattern)).into())
}

fn subscribers<A: From<Request>>(args: &Args<'_>, kind: TopicKind) -> Result<A, Error> {
    let channels = (2..args.len()).map(|at| args.channel(at));
    Ok(Request::Topics(TopicQuery::Subscribers(kind, channels.collect::<Result<_, _>>()?)).into())
}

/// The part of `INFO` that does not depend on the node, which the caller does not choose. A script sees the current
/// data wherever it runs, so its role is always `master`.
pub(crate) fn info(store: &Store, db: DbIndex, requested: &[String]) -> Reply {
    let version = env!("CARGO_PKG_VERSION");
    let sizes = store.database_sizes().into_iter();
    let keyspace = sizes.map(|size| {
        format!(
            "db{}:keys={},expires={},avg_ttl=0",
            size.db, size.keys, size.expiring_keys
        )
    });
    let (mode, is_shard) = store.shard().map_or(("standalone", 0), |_| ("cluster", 1));
    let sections = [
        (
            "Server",
            vec![
                format!("redis_version:{REDIS_VERSION}"),
                format!("raftline_version:{version}"),
                format!("redis_mode:{mode}"),
            ],
        ),
        (
            "Memory",
            vec![
                format!("used_memory:{}", store.used_memory_bytes()),
                format!("maxmemory_policy:{}", store.policy_of(db).name()),
            ],
        ),
        ("Replication", vec!["role:master".into()]),
        ("Cluster", vec![format!("cluster_enabled:{is_shard}")]),
        ("Keyspace", keyspace.collect()),
    ];
    let is_named = |name: &str| requested.iter().any(|given| given.eq_ignore_ascii_case(name));
    let shows_all = requested.is_empty() || ["all", "everything", "default"].into_iter().any(is_named);
    let shown = sections
        .into_iter()
        .filter(|(title, _)| shows_all || is_named(title));
    let texts: Vec<String> = shown
        .map(|(title, lines)| {
            lines
                .iter()
                .fold(format!("# {title}\r\n"), |text, line| text + line + "\r\n")
        })
        .collect();
    Reply::verbatim(b"txt", Bytes::from(texts.join("\r\n")))
}
