//! Storage on a full disk: the log has priority, running out is not fatal, and one snapshot frees what it covers.

use std::path::Path;

use super::crash::{entry, in_term, options};
use super::snapshots::{header, id, take};
use crate::base::rng::Rng;
use crate::storage::fs::SimFs;
use crate::storage::*;

const MIB: u64 = 1 << 20;

fn open(fs: &SimFs) -> (Storage<SimFs>, Recovered<SimFs>) {
    let options = Options {
        segment_size_bytes: MIB,
        ..options()
    };
    let (mut storage, recovered) = Storage::open(fs.clone(), &options, 1).unwrap();
    storage.set_reserve(8 * MIB);
    storage.ensure_ballast().unwrap();
    (storage, recovered)
}

#[test]
fn a_batch_without_space_can_be_retried_and_leaves_headroom_for_an_election() {
    let fs = SimFs::new();
    let (mut storage, _) = open(&fs);
    storage.persist(&in_term(1, vec![entry(1, 1, 2 << 20)])).unwrap();
    fs.set_free_space_bytes(Some(0));
    let large = in_term(40, vec![entry(2, 40, 100_000)]);
    for term in 2..22 {
        assert!(storage.persist(&large).unwrap_err().is_retryable());
        storage.persist(&in_term(term, Vec::new())).unwrap();
    }
    fs.crash(1);
    let (mut storage, _) = open(&fs);
    assert!(storage.persist(&large).unwrap_err().is_retryable());
    fs.set_free_space_bytes(Some(200_000));
    storage.persist(&large).unwrap();
    fs.crash(2);
    assert_eq!(open(&fs).1.entries.len(), 2);
}

#[test]
fn spares_and_snapshots_leave_space_for_the_log() {
    let fs = SimFs::new();
    let (mut storage, _) = open(&fs);
    fs.set_free_space_bytes(Some(4 * MIB));
    assert!(storage.take_preparer().unwrap().prepare().unwrap_err().is_full());
    let mut rng = Rng::new(1);
    let chunk: Vec<u8> = (0..100_000).map(|_| rng.next_u64() as u8).collect();
    let mut writer = storage.snapshots().begin(&header(id(1, 1))).unwrap();
    assert!(
        (0..50)
            .find_map(|_| writer.write_chunk(&chunk).err())
            .unwrap()
            .is_full()
    );
    assert!((2 * MIB..3 * MIB).contains(&storage.free_space_bytes().unwrap()));
}

#[test]
fn a_spare_leaves_half_a_segment_above_the_reserve() {
    let fs = SimFs::new();
    let (mut storage, _) = open(&fs);
    let preparer = storage.take_preparer().unwrap();
    fs.set_free_space_bytes(Some(9 * MIB + MIB / 4));
    assert!(preparer.prepare().unwrap_err().is_full());
    fs.set_free_space_bytes(Some(10 * MIB));
    assert!(preparer.prepare().unwrap());
}

#[test]
fn one_small_snapshot_frees_a_completely_full_disk() {
    let fs = SimFs::new();
    let (mut storage, _) = open(&fs);
    for index in 1..=2 {
        take(&mut storage, id(index, 1));
        storage
            .persist(&in_term(1, vec![entry(index, 1, 2 << 20)]))
            .unwrap();
    }
    fs.set_free_space_bytes(Some(0));
    storage.persist(&in_term(1, vec![entry(3, 1, 9)])).unwrap();
    take(&mut storage, id(3, 1));
    assert!(storage.retire_covered_segment().unwrap());
    storage.release_redundant().unwrap().remove().unwrap();
    assert!(storage.free_space_bytes().unwrap() > 4 * MIB);
    assert_eq!(fs.list(Path::new("data/snapshots")).unwrap().len(), 1);
    fs.crash(1);
    assert_eq!(open(&fs).1.snapshot.unwrap().header().last, id(3, 1));
}

#[test]
fn a_rebuild_starts_on_a_completely_full_disk() {
    let fs = SimFs::new();
    open(&fs).0.mark_recovering().unwrap();
    fs.set_free_space_bytes(Some(0));
    assert!(open(&fs).1.recovering);
}
