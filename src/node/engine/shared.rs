//! What the engine and the node's handles exchange without a request.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use super::pressure::Pressure;
use super::published::Published;
use crate::base::counter::Counter;
use crate::kv::History;
use crate::node::api::Stages;
use crate::node::cluster::HostCheck;
use crate::node::feeds::{Broker, ClientCommands, Feeds, StaleReaders, Tracker};
use crate::node::links::Links;
use crate::node::memory::Ledger;
use crate::storage::Deletions;

/// Both sides change these, except `published`.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub(crate) published: Published,
    pub(in crate::node) pressure: Arc<Pressure>,
    pub(in crate::node) ledger: Arc<Ledger>,
    pub(in crate::node) stages: Arc<Stages>,
    pub(in crate::node) health_check: HostCheck,
    pub(in crate::node) is_stopping: Arc<AtomicBool>,
    pub(in crate::node) deletions: Deletions,
    pub(crate) broker: Broker,
    pub(crate) tracker: Tracker,
    pub(crate) links: Links,
    pub(in crate::node) commands: ClientCommands,
    pub(in crate::node) stale_readers: StaleReaders,
    /// The writes that were rejected because their clients gave up during an absence.
    pub(in crate::node) abandoned_writes: Counter,
    /// Set once the state is loaded.
    pub(in crate::node) feeds: OnceLock<Feeds>,
}

impl Shared {
    /// Creates the node's feeds, and shares them with the handles.
    pub(crate) fn open_feeds(&self, history: History) -> Feeds {
        let (broker, tracker) = (self.broker.clone(), self.tracker.clone());
        let (commands, stale_readers) = (self.commands.clone(), self.stale_readers.clone());
        let create = || Feeds::from_history(history, broker, tracker, commands, stale_readers);
        self.feeds.get_or_init(create).clone()
    }
}
