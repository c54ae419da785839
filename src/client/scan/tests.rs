//! Scans that move between nodes while keys change.

use std::collections::BTreeSet;

use super::*;
use crate::base::rng::Rng;
use crate::kv::{Command, DbIndex, Moment, Store};
use crate::node::{Feeds, Views};

/// The replicated state, and one client's scan of it.
struct Fixture {
    store: Store,
    feeds: Feeds,
    pattern: Option<Bytes>,
    cursor: u64,
    anchor: Bytes,
    seen: Vec<Bytes>,
}

fn key(n: u64) -> Bytes {
    format!("{}/{}/{n:05}", n / 1000, "shared".repeat(50)).into()
}

fn keys(numbers: impl Iterator<Item = u64>) -> Vec<Bytes> {
    numbers.map(key).collect()
}

impl Fixture {
    fn new(count: u64) -> Fixture {
        let mut fixture = Fixture {
            store: Store::new(),
            feeds: Feeds::new(0),
            pattern: None,
            cursor: 0,
            anchor: Bytes::new(),
            seen: Vec::new(),
        };
        fixture.set(keys(0..count));
        fixture
    }

    fn apply(&mut self, command: &Command) {
        let index = self.store.applied() + 1;
        self.store.apply(index, index, command);
        self.feeds.record(&mut self.store);
    }

    fn set(&mut self, keys: Vec<Bytes>) {
        let pairs = keys.into_iter().map(|key| (key, Bytes::new())).collect();
        self.apply(&Command::MultiSet { pairs });
    }

    /// Runs one step on a node. Returns whether the scan continues.
    async fn step(&mut self, node: &Mutex<Cursors>, count: u64) -> bool {
        let view = Views::default().take(&self.store, DbIndex::ZERO, &self.feeds);
        let step = ScanStep {
            cursor: self.cursor,
            pattern: self.pattern.clone(),
            count,
            kind: None,
            nothing: false,
        };
        let (next, range) = plan(
            node,
            &view,
            Cursor::parse(self.cursor),
            step,
            self.store.applied(),
        )
        .await;
        assert!(next < 1 << 53, "a double cannot hold {next}");
        self.seen.extend(view.scan(&range.scan).map(|(key, _)| key));
        (self.cursor, self.anchor) = (next, range.scan.to.unwrap_or_default());
        next != 0
    }
}

#[tokio::test]
#[ignore = "slow"]
async fn stable_keys_are_returned_once_and_in_order_across_nodes_and_restarts() {
    for seed in 0..8 {
        let (mut rng, mut fixture) = (Rng::new(seed), Fixture::new(3000));
        let mut nodes: [Mutex<Cursors>; 3] = Default::default();
        let mut stable: BTreeSet<Bytes> = (0..3000).map(key).collect();
        while fixture
            .step(&nodes[rng.below(3) as usize], 1 + rng.below(100))
            .await
        {
            let mut deleted = keys((0..10).map(|_| rng.below(3000)));
            deleted.extend(rng.one_in(2).then(|| fixture.anchor.clone()));
            for key in &deleted {
                stable.remove(key);
            }
            fixture.apply(&Command::Delete { keys: deleted });
            let written = if rng.one_in(10) { 1200 } else { 5 };
            fixture.set(keys((0..written).map(|_| rng.below(4000))));
            if rng.one_in(5) {
                nodes[rng.below(3) as usize] = Mutex::default();
            }
        }
        assert!(fixture.seen.is_sorted_by(|a, b| a < b), "seed {seed}");
        assert!(
            stable.is_subset(&fixture.seen.into_iter().collect()),
            "seed {seed}"
        );
    }
}

#[tokio::test]
async fn a_scan_terminates_even_if_every_anchor_is_lost() {
    let (mut fixture, mut steps) = (Fixture::new(3000), 1);
    while fixture.step(&Mutex::default(), 1).await {
        fixture.apply(&Command::Delete {
            keys: vec![fixture.anchor.clone()],
        });
        fixture.feeds.jump(fixture.store.applied());
        fixture.seen.clear();
        steps += 1;
    }
    assert_eq!((steps, fixture.seen.len()), (5, fixture.store.len()));
}

#[tokio::test]
async fn an_expired_anchor_is_found_before_and_after_its_removal() {
    for limit in [0, 1] {
        let mut fixture = Fixture::new(4);
        assert!(fixture.step(&Mutex::default(), 2).await);
        fixture.apply(&Command::GetExpire {
            key: key(2),
            at: Some(Moment::At(3)),
        });
        fixture.apply(&Command::ExpireDue { limit });
        assert!(!fixture.step(&Mutex::default(), 2).await);
        assert_eq!(fixture.seen, [0, 1, 3].map(key));
    }
}

#[tokio::test]
async fn an_old_cursor_can_be_retried_on_a_node_that_has_seen_later_ones() {
    let (mut fixture, node) = (Fixture::new(2000), Mutex::default());
    fixture.step(&Mutex::default(), 700).await;
    let cursor = fixture.cursor;
    for _ in 0..2 {
        (fixture.cursor, fixture.seen) = (cursor, Vec::new());
        fixture.step(&node, 10).await;
        assert_eq!(fixture.seen, keys(700..710));
    }
}

#[tokio::test]
async fn a_scan_stays_within_the_prefix_of_its_pattern() {
    let mut fixture = Fixture::new(3000);
    fixture.pattern = Some("1/*".into());
    while fixture.step(&Mutex::default(), 500).await {
        assert_eq!(fixture.anchor, key(1500));
    }
    assert_eq!(fixture.seen, keys(1000..2000));
}
