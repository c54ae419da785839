//! Translates the command rules of releases up to 0.1.7 into explicit ones with the same rights.
//!
//! A stored user records which of its rules were set below feature level 9, and a node translates those when it reads
//! the user. The replicated state does not change, so backups, old log entries and a cluster that is held at level 8
//! need nothing more. A configuration has no such record: its rules get their new meaning, and a notice.

use std::collections::HashMap;

use bytes::Bytes;

use super::auth::User;
use super::exact::{Goal, with};
use super::level8;
use super::rule::{self, Rule, RuleTarget};
use crate::client::commands::{self, Entry};
use crate::kv::StoredUser;

/// How many of the lost or gained commands a notice names.
const NAMES_MAX: usize = 12;

/// Reads the rules of stored users. It translates each list once, because many users often have the same one.
#[derive(Default)]
pub(super) struct Migration(HashMap<Vec<Bytes>, Vec<Rule>>);

impl Migration {
    pub(super) fn rules_of(&mut self, user: &StoredUser) -> Vec<Rule> {
        let (old, new) = user.commands_by_level();
        let translate = |old: &Vec<Bytes>| explicit(&Vec::from_iter(parse(old)));
        let old = old.map(|old| self.0.entry(old.to_vec()).or_insert_with_key(translate).clone());
        parse(new).fold(old.unwrap_or_default(), with)
    }
}

/// A later release may know more. Its commands do not exist here, but a category that it denies may cover any.
fn parse(texts: &[Bytes]) -> impl Iterator<Item = Rule> {
    texts
        .iter()
        .filter_map(|text| match str::from_utf8(text).ok().and_then(Rule::parse) {
            None if text.starts_with(b"-@") => Rule::parse("-@all"),
            parsed => parsed,
        })
}

/// Rules that allow, in either meaning, what these did up to level 8.
fn explicit(old: &[Rule]) -> Vec<Rule> {
    let goal = Goal::new(|entry| level8::allows(old, entry), level8::lists_functions(old));
    // `+sync` allowed nothing.
    let has_sync = rule::names_sync(old) == Some(true);
    let start = old
        .iter()
        .filter(|rule| !has_sync || rule.target != RuleTarget::Absent("SYNC"));
    goal.reach(start.copied().map(level8::respelled))
        .unwrap_or_default()
}

/// One notice for each configured user whose rules allowed something else up to release 0.1.7.
pub(crate) fn changed_rights(users: &[User]) -> Vec<String> {
    let mut known = HashMap::new();
    let notice = |user: &User| {
        let text = known
            .entry(listed(&user.commands))
            .or_insert_with(|| change(&user.commands));
        Some(format!("the user {} {}", user.name, text.as_ref()?))
    };
    users.iter().filter_map(notice).collect()
}

/// The notice for a user in Redis's files who gains commands. Its rules had Redis's meaning, except that some also
/// denied related commands.
pub(crate) fn gained_rights(user: &StoredUser) -> Option<String> {
    let rules = Migration::default().rules_of(user);
    let is_gained = |entry: &Entry| {
        let mut later = rules.iter().rev().take_while(|rule| !rule.applies_to(*entry));
        rule::allows(&rules, *entry) && later.any(|rule| level8::also_denies(*rule, *entry))
    };
    let gained = commands::specs().filter(|spec| Entry::family(spec).any(|entry| is_gained(&entry)));
    let names = Vec::from_iter(gained.map(|spec| spec.name.to_ascii_lowercase()));
    (!names.is_empty()).then(|| {
        format!(
            "the user {} gains {}, as in Redis; up to release 0.1.7, its other rules denied that. To keep its rights, \
             append -{}",
            String::from_utf8_lossy(&user.name),
            names.join(", "),
            names.join(" -")
        )
    })
}

fn change(rules: &[Rule]) -> Option<String> {
    let pairs = rights(rules);
    let names = |verb: &str, pair: (bool, bool)| {
        let all = Vec::from_iter(
            pairs
                .iter()
                .filter(|(_, own)| *own == pair)
                .map(|(name, _)| &**name),
        );
        let (shown, rest) = all.split_at_checked(NAMES_MAX).unwrap_or((&all, &[]));
        (!all.is_empty()).then(|| match rest.len() {
            0 => format!("{verb} {}", shown.join(", ")),
            more => format!("{verb} {} and {more} more", shown.join(", ")),
        })
    };
    let changes = [names("gains", (false, true)), names("loses", (true, false))];
    let changes = Vec::from_iter(changes.into_iter().flatten());
    (!changes.is_empty()).then(|| {
        format!(
            "has other rights than up to release 0.1.7, because rules now mean what they do in Redis: it {}. If that \
             is intended, set auth.rules_reviewed = true. To keep its rights, in either release, set commands = {}",
            changes.join("; it "),
            listed(&explicit(rules))
        )
    })
}

/// The name of each right, whether these rules gave it up to level 8, and whether they do now. The commands that
/// clients send on their own come last in the table, and first here.
fn rights(rules: &[Rule]) -> Vec<(String, (bool, bool))> {
    let pair = |entry| (level8::allows(rules, entry), rule::allows(rules, entry));
    let had = |name: &str| Entry::find(name.as_bytes()).is_some_and(|entry| level8::allows(rules, entry));
    let entries = commands::specs()
        .flat_map(Entry::family)
        .filter(|entry| !entry.needs_subcommand());
    let mut entries = Vec::from_iter(entries);
    entries.reverse();
    entries.sort_by_key(|entry| entry.sub.is_some());
    let mut rights = Vec::from_iter(entries.into_iter().map(|entry| (entry.name(), pair(entry))));
    if !had("raft|backup") && rule::names_sync(rules) == Some(true) {
        rights.push(("sync".into(), (false, true)));
    }
    // No rule keeps this for a user without `STATUS`.
    if !had("function|list") && had("status") && level8::lists_functions(rules) {
        let name = "function|list without the code".into();
        rights.push((name, (true, rule::lists_functions(rules))));
    }
    rights
}

/// As a list in TOML.
fn listed(rules: &[Rule]) -> String {
    format!(
        "[{}]",
        Vec::from_iter(rules.iter().map(|rule| format!("\"{rule}\""))).join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::commands::categories;

    fn rules(text: &str) -> Vec<Rule> {
        text.split_whitespace()
            .map(|rule| Rule::parse(rule).unwrap())
            .collect()
    }

    fn assert_keeps_rights(old: &[Rule]) {
        let new = explicit(old);
        for entry in commands::specs()
            .flat_map(Entry::family)
            .filter(|entry| !entry.needs_subcommand())
        {
            let (before, after) = (level8::allows(old, entry), rule::allows(&new, entry));
            assert_eq!(before, after, "{}: {}", entry.name(), listed(old));
        }
        assert_eq!(
            level8::lists_functions(old),
            level8::lists_functions(&new),
            "{}",
            listed(old)
        );
        assert_eq!(change(&new), None, "{}", listed(old));
    }

    #[test]
    fn explicit_rules_keep_every_right_and_get_no_notice() {
        for text in [
            "",
            "+read +write",
            "+all -write",
            "+all -dangerous",
            "+pubsub +sync",
            "-ping -all +client",
        ] {
            assert!(change(&rules(text)).is_some(), "{text}");
            assert_keeps_rights(&rules(text));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn random_rules_keep_every_right() {
        let categories = Vec::from_iter(
            categories::names()
                .chain(["all"; 4])
                .map(|name| format!("@{name}")),
        );
        let related =
            "del flushall eval script function function|list status raft raft|backup sync pubsub once";
        let entries = commands::specs().flat_map(Entry::family);
        let without_keys = Vec::from_iter(entries.filter(|entry| entry.keys().is_empty()).map(Entry::name));
        let groups = [
            categories,
            related.split(' ').map(String::from).collect(),
            without_keys,
        ];
        let mut rng = crate::base::rng::Rng::new(1);
        let mut below = |count: usize| rng.below(count as u64) as usize;
        for _ in 0..500 {
            let random = (0..below(9)).map(|_| {
                let group = &groups[below(3)];
                Rule::parse(&format!("{}{}", ["+", "-"][below(2)], group[below(group.len())])).unwrap()
            });
            assert_keeps_rights(&Vec::from_iter(random));
        }
    }

    #[test]
    fn a_user_in_the_files_of_redis_is_named_if_it_gains_commands() {
        for (rules, remedy) in [
            ("+@all -flushall -eval", Some("append -swapdb -fcall -function")),
            ("+@all -flushall -eval -swapdb -fcall -function", None),
            ("-flushall +@all", None),
            ("+@all -flushall +swapdb", None),
            ("+@read -flushall", None),
        ] {
            let rules = Vec::from_iter(rules.split(' ').map(Bytes::from));
            let notice = gained_rights(&crate::client::declare_user("u", &rules, false).unwrap());
            let found = notice.as_deref().and_then(|text| text.rsplit(", ").next());
            assert_eq!(found, remedy, "{rules:?}");
        }
    }

    #[test]
    fn the_users_that_init_has_written_keep_their_rights() {
        for text in ["+all", "+raft|backup", "+raft"] {
            assert_eq!(change(&rules(text)), None, "{text}");
            assert_eq!(explicit(&rules(text)), rules(text));
        }
    }
}
