//! The shards of a deployment, as one node lists them in `CLUSTER NODES`.
//!
//! `Caller::shards` discovers them from any address, and `Caller::connect_shard` returns a caller that stays in one.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::link::{Link, request};
use super::resp::Reply;
use crate::base::slot::{SLOTS, SlotRange};
use crate::kv::Split;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cmd) struct Shard {
    pub(in crate::cmd) slots: SlotRange,
    /// The client addresses of its members, the leader's first.
    pub(in crate::cmd) addresses: Vec<String>,
    /// Whether the node that listed the shards is a member.
    pub(in crate::cmd) is_own: bool,
}

/// A line of `CLUSTER NODES`.
struct Member<'a> {
    address: String,
    /// The name of its shard's leader.
    leader: &'a str,
    is_myself: bool,
    /// Only a leader has them.
    slots: Option<SlotRange>,
}

impl Member<'_> {
    /// Parses `name host:port@bus-port flags leader ping pong epoch state slots`.
    fn parse(line: &str) -> Option<Member<'_>> {
        let mut fields = line.split(' ');
        let name = fields.next()?;
        let (host, port) = fields.next()?.split('@').next()?.rsplit_once(':')?;
        let range = |text| SlotRange::parse(text).or_else(|| SlotRange::parse(&format!("{text}-{text}")));
        Some(Member {
            address: match host.contains(':') {
                true => format!("[{host}]:{port}"),
                false => format!("{host}:{port}"),
            },
            is_myself: fields.next()?.contains("myself"),
            leader: fields.next().filter(|leader| *leader != "-").unwrap_or(name),
            slots: fields.nth(4).and_then(range),
        })
    }
}

/// The members of each shard, the leader first.
fn groups(nodes: &str) -> impl Iterator<Item = Vec<Member<'_>>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for member in nodes.lines().filter_map(Member::parse) {
        let group = groups.entry(member.leader).or_default();
        group.insert(member.slots.map_or(group.len(), |_| 0), member);
    }
    groups.into_values()
}

/// The addresses of the other members of the shard, or of the unsharded cluster, that sent `nodes`.
pub(super) fn other_members(nodes: &str) -> Vec<String> {
    let own = groups(nodes).find(|group| group.iter().any(|member| member.is_myself));
    let others = own.into_iter().flatten().filter(|member| !member.is_myself);
    others.map(|member| member.address).collect()
}

impl Shard {
    /// Asks a node for the shards that own slots, in the order of their slots.
    pub(in crate::cmd) async fn list(link: &mut Link, limit: Duration) -> Result<Vec<Shard>> {
        let reply = link.call(&request!["CLUSTER", "NODES"], Some(limit)).await?;
        Ok(Shard::parse_all(&reply.into_bytes()?))
    }

    pub(in crate::cmd) fn parse_all(nodes: &[u8]) -> Vec<Shard> {
        let shard = |group: Vec<Member<'_>>| {
            Some(Shard {
                slots: group.first()?.slots?,
                is_own: group.iter().any(|member| member.is_myself),
                addresses: group.into_iter().map(|member| member.address).collect(),
            })
        };
        let mut shards: Vec<_> = groups(&String::from_utf8_lossy(nodes))
            .filter_map(shard)
            .collect();
        shards.sort_by_key(|shard| shard.slots.first);
        shards
    }

    /// Whether a reply to `STATUS` says that other shards have the keys of the node's shard. That they own its slots is
    /// not enough, because they may have started empty.
    pub(in crate::cmd) fn is_replaced(status: Reply) -> Result<bool> {
        let (lines, start) = (status.into_strings()?, format!("PROBLEM: {}", Split::COMPLETE));
        Ok(lines.iter().any(|line| line.starts_with(start.as_bytes())))
    }

    /// Fails unless each slot has exactly one owner. The error names every gap and overlap.
    pub(in crate::cmd) fn check_coverage(shards: &[Shard]) -> Result<()> {
        let (mut next, mut problems) = (0, Vec::new());
        let ranges = shards.iter().map(|shard| (shard.slots.first, shard.slots.last));
        for (first, last) in ranges.chain([(SLOTS, SLOTS)]) {
            if first > next {
                problems.push(format!("no known shard owns slots {next}-{}", first - 1));
            } else if first < next {
                problems.push(format!("two shards own slot {first}"));
            }
            next = next.max(last + 1);
        }
        ensure!(problems.is_empty(), "{}", problems.join("; "));
        Ok(())
    }
}

/// Fails unless the node on `link` is in one shard with `first`, which could not tell its own shard.
pub(super) async fn confirm_member(link: &mut Link, first: &str, limit: Duration) -> Result<()> {
    let reply = link.call(&request!["CLUSTER", "NODES"], Some(limit)).await?;
    let nodes = reply
        .into_bytes()
        .with_context(|| format!("cannot tell whether it is in the shard of {first}"))?;
    ensure!(
        other_members(&String::from_utf8_lossy(&nodes))
            .iter()
            .any(|member| member == first),
        "its shard has no member {first}, and the first address in --addr selects the shard"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: &str = "\
        a ::1:1@0 master,fail - 0 0 1 disconnected 1-16383\n\
        b h:2@0 slave a 0 0 1 connected\n\
        c h:3@0 myself,slave d 0 0 1 connected\n\
        d h:4@0 master - 0 0 1 connected 0\n\
        e h:5@0 slave,fail d 0 0 1 disconnected\n\
        f h:6@0 master - 0 0 1 connected\n\
        truncated";

    #[test]
    fn members_are_grouped_by_shard() {
        assert_eq!(other_members(NODES), ["h:4", "h:5"]);
        let shards = Shard::parse_all(NODES.as_bytes());
        let shown = shards
            .iter()
            .map(|shard| (shard.slots.last, shard.addresses.join(" "), shard.is_own));
        assert_eq!(
            shown.collect::<Vec<_>>(),
            [
                (0, "h:4 h:3 h:5".into(), true),
                (16383, "[::1]:1 h:2".into(), false)
            ]
        );
    }

    #[test]
    fn gaps_and_overlaps_are_found() {
        for (slots, problem) in [
            ("1-16383", None),
            ("3-16383", Some("no known shard owns slots 1-2")),
            ("1-9", Some("no known shard owns slots 10-16383")),
            (
                "3-9",
                Some("no known shard owns slots 1-2; no known shard owns slots 10-16383"),
            ),
            ("0-16383", Some("two shards own slot 0")),
        ] {
            let shards = Shard::parse_all(NODES.replace("1-16383", slots).as_bytes());
            let found = Shard::check_coverage(&shards)
                .err()
                .map(|error| error.to_string());
            assert_eq!(found.as_deref(), problem);
        }
    }
}
