//! Change feed readers. Each follows one node, and resumes on another from the last revision that it knows to be
//! complete. They must see the committed log's events in order, without gaps or duplicates.
//!
//! They use the node's handle, as a connection does, and so can tell at any time up to where their feed is complete.

use std::ops::RangeInclusive;

use bytes::Bytes;
use raftline::kv::{Code, Control, Cursor, Event, History, Reply, Store, decode_control};
use raftline::raft::{Index, Payload};
use raftline::unstable;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::{Answer, Feed, Outcome};
use tokio::sync::mpsc;

use super::returns::Returns;
use super::{MS, World};
use crate::simulator::node::Node;
use crate::simulator::registers::Registers;

pub struct Readers {
    rng: Rng,
    list: Vec<Reader>,
    /// The reference state produced by the committed log, with its history and all its events.
    store: Store,
    history: History,
    cursor: Cursor,
    events: Vec<Event>,
    pub(super) returns: Returns,
    pub(super) registers: Registers,
    /// Committed entries were lost, so the reference state stays as it is.
    pub(super) is_void: bool,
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
    inbox: mpsc::UnboundedReceiver<Answer>,
    feed: Option<Feed>,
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
            registers: Registers::default(),
            is_void: false,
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
        let Some(process) = node.process.as_ref().filter(|_| !self.is_void) else {
            return;
        };
        for index in indexes.start().0..=indexes.end().0 {
            let entry = process
                .machine()
                .raft()
                .log()
                .entry(Index(index))
                .expect("it holds it");
            match &entry.payload {
                Payload::Command(bytes) => {
                    self.store.replay(index, bytes.clone()).expect("a valid entry");
                    self.returns.on_applied(&self.store, bytes, now);
                    self.registers.on_applied(&self.store);
                }
                Payload::Noop | Payload::Membership(_) => self.store.advance(index),
            }
            self.store.record_changes(&mut self.history);
            if matches!(&entry.payload, Payload::Command(bytes) if decode_control(bytes) == Some(Control::Gap))
            {
                self.cursor = self.history.cursor(None).expect("the end is there");
            }
            let (cursor, events) = (&mut self.cursor, &mut self.events);
            while self
                .history
                .read(cursor, b"", events)
                .expect("nobody is slow here")
            {}
        }
    }
}

impl World {
    /// Has each reader read the available events, and sometimes move to another node.
    pub(super) fn read_feeds(&mut self) {
        for n in 0..self.readers.list.len() {
            let (reader, rng) = (&mut self.readers.list[n], &mut self.readers.rng);
            reader.source.take_if(|source| {
                let node = &self.nodes[&source.node];
                node.process.is_none() || node.boot != source.boot
            });
            if let Some(source) = &reader.source {
                reader.read(&self.nodes[&source.node]);
            }
            if reader.source.is_none() || rng.one_in(4) && !self.is_over {
                let id = 1 + rng.below(self.nodes.len() as u64);
                reader.start(&self.nodes[&id]);
                self.wake_soon(id);
            }
        }
    }

    /// Has each member in turn serve all readers up to its applied index, and checks their events. All members must
    /// have applied the log.
    pub(super) fn check_feeds(&mut self) {
        for id in self.members() {
            for n in 0..self.readers.list.len() {
                self.readers.list[n].start(&self.nodes[&id]);
                self.wake_soon(id);
                // The leader may remove an expired key meanwhile.
                let process = self.nodes[&id].process.as_ref().expect("all members run");
                let applied = process.machine().applied().0.0;
                self.run_until(self.now + MS / 4);
                let reader = &mut self.readers.list[n];
                reader.read(&self.nodes[&id]);
                reader.check(&self.readers.events, applied);
            }
        }
    }
}

impl Reader {
    /// Asks this node to resume the feed.
    fn start(&mut self, node: &Node) {
        let Some(process) = &node.process else { return };
        self.source = None;
        if process.machine().applied().0.0 < self.complete {
            // This node would first have to confirm that the revision exists. Another node has it.
            return;
        }
        // The events of an incomplete revision will be delivered again.
        self.seen.retain(|event| event.revision() <= self.complete);
        let (answers, inbox) = mpsc::unbounded_channel();
        let is_sent = unstable::request_feed(
            &process.frontend.node,
            Bytes::from(self.prefix),
            self.complete,
            answers,
        );
        self.source = is_sent.then_some(Source {
            node: node.id,
            boot: node.boot,
            inbox,
            feed: None,
        });
    }

    /// Takes the node's answer, if that has just arrived.
    fn receive(&mut self, node: &Node) {
        let Some(source) = &mut self.source else { return };
        let Ok(answer) = source.inbox.try_recv() else {
            return;
        };
        match answer.outcome {
            Outcome::Feed(feed) => return source.feed = Some(feed),
            Outcome::Reply(Reply::Error(error)) if error.code == Code::Compacted => {
                self.begin_anew(node.process.as_ref().expect("it runs").machine().applied().0.0);
            }
            Outcome::Reply(Reply::Error(error)) if matches!(error.code, Code::ClusterDown | Code::Busy) => {}
            other => panic!("fitting answers: FEED was answered {other:?}"),
        }
        self.source = None;
    }

    /// Restarts after the missed events were compacted. A real client would read the keys and continue from there.
    fn begin_anew(&mut self, applied: u64) {
        self.seen.clear();
        self.from = self.complete.max(applied);
        self.complete = self.from;
    }

    fn read(&mut self, node: &Node) {
        self.receive(node);
        let Some(feed) = self.source.as_ref().and_then(|source| source.feed.as_ref()) else {
            return;
        };
        let mut events = Vec::new();
        loop {
            match feed.read(&mut events) {
                Ok(true) => {}
                Ok(false) => {
                    // Add the bookmark that a client would receive.
                    events.push(Event::mark(feed.complete()));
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
