//! What a directive of Redis or Valkey does here, whether it comes from a file, a flag or CONFIG SET.
//!
//! `redis-server` itself takes the directives that count only at startup or go through the log. A setting of this node
//! is applied through the table of CONFIG SET. The rest have no effect, and are of two kinds:
//!
//! - `directives.txt` has tuning. CONFIG SET takes any value, and CONFIG GET returns it.
//! - `fixed.txt` has what clients can observe. CONFIG GET shows the value in force, and CONFIG SET rejects any other.
//!   The start accepts others, because stock files have them, unless that would endanger data or security.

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
    (
        "preload-file",
        "",
        "a node loads only the files in `dir`; use --restore",
    ),
    (
        "client-default-resp",
        "2",
        "a client must select RESP3 with HELLO",
    ),
    (
        "tls-groups-mode",
        "permissive",
        "the groups for the key exchange are fixed",
    ),
    (
        "tls-expected-peer-name",
        "",
        "a peer's certificate must have its member address; see RAFTLINE_TLS__PEER",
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
    "hash-seed masterauth masteruser primaryauth primaryuser tls-alt-key-file-pass tls-client-key-file-pass \
     tls-key-file-pass",
    // Redis and Valkey hide these too, or have dropped them.
    "aof-disable-auto-gc aof-load-broken aof-load-broken-max-size cluster-ping-interval debug-context \
     enable-debug-assert events-per-io-thread list-max-ziplist-entries list-max-ziplist-value \
     loading-process-events-interval-bytes lua-enable-deprecated-api lua-enable-insecure-api",
    "cluster-message-gossip-perc cluster-slot-migration-max-archived-tasks \
     cluster-slot-migration-sync-buffer-drain-timeout config-rewrite-source-aware io-threads-always-active \
     lazyexpire-nested-arbitrary-keys min-io-threads-avoid-copy-reply min-string-size-avoid-copy-reply \
     min-string-size-avoid-copy-reply-threaded repl-rdb-channel req-res-logfile",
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

/// OpenSSL's names for groups of ciphers that have none of ours, so that a list may exclude them.
const WEAK_CIPHERS: &str = "aNULL eNULL NULL LOW MEDIUM EXP EXPORT DES 3DES RC2 RC4 IDEA SEED CAMELLIA ARIA MD5 SHA \
                            SHA1 PSK SRP DSS ADH AECDH kRSA RSA SSLv2 SSLv3";

/// The directives for tuning, and their defaults.
pub(super) fn defaults() -> impl Iterator<Item = (&'static str, &'static str)> {
    rows(include_str!("directives.txt"))
}

/// The directives that clients can observe, and their values.
pub(super) fn fixed() -> impl Iterator<Item = (&'static str, &'static str)> {
    rows(include_str!("fixed.txt"))
}

fn rows(text: &'static str) -> impl Iterator<Item = (&'static str, &'static str)> {
    let rows = text
        .lines()
        .filter(|row| !row.is_empty() && !row.starts_with('#'));
    rows.map(|row| row.split_once(' ').unwrap_or((row, "")))
}

/// Whether `text` asks for the value `own`, perhaps in other units, or for only some classes of clients.
pub(super) fn is_same(name: &str, own: &str, text: &str) -> bool {
    let words = |text: &str| {
        Vec::from_iter(text.split_whitespace().map(|word| match parse_redis_size(word) {
            Some(bytes) => bytes.to_string(),
            None if word.eq_ignore_ascii_case("replica") => "slave".into(),
            None => word.to_ascii_lowercase(),
        }))
    };
    let (own, given) = (words(own), words(text));
    match name {
        "client-output-buffer-limit" if !given.is_empty() => {
            given.chunks(4).all(|class| own.chunks(4).any(|own| own == class))
        }
        _ => own == given,
    }
}

/// Fails if a directive restricts TLS to less than a node offers. It does not evaluate all of OpenSSL's syntax.
pub(crate) fn check_tls_list(name: &str, text: &str) -> Result<(), String> {
    let is_list = matches!(name, "tls-ciphers" | "tls-ciphersuites" | "tls-groups") && !text.is_empty();
    let Some((_, offered)) = fixed().find(|(own, _)| is_list && *own == name) else {
        return Ok(());
    };
    let items = Vec::from_iter(text.split([':', ',', ' ']).map(|item| match item {
        "P-256" | "secp256r1" => "prime256v1",
        "P-384" => "secp384r1",
        "x25519" => "X25519",
        item => item,
    }));
    let is_harmless = |item: &&str| match item.strip_prefix(['!', '-']) {
        Some(excluded) => WEAK_CIPHERS.split_whitespace().any(|weak| weak == excluded),
        None => !item.contains('@') || *item == "@STRENGTH",
    };
    let has_all = items
        .iter()
        .any(|item| matches!(*item, "ALL" | "DEFAULT" | "HIGH"))
        || offered.split(':').all(|own| items.contains(&own));
    match has_all && items.iter().all(is_harmless) {
        true => Ok(()),
        false => Err(format!(
            "a node always offers {offered}; allow all of these, or remove the directive"
        )),
    }
}

/// What CONFIG GET shows after a directive for tuning has got this value. As in Redis, a size is in bytes.
pub(super) fn shown(name: &str, text: &str) -> Option<(&'static str, String)> {
    let (name, default) = defaults().find(|(known, _)| *known == name)?;
    let bytes = parse_redis_size(text).filter(|_| default.parse::<u64>().is_ok());
    let text = bytes.map_or_else(|| text.into(), |bytes| bytes.to_string());
    (text.len() <= VALUE_MAX_BYTES).then_some((name, text))
}

/// Checks a valid directive for CONFIG SET, whose value is not the one that CONFIG GET shows.
pub(super) fn check_inert(name: &str, text: &str) -> Result<(), String> {
    if let Some((_, own)) = fixed().find(|(known, _)| *known == name) {
        return Err(format!("its value is fixed in raftline, at '{own}'"));
    }
    if matches("loadmodule sentinel", name) {
        return Err("can't set immutable config".into());
    }
    // Units vary, and include `%`.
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
        None if defaults().chain(fixed()).all(|(known, _)| known != name)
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use tokio_rustls::rustls::crypto::ring;

    use super::*;

    #[test]
    fn no_directive_is_listed_twice() {
        let mut seen = BTreeSet::new();
        for (name, _) in defaults().chain(fixed()) {
            assert!(seen.insert(name), "{name}");
        }
    }

    #[test]
    fn the_lists_for_tls_have_what_the_library_offers() {
        let own = |name| fixed().find(|(own, _)| *own == name).unwrap().1.split(':');
        #[allow(deprecated)] // As in src/net/tls.rs.
        let provider = ring::default_provider();
        let offered = provider.cipher_suites.iter().map(|suite| {
            let name = format!("{:?}", suite.suite());
            match name.strip_prefix("TLS13") {
                Some(rest) => format!("TLS{rest}"),
                None => (name
                    .replace("TLS_", "")
                    .replace("WITH_", "")
                    .replace("AES_", "AES"))
                .replace("1305_SHA256", "1305")
                .replace('_', "-"),
            }
        });
        assert_eq!(
            Vec::from_iter(offered),
            Vec::from_iter(own("tls-ciphersuites").chain(own("tls-ciphers")))
        );
        let groups = provider
            .kx_groups
            .iter()
            .map(|group| format!("{:?}", group.name()));
        let groups = groups.map(|name| name.replace("secp256r1", "prime256v1"));
        assert_eq!(
            BTreeSet::from_iter(groups),
            own("tls-groups").map(String::from).collect()
        );
    }

    #[test]
    fn a_list_for_tls_must_allow_all_that_is_offered() {
        for (name, text, is_accepted) in [
            ("tls-ciphers", "", true),
            ("tls-ciphers", "DEFAULT:!MEDIUM", true),
            ("tls-ciphers", "HIGH:!aNULL:!MD5:@STRENGTH", true),
            ("tls-ciphers", "HIGH:!AES128", false),
            ("tls-ciphers", "HIGH:-CHACHA20", false),
            ("tls-ciphers", "DEFAULT:@SECLEVEL=4", false),
            ("tls-ciphers", "ECDHE-ECDSA-AES256-GCM-SHA384", false),
            ("tls-ciphersuites", "TLS_CHACHA20_POLY1305_SHA256", false),
            ("tls-groups", "P-384:P-521:X25519:P-256", true),
            ("tls-groups", "X25519MLKEM768", false),
        ] {
            assert_eq!(check_tls_list(name, text).is_ok(), is_accepted, "{text}");
        }
    }
}
