//! Decides whether a read in the mode `lease` needs a round trip, and counts why.
//!
//! A leader with a lease knows what is committed. A follower with one knows only that it has received all of that, so
//! it reads its applied state if no later entry of its log can change the reply. It never waits for such an entry to
//! commit, because a ReadIndex needs no disk.

use super::read_queue::ReadKind;
use crate::kv::{self, Budget, DbIndex, PendingChanges, Reply, User};
use crate::node::context::Context;
use crate::raft::{EntryId, Index, NoLease, Payload};

/// The most predictions that are checked at a time, and the most work and reply bytes of each.
const CHECKED_MAX: usize = 16;
const CHECKED_MAX_BYTES: usize = 32 << 10;

/// Why a read must ask a quorum.
#[derive(Clone, Copy, Debug)]
enum Fallback {
    /// This node or the leader is not configured for leases.
    Disabled,
    /// This node's round trip to the leader is too long.
    Distant,
    /// This node is behind, or has delayed writes.
    Refused,
    /// It is the first read after a pause or an election.
    NoLease,
    /// An entry that is not applied yet may change the reply.
    Conflict,
    /// Some entry is not applied yet, and the read has no fixed keys, like a listing, a script or a feed.
    Keyless,
}

const FALLBACKS: [(Fallback, &str); 6] = [
    (Fallback::Disabled, "disabled"),
    (Fallback::Distant, "distant"),
    (Fallback::Refused, "refused"),
    (Fallback::NoLease, "no_lease"),
    (Fallback::Conflict, "conflict"),
    (Fallback::Keyless, "keyless"),
];

#[derive(Debug, Default)]
pub(crate) struct LocalReads {
    /// The number of local reads, and of the others by reason.
    pub served: u64,
    fallbacks: [u64; FALLBACKS.len()],
    /// Covers the unapplied entries up to `scanned`. Only reads extend it.
    changes: PendingChanges,
    scanned: EntryId,
    /// Whether to check the predictions although this is a release build.
    pub is_checked: bool,
    predictions: Vec<Prediction>,
}

/// The claim that the entries up to `last` do not change a reply.
#[derive(Debug)]
struct Prediction {
    read: kv::Read,
    db: DbIndex,
    now_ms: u64,
    reply: Option<Reply>,
    last: EntryId,
}

impl LocalReads {
    /// Returns the index to apply before the read is served, or `None` if a quorum must confirm it.
    pub(super) fn read_index(&mut self, cx: &mut Context, read: &ReadKind) -> Option<Index> {
        let result = self.decide(cx, read);
        let count = result
            .err()
            .and_then(|reason| self.fallbacks.get_mut(reason as usize));
        *count.unwrap_or(&mut self.served) += 1;
        result.ok()
    }

    /// The number of reads with each outcome: `local`, or the reason for a fallback.
    pub(crate) fn counts(&self) -> Vec<(String, u64)> {
        let count = |(reason, name)| (name, self.fallbacks.get(reason as usize).copied().unwrap_or(0));
        let all = [("local", self.served)].into_iter().chain(FALLBACKS.map(count));
        all.map(|(name, count)| (name.into(), count)).collect()
    }

    fn decide(&mut self, cx: &mut Context, read: &ReadKind) -> Result<Index, Fallback> {
        let hold_ms = cx.read_lease_hold_ms();
        if cx.raft.is_leader() {
            let is_enabled = cx.raft.configured_hold_ms() > 0;
            let reason = if is_enabled {
                Fallback::NoLease
            } else {
                Fallback::Disabled
            };
            return cx.raft.leader_read_index().ok_or(reason);
        }
        if hold_ms == 0 {
            return Err(Fallback::Disabled);
        }
        cx.raft
            .use_follower_lease(hold_ms)
            .map_err(|reason| match reason {
                NoLease::Distant => Fallback::Distant,
                NoLease::Refused => Fallback::Refused,
                NoLease::Expired => Fallback::NoLease,
            })?;
        let (applied, last) = (Index(cx.store.applied()), cx.raft.log().last().index);
        if applied == last {
            return Ok(applied);
        }
        let reason = match read {
            ReadKind::Read(read, db, _) if read.has_fixed_keys() => {
                if self.scan(cx) && !self.changes.may_change(cx.store.db(*db), read) {
                    self.predict(cx, read, *db);
                    return Ok(applied);
                }
                Fallback::Conflict
            }
            _ => Fallback::Keyless,
        };
        // Committed entries wait for nothing but this node.
        (cx.raft.commit_index() == last).then_some(last).ok_or(reason)
    }

    /// Brings `changes` up to the end of the log. Returns `false` if that is too much work for the event loop.
    fn scan(&mut self, cx: &Context) -> bool {
        let (log, applied) = (cx.raft.log(), Index(cx.store.applied()));
        if log.size_bytes(applied, log.last().index) > cx.quick_entry_max_bytes() {
            return false;
        }
        if !log.holds(self.scanned) {
            (self.changes, self.scanned) = Default::default();
        }
        self.changes.forget_through(applied.0);
        let mut index = self.scanned.index.max(applied);
        while let Some(entry) = log.entry(index.next()) {
            if let Payload::Command(command) = &entry.payload {
                self.changes.add(entry.id.index.0, command.clone());
            }
            (self.scanned, index) = (entry.id, entry.id.index);
        }
        index == log.last().index
    }

    /// A debug build and the simulation compare the reply again after each pending entry.
    fn predict(&mut self, cx: &Context, read: &kv::Read, db: DbIndex) {
        if (cfg!(debug_assertions) || self.is_checked)
            && self.predictions.len() < CHECKED_MAX
            && !read.is_random()
        {
            // TTLs count from the clock, so both replies need the same one.
            let now_ms = cx.time_ms().max(self.changes.time_ms());
            self.predictions.push(Prediction {
                reply: small_reply(cx, read, db, now_ms),
                read: read.clone(),
                db,
                now_ms,
                last: self.scanned,
            });
        }
    }

    /// Call it after each applied entry.
    #[inline]
    pub(crate) fn check_predictions(&mut self, cx: &Context) {
        if !self.predictions.is_empty() {
            self.compare_replies(cx);
        }
    }

    #[cold]
    fn compare_replies(&mut self, cx: &Context) {
        let applied = cx.store.applied();
        self.predictions
            .retain(|made| applied <= made.last.index.0 && cx.raft.log().holds(made.last));
        for made in &self.predictions {
            assert_eq!(
                small_reply(cx, &made.read, made.db, made.now_ms),
                made.reply,
                "a local read is unaffected by pending entries: entry {applied} changes {:?}",
                made.read
            );
        }
    }
}

fn small_reply(cx: &Context, read: &kv::Read, db: DbIndex, now_ms: u64) -> Option<Reply> {
    let mut budget = Budget::new(CHECKED_MAX_BYTES, CHECKED_MAX_BYTES, 0);
    let reply = cx
        .store
        .db(db)
        .read_within(read, &User::ANONYMOUS, now_ms, &mut budget);
    (!budget.is_exceeded()).then_some(reply)
}
