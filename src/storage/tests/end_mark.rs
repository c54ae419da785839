//! A log that ends before its end mark is corrupt, and no legitimate history makes it look so.

use std::path::Path;

use super::crash::{SEGMENT_BYTES, entry, in_term, log_path, open, options};
use super::snapshots::{Model, log_of_30, run, segments};
use crate::base::rng::Rng;
use crate::raft::Term;
use crate::storage::fs::{File, SimFs};
use crate::storage::wal::end_mark;
use crate::storage::*;

const VOTE: HardState = HardState {
    term: Term(9),
    vote: Some(NodeId(2)),
};

fn mark_path() -> PathBuf {
    Path::new("data/log").join(end_mark::NAME)
}

/// Six segments. The last one has a batch in sectors 1 to 10 and a vote in sector 11.
fn marked_log() -> SimFs {
    let fs = SimFs::new();
    let mut storage = log_of_30(&fs);
    storage
        .persist(&Batch {
            hard_state: Some(VOTE),
            ..Batch::default()
        })
        .unwrap();
    storage.mark_end(true).unwrap();
    fs.crash(1);
    assert_eq!(segments(&fs).len(), 6);
    fs
}

fn zero_from(fs: &SimFs, segment: u32, sector: u64) {
    let zeroes = vec![0; (SEGMENT_BYTES - sector * 512) as usize];
    fs.open(&log_path(segment))
        .unwrap()
        .write_durably_at(&zeroes, sector * 512)
        .unwrap();
}

fn assert_corrupt(fs: &SimFs) {
    for _ in 0..2 {
        assert!(matches!(open(fs), Err(OpenError::Damage(_))));
    }
    let (_, recovered) = Storage::open_or_set_aside(fs.clone(), &options(), 1, |_| true).unwrap();
    assert!(recovered.recovering);
    assert_eq!(
        recovered.hard_state, VOTE,
        "the vote in the lost tail is remembered"
    );
    assert!(
        open(fs).unwrap().1.set_aside.is_none(),
        "the new log is not held to the old mark"
    );
}

#[test]
fn every_lost_tail_is_corruption() {
    for sector in 1..=11 {
        let losses: [&dyn Fn(&SimFs); 4] = [
            &|fs| zero_from(fs, 6, sector),
            &|fs| assert!(fs.truncate(&log_path(6), sector as usize * 512)),
            &|fs| {
                zero_from(fs, 5, sector);
                zero_from(fs, 6, 1);
            },
            &|fs| {
                zero_from(fs, 5, sector);
                fs.remove(&log_path(6)).unwrap();
            },
        ];
        for lose in losses {
            let fs = marked_log();
            lose(&fs);
            assert_corrupt(&fs);
        }
    }
}

#[test]
fn deleting_the_mark_accepts_the_loss() {
    let fs = marked_log();
    zero_from(&fs, 6, 4);
    let error = open(&fs).unwrap_err().to_string();
    assert!(error.contains("delete data/log/end-mark.tmp"), "{error}");
    fs.remove(&mark_path()).unwrap();
    let (_, recovered) = open(&fs).unwrap();
    assert!(recovered.torn.is_some(), "the failed start repaired nothing");
    assert_eq!(recovered.entries.len(), 25);
}

#[test]
fn a_corrupt_mark_is_ignored() {
    for offset in 0..52 {
        let fs = marked_log();
        assert!(fs.flip(&mark_path(), offset, 0x40));
        assert_eq!(open(&fs).unwrap().1.entries.len(), 30);
        assert!(fs.truncate(&mark_path(), offset));
        assert_eq!(open(&fs).unwrap().1.entries.len(), 30);
    }
}

#[test]
fn truncations_installs_rebuilds_and_crashes_raise_no_false_alarm() {
    for seed in 0..40 {
        let (fs, mut rng) = (SimFs::new(), Rng::new(seed));
        for _ in 0..12 {
            let (mut storage, mut recovered) = open(&fs).unwrap();
            assert!(recovered.set_aside.is_none(), "seed {seed}");
            storage.clear_recovering().unwrap();
            storage.mark_end(rng.one_in(2)).unwrap();
            fs.power_fails_at(1 + rng.below(120));
            run(&mut storage, Model::of(&mut recovered), &mut rng, 8);
            let _ = storage.mark_end(rng.one_in(2));
            if rng.one_in(4) && storage.mark_recovering().is_ok() {
                let _ = open(&fs);
            }
            fs.crash(rng.next_u64());
        }
    }
}

#[test]
fn the_mark_does_not_advance_without_fsync_but_stays_in_force() {
    for seed in 0..20 {
        let fs = marked_log();
        let unsynced = Options {
            fsync: false,
            ..options()
        };
        let (mut storage, _) = Storage::open(fs.clone(), &unsynced, 1).unwrap();
        storage.persist(&in_term(10, vec![entry(31, 10, 9)])).unwrap();
        storage.mark_end(true).unwrap();
        fs.crash(seed);
        assert!(open(&fs).unwrap().1.entries.len() >= 30);
        zero_from(&fs, 6, 11);
        assert!(matches!(open(&fs), Err(OpenError::Damage(_))));
    }
}
