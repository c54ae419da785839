//! What command rules meant up to release 0.1.7, and still mean if they were stored below feature level 9.
//!
//! The last rule that applies to a command wins. Without one, a command is denied unless it is *open*: it neither
//! accesses keys nor is for operators. Only its name and `-@connection` deny an open command, and `+client` does not
//! allow `CLIENT KILL`. Categories follow the flags of the commands.
//!
//! No request is checked with this. `migration` translates such rules first.

use super::rule::{Rule, RuleTarget, function_list, is_discovery, name_of};
use crate::client::commands::{Entry, categories, flag};

/// Commands of Redis, each with another one whose denial also denied it.
const DENIED_WITH: [(&str, &str); 7] = [
    ("SWAPDB", "FLUSHDB"),
    ("SWAPDB", "FLUSHALL"),
    ("DELEX", "DEL"),
    ("FCALL", "EVAL"),
    ("FCALL_RO", "EVAL_RO"),
    ("FUNCTION", "EVAL"),
    ("FUNCTION", "SCRIPT"),
];

pub(super) fn allows(rules: &[Rule], entry: Entry) -> bool {
    let rules = || rules.iter().rev().copied().map(respelled);
    // Only a rule with the command's name denies discovery.
    entry.has(flag::NO_AUTH)
        || is_discovery(entry) && !rules().any(|rule| rule.names(entry))
        || (rules().find(|rule| applies(*rule, entry))).map_or(is_open(entry), |rule| rule.allows)
}

/// `FUNCTION LIST` works without the code, unless a rule names it.
pub(super) fn lists_functions(rules: &[Rule]) -> bool {
    function_list()
        .is_some_and(|entry| allows(rules, entry) || !rules.iter().any(|rule| rule.names_subcommand(entry)))
}

/// `+pubsub` is the category.
pub(super) fn respelled(rule: Rule) -> Rule {
    match rule.target {
        RuleTarget::Command(id) if name_of(id) == "PUBSUB" => Rule {
            target: RuleTarget::Category("pubsub"),
            ..rule
        },
        _ => rule,
    }
}

fn applies(rule: Rule, entry: Entry) -> bool {
    let is_in = |name| categories::is_declared_in(entry, name);
    // What allows an open command does not allow its administrative subcommands.
    let is_withheld = rule.allows && entry.has(flag::ADMIN) && is_open(Entry::command(entry.spec));
    match rule.target {
        _ if rule.denies_related(entry) => true,
        RuleTarget::All => rule.allows || !is_open(entry),
        RuleTarget::Category(name @ "connection") => is_in(name) && !is_withheld,
        RuleTarget::Category(name) => is_in(name) && (rule.allows || !is_open(entry)),
        RuleTarget::Command(_) if rule.names(entry) => !is_withheld,
        RuleTarget::Command(_) => also_denies(rule, entry),
        RuleTarget::Subcommand(..) => rule.names(entry),
        RuleTarget::Absent(_) => false,
    }
}

/// Whether a rule that names another command also denied this one.
pub(super) fn also_denies(rule: Rule, entry: Entry) -> bool {
    let is_related = |id| DENIED_WITH.contains(&(entry.spec.name, name_of(id)));
    !rule.allows && matches!(rule.target, RuleTarget::Command(id) if is_related(id))
}

fn is_open(entry: Entry) -> bool {
    !entry.has(flag::READ | flag::WRITE | flag::ADMIN) || entry.spec.wraps.is_some()
}
