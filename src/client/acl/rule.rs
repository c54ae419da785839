//! Command rules, such as `+@read` and `-config|set`, and which commands a list of them allows.
//!
//! The last rule that applies to a command wins. Without one, a command is denied unless it is *open*: it neither
//! accesses keys nor is for operators. Release 0.1.2 could not deny an open command, and its rules keep their meaning.
//! So only its name and `-@connection` deny one, and `+client` does not allow `CLIENT KILL`.
//!
//! Rules from a file of Redis have none of these exceptions: see [`allows_in_redis`].

use std::fmt;

use crate::client::commands::categories::{self, categories};
use crate::client::commands::{self, CommandId, Entry, absent, flag};

/// `+read`, `+@read`, `-flushall`, `-config|set`: whether these commands are allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    allows: bool,
    target: RuleTarget,
}

/// The commands to which a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RuleTarget {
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
            // `+set` is the command, and only `+@set` the category.
            Some(category) if !name.eq_ignore_ascii_case("set") => RuleTarget::Category(category),
            _ => RuleTarget::command(name).or_else(|| absent::name(name).map(RuleTarget::Absent))?,
        };
        Some(Rule { allows, target })
    }

    /// Whether release 0.1.2 rejects it. Such a node would skip it in a stored user, and so might grant more.
    pub(super) fn needs_level_4(self) -> bool {
        match self.target {
            RuleTarget::All => false,
            RuleTarget::Category(name) => !self.allows && name == "connection",
            RuleTarget::Command(id) => {
                !self.allows && commands::at(id).map(Entry::command).is_some_and(is_open)
            }
            RuleTarget::Subcommand(..) | RuleTarget::Absent(_) => true,
        }
    }

    /// Whether it has the name of this subcommand.
    pub(super) fn names_subcommand(self, entry: Entry) -> bool {
        let names = (entry.spec.name, entry.own().name);
        matches!(self.target, RuleTarget::Subcommand(id, sub) if (name_of(id), sub) == names)
    }

    /// Whether it has the name of this command or subcommand.
    fn names(self, entry: Entry) -> bool {
        matches!(self.target, RuleTarget::Command(id) if name_of(id) == entry.spec.name)
            || self.names_subcommand(entry)
    }

    fn applies_to(self, entry: Entry) -> bool {
        let is_in = |name| categories(entry).any(|own| own == name);
        // What allows an open command does not allow its administrative subcommands.
        let is_withheld = self.allows && entry.has(flag::ADMIN) && is_open(Entry::command(entry.spec));
        match self.target {
            RuleTarget::All => self.allows || !is_open(entry),
            RuleTarget::Category(name @ "connection") => is_in(name) && !is_withheld,
            RuleTarget::Category(name) if !self.allows && is_denied_with(entry, name) => true,
            RuleTarget::Category(name) => is_in(name) && (self.allows || !is_open(entry)),
            RuleTarget::Command(_) if self.names(entry) => !is_withheld,
            RuleTarget::Command(id) => !self.allows && entry.spec.denied_with.contains(&name_of(id)),
            RuleTarget::Subcommand(..) => self.names(entry),
            RuleTarget::Absent(_) => false,
        }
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
    // Clients need discovery to connect, so only a rule with the command's name denies it.
    let is_discovery = entry.spec.group == "cluster"
        && !entry.has(flag::READ)
        && !rules.iter().any(|rule| rule.names(entry));
    let last = rules.iter().rev().find(|rule| rule.applies_to(entry));
    // As in Redis, what works before `AUTH` cannot be denied.
    entry.has(flag::NO_AUTH) || is_discovery || last.map_or(is_open(entry), |rule| rule.allows)
}

/// Like [`allows`], with Redis's categories and without open commands, apart from the wrappers.
pub(super) fn allows_in_redis(rules: &[Rule], entry: Entry) -> bool {
    let is_wrapper = entry.spec.wraps.is_some();
    let last = rules.iter().rev().find(|rule| match rule.target {
        RuleTarget::Category(name) => {
            categories::is_in_redis_category(entry, name) || !rule.allows && is_denied_with(entry, name)
        }
        RuleTarget::All => true,
        _ => rule.names(entry) || rule.applies_to(entry),
    });
    entry.has(flag::NO_AUTH) || last.map_or(is_wrapper, |rule| rule.allows)
}

/// Whether these rules deny by name a command that is not in the command table.
pub(super) fn denies_absent(rules: &[Rule], name: &str) -> bool {
    let last = rules.iter().rev().find(|rule| match rule.target {
        RuleTarget::Absent(own) => own.eq_ignore_ascii_case(name),
        target => target == RuleTarget::All,
    });
    last.is_some_and(|rule| !rule.allows && rule.target != RuleTarget::All)
}

fn is_denied_with(entry: Entry, category: &str) -> bool {
    let mut others = entry.own().denied_with.iter();
    others.any(|other| other.strip_prefix('@') == Some(category))
}

/// `ONCE` and `SEQ` are open, because the wrapped command is checked too.
fn is_open(entry: Entry) -> bool {
    !entry.has(flag::READ | flag::WRITE | flag::ADMIN) || entry.spec.wraps.is_some()
}

fn name_of(id: CommandId) -> &'static str {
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
        for (text, shown, needs_level_4) in [
            ("+read", "+@read", false),
            ("+@read", "+@read", false),
            ("-ALL", "-@all", false),
            ("+Get", "+get", false),
            ("+ping", "+ping", false),
            ("-flushall", "-flushall", false),
            ("-@transaction", "-@transaction", false),
            ("-ping", "-ping", true),
            ("-quit", "-quit", true),
            ("-once", "-once", true),
            ("-acl", "-acl", true),
            ("-connection", "-@connection", true),
            ("+CONFIG|Get", "+config|get", true),
            ("-ReplicaOf", "-replicaof", true),
            ("-config|REWRITE", "-config|rewrite", true),
        ] {
            let rule = Rule::parse(text).unwrap();
            assert_eq!((&*rule.to_string(), rule.needs_level_4()), (shown, needs_level_4));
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
