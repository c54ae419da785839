//! The history on the simulated file system: what a node keeps, and what can be rebuilt from it.

use std::ops::RangeInclusive;

use super::*;
use crate::kv::{Command, encode_entry};
use crate::node::write_snapshot;
use crate::raft::{Batch, EntryId, HardState, NodeId, SnapshotHeader, Term};
use crate::storage::fs::SimFs;
use crate::storage::{HistoryExtent, Options, Storage};

const WINDOW: Duration = Duration::from_secs(100);

fn id(index: u64, term: u64) -> EntryId {
    let (index, term) = (Index(index), Term(term));
    EntryId { term, index }
}

/// Entries up to 25 are committed in term 1, and later ones in term 2.
fn committed(index: u64) -> EntryId {
    id(index, 1 + u64::from(index > 25))
}

/// Entry N is written at second N.
fn command(id: EntryId) -> bytes::Bytes {
    let pairs = vec![(id.to_string().into(), vec![7; 1500].into())];
    encode_entry(id.index.0 * 1000, &Command::MultiSet { pairs })
}

fn state(last: u64) -> Store {
    let mut store = Store::new();
    for index in 1..=last {
        store.replay(index, command(committed(index))).unwrap();
    }
    store
}

struct Node {
    fs: SimFs,
    storage: Storage<SimFs>,
}

impl Node {
    fn start(fs: &SimFs, window: Duration) -> Node {
        let options = Options {
            dir: "data".into(),
            node_id: NodeId(1),
            segment_size_bytes: 8 << 10,
            fsync: true,
        };
        let (mut storage, _) = Storage::open(fs.clone(), &options, 1).unwrap();
        storage.set_history(window);
        storage.open_history();
        while storage.has_unread_history() {
            storage.read_history_file();
        }
        let mut node = Node {
            fs: fs.clone(),
            storage,
        };
        node.trim(0);
        node
    }

    /// A log up to 60, in which 26 to 35 were replaced and 55 is marked, with snapshots at 20 and 40.
    fn with_history() -> Node {
        let mut node = Node::start(&SimFs::new(), WINDOW);
        node.append(1, 1..=35);
        node.compact(20).unwrap();
        node.append(2, 26..=60);
        node.compact(40).unwrap();
        node.storage.mark_committed(committed(55)).unwrap();
        node
    }

    fn append(&mut self, term: u64, indexes: RangeInclusive<u64>) {
        for id in indexes.map(|index| id(index, term)) {
            let payload = Payload::Command(command(id));
            let (term, vote) = (id.term, None);
            let batch = Batch {
                install: None,
                hard_state: Some(HardState { term, vote }),
                entries: vec![Entry { id, payload }],
            };
            self.storage.persist(&batch).unwrap();
        }
    }

    fn snapshot(&self, index: u64) -> anyhow::Result<crate::storage::Committed> {
        let header = SnapshotHeader {
            last: committed(index),
            ..SnapshotHeader::default()
        };
        let view = state(index).view();
        Ok(write_snapshot(&self.storage.snapshots(), &header, &view, || {
            true
        })?)
    }

    fn compact(&mut self, index: u64) -> anyhow::Result<()> {
        let snapshot = self.snapshot(index)?;
        self.storage.adopt_snapshot(snapshot);
        Ok(self.storage.drop_head(committed(index))?.remove()?)
    }

    fn trim(&mut self, now_s: u64) -> Option<HistoryExtent> {
        let (files, extent) = self.storage.trim_history(now_s * 1000);
        files.remove().unwrap();
        extent
    }

    /// Trims the history, checks that all of the rest can be rebuilt, and returns its first revision.
    fn earliest(&mut self, now_s: u64, latest: u64) -> u64 {
        let earliest = self.trim(now_s).unwrap().earliest.last.index.0.max(1);
        for revision in [earliest, earliest.midpoint(latest), latest] {
            self.assert_rebuilds(Until::Revision(revision), revision);
        }
        earliest
    }

    fn assert_rebuilds(&self, until: Until, revision: u64) {
        let store = rebuild(self.fs.clone(), "data".as_ref(), until).unwrap();
        assert_eq!(
            (store.applied(), store.hash()),
            (revision, state(revision).hash())
        );
    }

    #[track_caller]
    fn assert_fails(&self, until: Until, text: &str) {
        let error = rebuild(self.fs.clone(), "data".as_ref(), until).unwrap_err();
        assert!(error.to_string().contains(text), "{until}: {error}");
    }

    fn files(&self) -> Vec<String> {
        self.fs.list("data/history".as_ref()).unwrap()
    }
}

#[test]
fn a_point_is_a_revision_a_time_or_an_age() {
    assert_eq!(Until::parse("4711"), Ok(Until::Revision(4711)));
    assert_eq!(Until::parse("1970-01-01T01:00:02.5+01:00"), Ok(Until::Time(2500)));
    assert_eq!(Until::parse(&timestamp(1 << 40)), Ok(Until::Time(1 << 40)));
    assert_eq!(Until::parse("1900-01-01T00:00:00Z"), Ok(Until::Time(0)));
    let ages = ["10m", "0s"].map(Until::parse);
    assert!(matches!(ages, [Ok(Until::Time(then)), Ok(Until::Time(now))] if now - then >= 600_000));
    for text in ["", "-5", "yesterday", "2026-03-01T14:30:00", "14:30"] {
        assert!(Until::parse(text).is_err(), "{text}");
    }
}

#[test]
fn every_committed_point_is_rebuilt_without_replaced_or_uncommitted_entries() {
    let node = Node::with_history();
    for revision in 1..=55 {
        node.assert_rebuilds(Until::Revision(revision), revision);
        node.assert_rebuilds(Until::Time(revision * 1000), revision);
    }
    node.assert_rebuilds(Until::Time(40_999), 40);
    for until in [Until::Revision(56), Until::Time(55_001)] {
        node.assert_fails(until, "committed is revision 55 (1970-01-01T00:00:55.000Z)");
    }
    for until in [Until::Revision(0), Until::Time(999)] {
        node.assert_fails(until, "the earliest point after it is revision 1 (");
    }
}

#[test]
fn entries_that_a_new_leader_may_replace_are_not_in_the_history() {
    let mut node = Node::start(&SimFs::new(), WINDOW);
    node.append(1, 1..=35);
    node.storage.mark_committed(committed(25)).unwrap();
    node.storage.mark_committed(committed(30)).unwrap();
    node.assert_fails(Until::Revision(26), "committed is revision 25");
    // The leader's snapshot is durable, but not installed yet.
    assert_eq!(node.snapshot(30).unwrap().last, committed(30));
    node.assert_fails(Until::Revision(26), "after it is revision 30");
}

#[test]
fn the_oldest_base_is_dropped_once_the_next_one_is_old_enough() {
    let mut node = Node::with_history();
    assert_eq!(node.earliest(119, 55), 1);
    node.fs.kill_process();
    let mut node = Node::start(&node.fs, WINDOW);
    assert_eq!(node.earliest(119, 55), 1);
    assert_eq!(node.earliest(120, 55), 20);
    node.assert_fails(
        Until::Revision(19),
        "after it is revision 20 (1970-01-01T00:00:20.000Z)",
    );
    assert_eq!(node.earliest(140, 55), 40);
    assert_eq!(node.files(), [""; 0]);
}

#[test]
fn the_history_takes_at_most_a_quarter_of_the_spare_space() {
    let mut node = Node::with_history();
    node.storage.set_reserve(1 << 20);
    let size_bytes = node.trim(0).unwrap().size_bytes;
    for (spare_bytes, earliest) in [(6 * size_bytes, 1), (3 * size_bytes, 20), (0, 40)] {
        node.fs.set_free_space_bytes(Some((1 << 20) + spare_bytes));
        assert_eq!(node.earliest(0, 55), earliest);
    }
    node.fs.set_free_space_bytes(Some(1 << 20));
    node.trim(0);
    node.compact(55).unwrap();
    assert_eq!(node.files(), [""; 0]);
}

#[test]
fn a_snapshot_from_the_leader_starts_the_history_again() {
    let mut node = Node::with_history();
    let snapshot = node.snapshot(70).unwrap();
    assert!(node.storage.install_snapshot(snapshot).unwrap());
    node.storage.drop_head(snapshot.last).unwrap().remove().unwrap();
    node.append(2, 71..=90);
    node.storage.mark_committed(committed(90)).unwrap();
    node.assert_fails(Until::Revision(65), "after it is revision 70");
    assert_eq!(node.earliest(0, 90), 70);
    node.compact(85).unwrap();
    node.fs.kill_process();
    let mut node = Node::start(&node.fs, WINDOW);
    assert_eq!(node.earliest(0, 90), 70);
    node.assert_fails(Until::Time(10_000), "after it is revision 70");
}

#[test]
fn a_power_failure_during_compaction_leaves_the_log_and_the_history_intact() {
    let before = Node::with_history().fs;
    for step in 1.. {
        let mut node = Node::start(&before.copy(), WINDOW);
        node.fs.power_fails_at(step);
        let is_done = node.compact(55).is_ok();
        node.fs.crash(step);
        let mut node = Node::start(&node.fs, WINDOW);
        node.storage.mark_committed(committed(60)).unwrap();
        assert_eq!(node.earliest(0, 60), 1, "step {step}");
        if is_done {
            break;
        }
    }
}

#[test]
#[ignore = "slow"]
fn corrupt_or_missing_history_never_stops_a_node_or_yields_a_wrong_state() {
    let before = Node::with_history();
    for name in before.files() {
        let path = Path::new("data/history").join(&name);
        for offset in [None, Some(20), Some(600)] {
            let fs = before.fs.copy();
            match offset {
                Some(offset) => _ = fs.flip(&path, offset, 1),
                None => fs.remove(&path).unwrap(),
            }
            let mut node = Node::start(&fs, WINDOW);
            node.storage.mark_committed(committed(60)).unwrap();
            node.assert_rebuilds(Until::Revision(60), 60);
            for revision in [19, 39] {
                if let Ok(store) = rebuild(fs.clone(), "data".as_ref(), Until::Revision(revision)) {
                    assert_eq!(store.hash(), state(revision).hash(), "{name}");
                }
            }
            if offset != Some(600) {
                node.earliest(0, 60);
            }
        }
    }
}

#[test]
fn turning_the_history_off_or_a_rebuild_removes_it() {
    let mut node = Node::with_history();
    assert!(!node.files().is_empty());
    assert_eq!(Node::start(&node.fs.copy(), Duration::ZERO).files(), [""; 0]);
    node.storage.mark_recovering().unwrap();
    node.assert_fails(Until::Revision(30), "is being rebuilt");
    node.fs.kill_process();
    assert_eq!(Node::start(&node.fs, WINDOW).files(), [""; 0]);
}
