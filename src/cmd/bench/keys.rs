//! The temporary keys of a run. Their names have a random part, so that the run changes no key of an application.

use std::collections::HashSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;

use super::Plan;
use super::requests::Requests;
use super::socket::{Server, Socket};
use crate::base::slot::key_slot;
use crate::cmd::remote::{Request, request};

/// The size of a pipeline, unless its values are large.
const BATCH_REQUESTS: usize = 256;
const BATCH_BYTES: usize = 1 << 20;
/// How long a batch is retried, which covers an election.
const RETRY_TIME: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn random_prefix() -> Result<String> {
    let random = getrandom::u64().context("cannot get random bytes")?;
    Ok(format!("key:{random:016x}:"))
}

/// Writes every key, for a load that only reads. Ends early if `goes_on` returns `false`.
pub(super) fn create(plan: &Plan, requests: &mut Requests, goes_on: &dyn Fn() -> bool) -> Result<()> {
    let value = Bytes::from(requests.value.clone());
    for servers in &plan.servers {
        let numbers = (0..plan.workload.keys).take_while(|_| goes_on());
        let sets = numbers.filter_map(|number| {
            let key = key_in(plan, servers, number)?;
            requests.written.insert(number);
            Some(request!["SET", key, value.clone()])
        });
        send(
            plan,
            servers,
            sets,
            (BATCH_BYTES / value.len().max(1)).clamp(1, BATCH_REQUESTS),
        )?;
    }
    Ok(())
}

/// Takes one request for each key, because a shard rejects several slots, and many keys would be a bulk deletion. A
/// shard that fails does not keep the others from deleting theirs.
pub(super) fn delete(plan: &Plan, written: &HashSet<u64>) -> Result<()> {
    let mut result = Ok(());
    for servers in &plan.servers {
        let has_shards = servers.iter().any(|server| server.slots.is_some());
        let keys = written.iter().filter_map(|number| key_in(plan, servers, *number));
        let deletions = keys.map(|key| match plan.workload.reads_percent {
            100 => request!["DEL", key],
            _ => request!["DEL", plan.workload.target(key, has_shards)],
        });
        result = result.and(send(plan, servers, deletions, BATCH_REQUESTS));
    }
    let prefix = &plan.workload.prefix;
    result.with_context(|| format!("cannot delete the keys of this run, whose names contain {prefix}"))
}

/// The key with this number, if it belongs to the shard of these servers.
fn key_in(plan: &Plan, servers: &[Server], number: u64) -> Option<String> {
    let (key, slots) = (plan.workload.key(number), servers.first()?.slots);
    slots
        .is_none_or(|slots| slots.contains(key_slot(key.as_bytes())))
        .then_some(key)
}

/// Sends idempotent requests to one shard, and continues on its next server after a failure.
fn send(
    plan: &Plan,
    servers: &[Server],
    mut requests: impl Iterator<Item = Request>,
    depth: usize,
) -> Result<()> {
    let (mut next, mut open) = (servers.iter().cycle(), None::<(&Server, Socket)>);
    loop {
        let (batch, start) = (Vec::from_iter(requests.by_ref().take(depth)), Instant::now());
        if batch.is_empty() {
            return Ok(());
        }
        let mut attempt = || -> Result<()> {
            let (server, mut socket) = match open.take() {
                Some(open) => open,
                None => {
                    let server = next.next().context("no server given")?;
                    let mut socket = server.reconnect()?;
                    server.select(&mut socket, plan.database)?;
                    (server, socket)
                }
            };
            server.pipeline(&mut socket, &batch)?;
            open = Some((server, socket));
            Ok(())
        };
        while let Err(error) = attempt() {
            if start.elapsed() >= RETRY_TIME {
                return Err(error);
            }
            thread::sleep(RETRY_PAUSE);
        }
    }
}
