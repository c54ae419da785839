//! The state at the end of the leader's log: a copy of the applied state, plus the entries that are not applied yet.
//!
//! The copy reads those entries from the log only when a script needs it, or a write that could overtake a waiter or
//! that `maxmemory` would reject, so other writes do no work for it. It is discarded soon after, and at once if a
//! script's effects are not appended.

use super::timer::Timer;
use crate::base::backoff::Backoff;
use crate::kv::{LogEntry, Pace, Store};
use crate::node::context::{Context, Host};
use crate::raft::{Index, Payload, Term, Ticks};

/// How long a copy is reused. Reuse avoids copying the same tree nodes for each script, but an older copy shares less
/// memory with the applied state.
const MAX_AGE_MS: u64 = 250;

/// A copy that is more entries behind the applied state is cheaper to replace than to update.
const MAX_LAG: u64 = 256;

#[derive(Debug, Default)]
pub(crate) struct Speculation {
    store: Option<Store>,
    /// A leader never truncates its log, so the copy is valid for this whole term.
    term: Term,
    expires: Ticks,
    /// An entry of this term's log that is too slow for the event loop. The copy is made after the node has applied it.
    awaited: u64,
    attempts: Backoff,
}

impl Speculation {
    /// Returns the state after the last entry, or `None` if the timer expired first or a slow entry is in the
    /// way. A later call then continues.
    pub(crate) fn catch_up(
        &mut self,
        cx: &Context,
        timer: &mut Timer,
        host: &mut impl Host,
    ) -> Option<&mut Store> {
        if self.is_waiting(cx) {
            return None;
        }
        let (log, slice) = (cx.raft.log(), cx.options.apply_written_bytes);
        let oldest = cx.store.applied().saturating_sub(MAX_LAG).max(log.base().index.0);
        if self.term != cx.raft.term() || self.store.as_ref().is_none_or(|store| store.applied() < oldest) {
            self.discard(host);
            (self.term, self.expires) = (cx.raft.term(), cx.now.ticks.after(MAX_AGE_MS));
            self.awaited = 0;
        }
        let store = self.store.get_or_insert_with(|| cx.store.clone());
        loop {
            if let Some(garbage) = store.take_unrecorded_garbage() {
                host.discard(garbage);
            }
            let index = store.applied() + 1;
            match log.entry(Index(index)).map(|entry| &entry.payload) {
                None => return self.store.as_mut(),
                Some(_) if timer.poll().is_err() => return None,
                Some(Payload::Command(bytes)) if bytes.len() > cx.quick_entry_max_bytes() => break,
                Some(Payload::Command(bytes)) => {
                    // The node stops when it has to apply an entry that it cannot decode.
                    let (time_ms, entry) = LogEntry::decode(bytes.clone()).ok()?;
                    match store.pace_with(&mut self.attempts, time_ms, &entry, slice) {
                        Pace::Quick => drop(store.apply_entry(index, time_ms, &entry)),
                        Pace::Applied(applied) => *store = applied.0,
                        Pace::Slow => break,
                    }
                }
                Some(Payload::Noop | Payload::Membership(_)) => store.advance(index),
            }
        }
        self.awaited = store.applied() + 1;
        self.discard(host);
        None
    }

    /// The state that [`Self::catch_up`] has just returned.
    pub(crate) fn current(&mut self) -> Option<&mut Store> {
        self.store.as_mut()
    }

    /// Whether the node has to apply a slow entry first.
    pub(crate) fn is_waiting(&self, cx: &Context) -> bool {
        self.term == cx.raft.term() && cx.store.applied() < self.awaited
    }

    pub(crate) fn is_before(&self, index: Index) -> bool {
        self.store.as_ref().is_some_and(|store| store.applied() < index.0)
    }

    /// Discards the copy if it holds the effects of a script that did not get into the log.
    pub(crate) fn discard_if_ahead(&mut self, cx: &Context, host: &mut impl Host) {
        if self
            .store
            .as_ref()
            .is_some_and(|store| store.applied() > cx.raft.log().last().index.0)
        {
            self.discard(host);
        }
    }

    #[inline]
    pub(crate) fn discard_if_old(&mut self, cx: &Context, host: &mut impl Host) {
        if self.store.is_some() && self.expires <= cx.now.ticks {
            self.discard(host);
        }
    }

    pub(crate) fn discard(&mut self, host: &mut impl Host) {
        if let Some(store) = self.store.take() {
            host.discard(store.into());
        }
    }
}
