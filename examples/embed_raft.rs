//! Replicates a custom state machine with the Raft core: `cargo run --example embed_raft`.
//!
//! The core performs no I/O, so the application supplies the clock, the disk and the network. Here all three are in
//! memory. `Server` is the part to adapt. `raftline::storage` can replace `Disk`.

use std::collections::BTreeMap;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use raftline::raft::{
    Batch, EntryId, Envelope, Index, Message, NodeId, Options, Payload, Raft, Recovered, SnapshotHeader,
    Ticks,
};

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// The number of entries between snapshots.
const SNAPSHOT_INTERVAL: u64 = 10;

/// The state machine: a sum of numbers. It must be deterministic.
#[derive(Default)]
struct Counter(u64);

impl Counter {
    fn apply(&mut self, command: &[u8]) -> Result<()> {
        self.0 = self.0.wrapping_add(u64::from_be_bytes(command.try_into()?));
        Ok(())
    }

    fn snapshot(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_be_bytes())
    }

    fn restore(snapshot: &[u8]) -> Result<Counter> {
        Ok(Counter(u64::from_be_bytes(snapshot.try_into()?)))
    }
}

/// Everything that survives a crash. On a real disk, each method must sync before it returns.
struct Disk {
    state: Recovered,
    snapshot: Bytes,
}

impl Disk {
    fn bootstrap() -> Disk {
        let mut state = Recovered::default();
        state.membership.voters = IDS.into();
        Disk {
            state,
            snapshot: Counter::default().snapshot(),
        }
    }

    /// Stores term, vote and entries. `batch.install` needs no work, because `save_snapshot` also trims the log.
    fn persist(&mut self, batch: Batch) {
        let state = &mut self.state;
        state.hard_state = batch.hard_state.unwrap_or(state.hard_state);
        if let Some(first) = batch.entries.first() {
            state.entries.retain(|entry| entry.id.index < first.id.index);
        }
        state.entries.extend(batch.entries);
    }

    /// Atomically replaces the log up to the snapshot's last entry, or the whole log if it lacks that entry.
    fn save_snapshot(&mut self, header: SnapshotHeader, data: Bytes) {
        let state = &mut self.state;
        let matches = state.entries.iter().any(|entry| entry.id == header.last);
        state
            .entries
            .retain(|entry| matches && entry.id.index > header.last.index);
        state.snapshot = header.last;
        state.membership = header.membership;
        state.membership_index = header.membership_index;
        self.snapshot = data;
    }
}

struct Server {
    raft: Raft,
    disk: Disk,
    counter: Counter,
    applied: Index,
    snapshots_received: u32,
}

impl Server {
    /// Restores the snapshot. The core delivers the later entries again once it learns that they are committed.
    fn start(id: NodeId, disk: Disk, now: Ticks) -> Result<Server> {
        let seed = (now.0 << 8) | id.0; // Use a random number in production.
        Ok(Server {
            raft: Raft::new(Options::new(id, seed), disk.state.clone(), now),
            counter: Counter::restore(&disk.snapshot)?,
            applied: disk.state.snapshot.index,
            snapshots_received: 0,
            disk,
        })
    }

    /// Performs all the work that the core requests.
    fn drive(&mut self, network: &mut Vec<Envelope>) -> Result<()> {
        loop {
            let ready = self.raft.ready();
            if ready.is_empty() {
                return self.compact();
            }
            if ready.recovering || ready.recovered {
                self.disk.state.recovering = self.raft.is_recovering();
            }
            // Safe before the write: the core holds back any message that depends on it.
            network.extend(ready.messages);
            if let Some(batch) = ready.batch {
                self.disk.persist(batch);
                self.raft.persisted();
            }
            for entry in ready.committed {
                if let Payload::Command(command) = &entry.payload {
                    self.counter.apply(command)?;
                }
                self.applied = entry.id.index;
            }
            for envelope in ready.chunks_to_send {
                network.extend(self.attach_snapshot(envelope));
            }
            for envelope in ready.chunks_to_store {
                self.install_snapshot(envelope)?;
            }
        }
    }

    /// Takes a snapshot if one is due, and drops the log that it covers.
    fn compact(&mut self) -> Result<()> {
        let EntryId { index, .. } = self.disk.state.snapshot;
        if self.applied.0 >= index.0 + SNAPSHOT_INTERVAL || self.raft.wants_snapshot() {
            let header = self
                .raft
                .snapshot_header(self.applied)
                .context("nothing is applied")?;
            self.disk.save_snapshot(header.clone(), self.counter.snapshot());
            self.raft.snapshot_taken(header);
            self.raft.drop_log(self.applied);
        }
        Ok(())
    }

    /// Fills in an outgoing InstallSnapshot. This state fits in one chunk.
    fn attach_snapshot(&mut self, mut envelope: Envelope) -> Option<Envelope> {
        let Message::InstallSnapshot(request) = &mut envelope.message else {
            return None;
        };
        if request.header.last != self.disk.state.snapshot {
            // Only the newest snapshot is kept. The core starts over with that one.
            self.raft.snapshot_lost(request.header.last);
            return None;
        }
        request.data = self.disk.snapshot.clone();
        request.done = true;
        (request.chunk == 0).then_some(envelope)
    }

    /// Installs the leader's snapshot. With several chunks, acknowledge each one with `Raft::chunk_stored` first.
    fn install_snapshot(&mut self, envelope: Envelope) -> Result<()> {
        if let Message::InstallSnapshot(request) = envelope.message
            && self.raft.install_snapshot(request.header.clone())
        {
            self.counter = Counter::restore(&request.data)?;
            self.applied = request.header.last.index;
            // The core acknowledges the snapshot after the next batch, so it must be durable by then.
            self.disk.save_snapshot(request.header, request.data);
            self.snapshots_received += 1;
        }
        Ok(())
    }
}

/// The running servers and their simulated clock.
#[derive(Default)]
struct Cluster {
    servers: BTreeMap<NodeId, Server>,
    now: Ticks,
}

impl Cluster {
    fn start(&mut self, id: NodeId, disk: Disk) -> Result<()> {
        self.servers.insert(id, Server::start(id, disk, self.now)?);
        Ok(())
    }

    fn crash(&mut self, id: NodeId) -> Result<Disk> {
        Ok(self
            .servers
            .remove(&id)
            .context("the server is not running")?
            .disk)
    }

    fn run_until(&mut self, is_done: impl Fn(&Cluster) -> bool) -> Result<()> {
        for _ in 0..60_000 {
            if is_done(self) {
                return Ok(());
            }
            self.now = self.now.after(1);
            let mut network = Vec::new();
            for server in self.servers.values_mut() {
                server.raft.tick(self.now);
                server.drive(&mut network)?;
            }
            for envelope in network {
                if let Some(server) = self.servers.get_mut(&envelope.to) {
                    server.raft.step(envelope);
                }
            }
        }
        bail!("timed out after a simulated minute")
    }

    fn leader(&mut self) -> Result<&mut Raft> {
        self.run_until(|cluster| cluster.servers.values().any(|server| server.raft.is_leader()))?;
        let mut cores = self.servers.values_mut().map(|server| &mut server.raft);
        cores.find(|raft| raft.is_leader()).context("no leader")
    }

    /// Proposes a command. It takes effect if an entry with the returned ID is committed.
    fn add(&mut self, amount: u64) -> Result<EntryId> {
        let command = Bytes::copy_from_slice(&amount.to_be_bytes());
        self.leader()?
            .propose(command)
            .map_err(|error| anyhow!("proposal rejected: {error:?}"))
    }

    fn await_sum(&mut self, sum: u64) -> Result<()> {
        self.run_until(|cluster| cluster.servers.values().all(|server| server.counter.0 == sum))?;
        println!(
            "  servers {:?} agree on {sum}",
            Vec::from_iter(self.servers.keys().map(|id| id.0))
        );
        Ok(())
    }
}

fn main() -> Result<()> {
    println!("Three servers start and replicate a command.");
    let mut cluster = Cluster::default();
    for id in IDS {
        cluster.start(id, Disk::bootstrap())?;
    }
    cluster.add(100)?;
    cluster.await_sum(100)?;

    println!("The leader crashes. The others continue and compact their logs.");
    let crashed = cluster.leader()?.id();
    let disk = cluster.crash(crashed)?;
    for _ in 0..20 {
        cluster.add(1)?;
    }
    cluster.await_sum(120)?;

    println!("It restarts and catches up from the new leader's snapshot.");
    cluster.start(crashed, disk)?;
    cluster.await_sum(120)?;
    ensure!(
        cluster
            .servers
            .values()
            .any(|server| server.snapshots_received > 0)
    );

    println!("One more command goes into the log after the snapshot.");
    cluster.add(3)?;
    cluster.await_sum(123)?;

    println!("All servers crash, and recover from their snapshots and logs.");
    for id in IDS {
        let disk = cluster.crash(id)?;
        cluster.start(id, disk)?;
    }
    ensure!(cluster.servers.values().all(|server| server.counter.0 == 120));
    cluster.await_sum(123)
}

#[test]
fn the_counter_survives_crashes_and_compaction() -> Result<()> {
    main()
}
