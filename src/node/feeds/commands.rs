//! What scripts need from the client layer, which is above the node.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, OnceLock};

use crate::kv::CommandInfo;

/// The commands that connections can send.
pub(crate) trait CommandTable: Debug + Send + Sync + RefUnwindSafe {
    /// Looks up a command, ignoring case.
    fn find(&self, name: &[u8]) -> Option<&'static CommandInfo>;

    /// Adds a script's calls of one command to the statistics.
    fn count(&self, name: &str, calls: CallCounts);
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct CallCounts {
    pub(crate) executed: u64,
    /// The executed calls that returned an error.
    pub(crate) failed: u64,
    pub(crate) rejected: u64,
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
