//! What a directive of Redis or Valkey does here, whether it comes from a file or a flag.
//!
//! `redis-server` itself takes the directives that count only at startup or go through the log. A setting of this node
//! is applied through the table of CONFIG SET. This file lists the rest.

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

/// Patterns of the names that tune what raftline lacks or does in its own way, by topic.
const NO_EFFECT: &[&str] = &[
    // Encodings and memory.
    "*-max-listpack-* *-max-ziplist-* set-max-intset-entries list-compress-depth hll-sparse-max-bytes array-* \
     stream-node-max-bytes stream-idmp-* activedefrag active-defrag-* activerehashing active-expire-effort hash-seed \
     lazyfree-* lfu-* maxmemory-samples maxmemory-eviction-tenacity jemalloc-bg-thread disable-thp",
    // How Redis writes its files.
    "appendfsync no-appendfsync-on-rewrite auto-aof-rewrite-* aof-* rdb-* rdbchecksum rdbcompression \
     stop-writes-on-bgsave-error sanitize-dump-payload key-load-delay loading-process-events-interval-bytes",
    // Replication and Redis Cluster.
    "repl-* replica-* slave-* masterauth masteruser primaryauth primaryuser min-*-max-lag propagation-error-behavior \
     dual-channel-replication-enabled shutdown-timeout bind-source-addr availability-zone cluster-* slot-migration-*",
    // Connections.
    "tcp-backlog mptcp rdma-* max-new-*-per-cycle client-output-buffer-limit client-query-buffer-limit \
     proto-max-bulk-len maxmemory-clients extended-redis-compatibility",
    "tls-ca-cert-dir tls-ciphers tls-ciphersuites tls-prefer-server-ciphers tls-dh-params-file tls-session-* \
     tls-client-* tls-cluster tls-replication tls-key-file-pass tls-auto-reload-interval",
    // The process.
    "hz dynamic-hz io-threads* events-per-io-thread lookahead prefetch-batch-max-size *cpulist oom-score-adj* \
     set-proc-title proc-title-template locale-collate",
    // Logs and diagnostics.
    "always-show-logo syslog-* log-format log-timestamp-format hide-user-data-from-log ignore-warnings crash-* \
     latency-* commandlog-* slowlog-entry-* acllog-max-len key-memory-histograms watchdog-period debug-context \
     use-exit-on-panic enable-debug-* enable-module-command enable-protected-configs",
    // Scripts, and the modules of Redis 8.
    "lua-replicate-commands lua-enable-*-api search-* ts-* bf-* cf-* vset-*",
];

/// Validates a directive, whose name is in lower case. Returns `None` if it is unknown. No error quotes `text`.
pub(crate) fn treatment(name: &str, text: &str) -> Option<Result<Treatment, String>> {
    if let Some(set) = config::setter(name) {
        return Some(set.parse(text).map(Treatment::Local));
    }
    match GUARDED.iter().find(|(names, ..)| matches(names, name)) {
        Some((_, harmless, why)) if !text.is_empty() && !matches(harmless, &text.to_ascii_lowercase()) => {
            Some(Err((*why).into()))
        }
        None if !NO_EFFECT.iter().any(|names| matches(names, name)) => None,
        _ => Some(Ok(Treatment::NoEffect)),
    }
}

fn matches(patterns: &str, text: &str) -> bool {
    patterns
        .split_whitespace()
        .any(|pattern| Glob::new(pattern.as_bytes()).matches(text.as_bytes()))
}
