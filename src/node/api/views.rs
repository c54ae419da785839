//! Views of the state for scans, and the disposal of replaced states.
//!
//! A view shares unchanged data with the state, so it is usually cheap to drop. But after a FLUSHALL, a snapshot from
//! the leader or many writes, a slow client's view may be the last reference to millions of keys. Freeing those takes
//! much of a second, so a background thread does it.

use std::fmt;
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use super::log_tail::LogTail;
use crate::base::discard::discard;
use crate::base::lock;
use crate::kv::{Code, DbIndex, Error, History, Read, Store, View};
use crate::node::feeds::Feeds;

/// A view this many changes old is freed in the background. Each change may have replaced dozens of adjacent records.
const OLD_CHANGES: usize = 100;

/// Creates views of a state and tracks their age.
#[derive(Debug, Default)]
pub(crate) struct Views {
    /// The number of changes so far.
    age: Arc<AtomicUsize>,
}

impl Views {
    pub(crate) fn take(&self, store: &Store, db: DbIndex, feeds: &Feeds) -> HeldView {
        self.take_for(None, 0, store, db, feeds)
    }

    /// Takes a view for a read that is too large for the event loop.
    pub(crate) fn take_for(
        &self,
        read: Option<Read>,
        now_ms: u64,
        store: &Store,
        db: DbIndex,
        feeds: &Feeds,
    ) -> HeldView {
        HeldView {
            view: Box::new(store.view().select(db).read_at(now_ms)),
            source: Arc::new(Source {
                read,
                tail: Mutex::default(),
                feeds: feeds.clone(),
                age: Arc::clone(&self.age),
                taken_at: self.age.load(Ordering::Relaxed),
            }),
        }
    }

    /// Counts an applied entry that changed the number of keys by `keys`.
    pub(crate) fn on_applied(&self, keys: usize) {
        self.age.fetch_add(1 + keys, Ordering::Relaxed);
    }

    /// A snapshot has replaced the state.
    pub(crate) fn on_replaced(&self) {
        self.age.fetch_add(OLD_CHANGES, Ordering::Relaxed);
    }
}

/// A view that may be held indefinitely and dropped on any thread.
pub struct HeldView {
    view: Box<View>,
    /// Behind a pointer, so that it does not enlarge every reply.
    source: Arc<Source>,
}

struct Source {
    read: Option<Read>,
    tail: Mutex<Option<Box<LogTail>>>,
    feeds: Feeds,
    /// See [`Views`].
    age: Arc<AtomicUsize>,
    taken_at: usize,
}

impl HeldView {
    /// Another handle to the same state, in O(1).
    pub(crate) fn share(&self) -> HeldView {
        HeldView {
            view: self.view.clone(),
            source: Arc::clone(&self.source),
        }
    }

    /// Attaches the entries that follow this state.
    pub(in crate::node) fn with_tail(self, tail: LogTail) -> HeldView {
        *lock(&self.source.tail) = Some(Box::new(tail));
        self
    }

    pub(crate) fn has_tail(&self) -> bool {
        lock(&self.source.tail).is_some()
    }

    /// The state after the attached entries, if there are any. Too slow for the event loop.
    pub(crate) fn after_tail(mut self) -> Result<HeldView, Error> {
        let Some(tail) = lock(&self.source.tail).take() else {
            return Ok(self);
        };
        *self.view = tail.apply()?.view();
        // This view is the only reference to what the entries wrote, so it must be freed in the background.
        self.source.age.fetch_add(OLD_CHANGES, Ordering::Relaxed);
        Ok(self)
    }

    /// Like [`HeldView::after_tail`], as a state that can be changed.
    pub(crate) fn into_store(self) -> Result<Store, Error> {
        let tail = lock(&self.source.tail).take();
        tail.ok_or_else(|| Error::new(Code::Err, "internal error: the view has no tail"))?
            .apply()
    }

    /// The read that got this view in place of a reply.
    pub(crate) fn read(&self) -> Option<&Read> {
        self.source.read.as_ref()
    }

    /// Reads the node's feed history, which may be ahead of the view. See [`Feeds::with_history`].
    pub(crate) fn with_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        self.source.feeds.with_history(read)
    }

    /// Whether it may be the last reference to many keys.
    pub(in crate::node) fn is_old(&self) -> bool {
        self.source.age.load(Ordering::Relaxed) - self.source.taken_at >= OLD_CHANGES
    }
}

impl fmt::Debug for HeldView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HeldView")
            .field("view", &self.view)
            .finish_non_exhaustive()
    }
}

impl Deref for HeldView {
    type Target = View;

    fn deref(&self) -> &View {
        &self.view
    }
}

impl Drop for HeldView {
    fn drop(&mut self) {
        if self.is_old() {
            let nothing = Box::new(Store::new().view());
            let view = std::mem::replace(&mut self.view, nothing);
            discard(view);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Sender, channel};
    use std::thread::{self, ThreadId};

    use bytes::Bytes;

    use super::*;
    use crate::kv::{Command, Condition, SetAnswer, SetExpiry};

    /// A value that tells where it is dropped. It is so long that the store keeps it as it is.
    struct Value(Vec<u8>, Sender<ThreadId>);

    impl AsRef<[u8]> for Value {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    impl Drop for Value {
        fn drop(&mut self) {
            self.1.send(thread::current().id()).unwrap();
        }
    }

    #[test]
    fn the_last_view_of_a_state_is_dropped_elsewhere() {
        let (dropped, threads) = channel();
        let (mut store, views) = (Store::new(), Views::default());
        let set = Command::Set {
            key: "k".into(),
            value: Bytes::from_owner(Value(vec![0; 1 << 20], dropped)),
            condition: Condition::Always,
            expiry: SetExpiry::Clear,
            answer: SetAnswer::Status,
        };
        store.apply(1, 0, &set);
        drop(set);
        let view = views.take(&store, DbIndex::ZERO, &Feeds::new(0));
        store = Store::new();
        views.on_replaced();
        assert_eq!((view.len(), store.len()), (1, 0));
        drop(view);
        assert_ne!(threads.recv().unwrap(), thread::current().id());
    }
}
