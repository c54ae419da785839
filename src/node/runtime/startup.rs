//! Loads the data directory, starts the transport and the threads, and hands them to the driver.

use std::path::Path;
use std::sync::Arc;

use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use super::clock::Clock;
use super::driver::Driver;
use super::handle::{Queue, reply_loading};
use super::io::Io;
use super::joining::JoinIo;
use super::persist::{Disk, Job, SmallFiles};
use super::replay::Replayed;
use super::snapshot_workers::SnapshotThreads;
use super::worker::Worker;
use super::{NodeError, Options, peer_password};
use crate::kv::{History, Store};
use crate::node::context::Founding;
use crate::node::engine::{Engine, Start};
use crate::node::feeds::Archive;
use crate::node::membership::Joining;
use crate::node::snapshot::read_snapshot;
use crate::raft::{self, Membership, NodeId};
use crate::storage::fs::{Fs, RealFs};
use crate::storage::{self, JoinRecord, Storage};
use crate::transport::{Members, Transport};

/// Runs a node until `stop` or a fatal error. Requests get LOADING while the data directory is read.
///
/// # Errors
/// The reason why the node had to stop.
pub(crate) async fn run(
    mut options: Options,
    listener: TcpListener,
    mut queue: Queue,
    stop: CancellationToken,
    counters: impl FnOnce(Arc<Transport>),
) -> Result<(), NodeError> {
    let mut archive = Archive::new(RealFs, &options.storage, options.machine.min_free_space_bytes);
    archive.is_off = options.machine.skips_feed_history;
    let (dir, auto_join) = (options.storage.dir.clone(), options.machine.auto_join);
    let state = options.machine.snapshot_state.take();
    let (loaded, history, replayed, joining) = tokio::select! {
        loaded = load(options.storage, options.membership, auto_join, archive.clone(), state, &mut queue) => loaded?,
        () = stop.cancelled() => return Ok(()),
    };
    let level = peer_password::logged_level(&loaded);
    let memory = queue.process.memory_limit.get().copied();
    let (mut storage, identity) = (loaded.storage, loaded.identity);
    (options.machine.cluster_id, options.machine.incarnation) = (identity.cluster_id, identity.incarnation);
    storage.set_reserve(options.machine.min_free_space_bytes);
    storage.set_history(options.machine.history.unwrap_or(storage::HISTORY_DEFAULT));
    options.raft.seed = random_u64()?;
    options.transport.cluster_id = identity.cluster_id;
    options.transport.incarnation = identity.incarnation;
    let clock = Clock::start();
    let mut raft = replayed.resume(options.raft, loaded.recovered, clock.now().ticks);
    raft.campaign_if_alone();
    storage.set_alone(raft.membership().has_only(identity.node_id));
    let restored = Founding::new(identity.cluster_id, &loaded.store).restored(&raft);
    let members = Members::of(&raft, raft.membership().clone()).with_restored(restored);
    let listener = Some(listener).filter(|_| !options.machine.rejects_peers);
    let password = peer_password::choose(&options.machine, level, &identity, raft.membership(), &dir);
    let stored_secret = password.stored.clone();
    let (transport, events) =
        Transport::start_on(options.transport, listener, password, members, random_u64()?);
    let transport = Arc::new(transport);
    let joins =
        auto_join.then(|| JoinIo::start(&transport, dir.clone(), options.machine.join_secret.clone()));
    queue.shared.health_check.directory.map().awaits_split = options.machine.awaits_split;
    queue.process.transport.get_or_init(|| Arc::downgrade(&transport));
    counters(Arc::clone(&transport));
    let (snapshots, snapshot_events) =
        SnapshotThreads::start(storage.snapshots(), archive).map_err(no_thread)?;
    let (disk, done) = Disk::start(storage, snapshots.remover()).map_err(no_thread)?;
    disk.submit(Job::Watch(SmallFiles::read(&dir)));
    disk.submit(Job::MeasureFreeSpace);
    let start = Start {
        options: options.machine,
        raft,
        store: loaded.store,
        history,
        snapshot: replayed.snapshot,
        joining,
    };
    let engine = Engine::new(start, Arc::clone(&queue.shared), clock.now());
    let io = start_io(clock, transport, disk, snapshots, joins, &queue).map_err(no_thread)?;
    let driver = Driver::new(engine, io, queue, events, done, snapshot_events, options.pulse);
    let driver = driver.with_memory_limit(memory).with_secret(stored_secret);
    driver.run(stop).await
}

fn start_io(
    clock: Clock,
    transport: Arc<Transport>,
    disk: Disk,
    snapshots: SnapshotThreads,
    joins: Option<JoinIo>,
    queue: &Queue,
) -> std::io::Result<Io> {
    queue.process.sync_switch.connect(&disk);
    Ok(Io {
        clock,
        transport,
        disk,
        scripts: Worker::start("scripts")?,
        read_only_scripts: Worker::start("scripts-ro")?,
        entries: Worker::start("entries")?,
        snapshots,
        deletions: queue.shared.deletions.clone(),
        census: queue.process.census.clone(),
        joins,
    })
}

fn no_thread(error: std::io::Error) -> NodeError {
    let what = "start a thread";
    NodeError::System { what, error }
}

/// The state loaded from a data directory.
#[derive(Debug)]
pub struct Loaded<F: Fs = RealFs> {
    /// The data directory.
    pub storage: Storage<F>,
    /// The node and cluster that it belongs to.
    pub identity: storage::Identity,
    /// The initial state of the Raft core.
    pub recovered: raft::Recovered,
    /// The state that the snapshot holds.
    pub store: Store,
}

/// A leader knows its own incarnation, so binding it needs no separate log entry.
fn bind_own(first: &mut Membership, own: NodeId, incarnation: u64) {
    if first.addresses.contains_key(&own) {
        first.incarnations.insert(own, incarnation);
    }
}

/// Opens the data directory on another thread, because a long log or a large snapshot takes time to read.
async fn load(
    storage: storage::Options,
    membership: Membership,
    auto_join: bool,
    archive: Archive,
    state: Option<Box<Store>>,
    queue: &mut Queue,
) -> Result<(Loaded, History, Replayed, Option<Joining>), NodeError> {
    let incarnation = random_u64()?;
    let memory_limit = queue.process.memory_limit.get().copied();
    let shared = Arc::clone(&queue.shared);
    let open = move || {
        storage::mend_copy(&storage.dir)?;
        let mut loaded = open_with(RealFs, &storage, incarnation, membership.clone(), true, state)?;
        let joining = auto_join.then(|| resume_joining(&storage.dir, membership, &mut loaded));
        let joining = joining.transpose().map_err(storage::OpenError::from)?;
        let mut history = archive.load(&loaded.store);
        if let Some(memory) = memory_limit {
            history.set_budget(memory.limit.history_max_bytes());
            shared
                .links
                .journal()
                .limit_memory(memory.limit.history_max_bytes() / 2, None);
        }
        let replayed = Replayed::apply(&loaded.storage, &mut loaded.store, &mut history, &shared)?;
        shared.deletions.open(&storage.dir);
        let contradicted = storage::contradicted_dirs(&storage.dir).map_err(storage::OpenError::from)?;
        shared.health_check.set_contradicted(contradicted);
        Ok((loaded, history, replayed, joining))
    };
    queue.while_loading(open).await?
}

impl Queue {
    /// Runs `work` on another thread, and replies `LOADING` meanwhile.
    pub(crate) async fn while_loading<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NodeError> {
        let mut working = tokio::task::spawn_blocking(work);
        loop {
            tokio::select! {
                done = &mut working => {
                    return done.map_err(|error| NodeError::System {
                        what: "read the data directory",
                        error: std::io::Error::other(error),
                    });
                }
                Some(submission) = self.recv_tasks() => reply_loading(submission),
            }
        }
    }
}

/// Records that the directory is new before it receives any entry, which would make it look like a member's.
fn resume_joining(
    dir: &Path,
    initial: Membership,
    loaded: &mut Loaded,
) -> Result<Joining, storage::DiskError> {
    let stored = JoinRecord::read(&RealFs, dir)?;
    let knows_cluster = loaded.identity.cluster_id.is_some();
    let joining = Joining::resume(initial, stored.clone(), knows_cluster, &mut loaded.recovered);
    let record = joining.record();
    if !record.is_member && stored.as_ref() != Some(record) {
        record.write(&RealFs, dir)?;
    }
    Ok(joining)
}

/// Like [`open`]. With `skips_applied`, the applied part of the log is left on the disk for [`Replayed::apply`].
/// `state` is `snapshot_state` of the options.
pub(super) fn open_with<F: Fs>(
    fs: F,
    options: &storage::Options,
    incarnation: u64,
    mut membership: Membership,
    skips_applied: bool,
    state: Option<Box<Store>>,
) -> Result<Loaded<F>, NodeError> {
    let own = options.node_id;
    // Without a majority of other nodes a resync is impossible, and the corrupt data is the only copy.
    let has_others = |known: Option<&Membership>| known.unwrap_or(&membership).has_quorum_without(own);
    let (mut storage, found) = match skips_applied {
        true => Storage::open_without_applied(fs, options, incarnation, has_others)?,
        false => Storage::open_or_set_aside(fs, options, incarnation, has_others)?,
    };
    log_recovery(&found);
    bind_own(&mut membership, own, found.identity.incarnation);
    let mut recovered = raft::Recovered {
        hard_state: found.hard_state,
        membership,
        entries: found.entries,
        recovering: found.recovering,
        incarnation: found.identity.incarnation,
        ..raft::Recovered::default()
    };
    let mut store = Store::new();
    if let Some(snapshot) = found.snapshot {
        let header = snapshot.header().clone();
        recovered.snapshot = header.last;
        if !header.is_seed() {
            recovered.membership = header.membership;
            recovered.membership_index = header.membership_index;
        }
        store = match state.filter(|state| state.applied() == header.last.index.0) {
            Some(state) => *state,
            None => read_snapshot(snapshot)?,
        };
        tracing::info!(last = %header.last, keys = store.len(), "snapshot loaded");
    }
    if let Some(cluster_id) = store.cluster_id() {
        // The snapshot may have it first: after a crash, or in a directory that release 0.1.0 restored.
        let known = storage.set_cluster_id(cluster_id);
        known.map_err(|error| NodeError::Disk(error.to_string()))?;
    }
    Ok(Loaded {
        identity: storage.identity().clone(),
        storage,
        recovered,
        store,
    })
}

fn log_recovery<F: Fs>(found: &storage::Recovered<F>) {
    if let Some(damage) = &found.set_aside {
        tracing::error!(
            %damage,
            "the data directory is corrupt: moving the log and snapshots to its `damaged` subdirectory and \
             resyncing from the other nodes; this node does not vote until that completes; check the disk",
        );
    } else if found.recovering {
        tracing::warn!("this node is resyncing from the other nodes and does not vote until that completes");
    }
    if let Some(torn) = &found.torn {
        tracing::warn!(
            file = %torn.path.display(), offset = torn.offset, bytes = torn.found_bytes,
            "a crash interrupted the last write to the log; it was never acknowledged and is dropped",
        );
    }
    for damage in &found.damaged_snapshots {
        tracing::warn!(
            file = %damage.path.display(), offset = damage.offset, found = damage.found,
            "a snapshot is corrupt; recovered from an older snapshot and the log; check the disk",
        );
    }
}

fn random_u64() -> Result<u64, NodeError> {
    getrandom::u64().map_err(|error| NodeError::System {
        what: "get random bytes",
        error: error.into(),
    })
}
