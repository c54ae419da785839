//! Keeps keys from expiring in the cluster while Redis decides when they do.
//!
//! A command that renews a key can arrive after the key's old expiry. So every expiry is *held*: moved over a thousand
//! years ahead. Redis sends a deletion for whatever expires, and the end of the import *releases* the expiries.

use anyhow::Result;

use super::server::Server;
use crate::cmd::remote::request;
use crate::kv::Import;

/// The warning about keys that are copied out of a cluster or a backup that an import owns.
pub(super) const UNFINISHED: &str =
    "these keys are from an unfinished import, so keys and recent changes may be missing";

/// As a Unix time, this is in the year 3084.
const HOLD_MS: u64 = 1 << 45;
/// The latest expiry of a field, in the year 4199. Held times are below it.
pub(super) const FAR_MS: u64 = 2 * HOLD_MS - 1;

/// Keeps the order of times. A time that would look held is moved to [`FAR_MS`].
pub(super) fn hold(time_ms: u64) -> u64 {
    match time_ms < HOLD_MS {
        true => time_ms + HOLD_MS,
        false => time_ms.max(FAR_MS),
    }
}

/// Returns `None` for a time that is not held, so a release can be repeated.
pub(super) fn released(time_ms: i64, skew_ms: i64) -> Option<u64> {
    let held = u64::try_from(time_ms)
        .ok()
        .filter(|time| (HOLD_MS..FAR_MS).contains(time))?;
    Some((held - HOLD_MS).saturating_add_signed(skew_ms).min(HOLD_MS - 1))
}

/// The expiry in Redis of a key that an unfinished import has copied.
pub(super) fn original(time_ms: u64) -> u64 {
    released(time_ms.cast_signed(), 0).unwrap_or(time_ms)
}

/// Whether an import owns the cluster, as of the last quorum read. `false` for a user who may not run `STATUS`.
pub(super) fn is_importing(cluster: &mut dyn Server) -> Result<bool> {
    let problem = format!("PROBLEM: {}", Import::NOTICE);
    let status = cluster.read(request!["STATUS"])?;
    if status.code() == Some(b"NOPERM") {
        return Ok(false);
    }
    let lines = status.into_strings()?;
    Ok(lines.iter().any(|line| line.starts_with(problem.as_bytes())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_time_is_released_once_and_by_the_clock_of_the_cluster() {
        let time = 1_800_000_000_000;
        assert_eq!(released(hold(time).cast_signed(), 0), Some(time));
        assert_eq!(
            released(hold(time).cast_signed(), -3_600_000),
            Some(time - 3_600_000)
        );
        assert_eq!(released(hold(0).cast_signed(), -1), Some(0));
        for not_held in [-2, -1, time.cast_signed(), hold(HOLD_MS).cast_signed(), i64::MAX] {
            assert_eq!(released(not_held, 5), None);
        }
        assert!(
            [0, time, HOLD_MS - 1, HOLD_MS, FAR_MS, u64::MAX]
                .map(hold)
                .is_sorted()
        );
    }
}
