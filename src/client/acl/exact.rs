//! Finds command rules that allow a given set of commands, for a user that is imported from Redis.
//!
//! Redis's rules cannot be copied: categories have other members here, open commands need no rule, and `+pubsub` names
//! the category. So the rules are evaluated as a node would, and extended until the result is the wanted one.

use super::rule::{self, Rule};
use crate::client::commands::{self, CommandSpec, Entry, flag};

/// A rule can affect other commands, as `-del` does `DELEX`. The next pass corrects those.
const PASSES_MAX: usize = 4;

/// Rules that start like those of Redis, and allow the commands and `command|subcommand`s that are `wanted`.
/// The commands for logging in, `ONCE` and `SEQ` stay allowed. Returns `None` if no such rules were found.
pub(crate) fn exact_rules(original: &[&str], wanted: impl Fn(&str) -> bool) -> Option<Vec<String>> {
    let mut rules = Rules(Vec::new());
    for text in ["-@all"].iter().chain(original) {
        rules.push(text);
    }
    let errors = |rules: &Rules, spec| -> Vec<Entry> {
        let is_wrong = |entry: &Entry| rules.is_wrong(*entry, wanted(&entry.name()));
        Entry::family(spec).filter(is_wrong).collect()
    };
    // No rule can name the command READ, because `-read` is the category. Otherwise these only shorten the result.
    let cost = |rules: &Rules| {
        let wrong = Vec::from_iter(commands::specs().flat_map(|spec| errors(rules, spec)));
        let has_no_name = |entry: &Entry| parse(&format!("-{}", entry.name())).is_none();
        (wrong.iter().any(has_no_name), wrong.len() + rules.0.len())
    };
    for category in ["-@connection", "-@pubsub", "-@scripting"] {
        let mut other = rules.clone();
        other.push(category);
        if cost(&other) < cost(&rules) {
            rules = other;
        }
    }
    for _ in 0..PASSES_MAX {
        for spec in commands::specs() {
            let wrong = errors(&rules, spec);
            if wrong.len() > 1 || wrong.iter().any(|entry| entry.sub.is_none()) {
                rules.set(Entry::command(spec), is_mostly_wanted(spec, &wanted));
            }
            for entry in errors(&rules, spec) {
                rules.set(entry, wanted(&entry.name()));
            }
        }
        if commands::specs().all(|spec| errors(&rules, spec).is_empty()) {
            return Some(rules.0.iter().map(Rule::to_string).collect());
        }
    }
    None
}

fn is_mostly_wanted(spec: &'static CommandSpec, wanted: &impl Fn(&str) -> bool) -> bool {
    let count = Entry::family(spec).filter(|entry| wanted(&entry.name())).count();
    wanted(&Entry::command(spec).name()) && 2 * count > spec.subcommands.len()
}

/// Parses a rule, unless its name has another meaning than in Redis.
fn parse(text: &str) -> Option<Rule> {
    Rule::parse(text).filter(|rule| rule.to_string().eq_ignore_ascii_case(text))
}

#[derive(Clone)]
struct Rules(Vec<Rule>);

impl Rules {
    /// As in a stored user, a rule replaces an earlier one with the same name, and `@all` replaces all.
    fn push(&mut self, text: &str) {
        let Some(rule) = parse(text) else { return };
        let name = text.get(1..);
        self.0
            .retain(|own| name != Some("@all") && own.to_string().get(1..) != name);
        self.0.push(rule);
    }

    fn set(&mut self, entry: Entry, allows: bool) {
        self.push(&format!("{}{}", if allows { '+' } else { '-' }, entry.name()));
    }

    fn is_wrong(&self, entry: Entry, is_wanted: bool) -> bool {
        if entry.has(flag::NO_AUTH) || entry.spec.wraps.is_some() {
            return false;
        }
        // Without its subcommand, such a command only fails.
        let is_incomplete =
            entry.sub.is_none() && !entry.spec.subcommands.is_empty() && entry.spec.arity != -1;
        let is_allowed = rule::allows(&self.0, entry);
        match (is_allowed, is_wanted) {
            (true, true) => false,
            (true, false) => !is_incomplete || parse(&format!("-{}", entry.name())).is_some(),
            (false, true) => !is_incomplete && entry.sub.is_none_or(|sub| sub.name != "HELP"),
            // It works without the code, unless a rule names it.
            (false, false) => {
                entry.name() == "function|list" && !self.0.iter().any(|rule| rule.names_subcommand(entry))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_can_be_the_only_one_that_is_allowed_or_denied() {
        let entries = || commands::specs().flat_map(Entry::family);
        for name in [
            "get", "del", "eval", "set", "ping", "pubsub", "client", "cluster", "function",
        ] {
            for (start, is_allowed) in [("+@all", true), ("-@all", false)] {
                let wanted =
                    |other: &str| other != "read" && (other.split('|').next() == Some(name)) != is_allowed;
                let texts = exact_rules(&[start], wanted).unwrap();
                let rules = Vec::from_iter(texts.iter().map(|text| Rule::parse(text).unwrap()));
                for entry in entries().filter(|entry| {
                    let own = entry.own();
                    own.subcommands.is_empty() && own.wraps.is_none() && own.name != "HELP"
                }) {
                    let expected = wanted(&entry.name()) || entry.has(flag::NO_AUTH);
                    assert_eq!(
                        rule::allows(&rules, entry),
                        expected,
                        "{}: {texts:?}",
                        entry.name()
                    );
                }
            }
        }
    }
}
