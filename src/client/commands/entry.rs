//! A command, or one of its subcommands: what `COMMAND` reports and ACL rules name.

use std::iter::once;

use super::{CommandSpec, find};
use crate::kv::flag::Flags;
use crate::kv::{Argv, KeySpec};

#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry {
    pub(crate) spec: &'static CommandSpec,
    pub(crate) sub: Option<&'static CommandSpec>,
}

impl Entry {
    pub(crate) fn command(spec: &'static CommandSpec) -> Entry {
        Entry { spec, sub: None }
    }

    /// What a request for this command names.
    #[inline]
    pub(crate) fn of(spec: &'static CommandSpec, argv: &Argv) -> Entry {
        let sub = spec.subcommand_of(argv);
        Entry { spec, sub }
    }

    /// Looks up `command` or `command|subcommand`, ignoring case.
    pub(crate) fn find(name: &[u8]) -> Option<Entry> {
        let mut parts = name.splitn(2, |byte| *byte == b'|');
        let spec = find(parts.next()?)?;
        let sub = match parts.next() {
            Some(name) => Some(spec.subcommand(name)?),
            None => None,
        };
        Some(Entry { spec, sub })
    }

    /// A command, followed by its subcommands.
    pub(crate) fn family(spec: &'static CommandSpec) -> impl Iterator<Item = Entry> {
        let subs = spec.subcommands.iter().map(Some);
        once(None).chain(subs).map(move |sub| Entry { spec, sub })
    }

    /// Its own declaration.
    pub(crate) fn own(self) -> &'static CommandSpec {
        self.sub.unwrap_or(self.spec)
    }

    /// Whether it is a command such as `CLIENT`, which only fails without a subcommand.
    pub(crate) fn needs_subcommand(self) -> bool {
        !self.own().subcommands.is_empty() && self.spec.arity != -1
    }

    /// In lower case, as in `client|id`.
    pub(crate) fn name(self) -> String {
        let mut name = match self.sub {
            Some(sub) => [self.spec.name, "|", sub.name].concat(),
            None => self.spec.name.into(),
        };
        name.make_ascii_lowercase();
        name
    }

    pub(crate) fn flags(self) -> Flags {
        self.spec.flags | self.own().flags
    }

    /// Whether it has any of these flags.
    pub(crate) fn has(self, flags: Flags) -> bool {
        self.flags() & flags != 0
    }

    /// As in Redis, a command with subcommands reports no keys of its own.
    pub(crate) fn keys(self) -> &'static [KeySpec] {
        match self.own().subcommands {
            [] => self.own().keys,
            _ => &[],
        }
    }
}
