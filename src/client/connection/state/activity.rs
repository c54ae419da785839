//! A connection's latest requests, which other connections see only once for each batch.

use crate::client::commands::{self, CommandId, CommandSpec};
use crate::client::service::registry::Details;
use crate::kv::Argv;

#[derive(Default)]
pub(crate) struct Activity {
    /// The number of requests that INFO and CLIENT LIST do not show yet.
    unpublished: u64,
    last_command: Option<CommandId>,
    last_subcommand: Option<(&'static str, &'static str)>,
}

impl Activity {
    #[inline]
    pub(crate) fn on_request(&mut self, command: Option<CommandId>) {
        self.unpublished += 1;
        self.last_command = command.or(self.last_command);
    }

    pub(crate) fn note_subcommand(&mut self, argv: &Argv) {
        self.last_subcommand = commands::subcommand_of(argv);
    }

    #[inline]
    pub(crate) fn unpublished(&self) -> u64 {
        self.unpublished
    }

    fn last_command(&self) -> Option<&'static CommandSpec> {
        self.last_command.and_then(commands::at)
    }

    #[inline]
    pub(crate) fn publish(&mut self, details: &mut Details) {
        details.commands += std::mem::take(&mut self.unpublished);
        details.command = self.last_command().map_or("", |spec| spec.name);
        details.subcommand = self
            .last_subcommand
            .take()
            .filter(|(of, _)| *of == details.command)
            .map(|(_, name)| name);
    }
}
