//! What scripts need from the client layer, which is above the node.

use std::fmt::Debug;
use std::sync::{Arc, OnceLock};

use crate::kv::CommandInfo;

/// The commands that connections can send.
pub(crate) trait CommandTable: Debug + Send + Sync {
    /// Looks up a command, ignoring case.
    fn find(&self, name: &[u8]) -> Option<&'static CommandInfo>;
}

/// The table of the node's first client service. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub struct ClientCommands(Arc<OnceLock<Arc<dyn CommandTable>>>);

impl ClientCommands {
    pub(crate) fn register(&self, table: Arc<dyn CommandTable>) {
        self.0.get_or_init(|| table);
    }

    /// `None` on a node that serves no connections.
    pub(crate) fn table(&self) -> Option<&dyn CommandTable> {
        self.0.get().map(|table| &**table)
    }
}
