//! Command rules, such as `+@read` and `-config|set`, and which commands a list of them allows.
//!
//! Rules mean what they do in Redis: the last one that applies to a command wins, and without one it is denied. Only
//! raftline's own commands add to that:
//!
//! - `ONCE` and `SEQ` are denied only by name, because the wrapped command is checked too.
//! - Some are denied together with a command or category of Redis, as `DELPREFIX` is with `DEL`.
//! - A rule that allows `RAFT` or a subcommand by name also allows the [basic](is_basic) commands, with which the tools
//!   find and check the nodes. So `+raft|backup` is enough for a backup.
//! - Such a rule, or `+status`, also allows `FUNCTION LIST` without the code, for monitoring.

use std::fmt;

use crate::client::commands::{self, CommandId, Entry, absent, categories, flag};

/// `+read`, `+@read`, `-flushall`, `-config|set`: whether these commands are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    pub(super) allows: bool,
    pub(super) target: RuleTarget,
}

/// The commands to which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RuleTarget {
    All,
    Category(&'static str),
    Command(CommandId),
    Subcommand(CommandId, &'static str),
    /// A Redis command or subcommand that raftline lacks.
    Absent(&'static str),
}

impl Rule {
    /// Parses `+` or `-` followed by a category, a command or `command|subcommand`, ignoring case.
    pub fn parse(text: &str) -> Option<Rule> {
        let (allows, name) = match text.split_at_checked(1)? {
            ("+", name) => (true, name),
            ("-", name) => (false, name),
            _ => return None,
        };
        let bare = name.strip_prefix('@').unwrap_or(name);
        let target = match categories::names().find(|category| bare.eq_ignore_ascii_case(category)) {
            None if bare.eq_ignore_ascii_case("all") => RuleTarget::All,
            // Without `@`, these two are commands of Redis.
            Some(category) if bare != name || !matches!(category, "set" | "pubsub") => {
                RuleTarget::Category(category)
            }
            _ => RuleTarget::command(name).or_else(|| absent::name(name).map(RuleTarget::Absent))?,
        };
        Some(Rule { allows, target })
    }

    /// Whether it has the name of this subcommand.
    pub(super) fn names_subcommand(self, entry: Entry) -> bool {
        let names = (entry.spec.name, entry.own().name);
        matches!(self.target, RuleTarget::Subcommand(id, sub) if (name_of(id), sub) == names)
    }

    /// Whether it has the name of this command or subcommand.
    pub(super) fn names(self, entry: Entry) -> bool {
        matches!(self.target, RuleTarget::Command(id) if name_of(id) == entry.spec.name)
            || self.names_subcommand(entry)
    }

    /// Whether it denies a command or category with which this command is denied.
    pub(super) fn denies_related(self, entry: Entry) -> bool {
        let is_target = |other: &&str| match self.target {
            RuleTarget::Category(name) => other.strip_prefix('@') == Some(name),
            RuleTarget::Command(id) => name_of(id) == *other,
            _ => false,
        };
        !self.allows && entry.own().denied_with.iter().any(is_target)
    }

    pub(super) fn applies_to(self, entry: Entry) -> bool {
        let covers = match self.target {
            RuleTarget::All => true,
            RuleTarget::Category(name) => categories::is_in(entry, name),
            _ => false,
        };
        covers && (self.allows || entry.spec.wraps.is_none())
            || self.names(entry)
            || self.denies_related(entry)
    }
}

impl RuleTarget {
    fn command(name: &str) -> Option<RuleTarget> {
        let entry = Entry::find(name.as_bytes())?;
        let id = commands::lookup(entry.spec.name.as_bytes())?;
        Some(entry.sub.map_or(RuleTarget::Command(id), |sub| {
            RuleTarget::Subcommand(id, sub.name)
        }))
    }
}

/// As Redis writes rules.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.target {
            RuleTarget::All => "@all".into(),
            RuleTarget::Category(name) => format!("@{name}"),
            RuleTarget::Command(id) => name_of(id).into(),
            RuleTarget::Subcommand(id, sub) => format!("{}|{sub}", name_of(id)),
            RuleTarget::Absent(name) => name.into(),
        };
        write!(
            f,
            "{}{}",
            if self.allows { '+' } else { '-' },
            name.to_ascii_lowercase()
        )
    }
}

/// Whether these rules allow a command or subcommand.
pub(super) fn allows(rules: &[Rule], entry: Entry) -> bool {
    // As in Redis, what works before `AUTH` cannot be denied.
    entry.has(flag::NO_AUTH)
        || match deciding(rules, entry) {
            Some(rule) if rule.allows || rule.target != RuleTarget::All => rule.allows,
            _ => entry.spec.wraps.is_some() || is_basic(entry) && allows_by_name(rules, "RAFT"),
        }
}

/// Whether these rules allow `FUNCTION LIST` without the code.
pub(super) fn lists_functions(rules: &[Rule]) -> bool {
    function_list().is_some_and(|entry| {
        allows(rules, entry)
            || !rules.iter().any(|rule| rule.names_subcommand(entry))
                && (allows_by_name(rules, "RAFT") || allows_by_name(rules, "STATUS"))
    })
}

pub(super) fn function_list() -> Option<Entry> {
    Entry::find(b"function|list")
}

/// Whether these rules allow or deny `SYNC` by name. It is not in the command table, so no category has it.
pub(super) fn names_sync(rules: &[Rule]) -> Option<bool> {
    let mut since_reset = rules
        .iter()
        .rev()
        .take_while(|rule| rule.target != RuleTarget::All);
    since_reset
        .find(|rule| rule.target == RuleTarget::Absent("SYNC"))
        .map(|rule| rule.allows)
}

fn deciding(rules: &[Rule], entry: Entry) -> Option<Rule> {
    rules.iter().rev().copied().find(|rule| rule.applies_to(entry))
}

/// Whether a rule with its name allows this command, or one of its subcommands.
fn allows_by_name(rules: &[Rule], command: &str) -> bool {
    let mut family = commands::find(command.as_bytes())
        .into_iter()
        .flat_map(Entry::family);
    family.any(|entry| {
        !entry.needs_subcommand()
            && deciding(rules, entry).is_some_and(|rule| rule.allows && rule.names(entry))
    })
}

/// Whether it describes the members, or neither accesses keys nor is for operators.
fn is_basic(entry: Entry) -> bool {
    is_discovery(entry) || !entry.has(flag::READ | flag::WRITE | flag::ADMIN)
}

pub(super) fn is_discovery(entry: Entry) -> bool {
    entry.spec.group == "cluster" && !entry.has(flag::READ)
}

pub(super) fn name_of(id: CommandId) -> &'static str {
    commands::at(id).map_or("", |spec| spec.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_rules_are_parsed_and_invalid_ones_rejected() {
        for text in categories::names().map(|name| format!("+@{name}")) {
            assert_eq!(Rule::parse(&text).unwrap().to_string(), text);
        }
        for (text, shown) in [
            ("+read", "+@read"),
            ("+@read", "+@read"),
            ("-ALL", "-@all"),
            ("+PubSub", "+pubsub"),
            ("+Get", "+get"),
            ("+ping", "+ping"),
            ("-flushall", "-flushall"),
            ("-@transaction", "-@transaction"),
            ("-ping", "-ping"),
            ("-quit", "-quit"),
            ("-once", "-once"),
            ("-acl", "-acl"),
            ("-connection", "-@connection"),
            ("+CONFIG|Get", "+config|get"),
            ("-ReplicaOf", "-replicaof"),
            ("-config|REWRITE", "-config|rewrite"),
        ] {
            assert_eq!(Rule::parse(text).unwrap().to_string(), shown);
        }
        for text in [
            "",
            "+",
            "read",
            "+reads",
            "+@get",
            "é",
            "-config|sett",
            "+config|",
            "+select|0",
            "+config|get|x",
        ] {
            assert_eq!(Rule::parse(text), None, "{text}");
        }
    }
}
