//! Which server of a Redis Cluster has which keys, according to `CLUSTER NODES`.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use super::server::info_field;
use crate::base::slot::{self, key_slot};
use crate::cmd::remote::Reply;

const SLOTS: usize = slot::SLOTS as usize;

/// The slots of one master, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Slots(Vec<u16>);

impl Slots {
    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.0.binary_search(&key_slot(key)).is_ok()
    }
}

pub(super) fn is_clustered(info: &Reply) -> bool {
    info_field(info, "cluster_enabled") == Some("1")
}

/// A line of `CLUSTER NODES`.
struct Node<'a> {
    id: &'a str,
    /// `IP:PORT@BUS[,HOSTNAME]`
    address: &'a str,
    flags: &'a str,
    master: &'a str,
    /// Slots, ranges, and migrations such as `[7->-ID]`.
    slots: Vec<&'a str>,
}

impl Node<'_> {
    fn parse(line: &str) -> Option<Node<'_>> {
        let mut fields = line.split_whitespace();
        let (id, address, flags, master) = (fields.next()?, fields.next()?, fields.next()?, fields.next()?);
        Some(Node {
            id,
            address,
            flags,
            master,
            slots: fields.skip(4).collect(),
        })
    }

    fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|own| own == flag)
    }

    fn owned(&self) -> Slots {
        let parse = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse::<u16>().ok()?..=last.parse::<u16>().ok()?.min(slot::SLOTS - 1))
        };
        let mut slots: Vec<_> = self
            .slots
            .iter()
            .filter_map(parse)
            .flatten()
            .take(SLOTS)
            .collect();
        slots.sort_unstable();
        Slots(slots)
    }

    /// Prefers the host name, which a certificate is more likely to have.
    fn client_address(&self) -> Option<String> {
        let (ip, port) = self.address.split('@').next()?.rsplit_once(':')?;
        let name = self.address.split(',').nth(1).filter(|name| !name.is_empty());
        match name.unwrap_or(ip) {
            "" => None,
            host if host.contains(':') => Some(format!("[{host}]:{port}")),
            host => Some(format!("{host}:{port}")),
        }
    }
}

fn text_of(reply: Reply) -> Result<String> {
    let text = reply.into_bytes().context("CLUSTER NODES failed")?;
    Ok(String::from_utf8_lossy(&text).into_owned())
}

/// The masters that have slots, with their addresses; `None` for the server that replied. Fails unless each slot has
/// one master.
pub(super) fn masters(reply: Reply) -> Result<Vec<(Option<String>, Slots)>> {
    let (mut masters, mut seen) = (Vec::new(), std::collections::HashSet::new());
    for node in text_of(reply)?.lines().filter_map(Node::parse) {
        let slots = node.owned();
        if node.is("master") && !slots.0.is_empty() {
            ensure!(
                slots.0.iter().all(|slot| seen.insert(*slot)),
                "two masters claim one slot"
            );
            let address = || node.client_address().context("a master has no address");
            masters.push(((!node.is("myself")).then(address).transpose()?, slots));
        }
    }
    let count = seen.len();
    ensure!(
        count == SLOTS,
        "its Redis Cluster has only {count} of the {SLOTS} slots"
    );
    Ok(masters)
}

/// The slots of each master that has any, by its ID.
pub(super) fn owners(reply: Reply) -> Result<BTreeMap<String, Slots>> {
    let text = text_of(reply)?;
    let owners = text
        .lines()
        .filter_map(Node::parse)
        .map(|node| (node.id.into(), node.owned()));
    Ok(owners.filter(|(_, slots)| !slots.0.is_empty()).collect())
}

/// Whether the server that replied is a master. Fails if it is one, but may not have exactly the keys of `expected`.
pub(super) fn is_master_of(reply: Reply, expected: &Slots) -> Result<bool> {
    let text = text_of(reply)?;
    let mut nodes = text.lines().filter_map(Node::parse);
    let Some(own) = nodes.find(|node| node.is("myself") && node.is("master")) else {
        return Ok(false);
    };
    ensure!(
        own.owned() == *expected && !own.slots.iter().any(|slot| slot.starts_with('[')),
        "its slots have changed or are migrating; import again once the resharding is complete"
    );
    Ok(true)
}

/// Why the server may lack keys, according to its reply to `CLUSTER NODES`. The text is a predicate without a subject.
pub(super) fn shortfall(reply: Reply) -> Option<String> {
    let unknown = "is part of a Redis Cluster, and CLUSTER NODES does not show its slots";
    let text = match reply.into_bytes() {
        Ok(text) => String::from_utf8_lossy(&text).into_owned(),
        Err(error) => return Some(format!("{unknown} ({error})")),
    };
    let nodes: Vec<_> = text.lines().filter_map(Node::parse).collect();
    let Some(own) = nodes.iter().find(|node| node.is("myself")) else {
        return Some(unknown.into());
    };
    let master = nodes.iter().find(|node| node.id == own.master).unwrap_or(own);
    let is_other_master = |node: &Node<'_>| node.id != master.id && node.is("master") && !node.is("fail");
    match master.owned().0.len() {
        count @ ..SLOTS => Some(format!(
            "has only {count} of the {SLOTS} slots of its Redis Cluster"
        )),
        _ if own.slots.iter().any(|slot| slot.contains("->-")) => {
            Some("is migrating a slot to another master".into())
        }
        _ if own.id != master.id && nodes.iter().any(is_other_master) => {
            Some("is a replica, and cannot tell whether keys are migrating to another master".into())
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(nodes: &str) -> Reply {
        Reply::Value(nodes.replace('~', "0 0 1 connected").into())
    }

    #[test]
    fn masters_must_have_each_slot_once_and_keep_it() {
        let nodes = "a :1@2 myself,master - ~ 9 0-5\nb ::1:3@4, master - ~ 6-8\nc ip:5@6,name master - ~ 10-16383\n\
                     d ip:7@8 slave a ~\ne :0@0 master,noaddr - ~";
        let found = masters(reply(nodes)).unwrap();
        let addresses = Vec::from_iter(found.iter().map(|(address, _)| address.as_deref()));
        assert_eq!(addresses, [None, Some("[::1]:3"), Some("name:5")]);
        assert!(masters(reply(&nodes.replace("6-8", "6-7"))).is_err());
        assert!(masters(reply(&nodes.replace("6-8", "5-7"))).is_err());
        let check = |from, to| is_master_of(reply(&nodes.replace(from, to)), &found[0].1).ok();
        assert_eq!(check("9 0-5", "0-5 9"), Some(true));
        assert_eq!(check("myself,master", "myself,slave"), Some(false));
        assert_eq!(check("0-5", "0-4"), None);
        assert_eq!(check("0-5", "0-5 [6-<-b]"), None);
    }

    #[test]
    fn only_a_server_with_every_slot_has_all_keys() {
        for (nodes, expected) in [
            ("a h myself,master - ~ 0-5 6 7-16383\nb h master - ~", None),
            (
                "a h master - ~ 0-16383\nb h myself,slave a ~\nc h master,fail - ~",
                None,
            ),
            (
                "a h myself,master - ~ 0-5460\nb h master - ~ 5461-16383",
                Some("only 5461 of"),
            ),
            ("a h myself,master - ~ 1-16383 [0-<-b]", Some("only 16383 of")),
            ("a h master - ~ 0-9\nb h myself,slave a ~", Some("only 10 of")),
            ("a h myself,master - ~ 0-16383 [7->-b]", Some("migrating a slot")),
            (
                "a h master - ~ 0-16383\nb h myself,slave a ~\nc h master - ~",
                Some("is a replica"),
            ),
            ("", Some("does not show")),
        ] {
            let found = shortfall(Reply::Value(nodes.replace('~', "0 0 1 connected").into()));
            assert_eq!(found.is_some(), expected.is_some(), "{nodes}");
            assert!(
                found.unwrap_or_default().contains(expected.unwrap_or_default()),
                "{nodes}"
            );
        }
        assert!(
            shortfall(Reply::error("NOPERM denied"))
                .unwrap()
                .contains("NOPERM")
        );
    }
}
