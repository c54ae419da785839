//! The declaration of a command or subcommand. Parsing, `COMMAND`, `HELP`, ACLs, scripts and statistics all read it.

use std::ops::Deref;

use super::flag::{Flags, LOADING, NO_FLAGS};
use super::key_spec::{Key, KeyRange, KeySpec};
use super::routing::{Aggregation, Fanout};
use crate::kv::{Args, Argv, Error, KeyListing, Mutation, Read};

type Parser<A> = fn(&Args<'_>) -> Result<A, Error>;

/// Returns the position and the use of each key of a request that has a valid arity.
type KeyFinder = fn(&Argv) -> Vec<(usize, Key)>;

/// A command's description and its parser.
#[derive(Debug)]
pub(crate) struct CommandSpec<A: 'static> {
    info: CommandInfo,
    pub(crate) subcommands: &'static [CommandSpec<A>],
    /// For a request that names none of the subcommands.
    parser: Parser<A>,
}

/// A command's description, and the builder of its [`CommandSpec`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandInfo {
    /// In upper case. That of a subcommand does not include its command's.
    pub(crate) name: &'static str,
    /// The number of arguments, including the names. As in Redis, `-n` means at least n.
    pub(crate) arity: i32,
    /// A subcommand also has those of its command.
    pub(crate) flags: Flags,
    pub(crate) keys: &'static [KeySpec],
    /// The keys whose length is checked before the parser runs. The parser checks the others.
    pub(crate) fixed_keys: KeyRange,
    key_finder: Option<KeyFinder>,
    /// The position of the command that this one wraps.
    pub(crate) wraps: Option<usize>,
    /// An ACL rule that denies one of these commands or `@categories` also denies this one, but the opposite rule does
    /// not allow it. Only for our own commands, which a rule that was written for Redis would otherwise leave open.
    pub(crate) denied_with: &'static [&'static str],
    /// `None` if a Cluster client sends it to one node.
    pub(crate) routing: Option<(Fanout, Aggregation)>,
    /// The arguments after the name, as `HELP` shows them.
    pub(crate) syntax: &'static str,
    /// The effect and the reply, in one line.
    pub(crate) summary: &'static str,
    /// Redis's name for the family. It is empty for a subcommand.
    pub(crate) group: &'static str,
}

/// The output of a parser. It is generic so that the client's table can hold these commands beside its own without
/// converting each request.
pub(crate) trait Parsed: From<Mutation> + From<Read> + From<KeyListing> + 'static {}

impl<A: From<Mutation> + From<Read> + From<KeyListing> + 'static> Parsed for A {}

/// Starts a declaration, which [`CommandInfo::parser`] or [`CommandInfo::subcommands`] completes.
pub(crate) const fn spec(
    name: &'static str,
    arity: i32,
    flags: Flags,
    keys: &'static [KeySpec],
) -> CommandInfo {
    let has_channels = matches!(keys, [first] if matches!(first.key, Key::Channel));
    CommandInfo {
        name,
        arity,
        flags,
        keys,
        fixed_keys: KeyRange::of(if has_channels { &[] } else { keys }),
        key_finder: None,
        wraps: None,
        denied_with: &[],
        routing: None,
        syntax: "",
        summary: "",
        group: "",
    }
}

/// Like [`spec`], for a subcommand without keys or flags of its own.
pub(crate) const fn subcommand(name: &'static str, arity: i32) -> CommandInfo {
    spec(name, arity, NO_FLAGS, &[])
}

impl CommandInfo {
    pub(crate) const fn syntax(self, syntax: &'static str) -> Self {
        Self { syntax, ..self }
    }

    pub(crate) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    /// For keys that the specifications describe only roughly.
    pub(crate) const fn key_finder(self, finder: KeyFinder) -> Self {
        let key_finder = Some(finder);
        Self { key_finder, ..self }
    }

    pub(crate) const fn wraps(self, at: usize) -> Self {
        let wraps = Some(at);
        Self { wraps, ..self }
    }

    pub(crate) const fn denied_with(self, denied_with: &'static [&'static str]) -> Self {
        Self { denied_with, ..self }
    }

    pub(crate) const fn routed(self, fanout: Fanout, aggregation: Aggregation) -> Self {
        let routing = Some((fanout, aggregation));
        Self { routing, ..self }
    }

    pub(crate) const fn parser<A>(self, parser: Parser<A>) -> CommandSpec<A> {
        CommandSpec {
            info: self,
            subcommands: &[],
            parser,
        }
    }

    pub(crate) const fn subcommands<A>(self, subcommands: &'static [CommandSpec<A>]) -> CommandSpec<A> {
        CommandSpec {
            info: self,
            subcommands,
            parser: |args| Err(args.unknown_subcommand()),
        }
    }

    /// Whether it has any of these flags.
    #[inline]
    pub(crate) fn has(&self, flags: Flags) -> bool {
        self.flags & flags != 0
    }

    /// Its line in `HELP`.
    pub(crate) fn help(&self) -> String {
        let blank = if self.syntax.is_empty() { "" } else { " " };
        format!("{}{blank}{} - {}", self.name, self.syntax, self.summary)
    }

    /// Whether it accepts this number of arguments, including the names.
    pub(crate) fn takes(&self, argc: usize) -> bool {
        let count = i32::try_from(argc).unwrap_or(i32::MAX);
        count == self.arity || (self.arity < 0 && count >= -self.arity)
    }

    /// The position and the use of each key of a request. Returns `None` if the arguments do not fit.
    pub(crate) fn find_keys(&self, argv: &Argv) -> Option<Vec<(usize, Key)>> {
        if let Some(finder) = self.key_finder {
            return Some(finder(argv));
        }
        let mut keys = Vec::new();
        for spec in self.keys {
            keys.extend(spec.positions(argv)?.into_iter().map(|at| (at, spec.key)));
        }
        Some(keys)
    }
}

impl<A> CommandSpec<A> {
    /// The `HELP` subcommand. Only a connection replies to it.
    pub(crate) const HELP: Self = spec("HELP", 2, LOADING, &[])
        .summary("lists the subcommands")
        .parser(|args| Err(args.unknown_subcommand()));

    /// Sets the parser for a request that names none of the subcommands.
    pub(crate) const fn otherwise(self, parser: Parser<A>) -> Self {
        Self { parser, ..self }
    }

    pub(crate) fn in_group(&self, group: &'static str) -> Self {
        let info = CommandInfo { group, ..self.info };
        Self { info, ..*self }
    }

    /// Looks up a subcommand, ignoring case.
    pub(crate) fn subcommand(&self, name: &[u8]) -> Option<&'static CommandSpec<A>> {
        let is_named = |sub: &&Self| sub.name.as_bytes().eq_ignore_ascii_case(name);
        self.subcommands.iter().find(is_named)
    }

    /// The subcommand that a request names.
    #[inline]
    pub(crate) fn subcommand_of(&self, argv: &Argv) -> Option<&'static CommandSpec<A>> {
        match self.subcommands {
            [] => None,
            _ => self.subcommand(argv.get(1)?),
        }
    }

    /// Checks the arity of a request, and runs the parser.
    #[inline]
    pub(crate) fn parse(&self, argv: &Argv) -> Result<A, Error> {
        let args = Args::new(self, argv)?;
        let Some(sub) = self.subcommand_of(argv) else {
            return (self.parser)(&args);
        };
        args.check_subcommand(sub)?;
        (sub.parser)(&args)
    }
}

impl<A> Deref for CommandSpec<A> {
    type Target = CommandInfo;

    fn deref(&self) -> &CommandInfo {
        &self.info
    }
}
