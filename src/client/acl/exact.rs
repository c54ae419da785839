//! Finds command rules that allow a given set of commands, for a user that is migrated or imported from Redis.
//!
//! The rules have that effect at every feature level and in release 0.1.7, so an operator can apply them before an
//! upgrade, and keep them after a rollback. They are evaluated in both meanings, and extended until both are right.

use super::level8;
use super::rule::{self, Rule, RuleTarget};
use crate::client::commands::{self, CommandSpec, Entry, flag};

/// A rule can affect other commands, as `-del` does `DELPREFIX`. The next pass corrects those.
const PASSES_MAX: usize = 4;

/// Rules that start like those of Redis, and allow the commands and `command|subcommand`s that are `wanted`.
/// The commands for logging in, `ONCE` and `SEQ` stay allowed. Returns `None` if no such rules were found.
pub(crate) fn exact_rules(original: &[&str], wanted: impl Fn(&str) -> bool) -> Option<Vec<String>> {
    // Without the rules whose names have another meaning at some level.
    let start = ["-@all"].iter().chain(original).filter_map(|text| {
        Rule::parse(text).filter(|rule| level8::respelled(*rule).to_string().eq_ignore_ascii_case(text))
    });
    let is_wanted =
        |entry: Entry| entry.has(flag::NO_AUTH) || entry.spec.wraps.is_some() || wanted(&entry.name());
    let rules = Goal::new(is_wanted, false).reach(start)?;
    Some(rules.iter().map(Rule::to_string).collect())
}

/// What rules must allow.
pub(super) struct Goal {
    /// Each command's spec, and whether it or each of its subcommands is wanted.
    families: Vec<(&'static CommandSpec, Family)>,
    /// Whether `FUNCTION LIST` without the code is wanted, even if the command is not.
    lists_functions: bool,
}

type Family = Vec<(Entry, bool)>;

impl Goal {
    pub(super) fn new(is_wanted: impl Fn(Entry) -> bool, lists_functions: bool) -> Goal {
        let family = |spec| {
            let entries = Entry::family(spec).filter(|entry| !entry.needs_subcommand());
            (spec, entries.map(|entry| (entry, is_wanted(entry))).collect())
        };
        Goal {
            families: commands::specs().map(family).collect(),
            lists_functions,
        }
    }

    /// Returns `None` if no rules were found.
    pub(super) fn reach(&self, start: impl Iterator<Item = Rule>) -> Option<Vec<Rule>> {
        let mut rules = start.fold(Vec::new(), with);
        for name in ["connection", "pubsub", "scripting", "transaction"] {
            let target = RuleTarget::Category(name);
            let others = [true, false].map(|allows| with(rules.clone(), Rule { allows, target }));
            rules = [rules]
                .into_iter()
                .chain(others)
                .min_by_key(|rules| self.cost(rules))?;
        }
        for _ in 0..PASSES_MAX {
            for (spec, family) in &self.families {
                if errors(&rules, family).next().is_some() {
                    rules = self.corrected(&rules, spec, family)?;
                }
            }
            if self.errors(&rules).next().is_none() {
                return self.with_listing(rules);
            }
        }
        None
    }

    fn errors(&self, rules: &[Rule]) -> impl Iterator<Item = (Entry, bool)> {
        self.families
            .iter()
            .flat_map(move |(_, family)| errors(rules, family))
    }

    /// Only a category can correct the command `READ`, because `+read` is not its name. Otherwise a category only
    /// shortens the result.
    fn cost(&self, rules: &[Rule]) -> (bool, usize) {
        let wrong = Vec::from_iter(self.errors(rules));
        let has_read = wrong.iter().any(|(entry, _)| entry.spec.name == "READ");
        (has_read, wrong.len() + rules.len())
    }

    /// The shortest rules that are right for one command, with or without a rule for all its subcommands.
    fn corrected(&self, rules: &[Rule], spec: &'static CommandSpec, family: &Family) -> Option<Vec<Rule>> {
        let whole = [true, false]
            .into_iter()
            .filter_map(|allows| naming(Entry::command(spec), allows));
        let starts = [rules.to_vec()]
            .into_iter()
            .chain(whole.map(|rule| with(rules.to_vec(), rule)));
        let candidates = starts.filter_map(|mut rules| {
            for (entry, is_wanted) in family {
                if is_wrong(&rules, *entry, *is_wanted) {
                    rules = with(rules, naming(*entry, *is_wanted)?);
                }
            }
            Some(rules)
        });
        candidates.min_by_key(|rules| {
            (
                self.lists_functions && !level8::lists_functions(rules),
                rules.len(),
            )
        })
    }

    /// Corrects the right to `FUNCTION LIST` without the code.
    fn with_listing(&self, rules: Vec<Rule>) -> Option<Vec<Rule>> {
        let (list, status) = (rule::function_list()?, Entry::find(b"status")?);
        Some(match self.lists_functions {
            true if !rule::lists_functions(&rules) && rule::allows(&rules, status) => {
                with(rules, naming(status, true)?)
            }
            false if level8::lists_functions(&rules) && !rule::allows(&rules, list) => {
                with(rules, naming(list, false)?)
            }
            _ => rules,
        })
    }
}

fn errors(rules: &[Rule], family: &Family) -> impl Iterator<Item = (Entry, bool)> {
    (family.iter().copied()).filter(move |(entry, is_wanted)| is_wrong(rules, *entry, *is_wanted))
}

fn is_wrong(rules: &[Rule], entry: Entry, is_wanted: bool) -> bool {
    rule::allows(rules, entry) != is_wanted || level8::allows(rules, entry) != is_wanted
}

/// The rule for just this command or subcommand, unless its name is that of a category at some level.
fn naming(entry: Entry, allows: bool) -> Option<Rule> {
    let rule = Rule::parse(&format!("{}{}", if allows { '+' } else { '-' }, entry.name()))?;
    level8::respelled(rule).names(entry).then_some(rule)
}

/// As in a stored user, a rule replaces an earlier one with the same name, and `@all` replaces all.
pub(super) fn with(mut rules: Vec<Rule>, rule: Rule) -> Vec<Rule> {
    rules.retain(|own| rule.target != RuleTarget::All && own.target != rule.target);
    rules.push(rule);
    rules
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
                for entry in entries().filter(|entry| !entry.needs_subcommand() && entry.spec.wraps.is_none())
                {
                    let expected = wanted(&entry.name()) || entry.has(flag::NO_AUTH);
                    assert!(!is_wrong(&rules, entry, expected), "{}: {texts:?}", entry.name());
                }
            }
        }
    }
}
