//! `raftline split`: moves the keys of a shard to two or more new shards.
//!
//! The tool keeps no state. The old shard's log records the parts and the end, and each new node says whether it has a
//! copy, so every run continues where the last one stopped. The nodes enforce what is safe: see `kv::state::split` and
//! `node::replica::split`.
//!
//! A trial copy precedes the fence. It measures each part exactly, however the keys are spread over the slots, and
//! exercises every permission and limit that the real copy needs.

mod clients;
mod copy;
mod nodes;
mod plan;

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use futures::future::join_all;
use indicatif::{HumanBytes, HumanCount};
use rustix::process::Signal;

use self::copy::{Purpose, copy};
use self::nodes::{Credentials, Rejected, any, require, survey};
use self::plan::{Part, Plan, check_unowned};
use super::remote::{Request, request};
use super::shell::{ask, shell_word};
use super::{Failure, NodeArguments, address, positive_duration, progress, runtime, say, tell, warn};
use crate::base::platform::is_ignored;
use crate::base::words::counted;
use crate::node::SplitStep;
use crate::server::Signals;
use crate::transport::ClusterId;

/// How long the checks wait for nodes that have just started, and the end for the shards to find each other.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause between two attempts doubles from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(100));
/// The first pause after another run has replaced an upload of this one. It doubles until one run has the time to
/// finish its copy; with short pauses, the two would interrupt each other forever.
const RIVAL_PAUSE: Duration = Duration::from_secs(1);
/// An error that lasts this long is shown while it is retried.
const QUIET: Duration = Duration::from_secs(3);
const UNCHANGED: &str = "nothing was changed";

/// Arguments of `raftline split`.
#[derive(Debug, Args)]
#[command(after_help = "\
Start the new nodes first, with `shard.await_split = true` and their `shard.slots`; `raftline init --split` writes such
bundles. The shard that is split is the one that has all their slots. Old and new nodes must accept the same login.

After its checks and a trial copy, the command fences the old shard, which then never serves again. The keys are
unavailable until the new shards have their copies. If the command is interrupted, run it again.

Afterwards, only Redis Cluster clients work. The command lists the connected clients, and asks before the fence. Without
a terminal, it needs --yes. --check fails if a connected program may stop working, so a script can run that first.

Examples:
  raftline split --addr a1 --check c1 d1
  raftline split --addr a1 c1 d1")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    /// At least one node of each new shard
    #[arg(value_name = "NEW", required = true, value_delimiter = ',', value_parser = address)]
    new: Vec<String>,
    /// Only run the checks and the trial copy
    #[arg(long)]
    check: bool,
    /// Do not ask, and continue even if connected clients will stop working
    #[arg(long)]
    yes: bool,
    /// The new nodes form another deployment, so the other shards do not redirect clients to them
    #[arg(long)]
    separate: bool,
    /// How long a step that fails is retried; at most 20s before the fence
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = positive_duration)]
    timeout: Duration,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (login, tls) = arguments.nodes.credentials("split")?;
    let (credentials, runtime) = (Credentials { login, tls }, runtime()?);
    let summary = runtime.block_on(split(arguments, &credentials));
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    tell(summary?)
}

async fn split(arguments: &Arguments, credentials: &Credentials) -> Result<String, Failure> {
    let short = arguments.timeout.min(SETTLE_TIMEOUT);
    let find = async || Plan::find(&arguments.nodes.addr, &arguments.new, credentials).await;
    let mut plan = retry(short, find).await.context(UNCHANGED)?;
    let slots = plan.slots;
    if !plan.has_begun() {
        check(&mut plan, arguments.separate, short)
            .await
            .context(UNCHANGED)?;
        get_consent(&mut plan, arguments, short)
            .await
            .context(UNCHANGED)?;
    }
    if arguments.check {
        return match plan.has_begun() {
            true => {
                Err(anyhow!("slots {slots} are already fenced for a split: run it without --check").into())
            }
            false => Ok(format!("all checks have passed; {UNCHANGED}")),
        };
    }
    let unfinished = format!("the split is unfinished, and slots {slots} may be unavailable: run it again");
    let signals = [Signal::INT, Signal::TERM]
        .into_iter()
        .filter(|signal| !is_ignored(*signal));
    let mut signals = Signals::listen(&Vec::from_iter(signals))?;
    let ended = tokio::select! {
        result = move_keys(&mut plan, arguments.timeout, &unfinished) => Ok(result?),
        signal = signals.next() => Err(signal),
    };
    if let Err(signal) = ended {
        let command = Vec::from_iter(std::env::args_os().map(|argument| shell_word(argument.display())));
        warn(format_args!("{unfinished}:\n  {}", command.join(" ")));
        return Err(Failure::Exit(128 + signal.as_raw() as u8));
    }
    let routes = retry(short, async || check_routes(&mut plan, arguments.separate).await);
    let routes = tokio::select! {
        result = routes => result,
        _ = signals.next() => Err(anyhow!("the check of the routes was interrupted")),
    };
    if let Err(error) = routes {
        warn(format_args!("{error:#}; check shard.seeds with raftline status"));
    }
    let mut old: Vec<_> = plan.old.iter().map(|node| node.address.as_str()).collect();
    old.sort_unstable();
    Ok(format!(
        "the split of slots {slots} is complete; the old nodes can be stopped: {}",
        old.join(", ")
    ))
}

async fn get_consent(plan: &mut Plan<'_>, arguments: &Arguments, limit: Duration) -> Result<()> {
    let breaks_clients = clients::report(plan).await;
    if arguments.yes {
        return Ok(());
    }
    if arguments.check {
        ensure!(
            !breaks_clients,
            "connected clients may stop working: switch them to Cluster mode, or pass --yes"
        );
        return Ok(());
    }
    ensure!(
        io::stdin().is_terminal() && io::stderr().is_terminal(),
        "the old nodes would never serve again, and there is no terminal to ask on; pass --yes"
    );
    ensure!(
        ask("The old nodes will never serve again. Split?")?,
        "the split was declined"
    );
    // The operator may have taken hours.
    retry(limit, async || plan.check(arguments.separate).await)
        .await
        .map(drop)
}

/// The steps during which the keys are unavailable.
async fn move_keys(plan: &mut Plan<'_>, limit: Duration, unfinished: &str) -> Result<()> {
    if plan.has_begun() {
        say(format_args!("continuing the split of slots {}", plan.slots));
    } else {
        say(format_args!("fencing slots {}", plan.slots));
        let fenced = retry(limit, async || fence(plan).await).await;
        fenced.map_err(|error| match error.is::<Rejected>() {
            true => error.context(UNCHANGED),
            false => error.context(unfinished.to_owned()),
        })?;
    }
    finish(plan, limit).await.context(unfinished.to_owned())
}

/// Repeats an attempt until it succeeds, is [`Rejected`], or has failed for `limit`.
async fn retry<T>(limit: Duration, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let (mut failed_at, mut shown, mut pause) = (None, String::new(), PAUSES.0);
    let mut rival_pause = RIVAL_PAUSE;
    loop {
        let error = match attempt().await {
            Err(error) if !error.is::<Rejected>() => error,
            result => return result,
        };
        let elapsed = failed_at.get_or_insert_with(Instant::now).elapsed();
        if elapsed >= limit {
            return Err(error);
        }
        let text = format!("{error:#}");
        if text.contains(SplitStep::REPLACED) {
            warn(format_args!(
                "another raftline split is copying to the same nodes; waiting"
            ));
            // Both runs may have lost an upload, so the random part separates them.
            let fraction = f64::from(getrandom::u32().unwrap_or_default()) / f64::from(u32::MAX);
            tokio::time::sleep(rival_pause.mul_f64(1.0 + fraction)).await;
            rival_pause *= 2;
            continue;
        }
        if elapsed >= QUIET && text != shown {
            warn(format_args!("{text}; waiting"));
            shown = text;
        }
        tokio::time::sleep(pause).await;
        pause = PAUSES.1.min(pause * 2);
    }
}

async fn check(plan: &mut Plan<'_>, is_separate: bool, limit: Duration) -> Result<()> {
    say(format_args!(
        "checking the split of slots {} into {} parts",
        plan.slots,
        plan.parts.len()
    ));
    retry(limit, async || plan.check(is_separate).await).await?;
    let trial = async || {
        let receivers = plan.parts.iter_mut().filter_map(|part| part.members.first_mut());
        copy(&mut plan.old, receivers.collect(), Purpose::Trial).await
    };
    let sizes = retry(limit, trial).await?;
    // The trial may have taken minutes.
    let infos = retry(limit, async || plan.check(is_separate).await).await?;
    for ((part, infos), size) in plan.parts.iter().zip(infos).zip(sizes) {
        part.check_capacity(&infos, size)?;
        let (keys, memory) = (
            counted(HumanCount(size.keys), "key"),
            HumanBytes(size.memory_bytes),
        );
        let nodes = counted(part.members.len(), "node");
        say(format_args!(
            "  slots {}: {keys} in {memory}, on {nodes} from {}",
            part.slots,
            part.receiver()
        ));
    }
    Ok(())
}

fn step(name: &'static str, source: ClusterId) -> Request {
    request![
        "RAFT",
        "SPLIT",
        name,
        format!("{:032x}", u128::from_be_bytes(source))
    ]
}

async fn fence(plan: &mut Plan<'_>) -> Result<()> {
    let mut request = step("FENCE", plan.source);
    for part in &plan.parts {
        request.extend(request![part.slots.to_string(), part.receiver().to_owned()]);
    }
    any(&mut plan.old, async |node| node.call(&request).await)
        .await
        .map(drop)
}

async fn finish(plan: &mut Plan<'_>, limit: Duration) -> Result<()> {
    say("copying the keys");
    retry(limit, async || fill(plan).await).await?;
    say("waiting for the new shards");
    let waiting = progress::spinner("replicating");
    retry(limit, async || {
        // A receiver may lose its data directory before the others have the copy.
        fill(plan).await?;
        for part in &mut plan.parts {
            confirm_service(part).await?;
        }
        Ok(())
    })
    .await?;
    drop(waiting);
    let request = step("COMPLETE", plan.source);
    let complete = async || any(&mut plan.old, async |node| node.call(&request).await).await;
    retry(limit, complete).await.map(drop)
}

/// Gives a copy to each part that has none. A part that is not ready does not hold up the others.
async fn fill(plan: &mut Plan<'_>) -> Result<()> {
    let source = plan.source;
    let states = join_all(plan.parts.iter_mut().map(|part| has_copy(part, source))).await;
    let (mut empty, mut result) = (Vec::new(), Ok(()));
    for (part, state) in plan.parts.iter_mut().zip(states) {
        match state {
            Ok(true) => {}
            Ok(false) => empty.push(part),
            Err(error) => result = result.and(Err(error)),
        }
    }
    if empty.is_empty() {
        return result;
    }
    let old = any(&mut plan.old, async |node| node.current_info().await).await?;
    require!(
        !old.is_complete,
        "the split is complete, so the old shard's keys are out of date"
    );
    for part in &empty {
        let recorded = old.parts.iter().map(|(slots, to)| format!("{slots} at {to}"));
        require!(
            old.parts.contains(&(part.slots, part.receiver().into())),
            "the old shard is being split into other parts: {}",
            recorded.collect::<Vec<_>>().join(", ")
        );
        check_unowned(&old, part.slots)?;
    }
    let receivers = empty.iter_mut().filter_map(|part| part.members.first_mut());
    let sizes = copy(&mut plan.old, receivers.collect(), Purpose::Install).await?;
    for (part, size) in empty.iter().zip(sizes) {
        let keys = counted(HumanCount(size.keys), "key");
        say(format_args!("  slots {}: {keys} copied and verified", part.slots));
    }
    result
}

/// Returns `false` only if every member is empty: one that is down might have the copy, and later writes.
async fn has_copy(part: &mut Part<'_>, source: ClusterId) -> Result<bool> {
    let infos = survey(&mut part.members).await;
    if infos.iter().flatten().any(|info| info.source == Some(source)) {
        return Ok(true);
    }
    for (node, info) in part.members.iter().zip(infos) {
        part.check_empty(&node.address, &info?)?;
    }
    Ok(false)
}

/// Succeeds once a quorum of the part serves a linearizable read.
async fn confirm_service(part: &mut Part<'_>) -> Result<()> {
    let mut result = Err(anyhow!(
        "the shard with slots {} has not started to serve",
        part.slots
    ));
    let infos = survey(&mut part.members).await;
    for (node, info) in part.members.iter_mut().zip(infos) {
        if result.is_err() && info.is_ok_and(|info| info.cluster_id.is_some()) {
            result = node.current_info().await.map(drop);
        }
    }
    result
}

/// Fails unless the parts redirect clients to each other, and the old shard to them if they share a deployment.
async fn check_routes(plan: &mut Plan<'_>, is_separate: bool) -> Result<()> {
    let ranges: Vec<_> = plan.parts.iter().map(|part| part.slots).collect();
    let is_shared = !is_separate && plan.parts.iter().all(|part| part.cluster == plan.info.cluster);
    let parts = plan.parts.iter_mut().map(|part| &mut part.members);
    for members in parts.chain(is_shared.then_some(&mut plan.old)) {
        let infos = survey(members).await;
        for (node, info) in members.iter().zip(infos) {
            // A member that is down, or still receives its copy, redirects no client.
            let Some(info) = info.ok().filter(|info| info.cluster_id.is_some()) else {
                continue;
            };
            for slots in &ranges {
                let is_known = info.shards.iter().any(|shard| shard.slots == *slots);
                ensure!(
                    is_known,
                    "{} has not found the shard with slots {slots}",
                    node.address
                );
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "current_thread")]
    async fn a_run_whose_upload_is_replaced_pauses_for_the_other() {
        let (start, mut failures) = (Instant::now(), 0..1);
        let attempt = async || -> Result<()> {
            ensure!(failures.next().is_none(), "c:1: TRYAGAIN {}", SplitStep::REPLACED);
            Ok(())
        };
        retry(Duration::from_secs(600), attempt).await.unwrap();
        assert!(start.elapsed() >= RIVAL_PAUSE);
    }
}
