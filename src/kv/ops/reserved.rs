//! The channels on which a node makes announcements. Subscribers trust them, so `PUBLISH` must not forge one.

use crate::kv::DbIndex;

/// The events of Redis Sentinel whose channels begin with `+` or `-`.
const SIGNED_EVENTS: &[&str] = &[
    "config-update-from",
    "convert-to-slave",
    "dup-sentinel",
    "elected-leader",
    "fix-slave-config",
    "monitor",
    "new-epoch",
    "no-good-slave",
    "odown",
    "promoted-slave",
    "reboot",
    "redirect-to-master",
    "reset-master",
    "role-change",
    "script-child",
    "script-error",
    "script-timeout",
    "sdown",
    "selected-slave",
    "set",
    "switch-master",
    "tilt",
    "try-failover",
    "vote-for-leader",
];

/// Families of such events: the name itself, and all that continue it with `-`, such as `+slave-reconf-done`.
const SIGNED_FAMILIES: &[&str] = &["failover", "replica", "sentinel", "slave"];

/// The events that Sentinel's manual, or a client library, spells without a sign.
const UNSIGNED_EVENTS: &[&str] = &[
    "failover-end",
    "failover-end-for-timeout",
    "failover-state-send-slaveof-noone",
    "fix-slave-config",
    "no-good-slave",
    "selected-slave",
    "switch-master",
];

/// Whether Sentinel clients take a message on this channel for an event. Other names with a sign, such as telephone
/// numbers, are ordinary channels.
pub(in crate::kv) fn is_sentinel_channel(channel: &[u8]) -> bool {
    let is_in = |names: &[&str], name: &[u8]| names.iter().any(|known| known.as_bytes() == name);
    match channel {
        [b'+' | b'-', event @ ..] => {
            let family = event.split(|byte| *byte == b'-').next().unwrap_or_default();
            is_in(SIGNED_EVENTS, event) || is_in(SIGNED_FAMILIES, family)
        }
        event => is_in(UNSIGNED_EVENTS, event),
    }
}

/// The key that subscribers would take a published message to be about.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::kv) enum Subject<'a> {
    Key(&'a [u8]),
    /// The channel is malformed, but can still match a pattern such as `__keyspace@*:KEY`.
    AnyKey,
}

/// Returns `None` unless the channel is one for keyspace notifications, of any database.
pub(in crate::kv) fn notification_subject<'a>(channel: &'a [u8], payload: &'a [u8]) -> Option<Subject<'a>> {
    let (rest, is_keyevent) = match channel.strip_prefix(b"__keyspace@") {
        Some(rest) => (rest, false),
        None => (channel.strip_prefix(b"__keyevent@")?, true),
    };
    let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
    Some(match rest.get(digits..)?.strip_prefix(b"__:") {
        Some(_) if is_keyevent => Subject::Key(payload),
        Some(key) => Subject::Key(key),
        None => Subject::AnyKey,
    })
}

/// The database that a channel of keyspace notifications names.
pub(super) fn notification_database(channel: &[u8]) -> Option<DbIndex> {
    let rest = channel
        .strip_prefix(b"__keyspace@")
        .or_else(|| channel.strip_prefix(b"__keyevent@"))?;
    let digits = rest.split(|byte| *byte == b'_').next()?;
    DbIndex::new(std::str::from_utf8(digits).ok()?.parse::<u16>().ok()?)
}

/// The key that is part of a channel's name: `KEY` in `__keyspace@0__:KEY`.
pub(crate) fn key_in_channel(channel: &[u8]) -> Option<&[u8]> {
    match notification_subject(channel, b"") {
        Some(Subject::Key(key)) if channel.starts_with(b"__keyspace@") => Some(key),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sentinel_events_are_reserved() {
        let reserved = "+switch-master switch-master +sdown -odown +slave +slave-reconf-done +replica-reconf-done \
                        +sentinel +reset-master -failover-abort-no-good-slave failover-end fix-slave-config";
        for channel in reserved.split(' ') {
            assert!(is_sentinel_channel(channel.as_bytes()), "{channel}");
        }
        for channel in [
            "",
            "+",
            "news",
            "+15550100",
            "-1001",
            "+settings",
            "set",
            "failover",
            "a/+sdown",
        ] {
            assert!(!is_sentinel_channel(channel.as_bytes()), "{channel}");
        }
    }

    #[test]
    fn a_notification_names_its_key_in_the_channel_or_in_the_payload() {
        for (channel, expected) in [
            ("__keyspace@0__:a__:b", Some(Subject::Key(b"a__:b"))),
            ("__keyspace@12__:a", Some(Subject::Key(b"a"))),
            ("__keyevent@0__:expired", Some(Subject::Key(b"payload"))),
            ("__keyspace@0:a__:b", Some(Subject::AnyKey)),
            ("__keyevent@", Some(Subject::AnyKey)),
            ("__keyring", None),
        ] {
            assert_eq!(notification_subject(channel.as_bytes(), b"payload"), expected);
        }
    }
}
