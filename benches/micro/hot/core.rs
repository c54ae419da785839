//! Benchmarks encoding and decoding a frame of entries, and three Raft cores from proposal to commit.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use raftline::raft::{
    AppendEntries, Entry, EntryId, Envelope, Index, Membership, Message, NodeId, Options, Payload, Raft,
    Recovered, Term, Ticks, Window,
};
use raftline::wire::peer::{Frame, LENGTH_BYTES, decode, encode};

use super::{BATCH, Round, entries};

/// The cluster is recreated after this many rounds, before its logs exhaust memory.
const ROUNDS_MAX: u64 = 4096;

pub fn frame() -> Round {
    let id = |number: u64| EntryId {
        term: Term(3),
        index: Index(1000 + number),
    };
    let entry = |(number, payload)| Entry {
        id: id(number),
        payload: Payload::Command(payload),
    };
    let append = AppendEntries {
        session: 5,
        sequence: 7,
        prev_log: id(0),
        entries: (1..).zip(entries(BATCH)).map(entry).collect(),
        leader_commit: Index(999),
        read_round: 11,
    };
    let frame = Frame::Raft {
        term: Term(3),
        message: Message::AppendEntries(append),
    };
    Box::new(move || {
        let mut out = BytesMut::new();
        encode(13, &frame, usize::MAX, &mut out).unwrap();
        let read = decode(out.split_off(LENGTH_BYTES).freeze()).unwrap();
        assert_eq!(read.0, 13);
    })
}

pub fn commit() -> Round {
    let commands = entries(BATCH);
    let mut cluster = Cluster::new();
    let mut rounds = 0;
    Box::new(move || {
        rounds += 1;
        if rounds % ROUNDS_MAX == 0 {
            cluster = Cluster::new();
        }
        cluster.write(&commands);
    })
}

/// Three cores with immediate, ordered message delivery and no disk latency.
struct Cluster {
    nodes: Vec<Raft>,
    now: Ticks,
    messages: VecDeque<Envelope>,
    /// How many committed commands each core has delivered.
    committed: Vec<u64>,
}

impl Cluster {
    fn new() -> Cluster {
        let voters = (1..=3).map(NodeId).collect();
        let membership = Membership {
            voters,
            ..Membership::default()
        };
        let node = |number: u64| {
            let recovered = Recovered {
                membership: membership.clone(),
                ..Recovered::default()
            };
            Raft::new(options(number), recovered, Ticks(0))
        };
        let mut cluster = Cluster {
            nodes: (1..=3).map(node).collect(),
            now: Ticks(0),
            messages: VecDeque::new(),
            committed: vec![0; 3],
        };
        while !cluster.nodes.iter().any(Raft::has_committed_in_term) {
            cluster.now = cluster.nodes.iter().map(Raft::deadline).min().unwrap();
            cluster.settle();
        }
        // Start counting after the leader's initial entry.
        cluster.committed.fill(0);
        cluster
    }

    fn write(&mut self, commands: &[Bytes]) {
        let leader = self.nodes.iter_mut().find(|node| node.is_leader()).unwrap();
        for command in commands {
            leader.propose(command.clone()).unwrap();
        }
        let before = self.committed.clone();
        self.settle();
        // Followers learn the commit index from the next heartbeat.
        while (before.iter().zip(&self.committed)).any(|(before, now)| now - before < BATCH) {
            self.now = self.nodes.iter().map(Raft::deadline).min().unwrap();
            self.settle();
        }
    }

    /// Runs until no core has work left.
    fn settle(&mut self) {
        self.nodes.iter_mut().for_each(|node| node.tick(self.now));
        loop {
            while let Some(envelope) = self.messages.pop_front() {
                self.nodes[envelope.to.0 as usize - 1].step(envelope);
            }
            let mut is_quiet = true;
            for (node, committed) in self.nodes.iter_mut().zip(&mut self.committed) {
                let ready = node.ready();
                is_quiet &= ready.is_empty();
                let is_command = |entry: &&Entry| matches!(entry.payload, Payload::Command(_));
                *committed += ready.committed.iter().filter(is_command).count() as u64;
                self.messages.extend(ready.messages);
                if ready.batch.is_some() {
                    node.persisted();
                }
            }
            if is_quiet {
                return;
            }
        }
    }
}

fn options(number: u64) -> Options {
    Options {
        id: NodeId(number),
        election_timeout_ms: 1000,
        heartbeat_interval_ms: 100,
        max_append_bytes: 1 << 20,
        max_batch_bytes: 1 << 20,
        window: Window {
            max_requests: 64,
            max_bytes: 8 << 20,
            gather_bytes: 64 << 10,
        },
        max_uncommitted_bytes: 64 << 20,
        max_apply_bytes: 1 << 20,
        seed: number,
        promises_lease: false,
        max_clock_drift_percent: 20,
        disk_stall_timeout_ms: 0,
        max_log_bytes: 1 << 30,
    }
}
