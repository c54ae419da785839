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

/// The names that tune what raftline lacks or does in its own way, by topic. Only modules have patterns, which would
/// also accept a misspelling such as `aof-load-truncate`.
const NO_EFFECT: &[&str] = &[
    // Encodings and memory.
    "hash-max-listpack-entries hash-max-listpack-value list-max-listpack-size set-max-listpack-entries \
     set-max-listpack-value zset-max-listpack-entries zset-max-listpack-value hash-max-ziplist-entries \
     hash-max-ziplist-value list-max-ziplist-entries list-max-ziplist-size list-max-ziplist-value \
     zset-max-ziplist-entries zset-max-ziplist-value set-max-intset-entries list-compress-depth hll-sparse-max-bytes \
     array-slice-size array-sparse-kmax array-sparse-kmin stream-node-max-bytes stream-idmp-duration \
     stream-idmp-maxsize activedefrag active-defrag-cycle-max active-defrag-cycle-min active-defrag-cycle-us \
     active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower \
     active-defrag-threshold-upper activerehashing active-expire-effort hash-seed lazyfree-lazy-eviction \
     lazyfree-lazy-expire lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush lfu-decay-time \
     lfu-log-factor maxmemory-samples maxmemory-eviction-tenacity jemalloc-bg-thread disable-thp",
    // How Redis writes its files.
    "no-appendfsync-on-rewrite auto-aof-rewrite-min-size auto-aof-rewrite-percentage aof-disable-auto-gc \
     aof-load-broken aof-load-broken-max-size aof-load-corrupt-tail-max-size aof-rewrite-cpulist \
     aof-rewrite-incremental-fsync aof-timestamp-enabled aof-use-rdb-preamble rdb-del-sync-files rdb-key-save-delay \
     rdb-save-incremental-fsync rdb-version-check rdbchecksum stop-writes-on-bgsave-error \
     sanitize-dump-payload key-load-delay loading-process-events-interval-bytes",
    // Replication and Redis Cluster.
    "repl-backlog-size repl-backlog-ttl repl-disable-tcp-nodelay repl-diskless-load repl-diskless-sync \
     repl-diskless-sync-delay repl-diskless-sync-max-replicas repl-mptcp repl-ping-replica-period \
     repl-ping-slave-period repl-timeout replica-announce-ip replica-announce-port replica-announced \
     replica-full-sync-buffer-limit replica-ignore-disk-write-errors replica-ignore-maxmemory replica-lazy-flush \
     replica-priority replica-read-only replica-serve-stale-data slave-announce-ip slave-announce-port \
     slave-ignore-maxmemory slave-lazy-flush slave-priority slave-read-only slave-serve-stale-data masterauth \
     masteruser primaryauth primaryuser min-replicas-max-lag min-slaves-max-lag propagation-error-behavior \
     dual-channel-replication-enabled shutdown-timeout bind-source-addr availability-zone \
     cluster-allow-pubsubshard-when-down cluster-allow-reads-when-down cluster-allow-replica-migration \
     cluster-announce-bus-port cluster-announce-client-ipv4 cluster-announce-client-ipv6 cluster-announce-client-port \
     cluster-announce-client-tls-port cluster-announce-hostname cluster-announce-human-nodename cluster-announce-ip \
     cluster-announce-port cluster-announce-tls-port cluster-blacklist-ttl cluster-compatibility-sample-ratio \
     cluster-config-file cluster-config-save-behavior cluster-databases cluster-link-sendbuf-limit \
     cluster-manual-failover-timeout cluster-migration-barrier cluster-node-timeout cluster-ping-interval \
     cluster-port cluster-preferred-endpoint-type cluster-replica-no-failover cluster-replica-validity-factor \
     cluster-require-full-coverage cluster-slave-no-failover cluster-slave-validity-factor \
     cluster-slot-migration-handoff-max-lag-bytes cluster-slot-migration-log-max-len \
     cluster-slot-migration-write-pause-timeout cluster-slot-stats-enabled slot-migration-max-failover-repl-bytes",
    // Connections.
    "tcp-backlog mptcp rdma-bind rdma-completion-vector rdma-rx-size max-new-connections-per-cycle \
     max-new-tls-connections-per-cycle client-output-buffer-limit client-query-buffer-limit proto-max-bulk-len \
     maxmemory-clients extended-redis-compatibility",
    "tls-ca-cert-dir tls-ciphers tls-ciphersuites tls-prefer-server-ciphers tls-dh-params-file tls-session-cache-size \
     tls-session-cache-timeout tls-session-caching tls-client-cert-file tls-client-key-file tls-client-key-file-pass \
     tls-key-file-pass tls-auto-reload-interval",
    // The process.
    "hz dynamic-hz io-threads io-threads-do-reads events-per-io-thread lookahead prefetch-batch-max-size \
     aof_rewrite_cpulist bgsave-cpulist bgsave_cpulist bio-cpulist bio_cpulist server-cpulist server_cpulist \
     oom-score-adj oom-score-adj-values set-proc-title proc-title-template locale-collate",
    // Logs and diagnostics.
    "always-show-logo syslog-enabled syslog-facility syslog-ident log-format log-timestamp-format \
     hide-user-data-from-log ignore-warnings crash-log-enabled crash-memcheck-enabled latency-monitor-threshold \
     latency-tracking latency-tracking-info-percentiles commandlog-large-reply-max-len \
     commandlog-large-request-max-len commandlog-reply-larger-than commandlog-request-larger-than \
     slowlog-entry-max-argc slowlog-entry-max-string-len acllog-max-len key-memory-histograms watchdog-period \
     debug-context use-exit-on-panic enable-debug-assert enable-debug-command enable-module-command \
     enable-protected-configs",
    // Scripts, and the modules of Redis 8.
    "lua-replicate-commands lua-enable-deprecated-api lua-enable-insecure-api search-* ts-* bf-* cf-* vset-*",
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
