//! `raftline init`: generates the configuration, certificates and passwords of a secured cluster.

mod authority;
mod cluster;
mod files;
mod host;
mod instructions;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::Args;

use super::{Failure, tell};
use crate::base::units::parse_duration;
use crate::config::{MEMBERS_MAX, is_name};
use authority::Authority;
use cluster::Cluster;
use files::Files;
use host::Host;

/// Arguments of `raftline init`.
#[derive(Debug, Args)]
#[command(after_help = "\
Writes a private CA, an administrator with a random password, and one bundle for each node's /etc/raftline.
Prints what to copy where. Never overwrites a file, and never contacts the hosts.

Examples:
  raftline init --dir prod 10.0.0.1 10.0.0.2 10.0.0.3     prepare a new cluster
  raftline init --dir prod --add 10.0.0.4                 prepare another node
  raftline init --dir prod --renew                        issue new certificates for all nodes")]
pub(super) struct Arguments {
    /// The directory for the CA and the bundles; keep it private
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// Each node's name or IP address, optionally with its client port; a node also uses the next two ports
    #[arg(
        value_name = "HOST[:PORT]",
        value_delimiter = ',',
        required_unless_present = "renew"
    )]
    hosts: Vec<Host>,
    /// The name of the new cluster
    #[arg(long, default_value = "raftline", value_parser = name, conflicts_with_all = ["add", "renew"])]
    name: String,
    /// Write bundles for hosts that will join the cluster in DIR
    #[arg(long)]
    add: bool,
    /// Write new keys and certificates for the cluster in DIR to DIR/renewal-N
    #[arg(long, conflicts_with_all = ["add", "hosts"])]
    renew: bool,
    /// The lifetime of the nodes' certificates
    #[arg(long, value_name = "TIME", default_value = "730d", value_parser = lifetime)]
    valid_for: Duration,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    check_hosts(&arguments.hosts).map_err(Failure::Usage)?;
    let mut files = Files::new(&arguments.dir).map_err(Failure::usage)?;
    let instructions = match (arguments.add, arguments.renew) {
        (true, _) => add(&mut files, arguments),
        (_, true) => renew(&mut files, arguments),
        _ => create(&mut files, arguments),
    }?;
    files.write()?;
    tell(instructions)
}

fn create(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let cluster = Cluster::create(files, &arguments.name, &arguments.hosts)?;
    let authority = Authority::create(files, &arguments.name, arguments.valid_for)?;
    for node in cluster.nodes() {
        cluster.bundle(files, &authority, node)?;
    }
    Ok(instructions::created(files, cluster.nodes()))
}

fn add(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let cluster = Cluster::load(files)?;
    let authority = Authority::load(files, arguments.valid_for)?;
    // Overlapping ports are allowed here, because a recorded node may have been removed.
    if let Some((known, host)) = cluster.nodes().last().zip(arguments.hosts.first()) {
        check_reachable(&known.host, host)
            .map_err(|error| anyhow!("{error}. If a node has moved, update its host in cluster.toml"))?;
    }
    let nodes = cluster.add(files, &arguments.hosts);
    for node in &nodes {
        cluster.bundle(files, &authority, node)?;
    }
    Ok(instructions::added(files, cluster.nodes(), &nodes))
}

fn renew(files: &mut Files, arguments: &Arguments) -> anyhow::Result<String> {
    let cluster = Cluster::load(files)?;
    let authority = Authority::load(files, arguments.valid_for)?;
    let mut names = (1..=u32::MAX).map(|number| format!("renewal-{number}"));
    let directory = names
        .find(|name| !files.path(name).exists())
        .context("too many renewals")?;
    for node in cluster.nodes() {
        authority.issue(
            files,
            &format!("{directory}/{}", node.directory()),
            node.id,
            &node.host,
        )?;
    }
    Ok(instructions::renewed(files, &directory, cluster.nodes()))
}

fn check_hosts(hosts: &[Host]) -> anyhow::Result<()> {
    ensure!(
        hosts.len() <= MEMBERS_MAX,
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
