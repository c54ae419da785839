//! Which shards accept each other.

use super::*;
use crate::base::limits::SHARDS_MAX;

fn directory(number: u8, slots: &str) -> Directory {
    let directory = Directory::default();
    directory.set_own(ShardRecord::example(number, slots));
    directory
}

fn id(directory: &Directory) -> ClusterId {
    directory.map().own().unwrap().id
}

fn poll(from: &Directory, to: &Directory) {
    let receiver = id(to);
    let poll = from.map().poll(receiver, None);
    from.learn(to.respond(poll), true);
}

/// `from` polls a seed, and both go on to poll the shards that they have heard of.
fn meet(from: &Directory, to: &Directory) {
    poll(from, to);
    for (from, to) in [(to, from), (from, to), (to, from)] {
        let other = id(to);
        if from.map().heard_of(other).is_some() {
            poll(from, to);
        }
    }
}

/// Two established shards, numbered from `first`.
fn deployment(first: u8) -> [Directory; 2] {
    let shards = [directory(first, "0-99"), directory(first + 1, "100-16383")];
    meet(&shards[0], &shards[1]);
    shards
}

fn lose(directory: &Directory, number: u8) {
    for node in 1..=3 {
        let peer = format!("s{number}n{node}:2");
        directory.map().on_failure([number; 16], &peer, "refused");
    }
}

fn accepted(directory: &Directory) -> Vec<u8> {
    directory.map().all().map(|record| record.id[0]).collect()
}

/// The same node after a restart.
fn restarted(old: &Directory) -> Directory {
    let new = Directory::default();
    new.set_own(old.map().own().unwrap().clone());
    new.set_roster(&old.map().changed_roster().unwrap());
    new
}

#[test]
fn a_dead_leader_is_not_named_and_a_failed_shard_stays_until_it_is_replaced() {
    let (own, failing) = (directory(1, "0-99"), directory(2, "100-16383"));
    assert!(own.map().problems()[0].contains("owns slots 100-16383"));
    meet(&failing, &own);
    for node in 1..=2 {
        assert!(own.map().problems().is_empty());
        assert_eq!(own.map().owner(100).unwrap().id.0, node);
        own.map().on_failure([2; 16], &format!("s2n{node}:2"), "refused");
    }
    assert_eq!(own.map().owner(100), None);
    lose(&own, 2);
    let stale = own.map().poll([1; 16], Some(0));
    for (number, slots) in [(3, "100-199"), (4, "200-16383")] {
        assert!(own.map().problems()[0].contains("s2n3:2: refused"));
        meet(&directory(number, slots), &own);
        own.map().forget_if_gone([2; 16]);
    }
    own.learn(stale, true);
    assert!(own.map().problems().is_empty());

    meet(&failing, &own);
    assert_eq!(accepted(&own), [1, 3, 4]);
    assert!(own.map().problems()[0].contains("overlap"));
}

#[test]
fn the_list_is_bounded_and_sent_only_to_a_node_that_knows_other_shards() {
    let (seed, late) = (directory(0, "0-0"), directory(255, "255-16383"));
    (1..255).for_each(|n| poll(&seed, &directory(n, &format!("{n}-{n}"))));
    meet(&late, &seed);
    assert!(late.map().problems().is_empty());
    let request = late.map().poll([0; 16], None);
    assert!(seed.respond(request).others.is_empty());
    let mut extra = ShardRecord::example(1, "0-0");
    extra.id[0] = 0;
    let stranger = Directory::default();
    stranger.set_own(extra);
    meet(&stranger, &seed);
    assert_eq!(seed.map().followed().count(), SHARDS_MAX - 1);
}

#[test]
fn established_shards_stay_apart_even_if_each_could_replace_a_lost_one() {
    let ([one, _], [_, other]) = (deployment(1), deployment(11));
    for (one, other) in [(&restarted(&one), &restarted(&other)), (&one, &other)] {
        lose(one, 2);
        lose(other, 11);
        meet(one, other);
        meet(other, one);
        assert_eq!(Vec::from_iter(one.map().followed()), [[2; 16]]);
        assert_eq!(Vec::from_iter(other.map().followed()), [[11; 16]]);
    }
}

#[test]
fn a_deployment_that_is_still_forming_does_not_fill_a_vacancy() {
    let [own, _] = deployment(1);
    lose(&own, 2);
    let (first, second) = (directory(11, "0-49"), directory(12, "100-16383"));
    second.map().seeds = vec!["s11n1:2".into()];
    meet(&own, &second);
    assert_eq!((accepted(&own), accepted(&second)), (vec![1, 2], vec![12]));
    meet(&second, &first);
    meet(&second, &own);
    assert_eq!((accepted(&own), accepted(&second)), (vec![1, 2], vec![11, 12]));
}

#[test]
fn a_shard_that_ran_beside_the_owner_needs_a_fence() {
    let ([own, owner], rival) = (deployment(1), directory(3, "100-16383"));
    meet(&rival, &own);
    poll(&own, &owner);
    assert!(own.map().problems()[0].contains("overlap"));
    lose(&own, 2);
    meet(&rival, &own);
    assert_eq!((accepted(&own), accepted(&rival)), (vec![1, 2], vec![3]));
    assert!(own.map().problems()[1].contains("does not take over"));
    owner.set_own(ShardRecord {
        is_fenced: true,
        ..ShardRecord::example(2, "100-16383")
    });
    poll(&own, &owner);
    meet(&rival, &own);
    assert_eq!(own.map().owner(100).unwrap().client, "s3n1:1");
    assert_eq!(accepted(&rival), [1, 3]);
}

#[test]
fn after_a_restart_the_owner_is_polled_before_another_shard_takes_over() {
    let (own, new) = (restarted(&deployment(1)[0]), directory(3, "100-16383"));
    meet(&new, &own);
    assert_eq!(accepted(&own), [1, 2]);
    assert_eq!(own.map().changed_roster(), None);
    lose(&own, 2);
    poll(&own, &new);
    own.map().forget_if_gone([2; 16]);
    assert_eq!(accepted(&restarted(&own)), [1, 3]);
}

#[test]
fn a_shard_that_has_not_replayed_its_roster_meets_no_other_deployment() {
    let ([one, _], [_, other]) = (deployment(1), deployment(11));
    lose(&other, 11);
    let replaying = directory(1, "0-99");
    replaying.map().is_replaying = true;
    meet(&replaying, &other);
    meet(&other, &replaying);
    replaying.set_roster(&one.map().changed_roster().unwrap());
    assert_eq!(
        (accepted(&replaying), accepted(&other)),
        (vec![1, 2], vec![11, 12])
    );
    assert_eq!(Vec::from_iter(replaying.map().followed()), [[2; 16]]);
}

#[test]
fn a_replaced_shard_that_returns_does_not_take_over_in_an_outage() {
    let ([own, old], new) = (deployment(1), directory(3, "100-16383"));
    lose(&own, 2);
    meet(&new, &own);
    own.map().forget_if_gone([2; 16]);
    meet(&old, &own);
    poll(&own, &new);
    lose(&own, 3);
    meet(&old, &own);
    assert_eq!(accepted(&own), [1, 3]);
}
