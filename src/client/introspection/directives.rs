//! What a directive of Redis or Valkey does here, whether it comes from a file, a flag or CONFIG SET.
//!
//! `redis-server` itself takes the directives that count only at startup or go through the log. A setting of this node
//! is applied through the table of CONFIG SET. This file and `directives.txt` list the rest.

use super::config;
use crate::base::glob::Glob;

/// What to do with a valid directive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Treatment {
    /// Set it on this node, to this number.
    Local(i64),
    NoEffect,
}

/// Ignoring these would change security or data. Each row has the names, the harmless values, and the error for other
/// values. Names and values are patterns.
const GUARDED: &[(&str, &str, &str)] = &[
    (
        "replicaof slaveof",
        "no?one",
        "a node cannot be a replica of Redis; copy the data with `raftline import`, and add nodes with RAFT ADD",
    ),
    (
        "min-replicas-to-write min-slaves-to-write",
        "0",
        "only 0 is supported; a cluster of several nodes always writes to a majority",
    ),
    (
        "cluster-enabled",
        "no",
        "a node cannot join a Redis Cluster; raftline has its own shards",
    ),
    (
        "sentinel",
        "",
        "raftline needs no Sentinel process; its nodes reply to Sentinel clients",
    ),
    // Redis 8 comes with these. Their commands and their keys cause errors, so nothing is lost silently.
    (
        "loadmodule",
        "*redisbloom.so* *redisearch.so* *rejson.so* *redistimeseries.so*",
        "raftline cannot load modules",
    ),
    (
        "appendfsync",
        "always everysec no",
        "expected one of always, everysec, no",
    ),
    ("import-mode", "no", "expiry and eviction cannot be suspended"),
    (
        "shutdown-on-sigint shutdown-on-sigterm",
        "default now force safe failover",
        "only `save` and `appendonly` decide whether a stop writes Redis's files",
    ),
    ("rdma-port socket-mark-id", "0", "only 0 is supported"),
    (
        "tls-auth-clients-user",
        "off",
        "a certificate cannot select a user; clients must send AUTH",
    ),
    ("tls-protocols", "*tlsv1.2*", "TLS 1.2 cannot be turned off"),
];

/// The directives without effect that CONFIG GET does not show. Only modules have patterns, which would also accept a
/// misspelling such as `aof-load-truncate`.
const UNLISTED: &[&str] = &[
    // Secrets.
    "hash-seed masterauth masteruser primaryauth primaryuser tls-client-key-file-pass tls-key-file-pass",
    // Redis and Valkey hide these too, or have dropped them.
    "aof-disable-auto-gc aof-load-broken aof-load-broken-max-size cluster-ping-interval debug-context \
     enable-debug-assert events-per-io-thread list-max-ziplist-entries list-max-ziplist-value \
     loading-process-events-interval-bytes lua-enable-deprecated-api lua-enable-insecure-api",
    // The modules of Redis 8.
    "search-* ts-* bf-* cf-* vset-*",
];

/// Valkey's names for settings of this node, and Redis's.
pub(super) const ALIASES: [(&str, &str); 2] = [
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// The longest value that is kept for CONFIG GET.
const VALUE_MAX_BYTES: usize = 4096;

/// The other directives without effect, and their defaults.
pub(super) fn defaults() -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = include_str!("directives.txt").lines();
    let rows = rows.filter(|row| !row.is_empty() && !row.starts_with('#'));
    rows.map(|row| row.split_once(' ').unwrap_or((row, "")))
}

/// What CONFIG GET shows after a directive without effect has got this value. As in Redis, a size is in bytes.
pub(super) fn shown(name: &str, text: &str) -> Option<(&'static str, String)> {
    let (name, default) = defaults().find(|(known, _)| *known == name)?;
    let bytes = parse_redis_size(text).filter(|_| default.parse::<u64>().is_ok());
    let text = bytes.map_or_else(|| text.into(), |bytes| bytes.to_string());
    (text.len() <= VALUE_MAX_BYTES).then_some((name, text))
}

/// Rejects a word where the default is a number. Units vary, and include `%`.
pub(super) fn check_inert(name: &str, text: &str) -> Result<(), String> {
    let is_number = |text: &str| {
        text.trim_start_matches('-')
            .starts_with(|c: char| c.is_ascii_digit())
    };
    let needs_number = defaults().any(|(known, default)| known == name && default.parse::<i64>().is_ok());
    match needs_number && !is_number(text) {
        true => Err(config::NOT_AN_INTEGER.into()),
        false => Ok(()),
    }
}

/// Redis's name for a directive.
pub(crate) fn redis_name(name: &str) -> &str {
    let found = ALIASES.iter().find(|(alias, _)| *alias == name);
    found.map_or(name, |(_, own)| own)
}

/// Validates a directive, whose name is in lower case. Returns `None` if it is unknown. No error quotes `text`.
pub(crate) fn treatment(name: &str, text: &str) -> Option<Result<Treatment, String>> {
    if let Some(set) = config::setter(name) {
        return Some(set.parse(text).map(Treatment::Local));
    }
    match GUARDED.iter().find(|(names, ..)| matches(names, name)) {
        Some((_, harmless, why)) if !text.is_empty() && !matches(harmless, &text.to_ascii_lowercase()) => {
            Some(Err((*why).into()))
        }
        None if defaults().all(|(known, _)| known != name)
            && !UNLISTED.iter().any(|all| matches(all, name)) =>
        {
            None
        }
        _ => Some(Ok(Treatment::NoEffect)),
    }
}

/// Parses a size in Redis's units. They ignore case, so `MB` is 2²⁰ bytes, unlike in raftline's own settings.
pub(crate) fn parse_redis_size(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor)
}

fn matches(patterns: &str, text: &str) -> bool {
    patterns
        .split_whitespace()
        .any(|pattern| Glob::new(pattern.as_bytes()).matches(text.as_bytes()))
}
