//! Compares the figures in the manual with the constants.

use super::*;

macro_rules! phrases {
    ($(($text:literal, $($figure:expr),+),)+) => {
        [$(($text, &[$($figure as u64),+])),+]
    };
}

/// Phrases of the manual, in which `#` stands for a count and `$` for a size.
const PHRASES: &[(&str, &[u64])] = &phrases! {
    ("Request size, including framing | `limits.max_request`; $ before", LOGIN_MAX_BYTES),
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
    ("Shards that a node knows | # |", SHARDS_MAX),
    ("relayed to other shards | $", RELAY_MAX_BYTES),
    ("Sessions | # |", SESSIONS_MAX),
    ("Leases | #, with # keys", LEASES_MAX, LEASE_KEYS_MAX),
    ("| # events or $, plus $ for", EVENTS_MAX, HISTORY_MAX_BYTES, OVERSIZE_MAX_BYTES),
    ("part of values beyond $", ORDINARY_VALUE_BYTES),
    ("up to # requests, or about $", PIPELINE_REQUESTS_MAX, PIPELINE_MAX_BYTES),
    ("A read reserves $", INLINE_REPLY_MAX_BYTES),
    ("reserves $ at first", ASSUMED_REPLY_BYTES),
    ("buffers up to $ more", READ_AHEAD_MAX_BYTES),
    ("the request exceeds $", SKIPPED_MAX_BYTES),
    ("| $, and $ of stored elements", WRITE_WORK_BYTES, STORED_MAX_BYTES),
    ("stored elements | $; $ under", REQUEST_MAX_BYTES, REMEMBERED_MAX_BYTES),
    ("or script | $; $ under", BASE_WORK_BYTES, CACHED_READS_WORK),
    ("`SEQ` | $ | | A single read", REPLY_MAX_BYTES),
    ("A single read | $ | $", READ_WORK_MAX as u64 + 1, READ_REPLY_MAX_BYTES),
    ("`OOM` from $ beyond", RECORDS_MAX_BYTES),
    ("fails if that exceeds $", LCS_TABLE_MAX_BYTES),
    ("may expand to $", STORED_MAX_BYTES),
    ("An entry | $", STREAM_ENTRY_MAX_BYTES),
    ("a consumer | # bytes", GROUP_NAME_MAX_BYTES),
    ("or `XREADGROUP` | # |", STREAMS_MAX),
    ("`XAUTOCLAIM` | $", REQUEST_MAX_BYTES),
    ("taken the state $ beyond", RECORDS_MAX_BYTES),
    ("up to # pops or $", POPS_MAX, POPS_MAX_BYTES),
    ("`redeliver-keys` can have # bytes", PATTERNS_MAX_BYTES),
    ("wait for up to # keys", BLOCKED_KEYS_MAX),
    ("script or library | $", SOURCE_MAX_BYTES),
    ("| # functions and $", FUNCTIONS_MAX, LIBRARIES_MAX_BYTES),
    ("one library has at most $", LIBRARY_MAX_BYTES),
    ("A name has at most # bytes", FUNCTION_NAME_MAX_BYTES),
    ("| # scripts and $", CACHE_MAX_SCRIPTS, SCRIPT_CACHE_MAX_BYTES),
    ("limit or $, and at most $", EXECUTION_MIN_BYTES, EXECUTION_MAX_BYTES),
    ("# commands in $, write $", STEPS_MAX, REQUEST_MAX_BYTES, PROCESSED_MAX_BYTES),
    ("the larger of $ and", TRANSACTION_MAX_BYTES),
    ("of the reply | # levels", REPLY_DEPTH_MAX),
    ("callbacks | # |", CALLBACK_DEPTH_MAX),
    ("`cmsgpack.unpack` | # levels", RECURSION_MAX),
    ("can have # bytes, and a message $", CHANNEL_MAX_BYTES, VALUE_MAX_BYTES),
    ("One connection | $", CONNECTION_TOPICS_MAX_BYTES),
    ("to one node | $", USER_TOPICS_MAX_BYTES),
    ("| #; in a script also $", TRACKED_REQUEST_KEYS_MAX, REPORT_MAX_BYTES),
    ("| $ per connection; $", INVALIDATIONS_MAX_BYTES, INVALIDATIONS_SHORT_BYTES),
    ("per connection | #, with $", PREFIXES_MAX, PREFIXES_MAX_BYTES),
    ("store # users in $", USERS_MAX, USERS_MAX_BYTES),
    ("# passwords and # patterns", PASSWORDS_MAX, USER_RULES_MAX),
    ("command rules, in $", USER_MAX_BYTES),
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
    let manual = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/limits.md")).unwrap();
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
    assert!(missing.is_empty(), "docs/limits.md does not say: {missing:#?}");
}
