//! Change feed readers. Each follows one node, and resumes on another from the last revision that it knows to be
//! complete. They must see the committed log's events in order, without gaps or duplicates.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use bytes::Bytes;
use raftline::base::rng::Rng;
use raftline::kv::{Code, Cursor, Event, History, Reply, Store};
use raftline::node::{Feed, Operation, Outcome, ReadMode, Request, Stamp, Submission};
use raftline::raft::{Index, Payload};
use tokio::sync::mpsc;

use super::returns::Returns;
use crate::simulator::node::{Effects, Node};

pub struct Readers {
    rng: Rng,
    list: Vec<Reader>,
    /// The reference state produced by the committed log, with its history and all its events.
    store: Store,
    history: History,
    cursor: Cursor,
    events: Vec<Event>,
    pub(super) returns: Returns,
}

struct Reader {
    prefix: &'static str,
    /// The process that it reads from.
    source: Option<Source>,
    /// `seen` is complete for revisions after this one.
    from: u64,
    /// The last revision that a client would know to be complete, from marks and from later events.
    complete: u64,
    seen: Vec<Event>,
}

struct Source {
    node: u64,
    boot: u64,
    feed: Feed,
}

impl Readers {
    pub fn new(seed: u64) -> Readers {
        let history = History::new(0);
        let reader = |prefix| Reader {
            prefix,
            source: None,
            from: 0,
            complete: 0,
            seen: Vec::new(),
        };
        Readers {
            rng: Rng::new(!seed),
            list: ["", "", "k1", "other"].map(reader).into(),
            store: Store::new(),
            cursor: history.cursor(None).expect("the beginning is there"),
            history,
            events: Vec::new(),
            returns: Returns::default(),
        }
    }

    /// The state that the committed log produces.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// How often the committed log has changed a key of database 0.
    pub fn changes_of(&self, key: &[u8]) -> usize {
        self.events
            .iter()
            .filter(|event| event.key() == Some(key))
            .count()
    }

    /// Applies entries that this node is the first to see committed to the reference state.
    pub fn on_committed(&mut self, indexes: RangeInclusive<Index>, node: &Node, now: u64) {
        let Some(process) = &node.process else { return };
        for index in indexes.start().0..=indexes.end().0 {
            let entry = process
                .machine
                .raft()
                .log()
                .entry(Index(index))
                .expect("it holds it");
            match &entry.payload {
                Payload::Command(bytes) => {
                    self.store.replay(index, bytes.clone()).expect("a valid entry");
                    self.returns.on_applied(&self.store, bytes, now);
                }
                Payload::Noop | Payload::Membership(_) => self.store.advance(index),
            }
            self.store.record_changes(&mut self.history);
            let (cursor, events) = (&mut self.cursor, &mut self.events);
            while self
                .history
                .read(cursor, b"", events)
                .expect("nobody is slow here")
            {}
        }
    }

    /// Has each reader read the available events, after choosing a node if necessary.
    pub fn read(&mut self, nodes: &mut BTreeMap<u64, Node>) {
        for reader in &mut self.list {
            reader.source.take_if(|source| {
                let node = &nodes[&source.node];
                node.process.is_none() || node.boot != source.boot
            });
            if reader.source.is_none() || self.rng.one_in(4) {
                let place = self.rng.below(nodes.len() as u64) as usize;
                if let Some(node) = nodes.values_mut().nth(place) {
                    reader.start(node);
                }
            }
            reader.read();
        }
    }

    /// Has each member in turn serve all readers up to its applied index, and checks their events. All members must
    /// have applied the log.
    pub fn check(&mut self, nodes: &mut BTreeMap<u64, Node>, members: &[u64]) {
        for member in members {
            for reader in &mut self.list {
                let node = nodes.get_mut(member).expect("a member");
                reader.start(node);
                reader.read();
                // The leader may have removed an expired key meanwhile.
                let process = node.process.as_ref().expect("all members run");
                reader.check(&self.events, process.machine.applied().0.0);
            }
        }
    }
}

impl Reader {
    /// Resumes on this node, if it serves feeds.
    fn start(&mut self, node: &mut Node) {
        let (id, boot) = (node.id, node.boot);
        let Some(process) = &mut node.process else { return };
        self.source = None;
        if process.machine.applied().0.0 < self.complete {
            // This node would first have to confirm that the revision exists. Another node has it.
            return;
        }
        // The events of an incomplete revision will be delivered again.
        self.seen.retain(|event| event.revision() <= self.complete);
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let operation = Operation::Feed {
            prefix: Bytes::from(self.prefix),
            from: Some(self.complete),
            mode: ReadMode::Stale,
        };
        let requests = vec![Request { ticket: 0, operation }];
        let at = Stamp::default();
        let submission = Submission {
            requests,
            answers,
            at,
        };
        process.machine.submit(submission, &mut Effects::default());
        match inbox.try_recv().expect("an answer at once").outcome {
            Outcome::Feed(feed) => self.source = Some(Source { node: id, boot, feed }),
            Outcome::Reply(Reply::Error(error)) if error.code == Code::Compacted => {
                self.begin_anew(process.machine.applied().0.0);
            }
            Outcome::Reply(Reply::Error(error)) if error.code == Code::ClusterDown => {}
            Outcome::Reply(Reply::Error(error)) if error.code == Code::Busy => {}
            other => panic!("fitting answers: FEED was answered {other:?}"),
        }
    }

    /// Restarts after the missed events were compacted. A real client would read the keys and continue from there.
    fn begin_anew(&mut self, applied: u64) {
        self.seen.clear();
        self.from = self.complete.max(applied);
        self.complete = self.from;
    }

    fn read(&mut self) {
        let Some(source) = &self.source else { return };
        let mut events = Vec::new();
        loop {
            match source.feed.read(&mut events) {
                Ok(true) => {}
                Ok(false) => {
                    // Add the bookmark that a client would receive.
                    events.push(Event::mark(source.feed.complete()));
                    break;
                }
                // The next node's reply determines how to continue.
                Err(_) => break self.source = None,
            }
        }
        for event in events {
            if event.kind() == "mark" {
                self.complete = self.complete.max(event.revision());
            } else {
                self.complete = self.complete.max(event.revision() - 1);
                self.seen.push(event);
            }
        }
    }

    fn check(&self, events: &[Event], applied: u64) {
        let is_mine = |event: &&Event| {
            let key = event.key().unwrap_or_default();
            let is_asked_for = event.kind() != "mark" && key.starts_with(self.prefix.as_bytes());
            is_asked_for && event.revision() > self.from && event.revision() <= self.complete
        };
        let expected: Vec<&Event> = events.iter().filter(is_mine).collect();
        let seen: Vec<&Event> = self.seen.iter().collect();
        assert!(
            seen == expected,
            "feeds are complete: a reader of {:?} from {} on saw {seen:?}, and the log says {expected:?}",
            self.prefix,
            self.from
        );
        assert!(
            self.complete >= applied,
            "feeds are complete: a reader has read up to {}, and the node has applied {applied}",
            self.complete
        );
    }
}
