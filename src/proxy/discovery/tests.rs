//! The choice of a cluster and of its leader, against scripted announcements.

use super::*;
use crate::wire::link::ToProxy;

const OWN: u8 = 1;
const OTHER: u8 = 2;

type Names = Discovery<&'static str>;

fn given(names: &[&'static str]) -> Names {
    let mut discovery = Discovery::new(names.len());
    for (position, name) in names.iter().enumerate() {
        discovery.on_resolved(position, vec![vec![*name]]);
    }
    discovery
}

fn announce(discovery: &mut Names, node: &'static str, state: (u8, u64, Standing), members: &[&str]) {
    let (cluster, term, standing) = state;
    let announcement = Announcement {
        cluster_id: vec![cluster; 16].into(),
        term,
        standing: standing.into(),
        has_leader: true,
        ..Announcement::default()
    };
    let members = Members {
        addresses: members.iter().map(ToString::to_string).collect(),
        digest: 0,
    };
    let mut bytes = BytesMut::new();
    ToProxy {
        announcement: Some(Box::new(announcement)),
        members: (!members.addresses.is_empty()).then(|| Box::new(members)),
        ..ToProxy::default()
    }
    .put(&mut bytes);
    for byte in bytes {
        discovery.on_bytes(&node, &[byte]).unwrap();
    }
}

fn leads(discovery: &mut Names, node: &'static str, cluster: u8, term: u64) {
    announce(discovery, node, (cluster, term, Standing::Leads), &[]);
}

fn follows(discovery: &mut Names, node: &'static str, cluster: u8, term: u64) {
    announce(discovery, node, (cluster, term, Standing::Follows), &[]);
}

fn target(discovery: &Names) -> Result<&'static str, Outage> {
    discovery.leader().map(|_| *discovery.target(0).unwrap())
}

#[test]
fn the_first_response_does_not_choose_the_cluster() {
    let mut it = given(&["a", "b", "c"]);
    announce(&mut it, "a", (OTHER, 9, Standing::Leads), &["a", "x"]);
    assert_eq!((target(&it), it.members()), (Err(Outage::Starting), vec![]));
    announce(&mut it, "b", (OWN, 1, Standing::Leads), &["b", "c", "d"]);
    assert_eq!(target(&it), Err(Outage::Starting));
    it.on_lost(&"c");
    assert_eq!(target(&it), Err(Outage::Tie));
    follows(&mut it, "c", OWN, 1);
    assert_eq!(target(&it), Ok("b"));
    assert_eq!(it.members(), ["b", "c", "d"]);
    leads(&mut it, "c", OWN, 2);
    assert_eq!(target(&it), Ok("c"));
}

#[test]
fn one_response_suffices_once_the_other_addresses_have_failed() {
    let mut it = Discovery::new(3);
    it.on_resolved(0, vec![vec!["a"]]);
    it.on_resolved(1, vec![vec!["b"]]);
    leads(&mut it, "a", OWN, 1);
    it.on_lost(&"b");
    assert_eq!(target(&it), Err(Outage::Starting));
    it.on_resolved(2, Vec::new());
    assert_eq!(target(&it), Ok("a"));
}

#[test]
fn only_over_half_of_the_given_addresses_change_the_cluster() {
    let mut it = given(&["a", "b", "c"]);
    announce(&mut it, "a", (OWN, 5, Standing::Leads), &["a", "b", "c", "d"]);
    follows(&mut it, "b", OWN, 5);
    leads(&mut it, "c", OTHER, 9);
    follows(&mut it, "d", OTHER, 9);
    assert_eq!(target(&it), Ok("a"));
    ["a", "b"].iter().for_each(|node| it.on_lost(node));
    assert_eq!(target(&it), Err(Outage::OtherCluster));
    follows(&mut it, "b", 3, 1);
    assert_eq!(it.cluster_id(), Some([OWN; 16]));
    follows(&mut it, "a", OTHER, 9);
    assert_eq!((target(&it), it.members()), (Ok("c"), vec![]));
}

#[test]
fn the_outdated_members_of_a_node_hide_no_leader() {
    let mut it = given(&["a", "b"]);
    announce(&mut it, "a", (OWN, 5, Standing::Follows), &["a", "c"]);
    announce(&mut it, "b", (OWN, 5, Standing::Follows), &["a", "c"]);
    announce(&mut it, "b", (OWN, 1, Standing::Follows), &["a", "b"]);
    assert_eq!(it.members(), ["a", "b", "c"]);
}

#[test]
fn a_referral_is_needed_once_for_a_leader_that_was_never_reached() {
    let mut it = given(&["a"]);
    follows(&mut it, "a", OWN, 1);
    assert_eq!((it.unreached_term(&"a"), it.referrer()), (Some(1), None));
    it.on_overdue(1);
    assert_eq!(it.referrer(), Some((&"a", 1)));
    it.on_referred([OTHER; 16], 1, "x".into());
    it.on_referred([OWN; 16], 1, "b".into());
    assert_eq!((it.referrer(), it.members()), (None, vec!["b".into()]));

    leads(&mut it, "b", OWN, 2);
    follows(&mut it, "a", OWN, 2);
    assert_eq!(it.unreached_term(&"a"), None);
    it.on_lost(&"b");
    it.on_overdue(2);
    assert_eq!((it.unreached_term(&"a"), it.referrer()), (Some(2), None));
}

#[test]
fn a_learned_address_is_dialed_before_a_balancer() {
    let mut it = given(&["balancer"]);
    leads(&mut it, "balancer", OWN, 1);
    leads(&mut it, "node", OWN, 1);
    assert_eq!((it.target(0), it.target(1)), (Some(&"node"), Some(&"balancer")));
}

#[test]
fn a_stray_backend_of_the_only_address_does_not_replace_a_running_cluster() {
    let mut it = given(&["balancer"]);
    announce(&mut it, "balancer", (OWN, 1, Standing::Follows), &["a", "b"]);
    leads(&mut it, "a", OWN, 1);
    it.on_lost(&"balancer");
    leads(&mut it, "balancer", OTHER, 9);
    assert_eq!(target(&it), Ok("a"));
    it.on_lost(&"a");
    assert_eq!(target(&it), Ok("balancer"));
}

#[test]
fn former_leaders_stay_watched() {
    let mut it = given(&["a"]);
    follows(&mut it, "a", OWN, 1);
    for (term, leader) in [(1, "b"), (2, "c"), (3, "c")] {
        it.on_referred([OWN; 16], term, leader.into());
    }
    assert_eq!(it.members(), ["b", "c"]);
}

#[test]
fn a_new_clusters_leader_at_a_forgotten_address_is_asked_for_again() {
    let mut it = given(&["a", "b"]);
    follows(&mut it, "a", OWN, 1);
    follows(&mut it, "b", OWN, 1);
    it.on_referred([OWN; 16], 1, "c".into());
    leads(&mut it, "c", OTHER, 3);
    follows(&mut it, "a", OTHER, 3);
    follows(&mut it, "b", OTHER, 3);
    assert!(it.members().is_empty());
    it.on_lost(&"c");
    it.on_overdue(3);
    assert_eq!(it.referrer(), Some((&"a", 3)));
}
