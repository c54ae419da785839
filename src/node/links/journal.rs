//! The replies to the entries that have a note, and to the reads that their notes carry.
//!
//! Every node records them as it applies or replays its log. The journal is no part of the replicated state, so nodes
//! may keep different amounts. Each knows the index after which it lacks no record of a client: only then does a
//! missing record prove that a request has not run.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

use super::pops::LinkedPops;
use crate::base::gaps::{Bucket, Gaps};
use crate::base::limits::{JOURNAL_MAX_BYTES, RECORD_MAX_BYTES};
use crate::base::lock;
use crate::kv::{Budget, LinkId, LoggedNote, NotedRequest, Reply, Shape, Store, User, encode_reply};

/// The approximate memory of a record in both tables, without its reply.
const RECORD_BYTES: usize = 224;

/// The work of all reads in one note, as [`Budget`] measures it. Each may take [`RECORD_MAX_BYTES`].
const NOTE_WORK: usize = 8 << 20;

#[derive(Debug, Default)]
pub(crate) struct Journal {
    records: Mutex<Records>,
    /// The records and the messages of the entries up to this index have been added.
    applied: AtomicU64,
}

/// A client's token, and the number of its request.
type Key = (u128, u64);

#[derive(Debug, Default)]
struct Records {
    /// Each with the index of its entry. The reply is encoded, or `None` if it was too large.
    by_request: BTreeMap<Key, (u64, Option<Bytes>)>,
    by_age: BTreeSet<(u64, Key)>,
    bytes: usize,
    limit_bytes: Option<usize>,
    /// The index after which no record is missing, by token.
    gaps: Gaps<u64>,
    /// The same for each open link, by token and serial. Other clients in its bucket cannot raise it.
    followed: BTreeMap<(u128, u64), u64>,
    pops: LinkedPops,
}

/// What the journal knows about a client's unanswered requests.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    /// By number.
    pub(crate) replies: BTreeMap<u64, Option<Bytes>>,
    /// Whether the other requests have no entry.
    pub(crate) is_complete: bool,
}

/// A note whose entry is being applied.
pub(in crate::node) struct Recording {
    token: u128,
    request: NotedRequest,
    time_ms: u64,
    /// What its reads have taken.
    pub(in crate::node) work: usize,
}

impl Journal {
    pub(crate) fn applied(&self) -> u64 {
        self.applied.load(Ordering::Acquire)
    }

    /// The records of a client's requests from number `first` on, whose entries follow the index `floor`.
    pub(crate) fn recover(&self, token: u128, first: u64, floor: u64) -> Recovered {
        let records = lock(&self.records);
        let own = records.by_request.range((token, first)..=(token, u64::MAX));
        Recovered {
            replies: own.map(|(key, (_, reply))| (key.1, reply.clone())).collect(),
            is_complete: records.gaps.end(bucket(token)) <= floor,
        }
    }

    /// The numbers and the receipts of a client's recorded pops. Some may be settled.
    pub(crate) fn pops_of(&self, token: u128) -> Vec<(u64, u64)> {
        lock(&self.records).pops.of(token)
    }

    /// The receipts that are due by `due_ms`, and that the leader must renew for their links.
    pub(in crate::node) fn renew_pops(&self, store: &Store, due_ms: u64) -> Vec<u64> {
        lock(&self.records).pops.renew(store, due_ms)
    }

    /// The highest floor that is known to be valid for the same requests.
    pub(crate) fn raise_floor(&self, LinkId { token, serial, .. }: LinkId, first: u64, floor: u64) -> u64 {
        let (applied, records) = (self.applied(), lock(&self.records));
        match records
            .by_request
            .range((token, first)..=(token, u64::MAX))
            .next()
        {
            None if records
                .followed
                .get(&(token, serial))
                .is_some_and(|own| floor >= *own) =>
            {
                applied.max(floor)
            }
            _ => floor,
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
        let records = lock(&self.records);
        records.bytes + records.pops.bytes()
    }

    pub(in crate::node) fn limit_memory(&self, bytes: usize) {
        let mut records = lock(&self.records);
        records.limit_bytes = Some(bytes);
        records.evict();
    }

    /// The state has reached this index without the entries before it, as from a snapshot.
    pub(in crate::node) fn skip_to(&self, index: u64) {
        lock(&self.records).on_gap(index, None);
        self.applied.store(index, Ordering::Release);
    }

    /// Runs the reads in the note of the next entry, whose time is `time_ms`.
    pub(in crate::node) fn begin(&self, store: &Store, time_ms: u64, note: Bytes) -> Option<Box<Recording>> {
        let index = store.applied() + 1;
        let Ok(LoggedNote {
            token,
            request,
            reads,
        }) = LoggedNote::decode(note)
        else {
            lock(&self.records).on_gap(index, None);
            return None;
        };
        let mut records = lock(&self.records);
        records.free((token, 0)..(token, request.acknowledged));
        records.pops.prune_if_grown(store);
        drop(records);
        let later =
            (!reads.is_empty() && store.has_overdue(time_ms)).then(|| Box::new(store.at_time(time_ms)));
        let (store, mut work) = (later.as_deref().unwrap_or(store), 0);
        for (number, db, read) in reads {
            let mut budget = Budget::new(RECORD_MAX_BYTES, RECORD_MAX_BYTES, index ^ number);
            let reply = (work < NOTE_WORK)
                .then(|| (store.db(db)).read_within(&read, &User::ANONYMOUS, time_ms, &mut budget));
            let reply = reply.filter(|_| !budget.is_exceeded()).as_ref().and_then(encoded);
            work += (budget.work_done() as usize).max(reply.as_ref().map_or(0, Bytes::len));
            lock(&self.records).insert((token, number), index, reply);
        }
        Some(Box::new(Recording {
            token,
            request,
            time_ms,
            work,
        }))
    }

    /// Call it after each entry, once the broker has its messages.
    #[inline]
    pub(in crate::node) fn end(&self, index: u64, noted: Option<(Box<Recording>, &Reply)>) {
        if let Some((recording, reply)) = noted
            && (!recording.request.is_wait || has_element(reply))
        {
            let (key, bytes) = ((recording.token, recording.request.number), encoded(reply));
            let mut records = lock(&self.records);
            records.insert(key, index, bytes);
            if let Some(receipt) = reply.receipt() {
                records.pops.add(key, receipt, recording.time_ms);
            }
        }
        self.applied.store(index, Ordering::Release);
    }
}

fn bucket(token: u128) -> Bucket {
    Bucket::of(token as u64)
}

/// After any other reply to one of its entries, a blocking command has taken nothing, and may run again.
fn has_element(reply: &Reply) -> bool {
    !matches!(
        reply.shape(),
        Shape::Null | Shape::NullArray | Shape::Integer(_) | Shape::Status(_) | Shape::Error(_)
    )
}

/// A copy, so that the record keeps neither an entry nor a deleted value alive.
fn encoded(reply: &Reply) -> Option<Bytes> {
    const ELEMENT_BYTES: usize = 8;
    (reply.size(ELEMENT_BYTES, Reply::text_bytes) <= RECORD_MAX_BYTES).then(|| encode_reply(reply))
}

impl Records {
    fn insert(&mut self, key: Key, index: u64, reply: Option<Bytes>) {
        self.remove(key);
        self.bytes += RECORD_BYTES + reply.as_ref().map_or(0, Bytes::len);
        self.by_request.insert(key, (index, reply));
        self.by_age.insert((index, key));
        self.evict();
    }

    fn remove(&mut self, key: Key) {
        if let Some((index, reply)) = self.by_request.remove(&key) {
            self.bytes -= RECORD_BYTES + reply.as_ref().map_or(0, Bytes::len);
            self.by_age.remove(&(index, key));
        }
    }

    fn free(&mut self, keys: Range<Key>) {
        while let Some((&key, _)) = self.by_request.range(keys.clone()).next() {
            self.remove(key);
        }
    }

    /// A record up to this index is missing, of this client or of any.
    fn on_gap(&mut self, index: u64, token: Option<u128>) {
        self.gaps.add(token.map(bucket), index);
        let links = (token.unwrap_or(0), 0)..=(token.unwrap_or(u128::MAX), u64::MAX);
        for (_, after) in self.followed.range_mut(links) {
            *after = index.max(*after);
        }
    }

    fn evict(&mut self) {
        while self.bytes > self.limit_bytes.unwrap_or(usize::MAX).min(JOURNAL_MAX_BYTES)
            && let Some(&(index, key)) = self.by_age.first()
        {
            self.remove(key);
            self.on_gap(index, Some(key.0));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::kv::{CarriedRead, DbIndex, LogEntry, Note, Statement, Write, decode_reply};

    struct Node(Store, Journal);

    fn parse(command: &str) -> Statement {
        let arguments = command.split(' ').map(|word| Bytes::from(word.to_owned()));
        Statement::parse(&arguments.collect()).unwrap().unwrap()
    }

    impl Node {
        fn new() -> Node {
            Node(Store::at_latest_level(), Journal::default())
        }

        /// Applies client 1's requests from number `first` on: any reads, and then a write.
        fn apply(&mut self, time_ms: u64, first: u64, acknowledged: u64, commands: &[&str]) {
            let mut reads = Vec::new();
            for (number, command) in (first..).zip(commands) {
                match parse(command) {
                    Statement::Read(read) => reads.push(CarriedRead::new(number, DbIndex::ZERO, &read)),
                    Statement::Write(mutation) => {
                        let (token, serial, term, is_wait) = (1, 1, 1, mutation.blocking().is_some());
                        let request = NotedRequest {
                            number,
                            acknowledged,
                            is_wait,
                        };
                        let note = Note::new(LinkId { token, serial, term }, request, reads.drain(..), false);
                        let write = Write::new(mutation, None).with_note(Some(Arc::new(note)));
                        self.apply_bytes(LogEntry::Write(write).encode(time_ms));
                    }
                }
            }
        }

        fn apply_bytes(&mut self, entry: Bytes) -> Reply {
            let (time_ms, note) = LogEntry::note_of(&entry).unwrap();
            let (index, recording) = (self.0.applied() + 1, self.1.begin(&self.0, time_ms, note));
            let reply = self.0.replay(index, entry).unwrap();
            self.1.end(index, recording.zip(Some(&reply)));
            reply
        }

        fn replies(&self) -> Vec<(u64, Option<Reply>)> {
            let replies = self.1.recover(1, 0, 0).replies.into_iter();
            Vec::from_iter(
                replies.map(|(number, reply)| (number, reply.map(|bytes| decode_reply(bytes).unwrap()))),
            )
        }
    }

    #[test]
    fn a_carried_read_runs_before_its_entry_and_at_that_time() {
        let mut node = Node::new();
        node.apply(1000, 0, 0, &["SET n 7", "SET t v PX 5"]);
        node.apply(1005, 2, 2, &["GET n", "GET t", "INCR n"]);
        let expected = [
            (2, Reply::Value("7".into())),
            (3, Reply::Nil),
            (4, Reply::Integer(8)),
        ];
        assert_eq!(
            node.replies(),
            expected.map(|(number, reply)| (number, Some(reply)))
        );
        assert!(node.1.recover(2, 0, 0).replies.is_empty());
    }

    #[test]
    fn a_wait_has_a_record_only_for_an_element() {
        let mut node = Node::new();
        node.apply(
            0,
            0,
            0,
            &["BLMOVE q d LEFT LEFT 0", "RPUSH q a", "BLMOVE q d LEFT LEFT 0"],
        );
        assert_eq!(
            node.replies(),
            [(1, Some(Reply::Integer(1))), (2, Some(Reply::Value("a".into())))]
        );
    }

    #[test]
    fn a_large_reply_leaves_an_empty_record() {
        let mut node = Node::new();
        node.apply(0, 0, 0, &[&format!("SETRANGE k {RECORD_MAX_BYTES} x")]);
        node.apply(0, 1, 1, &["GET k", "GETDEL k"]);
        assert_eq!(node.replies(), [(1, None), (2, None)]);
    }

    #[test]
    fn an_eviction_makes_the_journal_incomplete_below_its_entry() {
        let mut node = Node::new();
        let floor = node.0.applied();
        // They share a bucket.
        let [own, other, late] = [1, 1 | 1 << 64, 1 | 1 << 65].map(|token| LinkId {
            token,
            serial: 1,
            term: 1,
        });
        node.1.on_opened(own);
        node.1.on_opened(other);
        node.apply(0, 0, 0, &["INCR n", "INCR n"]);
        assert!(node.1.recover(1, 0, floor).is_complete);
        assert_eq!(
            [1, 2].map(|first| node.1.raise_floor(own, first, floor)),
            [floor, floor + 2]
        );
        node.1.limit_memory(node.1.bytes() - 1);
        assert_eq!(node.replies(), [(1, Some(Reply::Integer(2)))]);
        assert!(!node.1.recover(1, 0, floor).is_complete && node.1.recover(1, 1, floor + 1).is_complete);
        assert!(node.1.recover(2, 0, floor).is_complete);
        node.1.on_opened(late);
        node.1.limit_memory(0);
        assert_eq!(
            [own, other, late].map(|link| node.1.raise_floor(link, 0, floor)),
            [floor, floor + 2, floor]
        );
    }

    #[test]
    fn an_entry_with_an_unknown_note_is_applied_and_makes_the_journal_incomplete() {
        let Statement::Write(mutation) = parse("INCR n") else {
            panic!()
        };
        let (mut node, plain) = (Node::new(), LogEntry::Write(Write::new(mutation, None)).encode(0));
        let floor = node.0.applied();
        let entry = [&[4, 0, 2, 9, 9], &plain[2..]].concat();
        assert_eq!(node.apply_bytes(entry.into()), Reply::Integer(1));
        assert!(!node.1.recover(1, 0, floor).is_complete);
    }
}
