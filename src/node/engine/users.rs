//! Publishes the stored users of the applied state to the client layer.

use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::base::lock;
use crate::kv::{Store, StoredUsers};

/// What the engine last published.
#[derive(Debug, Default)]
pub(crate) struct AppliedUsers {
    latest: Mutex<(u64, Arc<StoredUsers>)>,
    changed: Notify,
}

impl AppliedUsers {
    pub(crate) fn publish(&self, store: &Store) {
        *lock(&self.latest) = (store.applied(), Arc::clone(store.users()));
        self.changed.notify_one();
    }

    /// The users, and the applied index at which they were published.
    pub(crate) fn latest(&self) -> (u64, Arc<StoredUsers>) {
        lock(&self.latest).clone()
    }

    /// Waits for a publication since the last call. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }
}
