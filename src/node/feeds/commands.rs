//! What scripts need from the client layer, which is above the node.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, OnceLock};

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::base::counter::HitCounters;
use crate::kv::{CommandInfo, Lookups};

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

/// The names whose meaning `rename-command` has changed, each with its command, if it still has one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Renames(Vec<(Vec<u8>, Option<&'static str>)>);

impl Renames {
    /// Independent of the order of the directives, and 0 without any.
    pub(crate) fn digest(&self) -> u64 {
        let of = |(name, command): &(Vec<u8>, Option<&str>)| {
            xxh3_64_with_seed(name, xxh3_64(command.unwrap_or_default().as_bytes()))
        };
        self.0.iter().map(of).fold(0, u64::wrapping_add)
    }

    pub(crate) fn set(&mut self, name: &[u8], command: Option<&'static str>) {
        self.0.push((name.into(), command));
    }

    /// The name to look up in place of `name`, unless that was removed.
    pub(crate) fn resolve<'a>(&self, name: &'a [u8]) -> Option<&'a [u8]> {
        let found = self.0.iter().rfind(|(own, _)| own.eq_ignore_ascii_case(name));
        found.map_or(Some(name), |(_, command)| command.map(str::as_bytes))
    }
}

/// The table of the node's first client service. Clones refer to the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClientCommands(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    table: OnceLock<Arc<dyn CommandTable>>,
    renames: OnceLock<Renames>,
    lookups: Arc<HitCounters>,
}

impl ClientCommands {
    pub(crate) fn register(&self, table: Arc<dyn CommandTable>) {
        self.0.table.get_or_init(|| table);
    }

    /// Call it before the first request.
    pub(crate) fn set_renames(&self, renames: &Renames) {
        if !renames.0.is_empty() {
            self.0.renames.get_or_init(|| renames.clone());
        }
    }

    #[inline]
    pub(crate) fn renames(&self) -> Option<&Renames> {
        self.0.renames.get()
    }

    /// The keyspace hits and misses of this node.
    pub(crate) fn lookups(&self) -> &Arc<HitCounters> {
        &self.0.lookups
    }

    #[inline]
    pub(crate) fn count_lookups(&self, Lookups { hits, misses }: Lookups) {
        if hits > 0 {
            self.0.lookups.hits.add(hits);
        }
        if misses > 0 {
            self.0.lookups.misses.add(misses);
        }
    }

    /// `None` on a node that serves no connections.
    pub(crate) fn table(&self) -> Option<&dyn CommandTable> {
        self.0.table.get().map(|table| &**table)
    }
}
