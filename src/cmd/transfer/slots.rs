//! Whether one server of a Redis Cluster has all keys of that cluster.

use super::server::info_field;
use crate::cmd::remote::Reply;

const SLOTS: u64 = 16384;

pub(super) fn is_clustered(info: &Reply) -> bool {
    info_field(info, "cluster_enabled") == Some("1")
}

/// A line of `CLUSTER NODES`.
struct Node<'a> {
    id: &'a str,
    flags: &'a str,
    master: &'a str,
    /// Slots, ranges, and migrations such as `[7->-ID]`.
    slots: Vec<&'a str>,
}

impl Node<'_> {
    fn parse(line: &str) -> Option<Node<'_>> {
        let mut fields = line.split_whitespace();
        let (id, flags, master) = (fields.next()?, fields.nth(1)?, fields.next()?);
        Some(Node {
            id,
            flags,
            master,
            slots: fields.skip(4).collect(),
        })
    }

    fn is(&self, flag: &str) -> bool {
        self.flags.split(',').any(|own| own == flag)
    }

    fn count_slots(&self) -> u64 {
        let count = |range: &&str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(u64::from(last.parse::<u16>().ok()?.checked_sub(first.parse().ok()?)?) + 1)
        };
        self.slots.iter().filter_map(count).sum()
    }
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
    match master.count_slots() {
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
