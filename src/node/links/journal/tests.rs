//! What the journal records, and for how long, as one node applies entries.

use std::sync::Arc;

use super::*;
use crate::base::limits::{LARGE_BYTES, LINKED_POP_MS};
use crate::kv::{CarriedRead, EntryEncoder, LogEntry, Note, Statement, Write, decode_reply};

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
        self.1.end(&self.0, recording.zip(Some(&reply)));
        reply
    }

    fn replies(&self) -> Vec<(u64, Option<Reply>)> {
        let reply = |kept| match kept {
            Kept::Encoded(bytes) => Some(decode_reply(bytes).unwrap()),
            Kept::Shared(reply, _) => reply.as_deref().cloned(),
            Kept::Excerpt(excerpt, _) => excerpt.as_deref().map(
                |Excerpt {
                     read,
                     db,
                     store,
                     time_ms,
                 }| {
                    let mut budget = Budget::new(usize::MAX, usize::MAX, 0);
                    store
                        .db(*db)
                        .read_within(read, &User::ANONYMOUS, *time_ms, &mut budget)
                },
            ),
            Kept::Nothing => None,
        };
        let replies = self.1.recover(1, 0, 0).replies.into_iter();
        Vec::from_iter(replies.map(|(number, kept)| (number, reply(kept))))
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
fn a_large_reply_is_kept_unless_it_exceeds_the_limit() {
    let value = Reply::Value([vec![0; LARGE_BYTES], vec![b'x']].concat().into());
    for (max_bytes, deleted) in [(2 * LARGE_BYTES, Some(value.clone())), (LARGE_BYTES, None)] {
        let mut node = Node::new();
        node.1.limit_memory(0, Some(max_bytes));
        node.apply(0, 0, 0, &[&format!("SETRANGE k {LARGE_BYTES} x")]);
        node.apply(0, 1, 1, &["GET k", "GETDEL k"]);
        assert!(node.replies() == [(1, Some(value.clone())), (2, deleted)]);
        assert!(node.1.recover(1, 1, 0).is_complete);
    }
}

#[test]
fn a_costly_read_keeps_only_its_keys_and_sees_no_later_write() {
    let mut node = Node::new();
    let members = String::from_iter((0..5000).map(|n| format!(" {n}")));
    node.apply(0, 0, 0, &[&format!("SADD s{members}"), "SET other v"]);
    node.apply(0, 2, 2, &["SINTERCARD 2 s s", "SREM s 7", "FLUSHDB"]);
    assert_eq!(node.replies()[0], (2, Some(Reply::Integer(5000))));
    let Some(Kept::Excerpt(excerpt, _)) = node.1.recover(1, 2, 0).replies.remove(&2) else {
        panic!("the read has run")
    };
    assert_eq!(excerpt.as_deref().unwrap().store.len(), 1);
}

#[test]
fn shared_values_count_but_evict_no_recent_record() {
    let (mut node, set) = (Node::new(), format!("SET k {}", "x".repeat(LARGE_BYTES / 2)));
    node.apply(0, 0, 0, &[&set]);
    node.apply(0, 1, 1, &["GET k", "GET k", "DEL k"]);
    node.1.expire(2 * LINKED_POP_MS);
    assert!(!node.1.is_crowded() && node.replies().len() == 3);
    let time_ms = 2 * LINKED_POP_MS;
    node.apply(time_ms, 4, 4, &[&set]);
    node.apply(time_ms, 5, 5, &["GET k", "GET k", "DEL k"]);
    node.1.limit_memory(LARGE_BYTES, Some(LARGE_BYTES));
    assert!(node.1.is_crowded() && !node.1.is_oversized() && node.replies().len() == 3);
    node.1.expire(time_ms + LINKED_POP_MS / 2);
    assert!(!node.1.is_crowded());
}

#[test]
fn an_oversized_journal_keeps_a_record_until_it_is_released_or_too_old() {
    let mut node = Node::new();
    node.1.limit_memory(0, None);
    node.apply(0, 0, 0, &["INCR n", "INCR n"]);
    node.1.on_acknowledged(1, 1);
    node.1.on_acknowledged(2, 1);
    node.1.expire(LINKED_POP_MS - 1);
    assert!(node.1.is_oversized() && node.replies().len() == 2);
    let clients = node.1.take_releasable(10);
    assert_eq!(clients, [(1, 1)]);
    node.apply_bytes(EntryEncoder::default().encode_release(0, &clients));
    assert_eq!(node.replies(), [(1, Some(Reply::Integer(2)))]);
    assert!(node.1.recover(1, 1, 0).is_complete);
    node.1.expire(LINKED_POP_MS);
    assert!(!node.1.is_crowded() && !node.1.recover(1, 1, 0).is_complete);
}

#[test]
fn a_clients_next_note_makes_a_release_unnecessary() {
    let mut node = Node::new();
    node.apply(0, 0, 0, &["INCR n"]);
    node.1.on_acknowledged(1, 2);
    node.apply(0, 1, 1, &["INCR n"]);
    assert_eq!(node.1.take_releasable(10), []);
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
    node.1.limit_memory(0, Some(node.1.bytes() - 1));
    assert_eq!(node.replies(), [(1, Some(Reply::Integer(2)))]);
    assert!(!node.1.recover(1, 0, floor).is_complete && node.1.recover(1, 1, floor + 1).is_complete);
    assert!(node.1.recover(2, 0, floor).is_complete);
    node.1.on_opened(late);
    node.1.limit_memory(0, Some(0));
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
