//! The accounts of a node's memory, and what remains free.
//!
//! **One rule for sharing.** Work in flight may grow while it holds no more than remains free. One request at a time
//! may go beyond that, up to all free memory, so that incomplete requests cannot wait for each other forever.
//!
//! A reservation changes the free memory at once, so every account sees the others. Each sample of the resident size
//! then corrects it for what no account knows.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering::Relaxed};

use tokio::sync::Notify;

use super::policy::{Limit, MemoryState, arriving_bytes, unpaced};

/// The free memory of a node without a limit. Sums of it do not overflow.
const UNLIMITED_BYTES: u64 = 1 << 60;

/// A use of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Account {
    /// The whole replicated state, and the recency of its keys.
    State,
    /// The log in memory. It gives way to all other accounts.
    Log,
    /// The history for feeds, and the replies and messages that are kept for proxies. They give way too.
    History,
    /// Requests that connections have received, and writes that wait on the leader.
    Requests,
    /// Replies that clients have yet to read, and the old data that they keep alive.
    Replies,
    /// Topics, tracked keys, and the messages that wait for subscribers or other shards.
    Subscriptions,
    /// What the leader has reserved for replicating and applying the entries in flight.
    Entries,
    /// What scripts on a worker thread have reserved.
    Scripts,
    /// What open connections take even when they are idle.
    Connections,
    /// The kernel's memory for them. It is not resident, but a container is charged for it.
    Sockets,
    /// The empty buffers that connections keep for their next requests.
    Buffers,
    /// Compiled scripts and libraries. They give way to data, down to a minimum.
    Code,
}

impl Account {
    pub(crate) const ALL: [(Account, &'static str); 12] = [
        (Account::State, "state"),
        (Account::Log, "log"),
        (Account::History, "history"),
        (Account::Requests, "requests"),
        (Account::Replies, "replies"),
        (Account::Subscriptions, "subscriptions"),
        (Account::Entries, "entries"),
        (Account::Scripts, "scripts"),
        (Account::Connections, "connections"),
        (Account::Sockets, "sockets"),
        (Account::Buffers, "buffers"),
        (Account::Code, "code"),
    ];
}

#[derive(Debug)]
pub(crate) struct Ledger {
    /// In the order of [`Account::ALL`].
    accounts: [AtomicU64; Account::ALL.len()],
    free_bytes: AtomicI64,
    is_saving: AtomicBool,
    log_ahead_ms: AtomicU64,
    paced_ms: AtomicU64,
    /// The following fields are as of the last sample.
    spare_bytes: AtomicU64,
    floor_bytes: AtomicU64,
    request_min_bytes: AtomicU64,
    connections_min_bytes: AtomicU64,
    connections_max_bytes: AtomicU64,
    surplus_connection_bytes: AtomicU64,
    has_surplus: Notify,
    state: AtomicU8,
}

/// Memory that counts against an account until this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    ledger: Arc<Ledger>,
    account: Account,
    bytes: u64,
}

impl Default for Ledger {
    fn default() -> Ledger {
        Ledger {
            accounts: Default::default(),
            free_bytes: AtomicI64::new(UNLIMITED_BYTES.cast_signed()),
            is_saving: AtomicBool::new(false),
            log_ahead_ms: AtomicU64::new(0),
            paced_ms: AtomicU64::new(0),
            spare_bytes: AtomicU64::new(UNLIMITED_BYTES),
            floor_bytes: AtomicU64::new(0),
            request_min_bytes: AtomicU64::new(0),
            connections_min_bytes: AtomicU64::new(0),
            connections_max_bytes: AtomicU64::new(UNLIMITED_BYTES),
            surplus_connection_bytes: AtomicU64::new(0),
            has_surplus: Notify::new(),
            state: AtomicU8::new(0),
        }
    }
}

impl Ledger {
    /// Starts an empty reservation.
    pub(crate) fn open(self: &Arc<Self>, account: Account) -> Reservation {
        Reservation {
            ledger: Arc::clone(self),
            account,
            bytes: 0,
        }
    }

    #[inline]
    pub(crate) fn held(&self, account: Account) -> u64 {
        self.accounts
            .get(account as usize)
            .map_or(0, |held| held.load(Relaxed))
    }

    #[inline]
    pub(crate) fn state(&self) -> MemoryState {
        let state = MemoryState::ALL.get(usize::from(self.state.load(Relaxed)));
        state.copied().unwrap_or_default()
    }

    /// Whether a save of Redis's files keeps a copy of the state alive, as a snapshot does.
    #[inline]
    pub(crate) fn is_saving(&self) -> bool {
        self.is_saving.load(Relaxed)
    }

    pub(crate) fn set_saving(&self, is_saving: bool) {
        self.is_saving.store(is_saving, Relaxed);
    }

    /// How far the log is ahead of its permitted rate. A large write waits that long in its connection.
    #[inline]
    pub(crate) fn log_ahead_ms(&self) -> u64 {
        self.log_ahead_ms.load(Relaxed)
    }

    #[inline]
    pub(crate) fn set_log_ahead_ms(&self, ms: u64) {
        self.log_ahead_ms.store(ms, Relaxed);
    }

    /// Records that a write has waited for the log's rate in its connection.
    pub(crate) fn on_paced(&self, ms: u64) {
        self.paced_ms.fetch_max(ms, Relaxed);
    }

    /// The longest such wait since the last call.
    #[inline]
    pub(crate) fn take_paced_ms(&self) -> Option<u64> {
        (self.paced_ms.load(Relaxed) > 0).then(|| self.paced_ms.swap(0, Relaxed))
    }

    /// What remains below the ceiling now, but at least the floor.
    #[inline]
    pub(crate) fn free_bytes(&self) -> u64 {
        let free = self.free_bytes.load(Relaxed).max(0).cast_unsigned();
        free.max(self.floor_bytes.load(Relaxed))
    }

    /// What work that now holds this much may grow to under the rule for sharing.
    #[inline]
    pub(crate) fn share(&self, held_bytes: u64) -> u64 {
        // The floor must not grow with what the work takes of it.
        let with_held = self.free_bytes.load(Relaxed).saturating_add_unsigned(held_bytes);
        with_held
            .max(0)
            .cast_unsigned()
            .max(self.floor_bytes.load(Relaxed))
            / 2
    }

    /// The part of [`Ledger::share`] that requests or replies may hold before they take turns.
    #[inline]
    pub(crate) fn unpaced_share(&self, held_bytes: u64) -> u64 {
        unpaced(self.share(held_bytes))
    }

    /// [`Ledger::share`] for a queue, which must take the largest request of a full node.
    pub(crate) fn queue_share(&self, held_bytes: usize) -> usize {
        self.at_least_one_request(self.share(held_bytes as u64))
    }

    /// The most that one request may take while it arrives, and a queue that a slow client can fill. A request needs
    /// copies, so it could not use all that is free without any work in flight.
    #[inline]
    pub(crate) fn request_max_bytes(&self) -> usize {
        let bytes = if self.is_exhausted() {
            0
        } else {
            arriving_bytes(self.spare_bytes())
        };
        self.at_least_one_request(bytes)
    }

    /// The share of a table that stays. On a full node it gets only the floor.
    pub(crate) fn table_max_bytes(&self) -> usize {
        usize::try_from((self.spare_bytes() / 2).max(self.floor_bytes.load(Relaxed))).unwrap_or(usize::MAX)
    }

    /// The most that a reply may take that is built now.
    pub(crate) fn reply_max_bytes(&self) -> usize {
        self.at_least_one_request(self.free_bytes())
    }

    #[inline]
    fn at_least_one_request(&self, bytes: u64) -> usize {
        usize::try_from(bytes.max(self.request_min_bytes.load(Relaxed))).unwrap_or(usize::MAX)
    }

    /// Whether the process has reached the ceiling. What is only reserved does not count.
    #[inline]
    pub(crate) fn is_exhausted(&self) -> bool {
        self.free_bytes
            .load(Relaxed)
            .saturating_add_unsigned(self.reserved_bytes())
            <= 0
    }

    /// What the accounts hold that is not in use yet.
    #[inline]
    pub(super) fn reserved_bytes(&self) -> u64 {
        self.held(Account::Entries) + self.held(Account::Scripts)
    }

    pub(super) fn connection_bytes(&self) -> u64 {
        self.held(Account::Connections) + self.held(Account::Sockets)
    }

    /// Whether another connection fits.
    pub(crate) fn admits_connection(&self) -> bool {
        let held = self.connection_bytes();
        held < self.connections_min_bytes.load(Relaxed)
            || held < self.connections_max_bytes.load(Relaxed) && !self.is_exhausted()
    }

    /// Connections always get `min_bytes`, and up to `max_bytes` while memory is free.
    pub(super) fn limit_connections(&self, min_bytes: u64, max_bytes: u64) {
        self.connections_min_bytes.store(min_bytes, Relaxed);
        self.connections_max_bytes.store(max_bytes, Relaxed);
    }

    /// Asks for connections that take this much to be closed.
    pub(super) fn set_surplus_connections(&self, bytes: u64) {
        self.surplus_connection_bytes.store(bytes, Relaxed);
        if bytes > 0 {
            self.has_surplus.notify_one();
        }
    }

    /// Waits for such a request, and takes it. Only one task may wait.
    pub(crate) async fn surplus_connection_bytes(&self) -> u64 {
        self.has_surplus.notified().await;
        self.surplus_connection_bytes.swap(0, Relaxed)
    }

    /// Whether connections must free their buffers as soon as those are empty.
    #[inline]
    pub(crate) fn has_excess_buffers(&self) -> bool {
        let held = self.held(Account::Buffers);
        held > self.unpaced_share(held)
    }

    /// Whether large replies arrive faster than their clients read them, on a node that cannot afford that.
    #[inline]
    pub(crate) fn has_unread_replies(&self) -> bool {
        match self.state() {
            MemoryState::Normal => false,
            MemoryState::Tight | MemoryState::Full => {
                let held = self.held(Account::Replies);
                held > self.unpaced_share(held)
            }
            MemoryState::Critical => true,
        }
    }

    #[inline]
    pub(super) fn spare_bytes(&self) -> u64 {
        self.spare_bytes.load(Relaxed)
    }

    /// A node measures nothing while it loads its state, which may fill it.
    pub(crate) fn assume_full(&self, limit: Limit) {
        let free_bytes = limit.free_beside(limit.start_of(MemoryState::Full));
        self.free_bytes.store(free_bytes, Relaxed);
    }

    pub(super) fn record(&self, limit: Limit, state: MemoryState, free_bytes: i64, spare_bytes: u64) {
        self.free_bytes.store(free_bytes, Relaxed);
        self.spare_bytes.store(spare_bytes, Relaxed);
        self.floor_bytes.store(limit.floor_bytes(), Relaxed);
        self.request_min_bytes.store(limit.request_min_bytes(), Relaxed);
        self.state.store(state as u8, Relaxed);
    }

    /// For a test without a replica: the node has a limit of 64 MiB, of which this much is free.
    #[cfg(test)]
    pub(crate) fn set_free(&self, state: MemoryState, bytes: u64) {
        self.record(Limit::new(64 << 20), state, bytes.cast_signed(), bytes);
    }
}

impl Reservation {
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    #[inline]
    pub(crate) fn set(&mut self, bytes: u64) {
        if bytes != self.bytes {
            let growth = bytes.wrapping_sub(std::mem::replace(&mut self.bytes, bytes));
            self.ledger.free_bytes.fetch_sub(growth.cast_signed(), Relaxed);
            if let Some(held) = self.ledger.accounts.get(self.account as usize) {
                held.fetch_add(growth, Relaxed);
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_lowers_the_share_of_other_accounts_until_it_is_dropped() {
        let ledger = Arc::<Ledger>::default();
        ledger.set_free(MemoryState::Normal, 40 << 20);
        let mut requests = ledger.open(Account::Requests);
        requests.set(20 << 20);
        assert_eq!(
            (ledger.share(requests.bytes()), ledger.share(0)),
            (20 << 20, 10 << 20)
        );
        requests.set(50 << 20);
        assert!(ledger.is_exhausted() && ledger.free_bytes() == 2 << 20);
        drop(requests);
        assert_eq!(
            (ledger.held(Account::Requests), ledger.free_bytes()),
            (0, 40 << 20)
        );
        let positions = Account::ALL.map(|(account, _)| account as usize);
        assert!(positions.into_iter().eq(0..Account::ALL.len()));
    }
}
