//! Reports what a Redis source has besides its keys, with the commands that give the same result in the cluster.

use std::collections::BTreeSet;

use anyhow::Result;

use super::masters::Master;
use super::server::{Cluster, Server, info_field};
use crate::base::words::printable;
use crate::cmd::remote::{Reply, request};
use crate::cmd::warn;

const EVENTS: &str = "notify-keyspace-events";
const CACHES: &str = "cache-databases";
/// The classes of notifications that `A` stands for, and the other letters that a node accepts.
const ALL_EVENTS: &str = "g$lshzxetd";
const OTHER_EVENTS: &str = "AKEnm";

/// The union over all masters.
#[derive(Default)]
pub(super) struct Settings {
    events: BTreeSet<char>,
    eviction: Option<String>,
    /// The lines of `ACL LIST`.
    users: BTreeSet<String>,
    /// The databases of the cluster that receive keys.
    databases: BTreeSet<u32>,
}

impl Settings {
    /// Warns of what the source does not reveal.
    pub(super) fn read(masters: &mut [Master], databases: BTreeSet<u32>) -> Result<Settings> {
        let mut settings = Settings {
            databases,
            ..Settings::default()
        };
        let mut unknown = BTreeSet::new();
        for Master { redis, .. } in masters {
            match info_field(&redis.read(request!["INFO", "memory"])?, "maxmemory_policy") {
                Some("noeviction") => {}
                Some(policy) => settings.eviction = Some(policy.into()),
                None => unknown.extend(["eviction (INFO)"]),
            }
            match setting(redis, EVENTS)? {
                Some(events) => settings.events.extend(events.chars()),
                None => unknown.extend(["notifications (CONFIG GET)"]),
            }
            match texts(redis.read(request!["ACL", "LIST"])?) {
                Some(users) => settings.users.extend(users),
                None => unknown.extend(["users (ACL LIST)"]),
            }
        }
        if !unknown.is_empty() {
            let list = Vec::from_iter(unknown).join(", ");
            warn(format_args!(
                "not copied, and Redis does not show whether it has any: {list}"
            ));
        }
        Ok(settings)
    }

    /// Prints what any shard lacks.
    pub(super) fn report<'a>(&self, shards: impl Iterator<Item = &'a mut Cluster>) {
        let lines = shards.flat_map(|shard| {
            let lacking = self.lacking(shard);
            lacking.unwrap_or_else(|error| vec![format!("the settings, which cannot be compared: {error:#}")])
        });
        for line in BTreeSet::from_iter(lines) {
            warn(format_args!("not copied: {}", printable(&line)));
        }
    }

    fn lacking(&self, cluster: &mut Cluster) -> Result<Vec<String>> {
        let cli = cluster
            .slots()
            .map_or("raftline cli", |_| "raftline cli --all-shards");
        let mut lines = Vec::new();
        let is_known = |letter: &char| ALL_EVENTS.contains(*letter) || OTHER_EVENTS.contains(*letter);
        let (known, unknown): (String, String) = self.events.iter().copied().partition(is_known);
        let current = setting(cluster, EVENTS)?.unwrap_or_default();
        let is_on =
            |letter| current.contains(letter) || (current.contains('A') && ALL_EVENTS.contains(letter));
        let missing: String = known.chars().filter(|letter| !is_on(*letter)).collect();
        if !missing.is_empty() {
            let value = shell_word(&(current + &missing));
            lines.push(format!(
                "keyspace notifications; run: {cli} CONFIG SET {EVENTS} {value}"
            ));
        }
        if !unknown.is_empty() {
            lines.push(format!(
                "the notification classes '{unknown}', which raftline lacks"
            ));
        }
        let current = setting(cluster, CACHES)?.unwrap_or_default();
        let current: BTreeSet<u32> = current
            .split(' ')
            .filter_map(|number| number.parse().ok())
            .collect();
        if let Some(policy) = self
            .eviction
            .as_ref()
            .filter(|_| !self.databases.is_subset(&current))
        {
            let value = Vec::from_iter(current.union(&self.databases).map(u32::to_string)).join(" ");
            lines.push(format!(
                "maxmemory-policy {policy}; to let the cluster evict any key of these databases, even one without a \
                 TTL, run: {cli} CONFIG SET {CACHES} '{value}'"
            ));
        }
        let existing = texts(cluster.read(request!["ACL", "USERS"])?).unwrap_or_default();
        lines.extend(
            self.users
                .iter()
                .filter_map(|line| describe_user(line, &existing, cli)),
        );
        Ok(lines)
    }
}

fn texts(reply: Reply) -> Option<Vec<String>> {
    let strings = reply.into_strings().ok()?;
    Some(
        strings
            .iter()
            .map(|text| String::from_utf8_lossy(text).into())
            .collect(),
    )
}

fn setting(server: &mut dyn Server, name: &'static str) -> Result<Option<String>> {
    Ok(texts(server.read(request!["CONFIG", "GET", name])?).and_then(|mut pair| pair.pop()))
}

/// Translates a line of `ACL LIST`. Omits the unsalted password hashes, because the output often ends up in logs.
fn describe_user(line: &str, existing: &[String], cli: &str) -> Option<String> {
    let mut words = line.split(' ').skip(1);
    let name = words.next()?;
    let mut rules: Vec<_> = words
        .filter(|rule| !matches!(*rule, "sanitize-payload" | "skip-sanitize-payload" | "alldbs"))
        .collect();
    if name == "default" {
        let is_open =
            ["on", "nopass", "~*"].iter().all(|rule| rules.contains(rule)) && rules.last() == Some(&"+@all");
        let text = "the password and rules of the user default; see auth.password_file and auth.users";
        return (!is_open).then(|| text.into());
    }
    if existing.iter().any(|user| user == name) {
        return None;
    }
    let name = shell_word(name);
    if rules
        .iter()
        .any(|rule| rule.starts_with('(') || rule.starts_with("+select|"))
    {
        return Some(format!(
            "the user {name}, whose selectors or rules for SELECT raftline lacks; rewrite them for ACL SETUSER, with \
             db=N for its databases"
        ));
    }
    let grants = |names: &[&str]| {
        let is_named = |rule: &&&str| {
            rule.strip_prefix(['+', '-'])
                .is_some_and(|name| names.contains(&name))
        };
        rules
            .iter()
            .rfind(is_named)
            .is_some_and(|rule| rule.starts_with('+'))
    };
    let may_select = grants(&["@all", "@connection", "@fast", "select"]);
    let mut notes = String::new();
    if grants(&["@all", "@admin", "@dangerous", "@slow"]) {
        rules.push("-raft");
        notes += "; -raft keeps it from removing members";
    }
    if !may_select && !rules.iter().any(|rule| rule.starts_with("db=")) {
        rules.push("db=0");
        notes += "; Redis denies it SELECT, but without db=0 it could use every database here";
    }
    let (hashes, rules): (Vec<_>, Vec<_>) = rules.into_iter().partition(|rule| rule.starts_with('#'));
    let password = if hashes.is_empty() {
        ""
    } else {
        r#" ">${PASSWORD:?}""#
    };
    let rules = Vec::from_iter(rules.into_iter().map(shell_word)).join(" ");
    Some(format!(
        "the user {name}{notes}; run: {cli} ACL SETUSER {name} {rules}{password}"
    ))
}

fn shell_word(text: &str) -> String {
    match text
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"+-@=_".contains(&byte))
    {
        true => text.into(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_gains_no_database_and_shows_no_hash() {
        let describe = |rules| describe_user(&format!("user {rules}"), &["old".into()], "cli");
        for (rules, end) in [
            (
                "a on sanitize-payload #12 ~* -@all +@read",
                r#"a on '~*' -@all +@read db=0 ">${PASSWORD:?}""#,
            ),
            ("a on ~it's +@all", r"a on '~it'\''s' +@all -raft"),
            (
                "a on alldbs +@all -@connection",
                "a on +@all -@connection -raft db=0",
            ),
            ("a on -@all +select", "a on -@all +select"),
            ("a on -@all (~b +get)", "for its databases"),
            ("default on #12 ~* &* +@all", "auth.users"),
        ] {
            assert!(describe(rules).unwrap().ends_with(end), "{:?}", describe(rules));
        }
        assert_eq!(describe("default on nopass ~* &* +@all"), None);
        assert_eq!(describe("old on +@all"), None);
    }
}
