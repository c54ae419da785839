//! Checks the constraints between keys.

use std::collections::BTreeMap;

use crate::base::address::{collide, is_address, is_unspecified};
use crate::base::units;
use crate::net;

use super::source::Source;
use super::{Config, Member};

/// The maximum length of `cluster.members`.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Reports keys that are valid on their own but conflict with each other.
pub(super) fn config(source: &mut Source, config: &Config) {
    timers(source, config);
    if config.raft.commits_in_memory && !config.storage.fsync {
        let expected =
            "\"disk\" while storage.fsync is false, because the mode relies on synced votes and logs";
        source.reject_key("raft.commit_mode", "\"memory\"", expected);
    }
    listeners(source, config);
    // Errors about members would mislead if some of them could not be read.
    if !source.has_problems() {
        if !config.cluster.ignores_members {
            members(source, config);
            membership(source, config, &config.cluster.members, config.cluster.auto_join);
        }
        if config.cluster.auto_join {
            auto_join(source, config);
        }
        if config.shard.await_split && config.shard.slots.is_none() {
            source.reject_key(
                "shard.await_split",
                "true",
                "false, because shard.slots is not set",
            );
        }
        tls(source, config);
    }
}

fn auto_join(source: &mut Source, config: &Config) {
    if config.tls.peer.is_none() && config.cluster.secret_file.is_none() {
        let expected = "tls.peer or cluster.secret_file as well, to authenticate the nodes that join";
        source.reject_key("cluster.auto_join", "true", expected);
    }
    if config.advertised_member().is_some() {
        return;
    }
    for (key, address) in [
        ("listen.peer", &config.listen.peer),
        ("listen.client", &config.listen.client),
    ] {
        if is_unspecified(address) || !is_address(address, 1) {
            let expected =
                "a reachable address, or node.advertise, because cluster.members does not list this node";
            source.reject_key(key, &format!("\"{address}\""), expected);
        }
    }
}

/// Detects unusable files before any port is opened.
fn tls(source: &mut Source, config: &Config) {
    for (port, files) in [("client", &config.tls.client), ("peer", &config.tls.peer)] {
        if let Some(Err(error)) = files.as_ref().map(net::Tls::load) {
            let expected = format!("a valid PEM file: {}", error.problem);
            let (key, found) = (format!("tls.{port}.{}", error.which), error.path.display());
            source.reject_key(&key, &format!("\"{found}\""), &expected);
        }
    }
}

fn timers(source: &mut Source, config: &Config) {
    let raft = &config.raft;
    if raft.heartbeat_interval * 2 <= raft.election_timeout {
        return;
    }
    let election = ("raft.election_timeout", units::duration(raft.election_timeout));
    let heartbeat = (
        "raft.heartbeat_interval",
        units::duration(raft.heartbeat_interval),
    );
    let ((key, found), relation, (other, value)) =
        if source.is_given(election.0) && !source.is_given(heartbeat.0) {
            (election, "at least twice", heartbeat)
        } else {
            (heartbeat, "at most half of", election)
        };
    let expected = format!(
        "{relation} {other}, which is \"{value}\", so that one lost heartbeat does not trigger an election"
    );
    source.reject_key(key, &format!("\"{found}\""), &expected);
}

fn listeners(source: &mut Source, config: &Config) {
    let listen = &config.listen;
    let mut named = vec![("listen.client", &listen.client), ("listen.peer", &listen.peer)];
    named.extend(listen.admin.iter().map(|address| ("listen.admin", address)));
    for (at, one) in named.iter().enumerate() {
        let Some(other) = named.iter().take(at).find(|other| collide(one.1, other.1)) else {
            continue;
        };
        // Blame the key that was set: the other may have its default.
        let ((key, address), (other, taken)) = if source.is_given(one.0) {
            (one, other)
        } else {
            (other, one)
        };
        let expected = format!("a distinct address: {other} has \"{taken}\"");
        source.reject_key(key, &format!("\"{address}\""), &expected);
    }
}

fn members(source: &mut Source, config: &Config) {
    let members = &config.cluster.members;
    let mut ids = BTreeMap::new();
    let mut addresses = BTreeMap::new();
    for (at, member) in members.iter().enumerate() {
        let key = format!("cluster.members[{}]", at + 1);
        if let Some(other) = ids.insert(member.id, at + 1) {
            let expected = format!("a unique id: cluster.members[{other}] already uses it");
            source.reject_key(&format!("{key}.id"), &member.id.to_string(), &expected);
        }
        for (part, address) in [("peer", &member.peer), ("client", &member.client)] {
            let key = format!("{key}.{part}");
            if let Some(other) = addresses.insert(address, key.clone()) {
                let expected = format!("a distinct address: {other} already uses it");
                source.reject_key(&key, &format!("\"{address}\""), &expected);
            }
            if is_unspecified(address) {
                let expected = "an address that the other members can connect to";
                source.reject_key(&key, &format!("\"{address}\""), expected);
            }
        }
    }
}

fn membership(source: &mut Source, config: &Config, members: &[Member], may_be_unlisted: bool) {
    if members.len() > MEMBERS_MAX {
        let expected = format!("at most {MEMBERS_MAX}");
        source.reject_key(
            "cluster.members",
            &format!("{} members", members.len()),
            &expected,
        );
    }
    let is_listed = members.iter().any(|member| member.id == config.node.id);
    if members.is_empty() || !(is_listed || may_be_unlisted) {
        let ids: Vec<_> = members.iter().map(|member| member.id.to_string()).collect();
        let expected = match ids.is_empty() {
            true => "a member, but cluster.members is empty".into(),
            false => format!("the id of one of cluster.members, which are {}", ids.join(", ")),
        };
        source.reject_key("node.id", &config.node.id.to_string(), &expected);
    }
}
