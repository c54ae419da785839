//! Holds back the blocking commands that find an element behind an open offer (rule 3 of `kv::commands::offers`).
//!
//! Such a command could register, and get an offer behind the open one. But the next command would then meet that
//! offer, and each pop of a backlog would take two entries. So it waits on its node until its keys have no offer, and
//! then pops with an ordinary write. The state machine rejects that write if it meets an offer that the node had not
//! seen.
//!
//! Pushes to a shared key, such as the destination of moves, can keep offers open for ever. A command therefore does
//! register once a push has led to a further offer during its wait.

use std::collections::BTreeSet;

use super::{Blocked, Phase};
use crate::kv::{Reply, Store};
use crate::raft::Ticks;

#[derive(Debug, Default)]
pub(super) struct Held {
    /// Includes all waiters in [`Phase::Held`].
    pub(super) waiters: BTreeSet<u64>,
    /// The applied index at which they were last examined.
    examined_at: u64,
}

impl Blocked {
    /// Returns `false` if the local state shows no offer in the command's way.
    pub(super) fn try_hold(&mut self, store: &Store, id: u64) -> bool {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return false;
        };
        waiter.attempted_at = store.applied();
        if waiter.command.offer_ahead(store).is_none() {
            return false;
        }
        waiter.phase = Phase::Held;
        self.queues.leave(id, &waiter.command);
        self.held.waiters.insert(id);
        if waiter.is_registered {
            self.registrations.review_offers();
        }
        true
    }

    /// Continues the commands that need not be held any longer, in their order of arrival.
    pub(super) fn release_held(&mut self, store: &Store, now: Ticks) {
        if std::mem::replace(&mut self.held.examined_at, store.applied()) == store.applied() {
            return;
        }
        for id in std::mem::take(&mut self.held.waiters) {
            let Some(waiter) = self.waiters.get(&id).filter(|waiter| waiter.phase == Phase::Held) else {
                continue;
            };
            match waiter.command.offer_ahead(store) {
                None => self.start(store, now, id, false),
                Some(pushed_at) if self.register_behind(now, id, pushed_at) => {}
                Some(_) => _ = self.held.waiters.insert(id),
            }
        }
    }

    /// Handles a pop that the state machine has not run because of an open offer.
    pub(super) fn on_offer_ahead(&mut self, now: Ticks, id: u64, pushed_at: u64) {
        let Some(waiter) = self.waiters.get_mut(&id) else {
            return;
        };
        waiter.has_blocked = false;
        if let Some(error @ Reply::Error(_)) = waiter.interruption.clone() {
            self.finish(id, error);
        } else if !self.register_behind(now, id, pushed_at) {
            self.start_sync(id);
        }
    }

    /// Registers the waiter if the push at this index came after its attempt. Returns whether it has.
    fn register_behind(&mut self, now: Ticks, id: u64, pushed_at: u64) -> bool {
        let waiter = self
            .waiters
            .get(&id)
            .filter(|waiter| waiter.attempted_at < pushed_at);
        let Some(waiter) = waiter.filter(|waiter| waiter.command.is_ordered) else {
            return false;
        };
        self.queues.release(id);
        self.queues.join(id, &waiter.command);
        self.register(now, id, false);
        true
    }
}
