//! CONFIG GET and SET of a node's own settings. Changes last until the node stops; the configuration file is not
//! rewritten. The other settings are in `replicated`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{self, PathBuf};
use std::time::Duration;

use super::directives::{self, redis_name};
use crate::base::glob::Glob;
use crate::base::words::printable;
use crate::base::{lock, units};
use crate::client::acl::auth::PasswordPolicy;
use crate::client::commands::err;
use crate::client::protocol::reply::value;
use crate::client::service::{Service, options::KEEPALIVE_MAX, slowlog};
use crate::kv::{Error, NODE_MAX_BYTES, Reply};
use crate::node::Renames;

pub(super) const NOT_AN_INTEGER: &str = "argument couldn't be parsed into an integer";

/// The maximum idle timeout, as in Redis.
const TIMEOUT_MAX_S: i64 = i32::MAX as i64;

/// What `redis-server` passes to the client layer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Directives {
    /// The values of those that count only at startup. They replace the rows of [`SETTINGS`] with their names.
    pub fixed: BTreeMap<&'static str, String>,
    /// The initial values of settings that can change.
    pub initial: BTreeMap<String, i64>,
    /// The configuration file, also of `raftline serve`.
    pub file: Option<PathBuf>,
    /// Those without effect.
    pub inert: BTreeMap<String, String>,
    pub password_policy: PasswordPolicy,
    pub renames: Renames,
}

impl Directives {
    /// Call it before the first connection.
    pub(crate) fn apply(&self, service: &Service) {
        service.settings.fixed.get_or_init(|| self.fixed.clone());
        service
            .settings
            .password_policy
            .get_or_init(|| self.password_policy);
        let inert = self
            .inert
            .iter()
            .filter_map(|(name, text)| directives::shown(name, text));
        lock(&service.settings.inert).extend(inert);
        if let Some(file) = self.file.as_ref().and_then(|file| path::absolute(file).ok()) {
            service.settings.file.get_or_init(|| file);
        }
        service.node.commands().set_renames(&self.renames);
        for (name, wanted) in &self.initial {
            let Some(set) = setter(name) else { continue };
            let (least, most) = (set.range)(service).into_inner();
            let number = most.min(least.max(*wanted));
            if number != *wanted {
                tracing::warn!("{name}: using {number}, the nearest possible value");
            }
            (set.store)(service, number);
        }
    }
}

struct Setting {
    /// Redis's name for it, or the section and key of the file.
    name: &'static str,
    get: Get,
    /// `None` if it cannot change at runtime.
    set: Option<Set>,
}

type Get = fn(&Service) -> String;

#[derive(Clone, Copy)]
pub(super) struct Set {
    range: fn(&Service) -> RangeInclusive<i64>,
    /// The error message for a value outside the range.
    expected: &'static str,
    /// The unit of a bare number, if the setting is a duration.
    unit: Option<Duration>,
    store: fn(&Service, i64),
}

impl Set {
    /// Parses an integer, as Redis does, or a duration with a unit.
    pub(super) fn parse(&self, text: &str) -> Result<i64, String> {
        if let Ok(number) = text.parse() {
            return Ok(number);
        }
        let (unit, duration) = self.unit.zip(units::parse_duration(text)).ok_or(NOT_AN_INTEGER)?;
        if !duration.as_nanos().is_multiple_of(unit.as_nanos()) {
            return Err(format!(
                "argument must be a multiple of {}",
                units::duration(unit)
            ));
        }
        i64::try_from(duration.as_nanos() / unit.as_nanos()).map_err(|_| NOT_AN_INTEGER.into())
    }
}

const fn fixed(name: &'static str, get: Get) -> Setting {
    Setting { name, get, set: None }
}

/// Redis has two names for it.
const fn busy_threshold(name: &'static str) -> Setting {
    Setting {
        name,
        get: |service| service.settings.busy_threshold_ms().to_string(),
        set: Some(Set {
            range: |_| 0..=i64::MAX,
            expected: "argument must be between 0 and 9223372036854775807 inclusive",
            unit: Some(Duration::from_millis(1)),
            store: |service, ms| service.settings.set_busy_threshold_ms(ms as u64),
        }),
    }
}

/// A setting only under the name `redis-server`.
const REWRITE_PERCENTAGE: &str = "auto-aof-rewrite-percentage";

const SETTINGS: &[Setting] = &[
    fixed("appendfsync", |service| fsync(service, "always", "no")),
    // `parse` handles changes of this and of `save`, whose values are no numbers.
    fixed("appendonly", |service| {
        let is_on = service.saves.is_append_only() || !service.saves.has_files();
        if is_on { "yes" } else { "no" }.into()
    }),
    busy_threshold("busy-reply-threshold"),
    fixed("client-query-buffer-limit", |service| {
        service.options.max_request_bytes.to_string()
    }),
    fixed("cluster-enabled", |_| "no".into()),
    fixed("latency-tracking", |_| "yes".into()),
    fixed("limits.client_threads", |service| {
        service.options.threads.to_string()
    }),
    fixed("limits.idle_timeout", |service| {
        format!("{}ms", service.settings.idle_timeout().as_millis())
    }),
    fixed("limits.max_connections", |service| {
        service.settings.max_connections().to_string()
    }),
    fixed("limits.max_memory", |service| {
        service.options.max_memory_bytes.to_string()
    }),
    fixed("limits.max_pending", |service| {
        service.options.max_pending.to_string()
    }),
    fixed("limits.max_request", |service| {
        service.options.max_request_bytes.to_string()
    }),
    fixed("limits.request_timeout", |service| {
        format!("{}ms", service.options.request_timeout.as_millis())
    }),
    busy_threshold("lua-time-limit"),
    Setting {
        name: "maxclients",
        get: |service| service.settings.max_connections().to_string(),
        set: Some(Set {
            // File descriptors were reserved for the configured limit only.
            range: |service| 1..=to_i64(service.options.max_connections),
            expected: "argument must be between 1 and limits.max_connections of the configuration file",
            unit: None,
            store: |service, count| service.settings.set_max_connections(count as usize),
        }),
    },
    fixed("port", |service| service.options.tcp_port.to_string()),
    fixed("proto-max-bulk-len", |service| {
        service.options.max_request_bytes.to_string()
    }),
    fixed("save", |service| {
        let rules = lock(&service.saves.rules);
        Vec::from_iter(
            rules
                .iter()
                .map(|(seconds, changes)| format!("{seconds} {changes}")),
        )
        .join(" ")
    }),
    Setting {
        name: "slowlog-log-slower-than",
        get: |service| match service.settings.slow_micros() {
            u64::MAX => "-1".into(),
            micros => micros.to_string(),
        },
        set: Some(Set {
            range: |_| i64::MIN..=i64::MAX,
            expected: "",
            unit: Some(Duration::from_micros(1)),
            store: |service, micros| {
                let micros = u64::try_from(micros).unwrap_or(u64::MAX);
                service.settings.set_slow_micros(micros);
            },
        }),
    },
    Setting {
        name: "slowlog-max-len",
        get: |service| service.slowlog().len_max().to_string(),
        set: Some(Set {
            range: |_| 0..=to_i64(slowlog::LEN_MAX),
            expected: "argument must be between 0 and 4096",
            unit: None,
            store: |service, len| service.slowlog().set_len_max(len as usize),
        }),
    },
    fixed("storage.fsync", |service| fsync(service, "true", "false")),
    fixed("stream-node-max-bytes", |_| NODE_MAX_BYTES.to_string()),
    Setting {
        name: "tcp-keepalive",
        get: |service| service.settings.keepalive_s().to_string(),
        set: Some(Set {
            range: |_| 0..=KEEPALIVE_MAX.as_secs().cast_signed(),
            expected: "argument must be between 0 and 32767 inclusive",
            unit: Some(Duration::from_secs(1)),
            store: |service, seconds| service.settings.set_keepalive_s(seconds as u64),
        }),
    },
    Setting {
        name: "timeout",
        get: |service| service.settings.idle_timeout().as_secs().to_string(),
        set: Some(Set {
            range: |_| 0..=TIMEOUT_MAX_S,
            expected: "argument must be between 0 and 2147483647",
            unit: Some(Duration::from_secs(1)),
            store: |service, seconds| service.settings.set_idle_timeout_ms(seconds as u64 * 1000),
        }),
    },
    Setting {
        name: "tracking-table-max-keys",
        get: |service| service.node.tracker().max_keys().to_string(),
        set: Some(Set {
            range: |_| 0..=i64::MAX,
            expected: "argument must be between 0 and 9223372036854775807 inclusive",
            unit: None,
            store: |service, keys| service.node.tracker().set_max_keys(keys as usize),
        }),
    },
];

fn fsync(service: &Service, on: &str, off: &str) -> String {
    if service.syncs() { on } else { off }.into()
}

fn to_i64(count: usize) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

/// CONFIG GET: the settings that match one of the lowercase patterns.
pub(crate) fn matching(service: &Service, patterns: &[Vec<u8>]) -> Vec<(String, Reply)> {
    let globs: Vec<Glob> = patterns.iter().map(|pattern| Glob::new(pattern)).collect();
    let found = values(service, |name| {
        globs.iter().any(|glob| glob.matches(name.as_bytes()))
    });
    found
        .into_iter()
        .map(|(name, text)| (name.into(), value(text)))
        .collect()
}

fn values(service: &Service, is_wanted: impl Fn(&str) -> bool) -> BTreeMap<&'static str, String> {
    let mut values = directive_values(service, &is_wanted);
    let rows = SETTINGS.iter().filter(|setting| is_wanted(setting.name));
    values.extend(rows.map(|setting| (setting.name, (setting.get)(service))));
    if service.saves.has_files() && is_wanted(REWRITE_PERCENTAGE) {
        values.insert(REWRITE_PERCENTAGE, service.saves.rewrite_percentage().to_string());
    }
    let fixed = service.settings.fixed.get().into_iter().flatten();
    values.extend(
        fixed
            .filter(|(name, _)| is_wanted(name))
            .map(|(name, text)| (*name, text.clone())),
    );
    values
}

/// The settings that only `redis-server` has. A row of [`SETTINGS`] replaces one with the value in effect.
fn directive_values(service: &Service, is_wanted: &impl Fn(&str) -> bool) -> BTreeMap<&'static str, String> {
    if !service.saves.has_files() {
        return BTreeMap::new();
    }
    let given = lock(&service.settings.inert);
    let inert = directives::defaults().filter(|(name, _)| is_wanted(name));
    let inert =
        inert.map(|(name, default)| (name, given.get(name).map_or(default, String::as_str).to_owned()));
    let aliases = directives::ALIASES
        .into_iter()
        .filter(|(alias, _)| is_wanted(alias));
    let aliases = aliases.filter_map(|(alias, name)| Some((alias, (row(name)?.get)(service))));
    let fixed = directives::fixed().filter(|(name, _)| is_wanted(name));
    let fixed = fixed.map(|(name, text)| (name, text.to_owned()));
    inert.chain(fixed).chain(aliases).collect()
}

/// CONFIG SET: applies all pairs or none. An error names the setting and the cause in Redis's wording.
pub(crate) fn set(service: &Service, pairs: &[(String, String)]) -> Result<Reply, Error> {
    for change in parse(service, pairs)? {
        match change {
            Change::Number(set, number) => (set.store)(service, number),
            Change::SaveRules(rules) => *lock(&service.saves.rules) = rules,
            Change::AppendOnly(is_on) => service.saves.set_append_only(is_on),
            Change::RewritePercentage(percentage) => service.saves.set_rewrite_percentage(percentage),
            Change::Password(password) => {
                tracing::warn!("CONFIG SET has changed requirepass, until the server stops");
                service.users.set_default_password(password);
            }
            Change::Inert(name, text) => {
                tracing::info!("no effect: {}", printable(name));
                lock(&service.settings.inert).extend(directives::shown(name, text));
            }
        }
    }
    Ok(Reply::Ok)
}

/// Returns the error that [`set`] would.
pub(super) fn check(service: &Service, pairs: &[(String, String)]) -> Result<(), Error> {
    parse(service, pairs).map(drop)
}

enum Change<'a> {
    Number(Set, i64),
    SaveRules(Vec<(u64, u64)>),
    AppendOnly(bool),
    RewritePercentage(u32),
    /// `requirepass`, which can be empty.
    Password(&'a str),
    /// The name and the value of a directive without effect.
    Inert(&'a str, &'a str),
}

/// Parses the value of `save` into pairs of seconds and changes. The last number of changes defaults to 1.
pub(crate) fn parse_save_rules(text: &str) -> Option<Vec<(u64, u64)>> {
    let (mut numbers, mut rules) = (text.split_whitespace(), Vec::new());
    while let Some(seconds) = numbers.next() {
        rules.push((seconds.parse().ok()?, numbers.next().unwrap_or("1").parse().ok()?));
    }
    Some(rules)
}

fn parse<'a>(service: &Service, pairs: &'a [(String, String)]) -> Result<Vec<Change<'a>>, Error> {
    let (directives, pairs): (Vec<_>, Vec<_>) = pairs
        .iter()
        .filter(|(name, text)| name == REWRITE_PERCENTAGE || !is_fixed_at(service, name, text))
        .filter(|pair| pair.0 == "appendonly" || !starts_syncing(service, pair))
        .map(|(name, text)| (name, text, parse_directive(service, name, text)))
        .partition(|(.., parsed)| parsed.is_some());
    let names = pairs.iter().map(|(name, ..)| changeable(service, name));
    let sets: Vec<Set> = names.collect::<Result<_, _>>()?;
    let numbers = sets.iter().zip(pairs).map(|(set, (name, text, _))| {
        let number = set.parse(text).map_err(|why| failure(name, &why))?;
        let is_good = (set.range)(service).contains(&number);
        is_good
            .then_some(Change::Number(*set, number))
            .ok_or_else(|| failure(name, set.expected))
    });
    let directives = (directives.into_iter())
        .filter_map(|(name, _, parsed)| Some(parsed?.map_err(|why| failure(name, &why))));
    numbers.chain(directives).collect()
}

/// `None` unless only `redis-server` can change the setting.
fn parse_directive<'a>(
    service: &Service,
    name: &'a str,
    text: &'a str,
) -> Option<Result<Change<'a>, String>> {
    if !service.saves.has_files() {
        return None;
    }
    let parsed = match (name, text.to_ascii_lowercase().as_str()) {
        ("save", _) => parse_save_rules(text)
            .map(Change::SaveRules)
            .ok_or("Invalid save parameters"),
        (REWRITE_PERCENTAGE, _) => (text.parse().map(Change::RewritePercentage)).map_err(|_| NOT_AN_INTEGER),
        ("appendonly", text @ ("yes" | "no")) => Ok(Change::AppendOnly(text == "yes")),
        ("appendonly", _) => Err("argument must be 'yes' or 'no'"),
        ("requirepass", _) => {
            let policy = service.settings.password_policy.get()?;
            // `redis-cli` exits with 0 after an error, so a script may miss the reply.
            let report =
                |why: &&str| tracing::error!("CONFIG SET has not changed requirepass, because {why}");
            policy
                .check(text)
                .inspect_err(report)
                .map(|()| Change::Password(text))
        }
        // A node always syncs, which is no less than any value asks for.
        _ if name != "appendfsync" && row(redis_name(name)).is_some() => return None,
        _ => {
            let checked =
                directives::treatment(name, text)?.and_then(|_| directives::check_inert(name, text));
            return Some(checked.map(|()| Change::Inert(name, text)));
        }
    };
    Some(parsed.map_err(String::from))
}

/// Whether this pair asks a node without persistence to sync. [`set`] accepts it, and leaves that to its caller.
pub(crate) fn starts_syncing(service: &Service, (name, text): &(String, String)) -> bool {
    matches!(
        (name.as_str(), text.to_ascii_lowercase().as_str()),
        ("appendonly", "yes") | ("appendfsync", "always") | ("storage.fsync", "true")
    ) && service.saves.is_volatile()
        || name == "save" && !text.trim().is_empty() && service.node.sync_switch().is_blank()
}

/// Whether a setting that cannot change already has this value.
fn is_fixed_at(service: &Service, name: &str, text: &str) -> bool {
    let is_path = ["dir", "name", "file", "socket"]
        .iter()
        .any(|end| name.ends_with(end));
    let is_same = |own: &String| own == text || (!is_path && directives::is_same(name, own, text));
    setter(name).is_none() && values(service, |own| own == name).values().any(is_same)
}

fn row(name: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

pub(super) fn setter(name: &str) -> Option<Set> {
    row(name)?.set
}

fn changeable(service: &Service, name: &str) -> Result<Set, Error> {
    if let Some(set) = setter(if service.saves.has_files() {
        redis_name(name)
    } else {
        name
    }) {
        return Ok(set);
    }
    let remedy = match (service.settings.fixed.get(), file_key(name)) {
        (Some(fixed), _) if fixed.contains_key(name) => "change the directive and restart the server".into(),
        _ if row(name).is_none() => {
            let text = format!("Unknown option or number of arguments for CONFIG SET - '{name}'");
            return Err(err(text));
        }
        // `redis-server` reads no configuration file of raftline's.
        (_, Some(key)) if service.saves.has_files() => {
            let variable = key.replace('.', "__").to_ascii_uppercase();
            format!("set RAFTLINE_{variable} in the environment and restart the server")
        }
        (_, Some(key)) => format!("set {key} in the configuration file and restart the node"),
        (_, None) => "its value is fixed in raftline".into(),
    };
    let why = format!("this setting cannot be changed at runtime: {remedy}");
    Err(failure(name, &why))
}

/// The key of the configuration file that determines a fixed setting.
fn file_key(name: &str) -> Option<&str> {
    match name {
        "appendfsync" => Some("storage.fsync"),
        "port" => Some("listen.client"),
        "client-query-buffer-limit" | "proto-max-bulk-len" => Some("limits.max_request"),
        _ => name.contains('.').then_some(name),
    }
}

pub(super) fn failure(name: &str, why: &str) -> Error {
    err(format!(
        "CONFIG SET failed (possibly related to argument '{name}') - {why}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_converted_to_the_unit_of_the_setting() {
        let parse = |name, text| setter(name).unwrap().parse(text);
        assert_eq!(parse("timeout", "300"), Ok(300));
        assert_eq!(parse("timeout", "1.5m"), Ok(90));
        assert_eq!(parse("slowlog-log-slower-than", "10ms"), Ok(10_000));
        assert_eq!(
            parse("timeout", "500ms").unwrap_err(),
            "argument must be a multiple of 1s"
        );
        assert!(parse("maxclients", "5m").is_err());
    }
}
