//! Compares the figures in the manual with the constants.

use super::*;

macro_rules! phrases {
    ($(($text:literal, $($figure:expr),+),)+) => {
        [$(($text, &[$($figure as u64),+])),+]
    };
}

/// Phrases of the manual, in which `#` stands for a count and `$` for a size.
const PHRASES: &[(&str, &[u64])] = &phrases! {
    ("Request, including framing | `limits.max_request`; $ before", LOGIN_MAX_BYTES),
    ("Arguments per request | # |", ARGUMENTS_MAX),
    ("Key | 0 to # bytes", KEY_MAX_BYTES),
    ("element of a collection | $ |", VALUE_MAX_BYTES),
    ("replies per node | $, plus $ per connection", BUFFERED_MAX_BYTES, ALLOWANCE_BYTES),
    ("requests beyond $, per node | Another $", LARGE_BYTES, BUFFERED_MAX_BYTES / 2),
    ("per node | $, plus one copy", BUFFERED_MAX_BYTES / 2),
    ("reach the leader, per node | $", PARKED_MAX_BYTES),
    ("one `WATCH` | # |", WATCH_KEYS_MAX),
    ("| # keys or $ of key names", PREFIX_KEYS_MAX, PREFIX_KEYS_MAX_BYTES),
    ("token | 1 to # bytes", TOKEN_MAX_BYTES),
    ("`SEQ` reply | $", REMEMBERED_MAX_BYTES),
    ("Cached replies | $", ANSWERS_MAX_BYTES),
    ("console list | #, with # bytes", LISTED_PROXIES_MAX, PROXY_CLAIM_MAX_BYTES),
    ("Shards that a node knows | # |", SHARDS_MAX),
    ("remembers as Cluster clients | # |", CLUSTER_CLIENTS_MAX),
    ("relayed to other shards | $", RELAY_MAX_BYTES),
    ("Redis's configuration files together | $", CONFIGURATION_MAX_BYTES),
    ("Sessions | # |", SESSIONS_MAX),
    ("| Leases | # |", LEASES_MAX),
    ("Keys per lease | # |", LEASE_KEYS_MAX),
    ("| # events or $, plus $ for", EVENTS_MAX, HISTORY_MAX_BYTES, OVERSIZE_MAX_BYTES),
    ("part of values beyond $", ORDINARY_VALUE_BYTES),
    ("in flight per connection | #, or about $", PIPELINE_REQUESTS_MAX, PIPELINE_MAX_BYTES),
    ("any reply is read | $ more", READ_AHEAD_MAX_BYTES),
    ("the request exceeds $", SKIPPED_MAX_BYTES),
    ("all writes of a transaction or script | $ |", WRITE_WORK_BYTES),
    ("those writes store | $ |", STORED_MAX_BYTES),
    ("those writes return | $; $ under", REQUEST_MAX_BYTES, REMEMBERED_MAX_BYTES),
    ("or script | $; $ under", BASE_WORK_BYTES, CACHED_READS_WORK),
    ("those reads return | $ |", REPLY_MAX_BYTES),
    ("Work of a single read | $ |", READ_WORK_MAX as u64 + 1),
    ("a single read returns | $,", READ_REPLY_MAX_BYTES),
    ("TTLs of fields | $ |", RECORDS_MAX_BYTES),
    ("Table of `LCS` | $", LCS_TABLE_MAX_BYTES),
    ("once expanded | $", STORED_MAX_BYTES),
    ("each name and value | $", STREAM_ENTRY_MAX_BYTES),
    ("a consumer | # bytes", GROUP_NAME_MAX_BYTES),
    ("or `XREADGROUP` | # |", STREAMS_MAX),
    ("`XAUTOCLAIM` | $", REQUEST_MAX_BYTES),
    ("| # pops or $", POPS_MAX, POPS_MAX_BYTES),
    ("or `redeliver-keys` | # bytes", PATTERNS_MAX_BYTES),
    ("one blocking command | # |", BLOCKED_KEYS_MAX),
    ("script or library | $", SOURCE_MAX_BYTES),
    ("| # functions and $", FUNCTIONS_MAX, LIBRARIES_MAX_BYTES),
    ("names and descriptions | $", LIBRARY_MAX_BYTES),
    ("library or function | # bytes", FUNCTION_NAME_MAX_BYTES),
    ("| # scripts and $", CACHE_MAX_SCRIPTS, SCRIPT_CACHE_MAX_BYTES),
    ("at least $ and at most $", EXECUTION_MIN_BYTES, EXECUTION_MAX_BYTES),
    ("# commands in $, write $", STEPS_MAX, REQUEST_MAX_BYTES, PROCESSED_MAX_BYTES),
    ("the larger of $ and", TRANSACTION_MAX_BYTES),
    ("of the reply | # levels", REPLY_DEPTH_MAX),
    ("callbacks | # |", CALLBACK_DEPTH_MAX),
    ("`cmsgpack.unpack` | # levels", RECURSION_MAX),
    ("Channel or pattern | # bytes", CHANNEL_MAX_BYTES),
    ("| Message | $ |", VALUE_MAX_BYTES),
    ("of one connection | $", CONNECTION_TOPICS_MAX_BYTES),
    ("on one node | $", USER_TOPICS_MAX_BYTES),
    ("| #; in a script also $", TRACKED_REQUEST_KEYS_MAX, REPORT_MAX_BYTES),
    ("| $ per connection; $", INVALIDATIONS_MAX_BYTES, INVALIDATIONS_SHORT_BYTES),
    ("per connection | #, with $", PREFIXES_MAX, PREFIXES_MAX_BYTES),
    ("Stored users | # in $", USERS_MAX, USERS_MAX_BYTES),
    ("Passwords per user | # |", PASSWORDS_MAX),
    ("command rules per user | # |", USER_RULES_MAX),
    ("Size of one user | $", USER_MAX_BYTES),
    ("| One reply | $", PROXY_HELD_MAX_BYTES),
    ("input of a client | $", PROXY_HELD_MAX_BYTES),
    ("other state | $", PROXY_STATE_MAX_BYTES),
    ("three falls to $", ALLOWANCE_BYTES),
    ("unread for # seconds", PROXY_PATIENCE_MS / 1000),
    ("Journal of replies, per node | $", JOURNAL_BYTES),
    ("after # unacknowledged", UNACKNOWLEDGED_MAX),
    ("after # if they return", UNACKNOWLEDGED_EXCHANGES_MAX),
    ("replies in that journal | $", JOURNAL_MAX_BYTES),
    ("reply to a write, in that journal | # elements", RECORD_ELEMENTS_MAX),
};

fn count(figure: u64) -> String {
    match figure {
        ..1000 => figure.to_string(),
        _ => format!("{},{:03}", count(figure / 1000), figure % 1000),
    }
}

fn size(bytes: u64) -> String {
    let power = bytes.ilog(1024).min(3);
    let unit = ["bytes", "KiB", "MiB", "GiB"][power as usize];
    format!("{} {unit}", bytes as f64 / 1024u64.pow(power) as f64)
}

#[test]
fn the_manual_states_the_limits() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/limits.md")).unwrap();
    let manual = manual.split_whitespace().collect::<Vec<_>>().join(" ");
    let phrases = PHRASES.iter().map(|(text, figures)| {
        let mut figures = figures.iter().copied();
        let parts = text.chars().map(|char| match char {
            '#' => count(figures.next().unwrap()),
            '$' => size(figures.next().unwrap()),
            char => char.to_string(),
        });
        parts.collect::<String>()
    });
    let missing: Vec<_> = phrases.filter(|phrase| !manual.contains(phrase)).collect();
    assert!(
        missing.is_empty(),
        "docs/reference/limits.md does not say: {missing:#?}"
    );
}
