//! Writes and reads snapshots, and streams them in chunks. The snapshot threads and the simulator run this slow work on
//! their own [`Fs`].
//!
//! An incoming state is built while its chunks are stored, so the old and the new state are both in memory. If they do
//! not fit, only the file is written, and it is loaded later. The file gets its final name only when the state is
//! complete and its hash matches: startup never finds an unreadable one.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::{Restore, RestoreError, Store, View};
use crate::node::context::Received;
use crate::raft::{
    EntryId, Envelope, Index, InstallSnapshot, InstallSnapshotResponse, Message, NodeId, SnapshotHeader, Term,
};
use crate::storage::fs::{Fs, RealFs};
use crate::storage::{Committed, DiskError, OpenError, SnapshotReader, SnapshotWriter, Snapshots};

/// Why a snapshot could not be written or loaded.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// It could not be written.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// It could not be read.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// Its chunks are intact, but do not decode to a state.
    #[error("{0}; it was written by a newer version, or this is a bug")]
    State(#[from] RestoreError),
    /// The index of its state does not match its header.
    #[error("the snapshot header ends at entry {last}, but its state is at index {applied}")]
    OtherIndex {
        /// The last entry according to the header.
        last: EntryId,
        /// The applied index of the state.
        applied: Index,
    },
    /// The node is shutting down.
    #[error("the node is shutting down")]
    Stopped,
}

/// Durably writes a snapshot of a state. If `keep_going` returns `false`, it stops and leaves no file.
///
/// # Errors
/// [`SnapshotError::Disk`], [`SnapshotError::Stopped`].
pub fn write_snapshot<F: Fs>(
    snapshots: &Snapshots<F>,
    header: &SnapshotHeader,
    view: &View,
    keep_going: impl Fn() -> bool,
) -> Result<Committed, SnapshotError> {
    let mut writer = snapshots.begin(header)?;
    for chunk in view.chunks() {
        if !keep_going() {
            return Err(SnapshotError::Stopped);
        }
        writer.write_chunk(&chunk)?;
    }
    Ok(writer.commit()?)
}

/// Loads the state from a snapshot.
///
/// # Errors
/// Any [`SnapshotError`] except `Stopped`.
pub(crate) fn read_snapshot<F: Fs>(mut reader: SnapshotReader<F>) -> Result<Store, SnapshotError> {
    let mut restore = Restore::new();
    while let Some(chunk) = reader.next_chunk()? {
        restore.push(chunk)?;
    }
    finish(restore, reader.header().last)
}

fn finish(restore: Restore, last: EntryId) -> Result<Store, SnapshotError> {
    let store = restore.finish()?;
    let applied = Index(store.applied());
    if applied != last.index {
        return Err(SnapshotError::OtherIndex { last, applied });
    }
    Ok(store)
}

/// The snapshots being sent. Each follower has one buffered chunk and one open file, which stays readable after a newer
/// snapshot has made it obsolete.
#[derive(Debug)]
pub struct Outgoing<F: Fs = RealFs> {
    snapshots: Snapshots<F>,
    open: BTreeMap<NodeId, Cursor<F>>,
}

/// The result of reading the chunk for an InstallSnapshot.
#[derive(Debug)]
pub enum Filled {
    /// It is to be sent.
    Chunk(Envelope),
    /// The snapshot has no such chunk: there is nothing to be sent.
    PastTheEnd,
    /// The snapshot is missing or corrupt.
    Lost(EntryId, OpenError),
}

/// A position in a snapshot file. It reads one chunk ahead to recognize the last one.
#[derive(Debug)]
struct Cursor<F: Fs> {
    reader: SnapshotReader<F>,
    ahead: Option<Bytes>,
}

impl<F: Fs> Outgoing<F> {
    /// Nothing is being sent.
    pub fn new(snapshots: Snapshots<F>) -> Outgoing<F> {
        Outgoing {
            snapshots,
            open: BTreeMap::new(),
        }
    }

    /// Fills the chunk into an InstallSnapshot of the core.
    pub fn fill(&mut self, mut envelope: Envelope) -> Filled {
        let Message::InstallSnapshot(install) = &mut envelope.message else {
            return Filled::PastTheEnd;
        };
        match self.read(envelope.to, install.header.last, install.chunk) {
            Ok(Some((data, done))) => {
                (install.data, install.done) = (data, done);
                Filled::Chunk(envelope)
            }
            Ok(None) => Filled::PastTheEnd,
            Err(error) => Filled::Lost(install.header.last, error),
        }
    }

    /// Returns a chunk, if it exists, and whether it is the last one. An error closes the file.
    fn read(&mut self, to: NodeId, last: EntryId, chunk: u64) -> Result<Option<(Bytes, bool)>, OpenError> {
        let same = |cursor: &Cursor<F>| cursor.reader.header().last == last;
        let mut cursor = match self.open.remove(&to).filter(same) {
            Some(cursor) => cursor,
            None => Cursor {
                reader: self.snapshots.open(last)?,
                ahead: None,
            },
        };
        let read = cursor.read(chunk)?;
        self.open.insert(to, cursor);
        Ok(read)
    }

    /// Closes all files. They are reopened on demand if they still exist.
    pub fn close(&mut self) {
        self.open.clear();
    }
}

impl<F: Fs> Cursor<F> {
    fn read(&mut self, chunk: u64) -> Result<Option<(Bytes, bool)>, OpenError> {
        if chunk < self.next_chunk() {
            self.ahead = None;
            self.reader.rewind()?;
        }
        while self.next_chunk() < chunk {
            if self.ahead.take().is_none() && !self.reader.skip_chunk()? {
                return Ok(None);
            }
        }
        let ahead = self.ahead.take();
        let Some(data) = ahead.map_or_else(|| self.reader.next_chunk(), |data| Ok(Some(data)))? else {
            return Ok(None);
        };
        self.ahead = self.reader.next_chunk()?;
        let done = self.ahead.is_none();
        Ok(Some((data, done)))
    }

    fn next_chunk(&self) -> u64 {
        self.reader.chunks() - u64::from(self.ahead.is_some())
    }
}

/// The snapshot that a leader sends: its file, and the state that is built along with it.
#[derive(Debug)]
pub struct Incoming<F: Fs = RealFs> {
    snapshots: Snapshots<F>,
    transfer: Option<Transfer<F>>,
    unloaded: Option<Unloaded<F>>,
}

/// A leader's snapshot that is complete on the disk, but whose state was not built. Dropping it removes the file.
#[derive(Debug)]
pub(in crate::node) struct Unloaded<F: Fs = RealFs> {
    writer: SnapshotWriter<F>,
    reader: SnapshotReader<F>,
}

impl<F: Fs> Unloaded<F> {
    pub(in crate::node) fn last(&self) -> EntryId {
        self.writer.last()
    }

    pub(in crate::node) fn load(self) -> Result<Received, SnapshotError> {
        let header = self.reader.header().clone();
        let store = read_snapshot(self.reader)?;
        let committed = self.writer.commit()?;
        Ok(Received {
            header,
            committed,
            store,
        })
    }
}

/// The result of storing a chunk.
#[derive(Debug, Default)]
pub struct Stored {
    /// It was the first one of a snapshot.
    pub began: bool,
    /// The response for the leader.
    pub response: Option<InstallSnapshotResponse>,
    /// The complete snapshot, after its last chunk.
    pub received: Option<Received>,
}

#[derive(Debug)]
struct Transfer<F: Fs> {
    /// The term of the leader that sends it.
    term: Term,
    header: SnapshotHeader,
    next_chunk: u64,
    /// `None` once it is complete.
    parts: Option<Parts<F>>,
}

#[derive(Debug)]
struct Parts<F: Fs> {
    writer: SnapshotWriter<F>,
    /// `None` if there is no memory for a second state.
    restore: Option<Restore>,
}

impl<F: Fs> Incoming<F> {
    /// Nothing is being received.
    pub fn new(snapshots: Snapshots<F>) -> Incoming<F> {
        Incoming {
            snapshots,
            transfer: None,
            unloaded: None,
        }
    }

    /// Stores a chunk from the leader of `term` if it is the next one. The response names the chunk to send next.
    ///
    /// # Errors
    /// If it cannot be stored or decoded. The transfer is discarded without a response, and restarts on a resend.
    pub fn store(&mut self, term: Term, install: InstallSnapshot) -> Result<Stored, SnapshotError> {
        let InstallSnapshot {
            session,
            header,
            chunk,
            data,
            done,
        } = install;
        let last = header.last;
        let response = |next_chunk, complete| InstallSnapshotResponse {
            session,
            last,
            next_chunk,
            complete,
            installed: false,
            recovering: false,
        };
        let mut began = false;
        match &mut self.transfer {
            // From an earlier leader or an earlier snapshot.
            Some(transfer) if transfer.is_before(term, last) => return Ok(Stored::default()),
            // Another leader's snapshot of the same entry has the same chunks.
            Some(transfer) if transfer.header == header => transfer.term = term,
            _ if chunk > 0 => {
                let response = Some(response(0, false));
                return Ok(Stored {
                    response,
                    ..Stored::default()
                });
            }
            _ => {
                self.begin(term, header)?;
                began = true;
            }
        }
        let received = match &self.transfer {
            Some(transfer) if transfer.parts.is_some() && transfer.is_next(chunk) => {
                self.take(&data, done)?
            }
            _ => None,
        };
        let transfer = self.transfer.as_ref();
        Ok(Stored {
            began,
            response: transfer.map(|transfer| response(transfer.next_chunk, transfer.parts.is_none())),
            received,
        })
    }

    /// Discards a partial snapshot. If the leader continues, it is told to restart.
    pub fn forget(&mut self) {
        self.transfer = None;
    }

    /// Frees the part of the state that is built. The transfer continues, and ends in [`Incoming::take_unloaded`].
    pub(in crate::node) fn stop_building(&mut self) {
        if let Some(parts) = self
            .transfer
            .as_mut()
            .and_then(|transfer| transfer.parts.as_mut())
        {
            parts.restore = None;
        }
    }

    pub(in crate::node) fn take_unloaded(&mut self) -> Option<Unloaded<F>> {
        self.unloaded.take()
    }

    /// Whether a transfer is partly complete.
    #[cfg(test)]
    pub fn is_receiving(&self) -> bool {
        self.transfer
            .as_ref()
            .is_some_and(|transfer| transfer.parts.is_some())
    }

    fn begin(&mut self, term: Term, header: SnapshotHeader) -> Result<(), SnapshotError> {
        // Free the previous transfer's disk space and memory first.
        self.transfer = None;
        let parts = Some(Parts {
            writer: self.snapshots.begin(&header)?,
            restore: Some(Restore::new()),
        });
        self.transfer = Some(Transfer {
            term,
            header,
            next_chunk: 0,
            parts,
        });
        Ok(())
    }

    /// Stores the next chunk. An error discards the transfer.
    fn take(&mut self, data: &Bytes, done: bool) -> Result<Option<Received>, SnapshotError> {
        let Some(mut transfer) = self.transfer.take() else {
            return Ok(None);
        };
        let Some(mut parts) = transfer.parts.take() else {
            return Ok(None);
        };
        if let Some(restore) = &mut parts.restore {
            restore.push(data.clone())?;
        }
        parts.writer.write_chunk(data)?;
        transfer.next_chunk += 1;
        if !done {
            transfer.parts = Some(parts);
            self.transfer = Some(transfer);
            return Ok(None);
        }
        let Some(restore) = parts.restore else {
            parts.writer.complete()?;
            let (reader, writer) = (parts.writer.read_back()?, parts.writer);
            (self.transfer, self.unloaded) = (Some(transfer), Some(Unloaded { writer, reader }));
            return Ok(None);
        };
        let header = transfer.header.clone();
        let store = finish(restore, header.last)?;
        let committed = parts.writer.commit()?;
        self.transfer = Some(transfer);
        Ok(Some(Received {
            header,
            committed,
            store,
        }))
    }
}

impl<F: Fs> Transfer<F> {
    fn is_next(&self, chunk: u64) -> bool {
        chunk == self.next_chunk
    }

    /// Whether a chunk of this term and snapshot predates this transfer. A leader's snapshots only advance.
    fn is_before(&self, term: Term, last: EntryId) -> bool {
        term < self.term || (term == self.term && last.index < self.header.last.index)
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::kv::Command;
    use crate::storage::fs::SimFs;
    use crate::storage::{Options, Storage};

    fn disk(fs: &SimFs) -> Storage<SimFs> {
        let options = Options {
            dir: PathBuf::from("data"),
            node_id: NodeId(1),
            segment_size_bytes: 8 << 10,
            fsync: true,
        };
        Storage::open(fs.clone(), &options, 7).unwrap().0
    }

    fn store(keys: u64) -> Store {
        let mut store = Store::new();
        for index in 1..=keys {
            let pairs = vec![(
                Bytes::from(format!("key {index}")),
                vec![index as u8; 50_000].into(),
            )];
            store.apply(index, 1, &Command::MultiSet { pairs });
        }
        store
    }

    fn header(index: u64) -> SnapshotHeader {
        SnapshotHeader {
            last: EntryId {
                term: Term(2),
                index: Index(index),
            },
            ..SnapshotHeader::default()
        }
    }

    fn request(index: u64, chunk: u64) -> InstallSnapshot {
        InstallSnapshot {
            session: 5,
            header: header(index),
            chunk,
            data: Bytes::new(),
            done: false,
        }
    }

    fn envelope(to: u64, install: InstallSnapshot) -> Envelope {
        Envelope {
            from: NodeId(1),
            to: NodeId(to),
            term: Term(3),
            request_id: 0,
            message: Message::InstallSnapshot(install),
        }
    }

    /// A leader's disk with a snapshot of a given number of keys, and the sender of its chunks.
    struct Leader {
        fs: SimFs,
        outgoing: Outgoing<SimFs>,
        _storage: Storage<SimFs>,
    }

    impl Leader {
        fn with(keys: u64) -> Leader {
            let fs = SimFs::new();
            let storage = disk(&fs);
            let _ =
                write_snapshot(&storage.snapshots(), &header(keys), &store(keys).view(), || true).unwrap();
            Leader {
                fs,
                outgoing: Outgoing::new(storage.snapshots()),
                _storage: storage,
            }
        }

        fn chunk(&mut self, to: u64, index: u64, chunk: u64) -> Option<InstallSnapshot> {
            match self.outgoing.fill(envelope(to, request(index, chunk))) {
                Filled::Chunk(Envelope {
                    message: Message::InstallSnapshot(install),
                    ..
                }) => Some(install),
                Filled::PastTheEnd => None,
                other => panic!("{other:?}"),
            }
        }

        fn all(&mut self, index: u64) -> Vec<InstallSnapshot> {
            (0..).map_while(|chunk| self.chunk(2, index, chunk)).collect()
        }
    }

    fn wanted(stored: &Stored) -> Option<(u64, bool)> {
        let response = stored.response?;
        assert!(!response.installed && response.session == 5);
        Some((response.next_chunk, response.complete))
    }

    #[test]
    fn chunks_can_be_read_in_any_order() {
        let mut leader = Leader::with(10);
        let all = leader.all(10);
        let count = all.len() as u64;
        assert!(count >= 5);
        let done: Vec<bool> = all.iter().map(|install| install.done).collect();
        assert_eq!(done.iter().filter(|done| **done).count(), 1);
        assert_eq!(done.last(), Some(&true));
        for (to, chunk) in [
            (2, 3),
            (3, 0),
            (2, 4),
            (2, 2),
            (3, 1),
            (3, count - 1),
            (2, 2),
            (2, 2),
        ] {
            assert_eq!(
                leader.chunk(to, 10, chunk).as_ref(),
                all.get(chunk as usize),
                "{chunk} for {to}"
            );
        }
        assert_eq!(leader.chunk(3, 10, count + 5), None, "past the end");
        leader.outgoing.close();
        assert_eq!(leader.chunk(3, 10, 1), all.get(1).cloned());
    }

    #[test]
    fn a_missing_or_corrupt_snapshot_is_reported_as_lost() {
        let mut leader = Leader::with(10);
        let lost = |leader: &mut Leader, index| {
            let filled = leader.outgoing.fill(envelope(2, request(index, 1)));
            matches!(filled, Filled::Lost(last, _) if last == header(index).last)
        };
        assert!(lost(&mut leader, 11));
        let path = PathBuf::from("data/snapshots/00000000000000000010-00000000000000000002.snapshot");
        assert!(leader.fs.flip(&path, 1000, 4));
        assert!(lost(&mut leader, 10));
    }

    #[test]
    fn a_snapshot_is_reassembled_despite_unexpected_chunks() {
        let all = Leader::with(10).all(10);
        let fs = SimFs::new();
        let storage = disk(&fs);
        let mut incoming = Incoming::new(storage.snapshots());
        let last = all.len() as u64 - 1;
        assert_eq!(
            wanted(&incoming.store(Term(3), all[2].clone()).unwrap()),
            Some((0, false))
        );
        for (n, install) in all.iter().enumerate() {
            let n = n as u64;
            let mut ahead = install.clone();
            ahead.chunk += 1;
            let wants = if n == 0 { (0, false) } else { (n, false) };
            assert_eq!(wanted(&incoming.store(Term(3), ahead).unwrap()), Some(wants));
            // Chunks from an earlier leader or of an earlier snapshot get no response.
            if n > 0 {
                assert_eq!(wanted(&incoming.store(Term(2), install.clone()).unwrap()), None);
                assert_eq!(wanted(&incoming.store(Term(3), request(9, 0)).unwrap()), None);
            }
            let stored = incoming.store(Term(3), install.clone()).unwrap();
            assert_eq!(wanted(&stored), Some((n + 1, n == last)));
            assert_eq!(stored.received.is_some(), n == last);
            assert_eq!(incoming.is_receiving(), n < last);
            if let Some(received) = stored.received {
                assert_eq!(received.header, header(10));
                assert_eq!(received.store.hash(), store(10).hash());
                let reader = storage.snapshots().open(received.committed.last).unwrap();
                assert_eq!(read_snapshot(reader).unwrap().hash(), store(10).hash());
            }
            let again = incoming.store(Term(3), install.clone()).unwrap();
            assert_eq!(wanted(&again), Some((n + 1, n == last)));
            assert!(again.received.is_none(), "handed out once");
        }
    }

    #[test]
    fn the_next_leader_resumes_the_same_snapshot_and_replaces_a_different_one() {
        let (all, newer) = (Leader::with(10).all(10), Leader::with(12).all(12));
        let fs = SimFs::new();
        let storage = disk(&fs);
        let mut incoming = Incoming::new(storage.snapshots());
        for install in &all[..3] {
            incoming.store(Term(3), install.clone()).unwrap();
        }
        assert_eq!(
            wanted(&incoming.store(Term(4), all[3].clone()).unwrap()),
            Some((4, false))
        );
        assert_eq!(
            wanted(&incoming.store(Term(5), newer[1].clone()).unwrap()),
            Some((0, false))
        );
        assert_eq!(
            wanted(&incoming.store(Term(5), newer[0].clone()).unwrap()),
            Some((1, false))
        );
        // A new leader whose newest snapshot is older.
        for (n, install) in all.iter().enumerate() {
            let stored = incoming.store(Term(6), install.clone()).unwrap();
            assert_eq!(wanted(&stored).map(|(next, _)| next), Some(n as u64 + 1));
        }
        incoming.forget();
        assert_eq!(
            wanted(&incoming.store(Term(6), all[1].clone()).unwrap()),
            Some((0, false))
        );
    }

    #[test]
    fn an_invalid_snapshot_is_never_committed_to_disk() {
        let all = Leader::with(10).all(10);
        let fs = SimFs::new();
        let storage = disk(&fs);
        let mut incoming = Incoming::new(storage.snapshots());
        for broken in 0..all.len() {
            for install in &all[..broken] {
                incoming.store(Term(3), install.clone()).unwrap();
            }
            let mut install = all[broken].clone();
            let mut data = install.data.to_vec();
            *data.last_mut().unwrap() ^= 1;
            install.data = data.into();
            let is_seen = incoming.store(Term(3), install.clone()).is_err()
                || (broken + 1..all.len()).any(|n| incoming.store(Term(3), all[n].clone()).is_err());
            assert!(is_seen, "chunk {broken}");
            assert_eq!(
                wanted(&incoming.store(Term(3), all[1].clone()).unwrap()),
                Some((0, false))
            );
            assert!(storage.snapshots().open(header(10).last).is_err());
        }
        let mut early = all[0].clone();
        early.done = true;
        assert!(incoming.store(Term(3), early).is_err(), "not all keys have come");
        let other = all.iter().cloned().map(|mut install| {
            install.header = header(11);
            install
        });
        let results: Vec<_> = other.map(|install| incoming.store(Term(3), install)).collect();
        assert!(matches!(
            results.last(),
            Some(Err(SnapshotError::OtherIndex { .. }))
        ));
        assert!(storage.snapshots().open(header(11).last).is_err());
    }

    #[test]
    fn a_full_disk_aborts_a_transfer_and_it_restarts() {
        let all = Leader::with(10).all(10);
        let fs = SimFs::new();
        let storage = disk(&fs);
        let mut incoming = Incoming::new(storage.snapshots());
        fs.set_free_space_bytes(Some(10));
        let results: Vec<_> = all
            .iter()
            .map(|install| incoming.store(Term(3), install.clone()))
            .collect();
        assert!(results.iter().any(Result::is_err));
        assert!(results.iter().flatten().all(|stored| stored.received.is_none()));
        fs.set_free_space_bytes(None);
        let mut stored = all
            .iter()
            .map(|install| incoming.store(Term(3), install.clone()).unwrap());
        assert!(stored.any(|stored| stored.received.is_some()));
    }

    #[test]
    fn a_cancelled_write_stops_and_leaves_no_file() {
        let fs = SimFs::new();
        let storage = disk(&fs);
        let written = write_snapshot(&storage.snapshots(), &header(10), &store(10).view(), || false);
        assert!(matches!(written, Err(SnapshotError::Stopped)));
        assert!(storage.snapshots().open(header(10).last).is_err());
    }

    /// A chunk and its header stay well below the frame size limit, whatever the members' addresses are.
    #[test]
    fn the_largest_chunk_fits_into_a_frame() {
        const ROOM_FOR_THE_HEADER: usize = 64 * 1024;
        const { assert!(crate::kv::CHUNK_MAX_BYTES + ROOM_FOR_THE_HEADER <= crate::transport::FRAME_TARGET_BYTES) }
    }
}
