//! `raftline init`: generates the configuration, certificates and passwords of a secured cluster.

mod authority;
mod bundle;
mod choices;
mod cluster;
mod companions;
mod files;
mod host;
mod instructions;

use std::path::PathBuf;
use std::slice;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;

use super::{Failure, tell};
use crate::base::slot::SlotRange;
use crate::base::units::parse_duration;
use crate::config::{MEMBERS_MAX, is_name};
use authority::Authority;
use choices::Choices;
use cluster::Cluster;
use files::Files;
use host::{ExtraName, Host};

/// Arguments of `raftline init`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes a private CA, an administrator with a random password, and one bundle for each node's /etc/raftline.
Another bundle is for the proxy on the applications' hosts. Prints what to copy where. Never contacts the hosts.
--replace rewrites admin.env, proxy.env and the member lists. It, --add and --renew update the proxy's copy of the CA.

Examples:
  raftline init --dir prod 10.0.0.1 10.0.0.2 10.0.0.3     prepare a new cluster
  raftline init --dir prod --shards 2 a1 a2 a3 b1 b2 b3   prepare two shards of three nodes each
  raftline init --dir prod --add 10.0.0.4                 prepare another node
  raftline init --dir prod --replace 3 10.0.0.4           prepare a node that replaces node 3
  raftline init --dir prod --split 0-8191 HOST...         prepare the new nodes for `raftline split`
  raftline init --dir prod --renew                        issue new certificates for all nodes
  raftline init --dir prod --renew --extra-name kv.lan    also make them valid for a shared name
  raftline init --dir prod --forget 3                     issue no more certificates for a removed node")]
pub(super) struct Arguments {
    /// The directory for the CA and the bundles; keep it private
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Each node's name or IP address, optionally with its client port; a node also uses the next two ports
    #[arg(
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        required_unless_present_any = ["renew", "forget"]
    )]
    hosts: Vec<Host>,
    /// The name of the new cluster
    #[arg(long, default_value = "raftline", value_parser = name, conflicts_with_all = ["add", "renew"])]
    name: String,
    #[command(flatten)]
    choices: Choices,
    /// Divide the hosts, in the given order, and the hash slots among this many shards; 2 with --split
    #[arg(long, value_name = "N", conflicts_with_all = ["add", "renew", "forget"])]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=256))]
    shards: Option<u16>,
    /// With --add, the slots of the shard that the hosts join, or the part of a shard's slots that they take over
    #[arg(long, value_name = "FIRST-LAST", requires = "add", value_parser = SlotRange::from_argument)]
    #[arg(conflicts_with_all = ["shards", "name", "renew", "forget"])]
    slots: Option<SlotRange>,
    /// Write bundles for hosts that will take over from the shard with these slots; 0-16383 without shards
    #[arg(long, value_name = "FIRST-LAST", value_parser = SlotRange::from_argument)]
    #[arg(conflicts_with_all = ["add", "slots", "name", "renew", "forget"])]
    split: Option<SlotRange>,
    /// Write bundles for hosts that will join the cluster in DIR
    #[arg(long)]
    add: bool,
    /// Write a bundle for one host that takes the place of this node, and update the other bundles and admin.env
    #[arg(long, value_name = "ID")]
    #[arg(conflicts_with_all = ["add", "slots", "split", "shards", "name", "renew", "forget"])]
    replace: Option<u64>,
    /// Write new keys and certificates for the cluster in DIR to DIR/renewal-N
    #[arg(long, conflicts_with_all = ["add", "hosts"])]
    renew: bool,
    /// Another name or IP address that clients use, such as a load balancer's; later runs keep it
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    extra_name: Vec<ExtraName>,
    /// Issue no more certificates for a node that has left the cluster in DIR
    #[arg(
        long,
        value_name = "ID",
        value_delimiter = ',',
        conflicts_with_all = ["add", "renew", "hosts", "name", "extra_name", "valid_for"]
    )]
    forget: Vec<u64>,
    /// The lifetime of the nodes' certificates
    #[arg(long, value_name = "TIME", default_value = "730d", value_parser = lifetime)]
    valid_for: Duration,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let shards = arguments
        .shards
        .map_or(1 + usize::from(arguments.split.is_some()), usize::from);
    check_hosts(&arguments.hosts, shards).map_err(Failure::Usage)?;
    let mut files = Files::new(&arguments.dir).map_err(Failure::usage)?;
    let instructions = match (arguments.add, arguments.renew) {
        (true, _) => add(&mut files, arguments),
        (_, true) => renew(&mut files, arguments),
        _ if !arguments.forget.is_empty() => forget(&mut files, &arguments.forget),
        _ => match (arguments.split, arguments.replace, arguments.hosts.as_slice()) {
            (Some(slots), ..) => split(&mut files, arguments, slots, shards),
            (_, Some(id), [host]) => replace(&mut files, arguments, id, host),
            (_, Some(_), _) => return Err(Failure::Usage(anyhow!("--replace takes one ID and one host"))),
            (None, None, _) => create(&mut files, arguments),
        },
    }?;
    files.write()?;
    tell(instructions)
}

fn create(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let mut cluster = Cluster::create(
        files,
        &arguments.name,
        &arguments.hosts,
        arguments.shards,
        arguments.choices.clone(),
    )?;
    cluster.add_names(files, &arguments.extra_name)?;
    let authority = Authority::create(files, &arguments.name, arguments.valid_for)?;
    for node in cluster.nodes() {
        cluster.bundle(files, &authority, node)?;
    }
    companions::add(files, &cluster, &authority);
    Ok(instructions::created(files, &cluster))
}

/// Loads a cluster that gets more hosts.
fn load(files: &Files, arguments: &Arguments) -> anyhow::Result<(Cluster, Authority)> {
    let cluster = Cluster::load(files)?;
    let authority = Authority::load(files, arguments.valid_for)?;
    // Overlapping ports are allowed here, because a recorded node may have been removed.
    if let Some((known, host)) = cluster.nodes().last().zip(arguments.hosts.first()) {
        check_reachable(&known.host, host)
            .map_err(|error| anyhow!("{error}. If a node has moved, update its host in cluster.toml"))?;
    }
    Ok((cluster, authority))
}

fn split(files: &mut Files, arguments: &Arguments, slots: SlotRange, count: usize) -> anyhow::Result<String> {
    let (mut cluster, authority) = load(files, arguments)?;
    cluster.check_shard(slots)?;
    ensure!(
        (2..=usize::from(slots.last - slots.first) + 1).contains(&count),
        "--shards must be at least 2, and at most the number of slots in {slots}"
    );
    let has_new_names = cluster.add_names(files, &arguments.extra_name)?;
    let mut nodes = Vec::new();
    for (number, hosts) in arguments.hosts.chunks(arguments.hosts.len() / count).enumerate() {
        let founders = cluster.add(files, hosts, Some(slots.part(number, count)));
        cluster.add_founders(&founders);
        nodes.extend(founders);
    }
    for node in &nodes {
        cluster.bundle(files, &authority, node)?;
    }
    Ok(instructions::split(files, &nodes, true, has_new_names))
}

fn add(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let (mut cluster, authority) = load(files, arguments)?;
    let has_new_names = cluster.add_names(files, &arguments.extra_name)?;
    let is_split = cluster.is_split(arguments.slots)?;
    let nodes = cluster.add(files, &arguments.hosts, arguments.slots);
    if is_split {
        cluster.add_founders(&nodes);
    }
    for node in &nodes {
        cluster.bundle(files, &authority, node)?;
    }
    companions::update_proxy(files, &cluster, &authority, &nodes);
    if is_split {
        return Ok(instructions::split(files, &nodes, false, has_new_names));
    }
    Ok(instructions::added(
        files,
        &cluster,
        arguments.slots,
        &nodes,
        has_new_names,
    ))
}

fn replace(files: &mut Files, arguments: &Arguments, id: u64, host: &Host) -> anyhow::Result<String> {
    let (mut cluster, authority) = load(files, arguments)?;
    let has_new_names = cluster.add_names(files, &arguments.extra_name)?;
    let (old, new) = cluster.replace(files, id, host)?;
    cluster.bundle(files, &authority, &new)?;
    companions::update_proxy(files, &cluster, &authority, slice::from_ref(&new));
    Ok(instructions::replaced(files, &cluster, &old, &new, has_new_names))
}

fn renew(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let mut cluster = Cluster::load(files)?;
    let authority = Authority::load(files, arguments.valid_for)?;
    cluster.add_names(files, &arguments.extra_name)?;
    let mut names = (1..=u32::MAX).map(|number| format!("renewal-{number}"));
    let directory = names
        .find(|name| !files.path(name).exists())
        .context("too many renewals")?;
    for node in cluster.nodes() {
        cluster.issue(files, &authority, &format!("{directory}/"), node)?;
    }
    companions::update_proxy(files, &cluster, &authority, &[]);
    Ok(instructions::renewed(files, &directory, cluster.nodes()))
}

fn forget(files: &mut Files, ids: &[u64]) -> anyhow::Result<String> {
    let mut cluster = Cluster::load(files)?;
    let nodes = ids.iter().map(|id| cluster.forget(files, *id));
    let nodes = nodes.collect::<anyhow::Result<Vec<_>>>()?;
    Ok(instructions::forgotten(files, &nodes))
}

fn check_hosts(hosts: &[Host], shards: usize) -> anyhow::Result<()> {
    ensure!(
        hosts.len().is_multiple_of(shards),
        "--shards {shards} needs the same number of hosts for each shard, but found {} in all",
        hosts.len()
    );
    ensure!(
        hosts.len() / shards <= MEMBERS_MAX,
        "a cluster can have at most {MEMBERS_MAX} nodes"
    );
    for (at, host) in hosts.iter().enumerate() {
        for other in hosts.iter().take(at) {
            ensure!(
                !host.shares_a_port_with(other),
                "{} and {} overlap: each node needs its own host, or three ports of its own",
                other.client(),
                host.client()
            );
            check_reachable(other, host)?;
        }
    }
    Ok(())
}

fn check_reachable(one: &Host, other: &Host) -> anyhow::Result<()> {
    ensure!(
        one.is_loopback() == other.is_loopback(),
        "{} and {} cannot be in one cluster: other machines cannot reach a loopback address",
        one.client(),
        other.client()
    );
    Ok(())
}

fn name(text: &str) -> Result<String, &'static str> {
    is_name(text)
        .then(|| text.into())
        .ok_or("expected 1 to 64 letters, digits, '.', '_' or '-'")
}

fn lifetime(text: &str) -> Result<Duration, &'static str> {
    let lifetime = parse_duration(text).filter(|time| (1..=3650 * 86_400).contains(&time.as_secs()));
    lifetime.ok_or("expected a duration from 1s to 3650d, such as 90d")
}
