//! The tracker's order and bounds, fed from a store.

use super::*;
use crate::kv::{Mutation, Store, Write};
use crate::node::feeds::Feeds;

struct Node(Store, Feeds);

impl Node {
    fn new(max_bytes: usize) -> Node {
        let feeds = Feeds::new(0);
        feeds.tracker().set_max_bytes(max_bytes);
        Node(Store::at_latest_level(), feeds)
    }

    fn tracker(&self) -> &Tracker {
        self.1.tracker()
    }

    fn write(&mut self, line: &str) {
        self.write_at(1, line);
    }

    fn write_at(&mut self, time_ms: u64, line: &str) {
        let write = Write::new(Mutation::parse(line), None);
        self.0.apply_write(self.0.applied() + 1, time_ms, &write);
        self.1.record(&mut self.0);
        self.1.tell();
    }

    fn read(&self, client: &Registration, ticket: u64, keys: &str) {
        let keys: Vec<Bytes> = keys.split(' ').map(|key| key.to_owned().into()).collect();
        self.tracker().on_read(client.id(), ticket, &keys);
    }
}

impl Registration {
    /// The invalidations that are due after this number of replies, each as its keys or `*`.
    pub(crate) fn due(&self, replies: u64) -> Vec<String> {
        let show = |invalidation| match invalidation {
            Invalidation::All => "*".to_owned(),
            Invalidation::Keys(keys) => {
                let names: Vec<_> = keys.names().map(|key| String::from_utf8_lossy(key)).collect();
                names.join(" ")
            }
        };
        self.queue()
            .take(replies)
            .unwrap()
            .into_iter()
            .map(show)
            .collect()
    }
}

#[test]
fn an_invalidation_follows_the_replies_that_saw_the_old_state_and_no_later_ones() {
    let mut node = Node::new(1 << 20);
    let client = node.tracker().register();
    node.read(&client, 4, "a b");
    node.write("MSET a 1 c 1");
    node.read(&client, 5, "c");
    node.write("MSET a 2 b 2");
    assert!(client.due(4).is_empty());
    assert_eq!(
        (client.due(5), client.due(6)),
        (vec!["a".into()], vec!["b".into()])
    );
}

#[test]
fn noloop_skips_own_writes_but_keeps_the_key_tracked_and_reports_expiry() {
    let mut node = Node::new(1 << 20);
    let (client, mut listener) = (node.tracker().register(), node.tracker().register());
    listener.add_prefix(b"a");
    for own in [&client, &listener] {
        own.ignore_own_writes(true);
    }
    node.read(&client, 0, "a");
    node.tracker().before_write(client.id(), 1);
    node.write("SET a 1 PX 5");
    assert_eq!((client.due(9), listener.due(9)), (vec![], vec!["a".into()]));
    node.tracker().before_write(listener.id(), 0);
    node.write_at(10, "APPEND a x; SET ab 1");
    assert_eq!(
        (client.due(9), listener.due(9)),
        (vec!["a".into()], vec!["a".into()])
    );
}

#[test]
fn flushes_and_swaps_invalidate_everything() {
    let mut node = Node::new(1 << 20);
    let client = node.tracker().register();
    for line in ["FLUSHALL", "FLUSHDB", "SWAPDB 0 1"] {
        node.read(&client, 0, "a");
        node.write(line);
        assert_eq!(client.due(1), ["*"], "{line}");
        assert_eq!(node.tracker().stats().bytes, 0);
    }
}

#[test]
fn keys_that_are_reported_late_are_invalidated_if_they_have_changed_since_the_request() {
    let mut node = Node::new(1 << 20);
    let client = node.tracker().register();
    node.write("SET a 0");
    let since = node.1.with_history(History::end);
    node.write("SET b 1");
    let report = |node: &Node| {
        let keys = vec!["a".into(), "b".into()];
        node.1
            .with_history(|history| client.on_earlier_read(history, since, 3, keys));
    };
    report(&node);
    assert_eq!((client.due(3), client.due(4)), (vec![], vec!["b".into()]));
    node.write("MSET a 2 b 2");
    assert_eq!(client.due(4), ["a"]);
    node.1.jump(10);
    report(&node);
    assert_eq!(client.due(4), ["a", "b"]);
}

#[test]
fn every_key_is_either_in_the_bounded_table_or_invalidated() {
    let mut node = Node::new(20_000);
    let client = node.tracker().register();
    let mut invalidated = Vec::new();
    for n in 0..1000 {
        node.read(&client, n, &format!("{n:03}"));
        invalidated.extend(client.due(n + 1));
        assert!(node.tracker().stats().bytes <= 20_000);
    }
    node.tracker().set_max_keys(10);
    assert_eq!(node.tracker().stats().keys, 10);
    invalidated.extend(client.due(1000));
    node.write(&(0..1000).fold("MSET".to_owned(), |line, n| line + &format!(" {n:03} v")));
    invalidated.extend(client.due(1000));
    invalidated.sort();
    assert!(invalidated.into_iter().eq((0..1000).map(|n| format!("{n:03}"))));
    drop(client);
    node.write("SET a 1");
    assert!(!node.tracker().is_active());
}

#[test]
fn the_backlog_of_a_slow_client_collapses_without_postponing_old_changes() {
    let mut node = Node::new(0);
    let mut client = node.tracker().register();
    client.add_prefix(b"");
    for n in 0..500 {
        node.tracker().on_read(client.id(), n, &[]);
        node.write(&format!("SET {n} v"));
    }
    assert!(node.tracker().stats().bytes < 20_000);
    assert_eq!(client.due(1), ["*"]);
    let rest = client.due(500);
    assert_eq!((&rest[0][..], &rest[rest.len() - 1][..]), ("*", "499"));
}

#[test]
fn the_copies_of_a_broadcast_for_noloop_writers_are_bounded() {
    let (mut broadcasts, mut sent) = (Broadcasts::default(), Vec::new());
    for id in 0..3_u8 {
        broadcasts.insert(Bytes::new(), id.into());
        broadcasts.record(DbIndex::ZERO, &[id], Some(id.into()));
    }
    broadcasts.flush(&Arc::default(), 6, |_, item| {
        sent.push(matches!(item, Invalidation::All))
    });
    assert_eq!(sent, [false, false, true]);
}
