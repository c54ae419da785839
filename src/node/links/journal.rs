//! The replies to the entries that have a note, and to the reads that their notes carry.
//!
//! Every node records them as it applies or replays its log. The journal is no part of the replicated state, so nodes
//! may keep different amounts. Each knows the index after which it lacks no record of a client: only then does a
//! missing record prove that a request has not run.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;

use super::pops::LinkedPops;
use super::records::{Excerpt, Kept, Origin, Records, bucket};
use crate::base::limits::{INLINE_MIN_WORK, INLINE_REPLY_MAX_BYTES, INLINE_WORK};
use crate::base::lock;
use crate::kv::{Budget, DbIndex, LinkId, LoggedNote, NotedRequest, Read, Reply, Shape, Store, User};

/// The work of all reads in a note, as [`Budget`] measures it. After that, each gets [`INLINE_MIN_WORK`].
const NOTE_WORK: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    records: Mutex<Records>,
    pops: Mutex<LinkedPops>,
    /// The records and the messages of the entries up to this index have been added.
    applied: AtomicU64,
    /// See [`Store::last_gap`]. Each entry updates it, and a leader applies its own gap before it opens a link.
    last_gap: AtomicU64,
    /// The state of the records, for those who need no lock otherwise.
    is_oversized: AtomicBool,
    is_crowded: AtomicBool,
}

/// What the journal knows about a client's unanswered requests.
#[derive(Debug, Default)]
pub(crate) struct Recovered {
    /// By number.
    pub(crate) replies: BTreeMap<u64, Kept>,
    /// Whether the other requests have no entry.
    pub(crate) is_complete: bool,
}

/// A note whose entry is being applied.
pub(in crate::node) struct Recording {
    token: u128,
    request: NotedRequest,
    origin: Origin,
    /// What its reads have taken.
    pub(in crate::node) work: usize,
}

impl Journal {
    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// Whether a client that has seen the state at this index may have seen writes that are lost. 0 is no index.
    pub(crate) fn has_gap_after(&self, seen: u64) -> bool {
        (1..self.last_gap.load(Ordering::Relaxed)).contains(&seen)
    }

    /// Whether it is above its usual size, so that links should add little.
    pub(crate) fn is_oversized(&self) -> bool {
        self.is_oversized.load(Ordering::Relaxed)
    }

    /// Whether it should learn of acknowledgements soon.
    pub(crate) fn is_crowded(&self) -> bool {
        self.is_crowded.load(Ordering::Relaxed)
    }

    /// The records of a client's requests from number `first` on, whose entries follow the index `floor`.
    pub(crate) fn recover(&self, token: u128, first: u64, floor: u64) -> Recovered {
        let mut records = lock(&self.records);
        records.on_acknowledged(token, first);
        let own = records.of(token, first..u64::MAX);
        Recovered {
            replies: own.map(|(number, kept)| (number, kept.clone())).collect(),
            is_complete: records.gaps.end(bucket(token)) <= floor,
        }
    }

    /// The client's proxy has the replies to the requests below this number.
    pub(super) fn on_acknowledged(&self, token: u128, acknowledged: u64) {
        lock(&self.records).on_acknowledged(token, acknowledged);
    }

    /// The numbers and the receipts of a client's recorded pops. Some may be settled.
    pub(crate) fn pops_of(&self, token: u128) -> Vec<(u64, u64)> {
        lock(&self.pops).of(token)
    }

    /// The receipts that are due by `due_ms`, and that the leader must renew for their links.
    pub(in crate::node) fn renew_pops(&self, store: &Store, due_ms: u64) -> Vec<u64> {
        lock(&self.pops).renew(store, due_ms)
    }

    /// The highest floor that is known to be valid for the same requests.
    pub(crate) fn raise_floor(&self, LinkId { token, serial, .. }: LinkId, first: u64, floor: u64) -> u64 {
        let (applied, records) = (self.applied(), lock(&self.records));
        let is_complete = records
            .followed
            .get(&(token, serial))
            .is_some_and(|own| floor >= *own);
        match is_complete && records.of(token, first..u64::MAX).next().is_none() {
            true => applied.max(floor),
            false => floor,
        }
    }

    pub(super) fn on_opened(&self, link: LinkId) {
        let records = &mut *lock(&self.records);
        records
            .followed
            .insert((link.token, link.serial), records.gaps.end(bucket(link.token)));
    }

    pub(super) fn on_dropped(&self, link: LinkId) {
        lock(&self.records).followed.remove(&(link.token, link.serial));
    }

    pub(in crate::node) fn bytes(&self) -> usize {
        let bytes = lock(&self.records).total.own_bytes;
        bytes + lock(&self.pops).bytes()
    }

    /// Sets its usual size, and its limit if that is known.
    pub(in crate::node) fn limit_memory(&self, usual_bytes: usize, max_bytes: Option<usize>) {
        self.change(|records| records.set_sizes(usual_bytes, max_bytes));
    }

    /// Drops the records that are too old at this log time.
    pub(in crate::node) fn expire(&self, now_ms: u64) {
        self.change(|records| records.evict(now_ms));
    }

    /// Removes up to `max` acknowledgements that the log lacks, for a release.
    pub(in crate::node) fn take_releasable(&self, max: usize) -> Vec<(u128, u64)> {
        lock(&self.records).take_releasable(max)
    }

    /// The state has reached this index without the entries before it, as from a snapshot.
    pub(in crate::node) fn skip_to(&self, index: u64) {
        lock(&self.records).on_gap(index, None);
        self.applied.store(index, Ordering::Release);
    }

    /// Frees what the note of the next entry acknowledges, and records its reads. The entry's time is `time_ms`.
    pub(in crate::node) fn begin(&self, store: &Store, time_ms: u64, note: Bytes) -> Option<Box<Recording>> {
        let index = store.applied() + 1;
        let (token, request, reads) = match LoggedNote::decode(note) {
            Ok(LoggedNote::Request {
                token,
                request,
                reads,
            }) => (token, request, reads),
            Ok(LoggedNote::Release(clients)) => {
                self.change(|records| clients.into_iter().for_each(|client| records.free(client)));
                return None;
            }
            Err(_) => {
                lock(&self.records).on_gap(index, None);
                return None;
            }
        };
        self.change(|records| records.free((token, request.acknowledged)));
        let later =
            (!reads.is_empty() && store.has_overdue(time_ms)).then(|| Box::new(store.at_time(time_ms)));
        let mut recording = Box::new(Recording {
            token,
            request,
            origin: Origin { index, time_ms },
            work: 0,
        });
        for (number, db, read) in reads {
            let kept = recording.read(later.as_deref().unwrap_or(store), number, db, read);
            self.change(|records| records.insert((token, number), recording.origin, kept));
        }
        Some(recording)
    }

    /// Call it after each entry, once the broker has its messages. `store` is the state after the entry.
    #[inline]
    pub(in crate::node) fn end(&self, store: &Store, noted: Option<(Box<Recording>, &Reply)>) {
        if let Some((recording, reply)) = noted
            && (!recording.request.is_wait || has_element(reply))
        {
            let (key, kept) = ((recording.token, recording.request.number), Kept::of_write(reply));
            self.change(|records| records.insert(key, recording.origin, kept));
            if let Some(receipt) = reply.receipt() {
                let mut pops = lock(&self.pops);
                pops.prune_if_grown(store);
                pops.add(key, receipt, recording.origin.time_ms);
            }
        }
        if let Some(index) = store.last_gap() {
            self.last_gap.store(index, Ordering::Relaxed);
        }
        self.applied.store(store.applied(), Ordering::Release);
    }

    fn change(&self, change: impl FnOnce(&mut Records)) {
        let mut records = lock(&self.records);
        change(&mut records);
        self.is_oversized.store(records.is_oversized(), Ordering::Relaxed);
        self.is_crowded.store(records.is_crowded(), Ordering::Relaxed);
    }
}

impl Recording {
    /// Runs a carried read if that is quick, and otherwise keeps its keys.
    fn read(&mut self, store: &Store, number: u64, db: DbIndex, read: Read) -> Kept {
        let Origin { index, time_ms } = self.origin;
        let work = if self.work < NOTE_WORK {
            INLINE_WORK
        } else {
            INLINE_MIN_WORK
        };
        let mut budget = Budget::new(work, INLINE_REPLY_MAX_BYTES, index ^ number);
        let reply = store
            .db(db)
            .read_within(&read, &User::ANONYMOUS, time_ms, &mut budget);
        let kept = if budget.is_exceeded() {
            let (store, bytes) = store.view().select(db).excerpt(read.scope().keys());
            Kept::of_excerpt(
                Excerpt {
                    read,
                    db,
                    store,
                    time_ms,
                },
                bytes,
            )
        } else {
            Kept::of_read(&reply)
        };
        self.work += (budget.work_done() as usize).max(kept.size().own_bytes);
        kept
    }
}

/// After any other reply to one of its entries, a blocking command has taken nothing, and may run again.
fn has_element(reply: &Reply) -> bool {
    !matches!(
        reply.shape(),
        Shape::Null | Shape::NullArray | Shape::Integer(_) | Shape::Status(_) | Shape::Error(_)
    )
}

#[cfg(test)]
mod tests;
