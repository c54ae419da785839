//! The simulated network: broken and reestablished connections, one-way and two-way partitions, and delayed, lost,
//! duplicated or reordered packets.
//!
//! Each pair of nodes has two connections, as in the transport. A request uses the connection that its sender
//! dialed, and the response returns on it. In some runs the network behaves like TCP: Raft messages stay in order and
//! are lost only with their connection or in a partition. In the others they may be lost, duplicated or reordered at
//! any time, and may arrive after the connection has closed and both nodes have restarted. The core must tolerate all
//! of that. Calls rely on stronger guarantees, so they always behave as on TCP.
//!
//! With limited bandwidth, entries, chunks and calls queue on their link, and all other packets overtake them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raftline::raft::{Envelope, Index, LeaseEnvelope, Message, Term};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::transport::{Claim, Report};

/// A packet in flight.
#[derive(Clone)]
pub struct Packet {
    pub from: u64,
    pub to: u64,
    /// The boot number of the destination process.
    pub boot: u64,
    /// The `life` of the sender's and the receiver's data directory.
    pub lives: (u64, u64),
    /// The connection on which it was sent.
    pub connection: u64,
    pub body: Body,
}

#[derive(Clone)]
pub enum Body {
    Message(Envelope),
    Lease(LeaseEnvelope),
    Call {
        term: Term,
        sequence: u64,
        order: Bytes,
    },
    Answer {
        sequence: u64,
        reply: Bytes,
    },
    StateHash(Index, u64),
    Report(Report),
    /// A placeholder for the body that [`Network::next_in_order`] returns on arrival.
    /// It names the lane: `true` if the body had to queue.
    Next(bool),
}

impl Body {
    /// The size of the payload, if the transport sends this in its bulk lane.
    fn bulk_bytes(&self) -> Option<usize> {
        match self {
            Body::Message(envelope) => match &envelope.message {
                Message::AppendEntries(append) => {
                    Some(append.entries.iter().map(|entry| entry.size_bytes()).sum())
                }
                Message::InstallSnapshot(install) => Some(install.data.len()),
                _ => None,
            },
            Body::Call { order, .. } => Some(order.len()),
            _ => None,
        }
    }
}

/// The network behaviour of one run.
#[derive(Clone, Debug)]
pub struct Style {
    /// The minimum and maximum packet delay.
    pub delay_us: (u64, u64),
    /// One packet in this many takes up to 50 times as long.
    pub late_one_in: u64,
    /// One message in this many is lost or duplicated, respectively; 0 means never.
    pub lost_one_in: u64,
    pub twice_one_in: u64,
    /// Whether messages stay in order.
    pub is_tcp: bool,
}

#[derive(Clone, Copy)]
struct Connection {
    number: u64,
    /// The boot numbers of the processes at both ends.
    boots: (u64, u64),
    /// The identities that both ends claimed in the handshake.
    claims: (Claim, Claim),
}

/// A connection that has ended.
pub struct Closed {
    /// The boot numbers of the processes at both ends.
    pub boots: (u64, u64),
    /// The dialer's pending calls, each with whether it may have arrived.
    pub calls: Vec<(u64, bool)>,
}

/// A call that awaits its response.
struct Call {
    connection: u64,
    written: bool,
}

pub struct Network {
    pub style: Style,
    /// Whether a connection can stall by chance, which goes on after the other faults have stopped.
    pub may_stall: bool,
    /// Whether a connection that is dead closes after a random time.
    pub times_out: bool,
    /// The bandwidth of each link, if it is limited.
    pub bytes_per_second: Option<u64>,
    /// When the bulk lane of each link is empty.
    busy_until: BTreeMap<(u64, u64), u64>,
    /// Links, as (from, to), that deliver nothing.
    cut: BTreeSet<(u64, u64)>,
    /// The further delay of some links.
    slow_us: BTreeMap<(u64, u64), u64>,
    /// Keyed by dialer and dialed node.
    connections: BTreeMap<(u64, u64), Connection>,
    connections_made: u64,
    /// When the last message of an ordered link arrives, and the last that had to queue.
    last_arrival: BTreeMap<(u64, u64, bool), u64>,
    /// By caller and sequence.
    calls: BTreeMap<(u64, u64), Call>,
    /// Connections that no longer send calls.
    stalled: BTreeSet<u64>,
    /// Connections whose dialer has discarded what they had not delivered.
    pub aborted: BTreeSet<u64>,
    /// Ordered bodies in flight, by connection, sender and lane. Each arriving packet delivers the oldest.
    in_order: BTreeMap<(u64, u64, bool), VecDeque<Body>>,
    /// A sample of past messages for replay, in runs that allow duplicates.
    said: VecDeque<Packet>,
}

/// The maximum delay of a duplicate. Most runs have settled by then, but a run waits for its last packet.
const COPY_LATE_MAX_US: u64 = 20_000_000;
/// The longest time until a stalled connection closes.
pub const STALL_MAX_US: u64 = 1_000_000;
/// The maximum number of messages kept for replay.
const SAID_MAX: usize = 400;

impl Network {
    pub fn new(rng: &mut Rng) -> Network {
        let is_tcp = rng.one_in(2);
        let bad = [0, 200, 30, 8];
        let mut pick = |of: &[u64]| of[rng.below(of.len() as u64) as usize];
        let style = Style {
            delay_us: (50, pick(&[200, 1000, 5000, 30_000])),
            late_one_in: pick(&[0, 1000, 100, 20]),
            lost_one_in: if is_tcp { 0 } else { pick(&bad) },
            twice_one_in: if is_tcp { 0 } else { pick(&bad) },
            is_tcp,
        };
        Network {
            style,
            may_stall: true,
            times_out: true,
            bytes_per_second: None,
            busy_until: BTreeMap::new(),
            cut: BTreeSet::new(),
            slow_us: BTreeMap::new(),
            connections: BTreeMap::new(),
            connections_made: 0,
            last_arrival: BTreeMap::new(),
            calls: BTreeMap::new(),
            stalled: BTreeSet::new(),
            aborted: BTreeSet::new(),
            in_order: BTreeMap::new(),
            said: VecDeque::new(),
        }
    }

    /// Queues a body for ordered delivery on a connection.
    pub fn send_in_order(&mut self, lane: (u64, u64, bool), body: Body) {
        self.in_order.entry(lane).or_default().push_back(body);
    }

    /// Removes the oldest body in flight on a connection. There is one per packet.
    pub fn next_in_order(&mut self, lane: (u64, u64, bool)) -> Body {
        let queue = self.in_order.get_mut(&lane).expect("something under way");
        let body = queue.pop_front().expect("something under way");
        if queue.is_empty() {
            self.in_order.remove(&lane);
        }
        body
    }

    /// Sometimes keeps a message for replay, if this run allows duplicates.
    pub fn remember(&mut self, packet: &Packet, rng: &mut Rng) {
        if self.style.twice_one_in == 0 || !rng.one_in(8) {
            return;
        }
        self.said.push_back(packet.clone());
        if self.said.len() > SAID_MAX {
            self.said.pop_front();
        }
    }

    /// The replayable messages that were sent to this node.
    pub fn said_to(&self, node: u64) -> Vec<Packet> {
        self.said
            .iter()
            .filter(|packet| packet.to == node)
            .cloned()
            .collect()
    }

    pub fn delay_us(&self, rng: &mut Rng) -> u64 {
        let (least, most) = self.style.delay_us;
        let delay = least + rng.below(most - least);
        if rng.one_in(self.style.late_one_in) {
            delay * (1 + rng.below(50))
        } else {
            delay
        }
    }

    pub fn link_delay_us(&self, link: (u64, u64), rng: &mut Rng) -> u64 {
        self.delay_us(rng) + self.slow_us.get(&link).unwrap_or(&0)
    }

    pub fn slow_link(&mut self, from: u64, to: u64, by_us: u64) {
        self.slow_us.insert((from, to), by_us);
    }

    /// Queues a body for the link's bandwidth and returns when it is transmitted, unless it need not queue.
    pub fn transmit(&mut self, now: u64, link: (u64, u64), body: &Body) -> Option<u64> {
        let (rate, bytes) = (self.bytes_per_second?, body.bulk_bytes()? as u64);
        let busy_until = self.busy_until.entry(link).or_default();
        *busy_until = now.max(*busy_until) + bytes * 1_000_000 / rate;
        Some(*busy_until)
    }

    /// The arrival times of a message sent now: none if it is lost, two if it is duplicated.
    pub fn arrivals(&mut self, now: u64, (from, to): (u64, u64), body: &Body, rng: &mut Rng) -> Vec<u64> {
        let transmitted = self.transmit(now, (from, to), body);
        let now = transmitted.unwrap_or(now);
        let at = now + self.link_delay_us((from, to), rng);
        if self.style.is_tcp {
            let last = self
                .last_arrival
                .entry((from, to, transmitted.is_some()))
                .or_default();
            *last = at.max(*last + 1);
            return vec![*last];
        }
        let mut arrivals = Vec::new();
        if !rng.one_in(self.style.lost_one_in) {
            arrivals.push(at);
        }
        if rng.one_in(self.style.twice_one_in) {
            let later = [1, 100, 3000][rng.below(3) as usize];
            arrivals.push(now + (self.delay_us(rng) * later).min(COPY_LATE_MAX_US));
        }
        arrivals
    }

    pub fn cut(&mut self, from: u64, to: u64) {
        self.cut.insert((from, to));
    }

    /// Makes the bandwidth unlimited, without letting new packets overtake those that are queued.
    pub fn lift_bandwidth_limit(&mut self) {
        self.bytes_per_second = self.bytes_per_second.and(Some(u64::MAX));
    }

    pub fn heal(&mut self) {
        self.cut.clear();
    }

    pub fn heal_link(&mut self, from: u64, to: u64) {
        self.cut.remove(&(from, to));
    }

    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
    }

    fn is_cut_either_way(&self, a: u64, b: u64) -> bool {
        self.is_cut(a, b) || self.is_cut(b, a)
    }

    /// Whether packets pass both ways, and there is no connection yet.
    pub fn may_dial(&self, from: u64, to: u64) -> bool {
        !self.is_cut_either_way(from, to) && !self.connections.contains_key(&(from, to))
    }

    /// Opens a connection.
    pub fn connect(&mut self, from: u64, to: u64, boots: (u64, u64), claims: (Claim, Claim)) {
        self.connections_made += 1;
        let connection = Connection {
            number: self.connections_made,
            boots,
            claims,
        };
        self.connections.insert((from, to), connection);
    }

    /// A node's connections as (dialer, dialed), each with the other end's claimed identity.
    pub fn partners(&self, id: u64) -> Vec<((u64, u64), Claim)> {
        let partner = |(pair, connection): (&(u64, u64), &Connection)| match *pair {
            (from, _) if from == id => Some((*pair, connection.claims.1)),
            (_, to) if to == id => Some((*pair, connection.claims.0)),
            _ => None,
        };
        self.connections.iter().filter_map(partner).collect()
    }

    /// The number of the connection that `from` has dialed.
    pub fn dialed(&self, from: u64, to: u64) -> Option<u64> {
        self.connections
            .get(&(from, to))
            .map(|connection| connection.number)
    }

    /// The connected pairs, as (dialer, dialed).
    pub fn connected(&self) -> Vec<(u64, u64)> {
        self.connections.keys().copied().collect()
    }

    /// The connections that are dead without having noticed: the link is partitioned, or a process at one end is gone.
    pub fn stale(&self, boot: impl Fn(u64) -> Option<u64>) -> Vec<(u64, u64)> {
        let is_stale = |((from, to), connection): (&(u64, u64), &Connection)| {
            let (a, b) = connection.boots;
            self.is_cut_either_way(*from, *to) || boot(*from) != Some(a) || boot(*to) != Some(b)
        };
        let stale = self
            .connections
            .iter()
            .filter(|(pair, connection)| is_stale((pair, connection)));
        stale.map(|(pair, _)| *pair).collect()
    }

    /// Closes the connection. Returns `None` if there is none.
    pub fn close(&mut self, from: u64, to: u64) -> Option<Closed> {
        let closed = self.connections.remove(&(from, to))?;
        let ends = |(caller, call): (u64, &Call)| caller == from && call.connection == closed.number;
        let calls = self
            .calls
            .iter()
            .filter(|((caller, _), call)| ends((*caller, call)));
        let ended: Vec<(u64, bool)> = calls
            .map(|((_, sequence), call)| (*sequence, call.written))
            .collect();
        for (sequence, _) in &ended {
            self.calls.remove(&(from, *sequence));
        }
        Some(Closed {
            boots: closed.boots,
            calls: ended,
        })
    }

    /// Stops the connection from sending calls. Returns `false` if it was already stalled.
    pub fn stall(&mut self, connection: u64) -> bool {
        self.stalled.insert(connection)
    }

    pub fn is_stalled(&self, connection: u64) -> bool {
        self.stalled.contains(&connection)
    }

    pub fn call(&mut self, from: u64, sequence: u64, connection: u64, written: bool) {
        self.calls.insert((from, sequence), Call { connection, written });
    }

    /// Ends a call and returns whether it may have arrived, or `None` if it had already ended.
    pub fn end_call(&mut self, from: u64, sequence: u64, connection: u64) -> Option<bool> {
        let call = self.calls.get(&(from, sequence))?;
        (call.connection == connection).then_some(())?;
        self.calls.remove(&(from, sequence)).map(|call| call.written)
    }

    pub fn cancel(&mut self, from: u64, sequence: u64) {
        self.calls.remove(&(from, sequence));
    }

    /// Drops the pending calls of a process that has ended.
    pub fn forget(&mut self, node: u64) {
        self.calls.retain(|(caller, _), _| *caller != node);
    }
}
