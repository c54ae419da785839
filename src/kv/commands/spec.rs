//! Describes a command for lookup, argument checks, ACL rules, `HELP` and `COMMAND`.

use std::iter::successors;
use std::ops::Deref;

use crate::kv::{Args, Command, Error, KeyListing, Mutation, Query, Read};

/// A command's description and its parser.
#[derive(Debug)]
pub(crate) struct CommandSpec<A> {
    info: CommandInfo,
    pub(crate) parse: fn(&Args<'_>) -> Result<A, Error>,
}

/// A command's description, and the builder of its [`CommandSpec`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandInfo {
    /// In upper case.
    pub(crate) name: &'static str,
    /// The number of arguments, including the name. As in Redis, `-n` means at least n.
    pub(crate) arity: i32,
    pub(crate) flags: &'static [Flag],
    pub(crate) keys: Keys,
    /// The arguments after the name, as `HELP` shows them.
    pub(crate) syntax: &'static str,
    /// The effect and the reply, in one line.
    pub(crate) summary: &'static str,
    pub(crate) subcommands: &'static [Subcommand],
    /// Redis's name for the family.
    pub(crate) group: &'static str,
}

/// The name, syntax and summary of a subcommand.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Subcommand(
    pub(crate) &'static str,
    pub(crate) &'static str,
    pub(crate) &'static str,
);

/// The output of a parser. It is generic so that the client's table can hold these commands beside its own without
/// converting each request.
pub(crate) trait Parsed: From<Mutation> + From<Read> + From<KeyListing> + 'static {
    fn write(command: Command) -> Self {
        Mutation::Base(command).into()
    }

    fn query(query: Query) -> Self {
        Read::Base(query).into()
    }
}

impl<A: From<Mutation> + From<Read> + From<KeyListing> + 'static> Parsed for A {}

/// A property of a command, for ACL rules and `COMMAND`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    Write,
    Read,
    /// For operators.
    Admin,
    /// Runs in constant time.
    Fast,
    /// Affects only the connection.
    Connection,
    /// Allowed before `AUTH`.
    NoAuth,
    PubSub,
    /// May wait for an element.
    Blocking,
}

/// The positions of the keys among the arguments. A `last` of -1 means the last argument.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys {
    pub(crate) first: i32,
    pub(crate) last: i32,
    pub(crate) step: i32,
    /// The position of a `numkeys` argument, which further keys follow. The parser checks those.
    pub(crate) count_at: Option<u8>,
    /// The first position at which the keyword `STREAMS` can be. Keys are the first half of the arguments after it.
    pub(crate) streams_from: Option<u8>,
}

impl Keys {
    pub(crate) const NONE: Keys = Keys::new(0, 0, 0);
    pub(crate) const FIRST: Keys = Keys::new(1, 1, 1);
    pub(crate) const FIRST_TWO: Keys = Keys::new(1, 2, 1);
    pub(crate) const ALL: Keys = Keys::new(1, -1, 1);
    pub(crate) const PAIRS: Keys = Keys::new(1, -1, 2);

    pub(crate) const fn new(first: i32, last: i32, step: i32) -> Keys {
        Keys {
            first,
            last,
            step,
            count_at: None,
            streams_from: None,
        }
    }

    pub(crate) const fn counted(at: u8) -> Keys {
        Keys::NONE.and_counted(at)
    }

    pub(crate) const fn after_streams(from: u8) -> Keys {
        Keys {
            streams_from: Some(from),
            ..Keys::NONE
        }
    }

    pub(crate) const fn and_counted(self, at: u8) -> Keys {
        Keys {
            count_at: Some(at),
            ..self
        }
    }

    /// The positions of the keys in a request with this number of arguments.
    #[inline]
    pub(crate) fn positions(self, argc: usize) -> impl Iterator<Item = usize> {
        let end = match usize::try_from(self.last) {
            _ if self.step <= 0 => 0,
            Ok(last) => argc.min(last + 1),
            Err(_) => argc.saturating_add_signed(self.last as isize + 1),
        };
        let next = move |at: &usize| Some(at + self.step.max(1) as usize);
        successors(Some(self.first as usize), next).take_while(move |at| *at < end)
    }
}

/// Starts a [`CommandSpec`], which [`CommandInfo::parser`] completes.
pub(crate) const fn spec(name: &'static str, arity: i32, flags: &'static [Flag], keys: Keys) -> CommandInfo {
    CommandInfo {
        name,
        arity,
        flags,
        keys,
        syntax: "",
        summary: "",
        subcommands: &[],
        group: "",
    }
}

impl CommandInfo {
    pub(crate) const fn syntax(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }

    pub(crate) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(crate) const fn subcommands(self, subcommands: &'static [Subcommand]) -> Self {
        Self { subcommands, ..self }
    }

    pub(crate) const fn parser<A>(self, parse: fn(&Args<'_>) -> Result<A, Error>) -> CommandSpec<A> {
        CommandSpec { info: self, parse }
    }

    /// Looks up a subcommand, ignoring case.
    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static Subcommand> {
        let is_named = |sub: &&Subcommand| sub.0.as_bytes().eq_ignore_ascii_case(name);
        self.subcommands.iter().find(is_named)
    }

    /// The command's line in `HELP`.
    pub(crate) fn help(&self) -> String {
        let blank = if self.syntax.is_empty() { "" } else { " " };
        format!("{}{blank}{} - {}", self.name, self.syntax, self.summary)
    }

    /// Whether the command accepts this number of arguments, including its name.
    pub(crate) fn takes(&self, argc: usize) -> bool {
        let count = i32::try_from(argc).unwrap_or(i32::MAX);
        count == self.arity || (self.arity < 0 && count >= -self.arity)
    }
}

impl<A> CommandSpec<A> {
    pub(crate) fn in_group(&self, group: &'static str) -> Self {
        CommandInfo { group, ..self.info }.parser(self.parse)
    }
}

impl<A> Deref for CommandSpec<A> {
    type Target = CommandInfo;

    fn deref(&self) -> &CommandInfo {
        &self.info
    }
}
