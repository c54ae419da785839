//! `raftline status`: the health of a cluster and all its members, from `RAFT CLUSTER`.

mod addresses;
mod proxies;
mod resources;
mod shards;
pub(super) mod table;

use std::fmt;
use std::mem::take;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::Args;
use indicatif::HumanBytes;
use serde::Serialize;

use self::shards::ShardReport;
use self::table::{cell, write_table};
use super::remote::{Affinity, Link, Request, request};
use super::{Failure, NodeArguments, positive_duration, runtime, tell};
use crate::base::address::is_socket_path;
use crate::base::words::printable;
use crate::kv::Split;
use crate::net::{Resolver, TlsClient};
use crate::node::{
    ClusterHealth, ClusterMember, ClusterView, LastBackup, LinkState, Protection, Proxies, Resources,
};

const COLUMNS: [&str; 9] = [
    "ID", "ADDRESS", "ROLE", "VERSION", "TERM", "COMMIT", "APPLIED", "KEYS", "DATA",
];

/// Arguments of `raftline status`.
#[derive(Debug, Args)]
#[command(after_help = "\
Any node reports on all members, and names the other shards.
The next address is tried if a node is down or has no quorum.
After a split, the old nodes lead to the current shards, and their own problems do not count.

Exit codes: 0 healthy; 1 a problem, or no member replied; 2 invalid arguments.")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// Print one line of JSON
    #[arg(long)]
    json: bool,
    /// Time limit for each address, and for its DNS lookup
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = positive_duration)]
    timeout: Duration,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (login, tls) = arguments.nodes.credentials("status")?;
    let runtime = runtime()?;
    let nodes = Nodes {
        addresses: &arguments.nodes.addr,
        tls: tls.as_ref(),
        login: login.as_ref(),
        limit: arguments.timeout,
    };
    let report = runtime.block_on(shards::report(nodes));
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    let report = report?;
    if arguments.json {
        tell(serde_json::to_string(&report)?)?;
    } else {
        tell(&report)?;
    }
    report.problems.is_empty().then_some(()).ok_or(Failure::Exit(1))
}

/// The nodes to ask, and how.
#[derive(Clone, Copy)]
struct Nodes<'a> {
    addresses: &'a [String],
    tls: Option<&'a TlsClient>,
    login: Option<&'a Request>,
    limit: Duration,
}

impl Nodes<'_> {
    async fn report(self, affinity: &Affinity) -> anyhow::Result<Report> {
        let view = self.best_view(affinity).await?;
        // A single node with a Unix socket may have no port.
        let warnings =
            match view.members.len() == 1 && self.addresses.iter().all(|address| is_socket_path(address)) {
                true => Vec::new(),
                false => addresses::check(&view, self.tls, self.login.is_some(), self.limit).await,
            };
        Ok(Report::new(&view, warnings))
    }

    /// Prefers the majority's side of a partition.
    async fn best_view(self, affinity: &Affinity) -> anyhow::Result<ClusterView> {
        let (mut minority, mut errors) = (None, String::new());
        for address in self.addresses {
            let json = self.fetch(address, affinity, request!["RAFT", "CLUSTER"]).await;
            let parse = |json: Bytes| serde_json::from_slice::<ClusterView>(&json);
            match json.and_then(|json| parse(json).context("unexpected reply to RAFT CLUSTER")) {
                Ok(view) if view.health == ClusterHealth::NoQuorum => match outsider(&view) {
                    Some(reason) => errors += &format!("\n  {address}: {reason}"),
                    None => minority = minority.or(Some(view)),
                },
                Ok(view) => return Ok(view),
                Err(error) => errors += &format!("\n  {address}: {error:#}"),
            }
        }
        minority.ok_or_else(|| anyhow!("no node reported the cluster's status{errors}"))
    }

    async fn fetch(self, address: &str, affinity: &Affinity, request: Request) -> anyhow::Result<Bytes> {
        let limit = self.limit;
        let endpoint = Resolver::default().resolve_within(address, limit).await?;
        let exchange = tokio::time::timeout(limit, async {
            let link = Link::connect_to(&endpoint, self.tls, limit).await?;
            let mut link = link.log_in(self.login).await?;
            affinity.verify(&mut link, address, limit).await?;
            link.call(&request, None).await?.into_bytes()
        });
        exchange.await.map_err(|_| anyhow!("no reply within {limit:?}"))?
    }
}

/// Says why the observer is not a member. Members reject such a node, so its view of them means nothing.
fn outsider(cluster: &ClusterView) -> Option<String> {
    let mut views = cluster.members.iter().filter_map(|member| member.view.as_ref());
    let own = views.find(|view| Some(view.id) == cluster.observer)?;
    let problem = own.problems.first().map(|text| format!(": {}", printable(text)));
    let is_member = own.peers.iter().any(|peer| peer.id == own.id);
    (!is_member).then(|| format!("node {} is not a member{}", own.id, problem.unwrap_or_default()))
}

#[derive(Clone, Serialize)]
struct Report {
    cluster: String,
    health: ClusterHealth,
    leader: Option<u64>,
    term: u64,
    /// The highest that a member has applied.
    feature_level: Option<u32>,
    /// The members whose `cluster.max_feature_level` keeps it from rising.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    level_held_by: Vec<u64>,
    members: Vec<Row>,
    proxies: Proxies,
    problems: Vec<String>,
    /// They do not affect the exit code.
    warnings: Vec<String>,
    /// As the leader sees it. `None` without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    protection: Option<Protection>,
    /// From any member, because it matters most when the quorum is lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_backup: Option<LastBackup>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shards: Vec<ShardReport>,
    /// Whether other shards have replaced the first that replied, so that its problems no longer matter.
    #[serde(rename = "split_complete", skip_serializing_if = "std::ops::Not::not")]
    is_split: bool,
}

#[derive(Clone, Serialize)]
struct Row {
    id: u64,
    address: String,
    voter: bool,
    role: String,
    version: Option<String>,
    term: Option<u64>,
    commit: Option<u64>,
    applied: Option<u64>,
    keys: Option<u64>,
    bytes: Option<u64>,
    resources: Option<Resources>,
}

impl Report {
    fn new(view: &ClusterView, mut warnings: Vec<String>) -> Report {
        let views = view.members.iter().filter_map(|member| member.view.as_ref());
        let latest = views
            .clone()
            .filter(|view| view.deletion.is_some())
            .max_by_key(|view| view.applied);
        warnings.extend(latest.and_then(|view| view.deletion.clone()));
        let leader = views.clone().find(|member| Some(member.id) == view.leader);
        let mut protection = leader.map(|leader| Protection {
            last_backup: None,
            ..leader.protection.clone()
        });
        warnings.extend(protection.iter_mut().flat_map(|found| take(&mut found.warnings)));
        let newest = views.clone().max_by_key(|view| view.applied);
        let last_backup = newest.and_then(|view| view.protection.last_backup);
        warnings.extend(last_backup.and_then(LastBackup::warning));
        let feature_level = views.clone().filter_map(|view| view.feature_level).max();
        let holders = views.clone().filter(|view| {
            view.max_feature_level
                .is_some_and(|max| Some(max) == feature_level)
        });
        let level_held_by = holders.map(|view| view.id).collect();
        let is_split = views
            .flat_map(|view| &view.problems)
            .any(|text| text.starts_with(Split::COMPLETE));
        Report {
            cluster: view.cluster.clone(),
            health: view.health,
            leader: view.leader,
            term: view.term,
            feature_level,
            level_held_by,
            members: view.members.iter().map(Row::new).collect(),
            proxies: view.proxies.clone(),
            problems: if is_split { Vec::new() } else { problems(view) },
            warnings,
            protection,
            last_backup,
            shards: Vec::new(),
            is_split,
        }
    }

    fn verdict(&self) -> &'static str {
        match self.health {
            ClusterHealth::Healthy => "healthy",
            ClusterHealth::Degraded => "degraded",
            ClusterHealth::Leaderless | ClusterHealth::NoQuorum => "unavailable",
        }
    }

    fn write_members(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_table(out, COLUMNS, self.members.iter().map(Row::cells))?;
        let members = self.members.iter();
        let resources = members.filter_map(|row| Some((row.id, row.resources.as_ref()?)));
        resources::write_tables(out, &resources.collect::<Vec<_>>())?;
        proxies::write(out, &self.proxies)?;
        if let Some(level) = self.feature_level.filter(|_| self.leader.is_some()) {
            let ids = Vec::from_iter(self.level_held_by.iter().map(u64::to_string)).join(", ");
            let held = match self.level_held_by.len() {
                0 => String::new(),
                1 => format!(", held by cluster.max_feature_level on node {ids}"),
                _ => format!(", held by cluster.max_feature_level on nodes {ids}"),
            };
            writeln!(out, "feature level: {level}{held}")?;
        }
        let protection = self
            .protection
            .iter()
            .map(|protection| format!("protection: {protection}"));
        let mut lines = protection.chain(self.last_backup.map(|backup| backup.to_string()));
        lines.try_for_each(|line| writeln!(out, "{}\n", printable(&line)))
    }
}

fn problems(cluster: &ClusterView) -> Vec<String> {
    let mut problems = match cluster.health {
        ClusterHealth::NoQuorum => vec!["no quorum is reachable".into()],
        ClusterHealth::Leaderless => vec!["the cluster has no leader".into()],
        ClusterHealth::Healthy | ClusterHealth::Degraded => Vec::new(),
    };
    let unreachable = cluster.members.iter().filter(|member| !member.reachable);
    let unreachable: Vec<u64> = unreachable.map(|member| member.id).collect();
    let views = cluster.members.iter().filter_map(|member| member.view.as_ref());
    // Every member reports an unreachable one. The first report stands for all.
    for id in &unreachable {
        let report = views.clone().find_map(|view| {
            let text = view.problems.iter().find(|text| reports_absence(text, *id))?;
            Some(format!("; node {} reports: {text}", view.id))
        });
        problems.push(format!("node {id} is unreachable{}", report.unwrap_or_default()));
    }
    for view in views {
        problems.extend(
            view.problems
                .iter()
                .filter(|text| !unreachable.iter().any(|id| reports_absence(text, *id)))
                .map(|text| format!("node {}: {text}", view.id)),
        );
        for peer in view.peers.iter().filter(|peer| !unreachable.contains(&peer.id)) {
            if peer.link.is_some_and(|link| link.state != LinkState::Up) {
                problems.push(format!("node {} has no contact with node {}", view.id, peer.id));
            }
        }
    }
    if problems.is_empty() && cluster.health != ClusterHealth::Healthy {
        problems.push("a member is connected, but did not report its status in time".into());
    }
    problems
}

/// Whether a member's problem says only that it does not hear from this node.
fn reports_absence(problem: &str, id: u64) -> bool {
    problem.starts_with(&format!("no connection to node {id} "))
        || problem.starts_with(&format!("node {id} has been silent "))
}

impl Row {
    fn new(member: &ClusterMember) -> Row {
        let view = member.view.as_ref();
        let absent = if member.reachable {
            "unknown"
        } else {
            "unreachable"
        };
        Row {
            id: member.id,
            address: member.client.clone(),
            voter: member.voter,
            role: view.map_or(absent, |view| &view.role).into(),
            version: member.version.clone(),
            term: view.map(|view| view.term),
            commit: view.map(|view| view.commit),
            applied: view.map(|view| view.applied),
            keys: view.map(|view| view.keys),
            bytes: view.map(|view| view.bytes),
            resources: view.map(|view| view.resources.clone()),
        }
    }

    fn cells(&self) -> [String; COLUMNS.len()] {
        [
            self.id.to_string(),
            printable(&self.address),
            printable(&self.role),
            cell(self.version.as_ref()),
            cell(self.term),
            cell(self.commit),
            cell(self.applied),
            cell(self.keys),
            cell(self.bytes.map(HumanBytes)),
        ]
    }
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.shards.is_empty() {
            self.write_members(out)?;
        }
        self.shards.iter().try_for_each(|shard| shard.fmt(out))?;
        for text in &self.warnings {
            writeln!(out, "WARNING: {}", printable(text))?;
        }
        if self.is_split && self.shards.is_empty() {
            return write!(out, "{}: these nodes can be stopped", Split::COMPLETE);
        }
        let health = self.verdict();
        write!(out, "cluster {} is {health}", printable(&self.cluster))?;
        self.problems
            .iter()
            .try_for_each(|text| write!(out, "\nPROBLEM: {}", printable(text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_degraded_cluster_always_has_a_problem() {
        let mut view = ClusterView::new(None, Vec::new());
        for (health, count) in [(ClusterHealth::Healthy, 0), (ClusterHealth::Degraded, 1)] {
            view.health = health;
            assert_eq!(problems(&view).len(), count);
        }
    }
}
