//! `raftline dev`: a whole cluster on this machine, each node a real server process.
//!
//! Each node has its own process group, so Ctrl-C reaches only this process, which stops the nodes gracefully. The
//! kernel kills them when this process exits, so none is left behind even if it is killed. A node that dies is
//! reported, and the console can restart it.

mod clients;
mod console;
mod control;
mod directory;
mod nodes;
mod watch;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use clap::Args;
use rustix::process::Signal;
use tokio::sync::mpsc;

use super::proxy::{default_options, with_ipv6_loopback};
use super::{Failure, runtime, say};
use crate::admin::Options;
use crate::base::slot::SlotRange;
use crate::base::words::counted;
use crate::net;
use crate::proxy::{self, Proxy, Stop};
use crate::server::Signals;
use console::Call;
use directory::{CLUSTER_NAME, Directory};
use nodes::{Nodes, Plan, shards};

/// Arguments of `raftline dev`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  raftline dev                              three nodes in a temporary directory
  raftline dev --nodes 5 --dir ./cluster    five nodes; ./cluster is kept for the next run
  raftline dev --shards 3                   three shards of three nodes each, for Redis Cluster clients
  raftline dev --slow 10                    make Raft timers ten times longer, to watch elections")]
pub(super) struct Arguments {
    /// Number of nodes, in each shard if there are shards
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Divide the hash slots among this many shards
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=16))]
    shards: Option<u16>,
    /// Directory for configuration files, data and logs; kept for the next run
    /// [default: a temporary directory that is removed on exit]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Client port of node 1; its peer and admin ports are the next two, and each further node adds 10
    #[arg(long, value_name = "P", default_value_t = 7238)]
    base_port: u16,
    /// Address of the client, admin and console ports: 127.0.0.1, or 0.0.0.0 in a container; there is no password
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", value_parser = bind)]
    bind: Ipv4Addr,
    /// Also run a proxy on this port, which hides failovers from its clients
    #[arg(long, value_name = "PORT", conflicts_with = "shards")]
    proxy: Option<u16>,
    #[command(flatten)]
    choices: Choices,
}

/// What the configuration of each node says.
#[derive(Debug, Args)]
struct Choices {
    /// What happens to a popped job if its reply may not have arrived [default: at-least-once]
    #[arg(long, value_parser = ["at-most-once", "at-least-once"])]
    delivery: Option<String>,
    /// What kind of Redis the nodes appear to be [default: standalone]
    #[arg(long, value_name = "MODE", value_parser = ["standalone", "sentinel", "cluster"])]
    #[arg(conflicts_with = "shards")]
    redis_mode: Option<String>,
    /// The default read mode
    #[arg(long, value_name = "MODE", default_value = "quorum", value_parser = ["quorum", "lease"])]
    read_mode: String,
    /// Multiply every Raft timer by this factor, 0.1 to 100
    #[arg(long, value_name = "FACTOR", default_value_t = 1.0, value_parser = slow)]
    slow: f64,
}

/// `dev` itself reaches the nodes through loopback, so the address must include it.
fn bind(text: &str) -> Result<Ipv4Addr, String> {
    let address = text.parse().ok();
    address
        .filter(|address| [Ipv4Addr::LOCALHOST, Ipv4Addr::UNSPECIFIED].contains(address))
        .ok_or_else(|| "expected 127.0.0.1 or 0.0.0.0".into())
}

fn slow(text: &str) -> Result<f64, String> {
    let factor = text.parse::<f64>().ok();
    factor
        .filter(|factor| (0.1..=100.0).contains(factor))
        .ok_or_else(|| "expected a number from 0.1 to 100".into())
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    let plans = plan(&arguments)?;
    let runtime = runtime()?;
    let proxy = arguments
        .proxy
        .map(|port| runtime.block_on(start_proxy(arguments.bind, port, &plans)));
    let proxy = proxy.transpose()?;
    ports_are_free(&plans)?;
    let directory = Directory::open(arguments.dir, &plans, &arguments.choices)?;
    let has_sentinels = arguments.choices.redis_mode.as_deref() == Some("sentinel");
    runtime.block_on(cluster(&plans, &directory, proxy, has_sentinels))
}

/// Runs a proxy in this process, and returns its port.
async fn start_proxy(bind: Ipv4Addr, port: u16, plans: &[Plan]) -> anyhow::Result<u16> {
    let listener = net::listen(&format!("{bind}:{port}")).await.context("--proxy")?;
    let (port, proxy) = (
        listener.local_addr()?.port(),
        Proxy::new(default_options(addresses(plans))),
    );
    tokio::spawn(proxy::serve(
        Arc::new(proxy),
        with_ipv6_loopback(listener),
        Stop::default(),
    ));
    Ok(port)
}

fn addresses(plans: &[Plan]) -> Vec<String> {
    plans
        .iter()
        .map(|plan| format!("127.0.0.1:{}", plan.client))
        .collect()
}

/// Assigns the ports of each node.
fn plan(arguments: &Arguments) -> Result<Vec<Plan>, Failure> {
    let base = arguments.base_port;
    let count = arguments.nodes * arguments.shards.unwrap_or(1);
    let last = 10 * (count - 1) + 2;
    if base == 0 || base.checked_add(last).is_none() {
        let highest = u16::MAX - last;
        return Err(Failure::Usage(anyhow!(
            "--base-port: found {base}, expected 1 to {highest} for {count} nodes"
        )));
    }
    let plan = |id: u16| {
        let port = base + 10 * (id - 1);
        Plan {
            id,
            bind: arguments.bind,
            client: port,
            peer: port + 1,
            admin: port + 2,
            slots: arguments
                .shards
                .map(|shards| SlotRange::share(((id - 1) / arguments.nodes).into(), shards.into())),
        }
    };
    Ok((1..=count).map(plan).collect())
}

/// Binds each port briefly, so that a port in use is reported here instead of in three logs.
fn ports_are_free(plans: &[Plan]) -> Result<(), Failure> {
    for plan in plans {
        for (what, host, port) in [
            ("client", plan.bind, plan.client),
            ("peer", Ipv4Addr::LOCALHOST, plan.peer),
            ("admin", plan.bind, plan.admin),
        ] {
            TcpListener::bind((host, port))
                .with_context(|| {
                    format!(
                        "port {port}, the {what} port of node {}, cannot be used (choose others with --base-port)",
                        plan.id
                    )
                })?;
        }
    }
    Ok(())
}

async fn cluster(
    plans: &[Plan],
    directory: &Directory,
    proxy: Option<u16>,
    has_sentinels: bool,
) -> Result<(), Failure> {
    // SIGCHLD means that a node may have exited. The other signals stop the cluster.
    let mut signals = Signals::listen(&[Signal::INT, Signal::TERM, Signal::HUP, Signal::CHILD])?;
    let (sender, calls) = mpsc::channel(Options::default().connections_max);
    let mut consoles = Vec::new();
    for shard in shards(plans) {
        let address = console::start(shard, sender.clone())
            .await
            .context("cannot start the console")?;
        consoles.extend(shard.first().map(|plan| (plan.of_shard(), address)));
    }
    let mut nodes = Nodes::start(plans, directory)?;
    greet(&nodes, plans, directory, &consoles, (proxy, has_sentinels));
    let ran = run_until_signal(&mut nodes, plans, &mut signals, calls).await;
    say(format_args!(
        "{}stopping {}",
        if ran.is_ok() { "\n" } else { "" },
        counted(nodes.alive(), "node")
    ));
    let stopped = stop(&mut nodes, &mut signals).await;
    ran.and(stopped)
}

/// Reports leaders and exits, and serves the console, until a signal arrives.
async fn run_until_signal(
    nodes: &mut Nodes,
    plans: &[Plan],
    signals: &mut Signals,
    mut calls: mpsc::Receiver<Call>,
) -> Result<(), Failure> {
    let mut since = Instant::now();
    let mut is_ready = false;
    let mut leader = Box::pin(watch::leaders(plans.to_vec()));
    let mut is_watching = true;
    loop {
        tokio::select! {
            signal = signals.next() => {
                if signal != Signal::CHILD {
                    return Ok(());
                }
                let mut dead = nodes.reap();
                for death in &dead {
                    say(death);
                }
                if !is_ready && dead.iter().any(|death| death.is_failure()) {
                    return Err(Failure::Work(anyhow!("a node could not start")));
                }
                dead.dedup_by_key(|death| death.plan.slots);
                for death in &dead {
                    say(nodes.availability(&death.plan));
                    since = Instant::now();
                    let affected = plans.iter().filter(|plan| !is_ready || plan.slots == death.plan.slots);
                    leader = Box::pin(watch::leaders(affected.copied().collect()));
                    is_watching = true;
                }
            }
            Some(call) = calls.recv() => match call {
                Call::Conditions(result) => drop(result.send(nodes.conditions())),
                Call::Control(control, result) => drop(result.send(nodes.control(control))),
            },
            found = leader.as_mut(), if is_watching => {
                is_watching = false;
                let word = if is_ready { "again" } else { "ready" };
                is_ready = true;
                let seconds = since.elapsed().as_secs_f64();
                say(format_args!("{word}: {found} ({seconds:.1} s)"));
            }
        }
    }
}

/// Asks every node to stop and waits for all; at a second signal, or after too long, kills them.
async fn stop(nodes: &mut Nodes, signals: &mut Signals) -> Result<(), Failure> {
    const TIMEOUT: Duration = Duration::from_secs(6);
    nodes.terminate();
    let deadline = tokio::time::sleep(TIMEOUT);
    tokio::pin!(deadline);
    loop {
        for death in nodes.reap() {
            if death.is_failure() {
                say(death);
            }
        }
        if nodes.alive() == 0 {
            say("stopped");
            return Ok(());
        }
        tokio::select! {
            signal = signals.next() => if signal != Signal::CHILD {
                nodes.kill();
                return Err(Failure::Interrupted);
            },
            () = &mut deadline => {
                let ids = nodes.kill();
                return Err(Failure::Work(anyhow!("nodes {ids:?} did not stop in time and were killed")));
            }
        }
    }
}

fn greet(
    nodes: &Nodes,
    plans: &[Plan],
    directory: &Directory,
    consoles: &[(String, SocketAddr)],
    (proxy, has_sentinels): (Option<u16>, bool),
) {
    say(format_args!("{directory}\n"));
    say(nodes);
    if cfg!(debug_assertions) {
        say("This is a debug build. For speed, use `cargo run --release -- dev`.\n");
    }
    if consoles.iter().any(|(_, console)| console.ip().is_unspecified()) {
        say("Listening on all interfaces: any host that can connect has full access.\n");
    }
    for (shard, console) in consoles {
        say(format_args!(
            "Console{shard}: http://127.0.0.1:{}/\n",
            console.port()
        ));
    }
    if has_sentinels {
        say(format_args!(
            "Service name for Sentinel clients: {CLUSTER_NAME}\n"
        ));
    }
    if let Some(port) = proxy {
        say(format_args!("Proxy: redis://127.0.0.1:{port}\n"));
    }
    say(format_args!(
        "In another terminal:\n\n  export RAFTLINE_ADDR={}\n  {}\n\nCtrl-C stops all nodes.\n",
        addresses(plans).join(","),
        nodes.line_to_paste()
    ));
}
