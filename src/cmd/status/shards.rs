//! The status of all shards.

use std::fmt;

use futures::future::join_all;
use serde::Serialize;

use super::{Nodes, Report};
use crate::base::slot::SlotRange;
use crate::cmd::remote::{Affinity, Shard, request};
use crate::node::{ClusterHealth, Proxies};

#[derive(Clone, Serialize)]
pub(super) struct ShardReport {
    slots: String,
    #[serde(flatten)]
    report: Report,
}

/// Reports on the cluster that replies first, or on all shards of its deployment.
pub(super) async fn report(nodes: Nodes<'_>) -> anyhow::Result<Report> {
    let affinity = Affinity::default();
    let own = nodes.report(&affinity).await?;
    let Some(slots) = affinity.slots() else {
        return Ok(own);
    };
    let listed = list(nodes, &affinity).await;
    if !own.is_split {
        return Ok(extend(nodes, &affinity, slots, own, listed).await);
    }
    let old = Vec::from_iter(own.members.iter().map(|member| member.address.clone()));
    let rest = nodes
        .addresses
        .iter()
        .skip(1)
        .filter(|address| !old.contains(address));
    let addresses = &Vec::from_iter(rest.cloned());
    let mut all = match listed? {
        listed if listed.iter().any(|shard| slots.contains(shard.slots.first)) => {
            extend(nodes, &affinity, slots, own, Ok(listed)).await
        }
        // After `split --separate`, only the other addresses can lead to the new shards.
        _ if addresses.is_empty() => return Ok(own),
        _ => Box::pin(report(Nodes { addresses, ..nodes })).await?,
    };
    all.warnings.push(format!(
        "the split of slots {slots} is complete, so these nodes can be stopped and removed from --addr: {}",
        old.join(", ")
    ));
    Ok(all)
}

/// Extends the report of the shard that replied to the `listed` shards.
async fn extend(
    nodes: Nodes<'_>,
    affinity: &Affinity,
    slots: SlotRange,
    own: Report,
    listed: anyhow::Result<Vec<Shard>>,
) -> Report {
    let mut all = own.clone();
    let problem = match &listed {
        Ok(shards) => Shard::check_coverage(shards).err().map(|error| error.to_string()),
        Err(error) => Some(format!("cannot list the shards: {error:#}")),
    };
    (all.problems, all.warnings, all.protection) = (Vec::from_iter(problem), Vec::new(), None);
    all.last_backup = None;
    let others = listed.iter().flatten().filter(|shard| !shard.is_own);
    let others = others.map(async |shard| {
        let addresses = &shard.addresses;
        let report = Nodes { addresses, ..nodes }
            .report(&affinity.for_shard(shard.slots))
            .await;
        (
            shard.slots,
            report.unwrap_or_else(|error| unreachable(&own.cluster, &error)),
        )
    });
    let mut reports = join_all(others).await;
    match reports.first().filter(|_| own.is_split) {
        Some((_, first)) => all.health = first.health,
        None => reports.push((slots, own)),
    }
    reports.sort_by_key(|(slots, _)| slots.first);
    let is_down =
        |report: &Report| matches!(report.health, ClusterHealth::Leaderless | ClusterHealth::NoQuorum);
    for (slots, report) in reports {
        let labelled = |text| format!("shard {slots}: {text}");
        all.problems.extend(report.problems.iter().map(labelled));
        all.warnings.extend(report.warnings.iter().map(labelled));
        let slots = slots.to_string();
        all.shards.push(ShardReport { slots, report });
    }
    if !all.problems.is_empty() && !all.shards.iter().all(|shard| is_down(&shard.report)) {
        all.health = ClusterHealth::Degraded;
    }
    all
}

async fn list(nodes: Nodes<'_>, affinity: &Affinity) -> anyhow::Result<Vec<Shard>> {
    let mut listed = Ok(Vec::new());
    for address in nodes.addresses {
        match nodes.fetch(address, affinity, request!["CLUSTER", "NODES"]).await {
            Ok(text) => return Ok(Shard::parse_all(&text)),
            Err(error) => listed = listed.and(Err(error)),
        }
    }
    listed
}

fn unreachable(cluster: &str, error: &anyhow::Error) -> Report {
    Report {
        cluster: cluster.into(),
        health: ClusterHealth::NoQuorum,
        leader: None,
        term: 0,
        feature_level: None,
        level_held_by: Vec::new(),
        members: Vec::new(),
        proxies: Proxies::default(),
        problems: vec![error.to_string().replace("\n ", ";")],
        warnings: Vec::new(),
        protection: None,
        last_backup: None,
        shards: Vec::new(),
        is_split: false,
    }
}

impl fmt::Display for ShardReport {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(out, "SHARD {}: {}\n", self.slots, self.report.verdict())?;
        self.report.write_members(out)
    }
}
