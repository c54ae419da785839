//! `raftline bench`: a load generator for anything that speaks RESP: a raftline cluster, or a Redis to compare with.
//!
//! **Closed loop** (the default): each connection keeps `--pipeline` requests in flight and sends the next one when a
//! reply arrives, so the server determines the rate. **Open loop** (`--rate`): requests are due at a constant rate
//! regardless of replies. Latency counts from when a request was due, not from when it could be sent, so a stall is
//! charged to every request that would have waited.
//!
//! `load` is the event loop, which runs every `connection` on one thread. `record` holds the measurements, and `stages`
//! the server-side timings; `report` and `plot` present them. `keys` removes what a run has written.
//!
//! Not supported: commands other than SET, GET, INCR and PING, and non-uniform key distributions.

mod connection;
mod keys;
mod load;
mod plot;
mod record;
mod report;
mod requests;
mod socket;
mod stages;

use std::fs::OpenOptions;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use clap::{Args, ValueEnum};
use serde::Deserialize;

use super::remote::{Affinity, Request, Shard, request};
use super::{DatabaseArgument, Failure, NodeArguments, duration, runtime, tell, warn};
use crate::base::limits::VALUE_MAX_BYTES;
use crate::base::units::{SIZE_SYNTAX, parse_size};
use crate::net::TlsClient;
use record::Outcome;
use requests::{Command, Requests, Workload};
use socket::{Server, connect};

/// Arguments of `raftline bench`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("addr", |addr| addr.help("Comma-separated servers; connections are spread across them")))]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// Which servers receive the load
    #[arg(long, value_enum, default_value_t = Target::Named)]
    to: Target,
    /// The command for requests that are not reads
    #[arg(long, value_enum, default_value_t = Command::Set)]
    command: Command,
    /// Percentage of requests that are GETs
    #[arg(long, default_value_t = 0, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: u8,
    /// Read consistency, as for the READ command [default: the server's setting]
    #[arg(long, value_enum)]
    read_mode: Option<ReadMode>,
    /// Number of connections
    #[arg(short, long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    connections: u32,
    /// Requests in flight per connection (closed loop)
    #[arg(short, long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pipeline: u32,
    /// Total requests per second (open loop)
    #[arg(short, long, conflicts_with = "pipeline", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// Size of each value
    #[arg(long, default_value = "128B", value_parser = size)]
    value_size: usize,
    /// Number of distinct keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    keys: u64,
    /// Overwrite the keys named TEXT and 12 digits, and keep them, instead of using temporary keys
    #[arg(long, value_name = "TEXT")]
    overwrite_keys: Option<String>,
    /// How long to measure
    #[arg(short, long, default_value = "10s", value_parser = duration)]
    duration: Duration,
    /// How long to run before measuring
    #[arg(long, default_value = "2s", value_parser = duration)]
    warmup: Duration,
    /// Random seed for choosing keys and reads
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Break down server-side write latency by stage
    #[arg(long)]
    stages: bool,
    /// Print one JSON object instead of the table
    #[arg(long)]
    json: bool,
    /// Plot throughput and latency over time
    #[arg(long, value_name = "FILE.svg")]
    plot: Option<PathBuf>,
}

const EXAMPLES: &str = "\
The keys have a random prefix, and are deleted at the end. With --reads 100, they are written first.

Examples:
  raftline bench                                          write as fast as possible on 64 connections
  raftline bench -c 64 -p 16 --reads 90                   16 requests in flight per connection, 90% reads
  raftline bench --rate 5000 -d 60s --plot bench.svg      plot latency at a constant rate
  raftline bench --to leader --stages                     break down write latency by stage
  raftline bench --to all --addr 10.0.0.1:7238            spread the load across the cluster
  raftline bench --addr 127.0.0.1:6379                    measure Redis for comparison";

/// Which servers receive the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Target {
    /// The servers given in --addr, and the leader of each shard that has none there.
    Named,
    /// All voters of the cluster.
    All,
    /// The leader at the start of the run.
    Leader,
}

/// The argument of READ.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ReadMode {
    Quorum,
    Lease,
    Stale,
}

/// The run to perform, with all host names resolved.
#[derive(Debug)]
struct Plan {
    /// One list for each shard, or a single list.
    servers: Vec<Vec<Server>>,
    /// The cluster of the first server.
    affinity: Affinity,
    /// The servers to query for stage timings, with `--stages`.
    watched: Option<Vec<Server>>,
    connections: usize,
    database: u32,
    workload: Workload,
    /// Requests in flight per connection, or total requests per second.
    pace: Pace,
    /// The READ request that each connection sends before the load.
    read_mode: Option<Request>,
    warmup: Duration,
    duration: Duration,
}

/// What triggers a request.
#[derive(Clone, Copy, Debug)]
enum Pace {
    /// A reply: each connection keeps this many requests in flight.
    Closed(usize),
    /// The clock: this many requests per second in total.
    Open(u64),
}

/// The maximum number of requests in flight per connection in an open loop. Further requests wait, which counts toward
/// their latency.
const IN_FLIGHT_MAX: usize = 10_000;

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    if arguments.duration.is_zero() {
        return Err(Failure::Usage(anyhow!("--duration must be greater than 0")));
    }
    if let Some(file) = &arguments.plot {
        // Fail before the run, which may be long. An existing plot is kept until the new one replaces it.
        OpenOptions::new()
            .create(true)
            .append(true)
            .open(file)
            .with_context(|| format!("cannot write {}", file.display()))?;
    }
    let (login, tls) = arguments.nodes.credentials("bench")?;
    let plan = plan(&arguments, login, tls.as_ref())?;
    let mut requests = Requests::new(&plan.workload);
    let outcome = load::run(&plan, &mut requests, runtime()?);
    let reported = outcome
        .map_err(Failure::Work)
        .and_then(|outcome| present(&arguments, &plan, &outcome));
    match keys::delete(&plan, &requests.written) {
        Err(error) if reported.is_ok() => return Err(error.into()),
        Err(error) => warn(format_args!("{error:#}")),
        Ok(()) => {}
    }
    reported
}

fn present(arguments: &Arguments, plan: &Plan, outcome: &Outcome) -> Result<(), Failure> {
    if outcome.is_interrupted && outcome.seconds.is_empty() {
        return Err(Failure::Interrupted);
    }
    let printed = if arguments.json {
        tell(report::json(plan, outcome))
    } else {
        tell(report::text(plan, outcome))
    };
    if let Some(file) = &arguments.plot {
        let title = report::headline(plan);
        plot::draw(file, &title, &outcome.seconds)
            .with_context(|| format!("cannot write the plot to {}", file.display()))?;
    }
    printed?;
    if outcome.is_interrupted {
        return Err(Failure::Interrupted);
    }
    if outcome.done() == 0 {
        return Err(Failure::Work(anyhow!("no request succeeded")));
    }
    Ok(())
}

fn plan(arguments: &Arguments, login: Option<Request>, tls: Option<&TlsClient>) -> anyhow::Result<Plan> {
    let read_mode = arguments.read_mode.map(|mode| format!("{mode:?}").to_lowercase());
    let affinity = Affinity::default();
    let workload = Workload {
        command: arguments.command,
        reads_percent: arguments.reads,
        value_bytes: arguments.value_size,
        keys: arguments.keys,
        seed: arguments.seed,
        prefix: arguments
            .overwrite_keys
            .clone()
            .map_or_else(keys::random_prefix, Ok)?,
        is_temporary: arguments.overwrite_keys.is_none(),
    };
    let resolve = |names: &[String], affinity: &Affinity| {
        of_one_cluster(resolve(names, tls, login.as_ref(), affinity)?)
    };
    let named = resolve(&arguments.nodes.addr, &affinity)?;
    let (mut servers, mut watched) = (Vec::new(), Vec::new());
    let mut add = |named: Vec<Server>, affinity: &Affinity| {
        let loaded = match arguments.to {
            Target::Named => named,
            Target::All => resolve(&cluster(&named)?.all, affinity)?,
            Target::Leader => resolve(&[cluster(&named)?.leader], affinity)?,
        };
        // Most stages of a write run on the leader, whichever server receives it.
        if arguments.stages {
            watched.extend(resolve(&cluster(&loaded)?.all, affinity)?);
        }
        servers.push(loaded);
        anyhow::Ok(())
    };
    if affinity.slots().is_none() {
        add(named, &affinity)?;
    } else {
        for shard in shards(&named, &arguments.nodes.addr, &workload)? {
            let affinity = affinity.for_shard(shard.slots);
            let servers = resolve(&shard.addresses, &affinity)?;
            ensure!(affinity.is_bound(), "cannot reach shard {}", shard.slots);
            add(servers, &affinity)?;
        }
    }
    let pace = match arguments.rate {
        Some(rate) => Pace::Open(rate),
        None => Pace::Closed(arguments.pipeline as usize),
    };
    Ok(Plan {
        connections: servers.len().max(arguments.connections as usize),
        servers,
        affinity,
        watched: arguments.stages.then_some(watched),
        database: arguments.database.or_zero(),
        workload,
        pace,
        read_mode: read_mode.map(|mode| request!["READ", mode]),
        warmup: arguments.warmup,
        duration: arguments.duration,
    })
}

/// The shards that have keys of the workload, each with those of its addresses that are `given`, or else its leader's.
fn shards(servers: &[Server], given: &[String], workload: &Workload) -> anyhow::Result<Vec<Shard>> {
    let mut nodes = Err(anyhow!("no server given"));
    for server in servers {
        nodes = nodes.or_else(|_| server.call(&request!["CLUSTER", "NODES"]));
    }
    let mut shards = Shard::parse_all(&nodes.context("cannot list the shards")?);
    Shard::check_coverage(&shards)?;
    shards.retain(|shard| workload.has_key_in(shard.slots));
    for Shard { addresses, .. } in &mut shards {
        match addresses.iter().any(|address| given.contains(address)) {
            true => addresses.retain(|address| given.contains(address)),
            false => addresses.truncate(1),
        }
    }
    Ok(shards)
}

fn resolve(
    names: &[String],
    tls: Option<&TlsClient>,
    login: Option<&Request>,
    affinity: &Affinity,
) -> anyhow::Result<Vec<Server>> {
    names
        .iter()
        .map(|name| {
            let found = name
                .to_socket_addrs()
                .with_context(|| format!("cannot resolve '{name}'"))?;
            let found: Vec<_> = found.collect();
            let address = reached(&found).with_context(|| format!("'{name}' has no address"))?;
            Ok(Server::new(name, address, tls, login, affinity))
        })
        .collect()
}

/// Keeps the servers that are in the same cluster as the first one that was identified.
fn of_one_cluster(mut servers: Vec<Server>) -> anyhow::Result<Vec<Server>> {
    servers.iter().try_for_each(Server::identify)?;
    servers.retain(|server| !server.is_skipped());
    ensure!(!servers.is_empty(), "no server is left to send requests to");
    Ok(servers)
}

/// Returns the first address that accepts a connection, since a server may listen on only some of a name's addresses.
/// The last one is not probed: its first use reports any error.
fn reached(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    let (last, others) = addresses.split_last()?;
    let reached = others.iter().find(|address| connect(**address).is_ok());
    Some(*reached.unwrap_or(last))
}

/// The client addresses of a cluster.
struct Cluster {
    all: Vec<String>,
    leader: String,
}

/// Gets the membership from the first server that replies.
fn cluster(servers: &[Server]) -> anyhow::Result<Cluster> {
    let mut failed = anyhow!("no server given; use --addr");
    for server in servers {
        let json = server.call(&request!["RAFT", "STATUS"]);
        match json.and_then(|json| parse_cluster(&json)) {
            Ok(cluster) => return Ok(cluster),
            Err(error) => failed = error.context(format!("cannot get the cluster membership from {server}")),
        }
    }
    Err(failed)
}

/// The part of RAFT STATUS that is needed here.
#[derive(Deserialize)]
struct Status {
    leader: Option<u64>,
    members: Vec<Member>,
}

#[derive(Deserialize)]
struct Member {
    id: u64,
    role: String,
    client: String,
}

fn parse_cluster(json: &[u8]) -> anyhow::Result<Cluster> {
    let status: Status = serde_json::from_slice(json).context("unexpected reply to RAFT STATUS")?;
    let leader = status
        .members
        .iter()
        .find(|member| Some(member.id) == status.leader);
    let leader = leader.context("the node has no leader")?.client.clone();
    let voters = status
        .members
        .into_iter()
        .filter(|member| member.role != "learner");
    Ok(Cluster {
        all: voters.map(|member| member.client).collect(),
        leader,
    })
}

fn size(text: &str) -> Result<usize, String> {
    let bytes = parse_size(text).ok_or_else(|| format!("expected {SIZE_SYNTAX}"))?;
    usize::try_from(bytes)
        .ok()
        .filter(|bytes| *bytes <= VALUE_MAX_BYTES)
        .ok_or_else(|| format!("a value can have at most {VALUE_MAX_BYTES} bytes"))
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_host_name_resolves_to_the_address_that_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (deaf, listens) = ("127.0.0.1:1".parse().unwrap(), listener.local_addr().unwrap());
        for addresses in [[deaf, listens], [listens, deaf]] {
            assert_eq!(reached(&addresses), Some(listens));
        }
        assert_eq!((reached(&[deaf]), reached(&[])), (Some(deaf), None));
    }
}
