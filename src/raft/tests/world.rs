//! An in-memory cluster whose invariants are checked after every event.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::super::invariants::Invariants;
use super::super::{
    Entry, EntryId, Envelope, HardState, Index, InstallSnapshotResponse, Membership, Message, NodeId,
    Options, Payload, ProposeError, Raft, Recovered, Term, Ticks, Window,
};
use super::disk::{Disk, Receiving, Snapshot};

pub(crate) const ELECTION_TIMEOUT_MS: u64 = 1000;
pub(crate) const HEARTBEAT_INTERVAL_MS: u64 = 100;

/// The servers, the network and the observations used for checking.
pub(crate) struct World {
    pub servers: BTreeMap<u64, Server>,
    /// Messages in flight, in the order sent.
    pub network: Vec<Envelope>,
    /// Links, as (from, to), that drop all messages.
    pub cut: BTreeSet<(u64, u64)>,
    pub invariants: Invariants,
    /// Confirmed reads as (server, ticket, index), for the test to consume.
    pub reads: Vec<(u64, u64, Index)>,
    /// For each read in flight, the cluster's commit index when it was requested.
    asked: BTreeMap<u64, Index>,
    /// Every vote ever granted, by incarnation and term.
    votes: BTreeMap<(u64, Term), NodeId>,
    /// Every entry that was ever applied.
    said: BTreeMap<EntryId, Entry>,
    /// The entries that each term's leader has sent, by term and index.
    sent: BTreeMap<(Term, Index), EntryId>,
    /// The server, if any, that has lost its data while the cluster still relies on it.
    pub damaged: Option<u64>,
    /// Options for servers that start from now on.
    pub max_append_bytes: usize,
    pub promises_lease: bool,
    pub max_log_bytes: usize,
    /// Snapshot installations, counted by whether the log was kept and whether a batch was being written.
    pub installs: BTreeMap<(bool, bool), u64>,
    starts: u64,
    seed: u64,
}

pub(crate) struct Server {
    /// The membership in the server's configuration; empty for a joining server.
    pub bootstrap: Membership,
    /// The ID of the server's data directory.
    pub incarnation: u64,
    /// `None` while the process is down.
    pub raft: Option<Raft>,
    pub disk: Disk,
    pub clock: Ticks,
    /// The applied entries from index 1 on, restored from a snapshot or committed since the start.
    pub applied: Vec<Entry>,
    /// The snapshot being received.
    pub receiving: Receiving,
    /// A fully received snapshot, durable as a file.
    pub arrived: Option<Snapshot>,
    /// Whether installing received snapshots is delayed.
    pub holds_install: bool,
}

pub(crate) fn options(id: u64, seed: u64) -> Options {
    Options {
        id: NodeId(id),
        election_timeout_ms: ELECTION_TIMEOUT_MS,
        heartbeat_interval_ms: HEARTBEAT_INTERVAL_MS,
        max_append_bytes: 200,
        max_batch_bytes: 300,
        window: Window {
            max_requests: 4,
            gather_bytes: 0,
            max_bytes: 1000,
        },
        max_uncommitted_bytes: 4000,
        max_apply_bytes: 100,
        seed,
        promises_lease: false,
        max_clock_drift_percent: 20,
        disk_stall_timeout_ms: 2000,
        max_log_bytes: usize::MAX,
    }
}

pub(crate) fn membership(n: u64) -> Membership {
    Membership {
        voters: (1..=n).map(NodeId).collect(),
        ..Membership::default()
    }
}

/// Entries from index 1 on with these terms. Entries with the same term and index are identical.
pub(crate) fn entries(terms: &[u64]) -> Vec<Entry> {
    let entry = |(i, term): (usize, &u64)| Entry {
        id: EntryId {
            term: Term(*term),
            index: Index(i as u64 + 1),
        },
        payload: Payload::Noop,
    };
    terms.iter().enumerate().map(entry).collect()
}

/// Resolves a snapshot's entry IDs to the applied entries.
fn applied(said: &BTreeMap<EntryId, Entry>, snapshot: &Snapshot) -> Vec<Entry> {
    let entries: Vec<Entry> = snapshot.applied.iter().map(|name| said[name].clone()).collect();
    assert_eq!(
        entries.last().map(|entry| entry.id).unwrap_or_default(),
        snapshot.header.last
    );
    entries
}

impl World {
    pub(crate) fn new(n: u64, seed: u64) -> World {
        let mut world = World {
            servers: BTreeMap::new(),
            network: Vec::new(),
            cut: BTreeSet::new(),
            invariants: Invariants::default(),
            reads: Vec::new(),
            asked: BTreeMap::new(),
            votes: BTreeMap::new(),
            said: BTreeMap::new(),
            sent: BTreeMap::new(),
            damaged: None,
            max_append_bytes: 200,
            promises_lease: false,
            max_log_bytes: usize::MAX,
            installs: BTreeMap::new(),
            starts: 0,
            seed,
        };
        for id in 1..=n {
            world.new_server(id, membership(n));
        }
        world
    }

    /// Starts a server with an empty disk.
    pub(crate) fn new_server(&mut self, id: u64, bootstrap: Membership) {
        let server = Server {
            bootstrap,
            incarnation: 1000 * id,
            raft: None,
            disk: Disk::default(),
            clock: Ticks(0),
            applied: Vec::new(),
            receiving: Receiving::default(),
            arrived: None,
            holds_install: false,
        };
        self.servers.insert(id, server);
        self.restart(id);
    }

    /// A cluster of `n` whose server 1 leads term 1, its first entry committed everywhere.
    pub(crate) fn with_leader(n: u64) -> World {
        let mut world = World::new(n, 0);
        world.campaign(1);
        world.settle();
        world.pass(HEARTBEAT_INTERVAL_MS);
        assert!(world.raft(1).is_leader());
        world
    }

    pub(crate) fn server(&mut self, id: u64) -> &mut Server {
        self.servers.get_mut(&id).expect("a server")
    }

    pub(crate) fn raft(&self, id: u64) -> &Raft {
        self.servers[&id].raft.as_ref().expect("the server is down")
    }

    pub(crate) fn is_up(&self, id: u64) -> bool {
        self.servers[&id].raft.is_some()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.servers.keys().copied().collect()
    }

    /// The terms of a server's log entries.
    pub(crate) fn terms(&self, id: u64) -> Vec<u64> {
        let log = self.raft(id).log();
        (log.first_index().0..=log.last().index.0)
            .map_while(|i| log.term_at(Index(i)))
            .map(|term| term.0)
            .collect()
    }

    pub(crate) fn commit_index(&self, id: u64) -> u64 {
        self.raft(id).status().commit_index.0
    }

    /// Calls `what` on a server's core, then processes the resulting work.
    pub(crate) fn with<T>(&mut self, id: u64, what: impl FnOnce(&mut Raft) -> T) -> T {
        let server = self.server(id);
        let raft = server.raft.as_mut().expect("the server is down");
        raft.tick(server.clock);
        let result = what(raft);
        self.work(id);
        result
    }

    /// Processes the server's ready work until none is left.
    fn work(&mut self, id: u64) {
        loop {
            let server = self.servers.get_mut(&id).expect("a server");
            let raft = server.raft.as_mut().expect("the server is down");
            self.invariants
                .observe(raft)
                .unwrap_or_else(|violation| panic!("{violation}"));
            let ready = raft.ready();
            let durable = ready.batch.is_some() && !server.disk.is_held;
            if ready.is_empty() {
                break;
            }
            if let Some(batch) = ready.batch {
                assert!(server.disk.in_flight.is_none(), "two batches with the disk");
                server.disk.in_flight = Some(batch);
            }
            for entry in ready.committed {
                assert_eq!(
                    entry.id.index.0,
                    server.applied.len() as u64 + 1,
                    "applied in order"
                );
                self.said.insert(entry.id, entry.clone());
                server.applied.push(entry);
            }
            for envelope in ready.messages {
                self.send(envelope);
            }
            for envelope in ready.chunks_to_send {
                self.send_chunk(id, envelope);
            }
            for envelope in ready.chunks_to_store {
                self.store_chunk(id, envelope);
            }
            self.install(id);
            self.server(id).disk.recovering &= !ready.recovered;
            for read in ready.reads {
                let asked = self.asked.remove(&read.ticket).expect("a read is confirmed once");
                assert!(
                    asked <= read.read_index,
                    "stale read {}: {asked} was committed",
                    read.ticket
                );
                self.reads.push((id, read.ticket, read.read_index));
            }
            if durable {
                let server = self.server(id);
                let batch = server.disk.in_flight.take().expect("a write under way");
                server.disk.write(batch);
                server.raft.as_mut().expect("the server is down").persisted();
            }
        }
        self.check_disks(id);
    }

    /// Fills in the chunk, and sends it.
    fn send_chunk(&mut self, id: u64, mut envelope: Envelope) {
        let Message::InstallSnapshot(request) = &mut envelope.message else {
            panic!("not a chunk: {envelope:?}");
        };
        let server = self.server(id);
        let last = request.header.last;
        let snapshot = server.disk.snapshots.get(&last.index);
        match snapshot.filter(|snapshot| snapshot.header.last == last) {
            None => server
                .raft
                .as_mut()
                .expect("the server is down")
                .snapshot_lost(last),
            Some(snapshot) => {
                if let Some((data, done)) = snapshot.chunk(request.chunk) {
                    assert_eq!(snapshot.header, request.header);
                    (request.data, request.done) = (data, done);
                    self.send(envelope);
                }
            }
        }
    }

    /// Stores a chunk and responds with the next expected chunk number.
    fn store_chunk(&mut self, id: u64, envelope: Envelope) {
        let Message::InstallSnapshot(request) = &envelope.message else {
            panic!("not a chunk: {envelope:?}");
        };
        let server = self.server(id);
        if server.arrived.is_some() {
            return;
        }
        let Some((next_chunk, complete)) = server.receiving.take(request) else {
            return;
        };
        let response = InstallSnapshotResponse {
            session: request.session,
            last: request.header.last,
            next_chunk,
            complete,
            installed: false,
            recovering: false,
        };
        let raft = server.raft.as_mut().expect("the server is down");
        raft.chunk_stored(envelope.from, envelope.request_id, response);
        if let Some(snapshot) = server.receiving.take_complete() {
            server.disk.keep(snapshot.clone());
            server.arrived = Some(snapshot);
        }
    }

    /// Replaces the log and state with the received snapshot, if that is newer.
    fn install(&mut self, id: u64) {
        let server = self.servers.get_mut(&id).expect("a server");
        if server.holds_install {
            return;
        }
        let Some(snapshot) = server.arrived.take() else {
            return;
        };
        let raft = server.raft.as_mut().expect("the server is down");
        let (stays, busy) = (
            raft.log().holds(snapshot.header.last),
            server.disk.in_flight.is_some(),
        );
        if raft.install_snapshot(snapshot.header.clone()) {
            server.applied = applied(&self.said, &snapshot);
            *self.installs.entry((stays, busy)).or_default() += 1;
        }
    }

    /// Stops delaying installation, and installs any received snapshot.
    pub(crate) fn release_install(&mut self, id: u64) {
        self.server(id).holds_install = false;
        if self.is_up(id) {
            self.install(id);
            self.with(id, |_| ());
        }
    }

    /// Writes a snapshot file of the current state. Returns `None` if no new snapshot is needed.
    pub(crate) fn write_snapshot(&mut self, id: u64) -> Option<Snapshot> {
        let server = self.server(id);
        let raft = server.raft.as_ref().expect("the server is down");
        let header = raft.snapshot_header(Index(server.applied.len() as u64))?;
        if header.last.index <= raft.snapshot().last.index && !raft.wants_snapshot() {
            return None;
        }
        let applied = server.applied.iter().map(|entry| entry.id).collect();
        let snapshot = Snapshot { header, applied };
        server.disk.keep(snapshot.clone());
        Some(snapshot)
    }

    /// Takes a snapshot and drops the entries it covers, except the last `kept`.
    pub(crate) fn take_snapshot(&mut self, id: u64, kept: u64) {
        if let Some(snapshot) = self.write_snapshot(id) {
            let last = snapshot.header.last.index;
            let keep_after = Index(last.0.saturating_sub(kept));
            self.with(id, |raft| {
                raft.snapshot_taken(snapshot.header);
                raft.drop_log(keep_after);
            });
            self.server(id).disk.drop_head(keep_after);
        }
    }

    /// Drops applied entries from memory, except the last `kept`, regardless of what the newest snapshot covers.
    pub(crate) fn forget(&mut self, id: u64, kept: u64) {
        let applied = self.server(id).applied.len() as u64;
        self.with(id, |raft| raft.drop_log(Index(applied.saturating_sub(kept))));
    }

    /// Takes snapshots as a node's snapshot policy would.
    pub(crate) fn take_needed_snapshots(&mut self) {
        let half = self.max_log_bytes / 2;
        for id in self
            .ids()
            .into_iter()
            .filter(|id| self.is_up(*id))
            .collect::<Vec<_>>()
        {
            let raft = self.raft(id);
            if raft.wants_snapshot()
                || raft.log_bytes_after_snapshot() > half
                || raft.log_bytes() > self.max_log_bytes
            {
                self.take_snapshot(id, 0);
            }
            if !self.raft(id).wants_snapshot() && self.raft(id).log_bytes() > self.max_log_bytes {
                // The last snapshot could not drop these entries: a follower needed them, or they were not written.
                self.with(id, |raft| raft.drop_log(Index(u64::MAX)));
            }
        }
    }

    fn send(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from.0, envelope.to.0);
        match &envelope.message {
            Message::RequestVoteResponse(vote) if vote.vote_granted => {
                let voter = self.servers[&from].incarnation;
                let first = *self.votes.entry((voter, envelope.term)).or_insert(envelope.to);
                assert_eq!(first, envelope.to, "{from} votes twice in term {}", envelope.term);
                assert!(
                    self.servers[&from].disk.hard_state.term >= envelope.term,
                    "a vote is said too early"
                );
            }
            Message::AppendEntries(append) => {
                let ids = append
                    .entries
                    .iter()
                    .map(|entry| entry.id)
                    .chain([append.prev_log]);
                self.sent.extend(ids.map(|id| ((envelope.term, id.index), id)));
            }
            // Commitment relies on this: acknowledged entries from this term's leader are durable.
            Message::AppendEntriesResponse(answer) if answer.conflict.is_none() => {
                if let Some(id) = self.sent.get(&(envelope.term, answer.last_index)) {
                    assert!(
                        self.servers[&from].disk.holds(*id),
                        "{from} acknowledges {id}, which it does not hold"
                    );
                }
            }
            Message::InstallSnapshotResponse(answer) if answer.installed => {
                assert!(
                    self.servers[&from].disk.holds(answer.last),
                    "{from} says that it has installed {}, which is not durable",
                    answer.last
                );
            }
            _ => {}
        }
        if !self.cut.contains(&(from, to)) {
            self.network.push(envelope);
        }
    }

    /// Checks that each follower's log is durable up to its match index, and a majority's up to the synced commits.
    /// Applies only while the leader has the highest term: a later leader may replace entries that an earlier one still
    /// counts (but cannot commit).
    fn check_disks(&self, id: u64) {
        let raft = self.raft(id);
        let status = raft.status();
        let newest = self
            .servers
            .values()
            .map(|server| server.disk.hard_state.term)
            .max();
        if !raft.is_leader() || newest > Some(raft.term()) {
            return;
        }
        let id_at = |index| match raft.log().term_at(index) {
            Some(term) => EntryId { term, index },
            None => self.invariants.committed_at(index).unwrap_or_default(),
        };
        let others = status.followers.iter();
        for follower in others
            .filter(|follower| self.damaged != Some(follower.id.0) && status.membership.contains(follower.id))
        {
            let matched = id_at(follower.match_index);
            assert!(
                self.servers[&follower.id.0].disk.holds(matched),
                "leader {id} believes that {} holds {matched}",
                follower.id
            );
        }
        let committed = id_at(status.commit_index.min(raft.synced_index().unwrap_or_default()));
        let voters = &status.committed_membership.voters;
        let holds = |id: &&NodeId| self.damaged == Some(id.0) || self.servers[&id.0].disk.holds(committed);
        let copies = voters.iter().filter(holds).count();
        assert!(
            2 * copies > voters.len(),
            "{id} has committed {committed}, durable on {copies}"
        );
    }

    /// Completes the write in flight.
    pub(crate) fn persist(&mut self, id: u64) {
        if self.servers[&id].disk.in_flight.is_some() && self.is_up(id) {
            let server = self.server(id);
            let batch = server.disk.in_flight.take().expect("a write under way");
            server.disk.write(batch);
            self.with(id, Raft::persisted);
        }
    }

    /// Stops holding writes, and completes the one in flight.
    pub(crate) fn release_disk(&mut self, id: u64) {
        self.server(id).disk.is_held = false;
        self.persist(id);
    }

    /// Crashes the server, losing the write in flight.
    pub(crate) fn crash(&mut self, id: u64) {
        let server = self.server(id);
        server.raft = None;
        server.disk.in_flight = None;
        server.applied.clear();
        server.receiving = Receiving::default();
        server.arrived = None;
        self.invariants.stopped(NodeId(id));
    }

    /// Crashes the server just after the write in flight has become durable.
    pub(crate) fn crash_after_write(&mut self, id: u64) {
        let disk = &mut self.server(id).disk;
        if let Some(batch) = disk.in_flight.take() {
            disk.write(batch);
        }
        self.crash(id);
    }

    /// Starts the server from its disk.
    pub(crate) fn restart(&mut self, id: u64) {
        self.starts += 1;
        let seed = self.seed.wrapping_mul(1000).wrapping_add(self.starts);
        let options = Options {
            max_append_bytes: self.max_append_bytes,
            promises_lease: self.promises_lease,
            max_log_bytes: self.max_log_bytes,
            ..options(id, seed)
        };
        let server = self.servers.get_mut(&id).expect("a server");
        let (snapshot, entries) = server.disk.recover();
        let header = snapshot.header.clone();
        let recovered = Recovered {
            hard_state: server.disk.hard_state,
            snapshot: header.last,
            membership: match header.last.index {
                Index(0) => server.bootstrap.clone(),
                _ => header.membership,
            },
            membership_index: header.membership_index,
            entries,
            recovering: server.disk.recovering,
            incarnation: server.incarnation,
        };
        server.applied = applied(&self.said, &snapshot);
        server.raft = Some(Raft::new(options, recovered, server.clock));
        self.work(id);
    }

    /// Restarts a server with this log (given as terms), raising its term to that of the last entry if needed.
    pub(crate) fn preset(&mut self, id: u64, terms: &[u64]) {
        self.crash(id);
        let disk = &mut self.server(id).disk;
        disk.entries = entries(terms);
        disk.base = EntryId::default();
        disk.snapshots.clear();
        disk.hard_state.term = Term(terms.last().copied().unwrap_or(0)).max(disk.hard_state.term);
        self.restart(id);
    }

    /// Restarts a server in this term, with no vote cast.
    pub(crate) fn preset_term(&mut self, id: u64, term: u64) {
        self.crash(id);
        self.server(id).disk.hard_state = HardState {
            term: Term(term),
            vote: None,
        };
        self.restart(id);
    }

    /// Advances only this server's clock until its timer fires.
    pub(crate) fn campaign(&mut self, id: u64) {
        let deadline = self.raft(id).deadline();
        let server = self.server(id);
        server.clock = server.clock.max(deadline);
        self.with(id, |_| ());
    }

    pub(crate) fn propose(&mut self, id: u64, what: &str) -> Result<EntryId, ProposeError> {
        let command = Bytes::copy_from_slice(what.as_bytes());
        self.with(id, |raft| raft.propose(command))
    }

    pub(crate) fn read(&mut self, id: u64, ticket: u64) {
        self.asked.insert(ticket, self.invariants.commit_index());
        self.with(id, |raft| raft.read(ticket));
    }

    /// Delivers the `i`-th message in flight.
    pub(crate) fn deliver(&mut self, i: usize) {
        let envelope = self.network.remove(i);
        self.arrive(envelope);
    }

    /// Delivers a message, unless the receiver is down or the link is partitioned or rejected.
    pub(crate) fn arrive(&mut self, envelope: Envelope) {
        let (from, to) = (envelope.from.0, envelope.to.0);
        if self.is_up(to) && !self.cut.contains(&(from, to)) && !self.is_connection_rejected(from, to) {
            self.with(to, |raft| raft.step(envelope));
        }
    }

    /// Delivers messages, including newly sent ones, until none is in flight.
    pub(crate) fn settle(&mut self) {
        for _ in 0..100_000 {
            if self.network.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("the servers never stop talking: {:?}", self.network.first());
    }

    /// Like `settle`, but leaves messages to this server in flight.
    pub(crate) fn settle_without(&mut self, id: u64) {
        for _ in 0..100_000 {
            match self.network.iter().position(|envelope| envelope.to.0 != id) {
                None => return,
                Some(i) => self.deliver(i),
            }
        }
        panic!("the servers never stop talking: {:?}", self.network.first());
    }

    /// Advances all clocks a millisecond at a time, delivering messages immediately.
    pub(crate) fn pass(&mut self, ms: u64) {
        for _ in 0..ms {
            self.tick(1);
            self.settle();
        }
    }

    /// Advances all clocks without delivering messages.
    pub(crate) fn tick(&mut self, ms: u64) {
        for id in self.ids() {
            self.tick_one(id, ms);
        }
    }

    /// Advances one server's clock.
    pub(crate) fn tick_one(&mut self, id: u64, ms: u64) {
        let server = self.server(id);
        server.clock = server.clock.after(ms);
        if self.is_up(id) && self.raft(id).deadline() <= self.servers[&id].clock {
            self.with(id, |_| ());
        }
    }

    /// Drops all messages from `a` to `b`, including those in flight.
    pub(crate) fn cut(&mut self, a: u64, b: u64) {
        self.cut.insert((a, b));
        self.network
            .retain(|envelope| (envelope.from.0, envelope.to.0) != (a, b));
    }

    pub(crate) fn isolate(&mut self, id: u64) {
        for other in self.ids().into_iter().filter(|other| *other != id) {
            self.cut(id, other);
            self.cut(other, id);
        }
    }

    /// Restores all links.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    /// Notifies both ends of a new connection.
    pub(crate) fn connect(&mut self, a: u64, b: u64) {
        for (one, other) in [(a, b), (b, a)] {
            if self.is_up(one) {
                let incarnation = self.servers[&other].incarnation;
                self.with(one, |raft| raft.peer_connected(NodeId(other), incarnation));
            }
        }
    }

    /// Notifies `id` that the kernel of `peer` closed their connection.
    pub(crate) fn closed(&mut self, id: u64, peer: u64) {
        self.with(id, |raft| raft.peer_closed(NodeId(peer)));
    }

    /// The leader of the highest term among those that are up.
    pub(crate) fn leader(&self) -> Option<u64> {
        self.servers
            .iter()
            .filter_map(|(id, server)| Some((server.raft.as_ref()?, *id)))
            .filter(|(raft, _)| raft.is_leader())
            .max_by_key(|(raft, _)| raft.term())
            .map(|(_, id)| id)
    }
}
