//! Takes ownership of the cluster: for a new import, or from an unfinished one in order to end it.

use std::sync::Arc;

use anyhow::{Context, Result};

use super::expiry;
use super::shared::Shared;
use super::writer::Writer;
use super::writers::Writers;
use crate::cmd::remote::{Reply, request};
use crate::cmd::transfer::server::Cluster;
use crate::cmd::transfer::session::Session;
use crate::cmd::transfer::tally::keys;
use crate::cmd::{Failure, NodeArguments, tell};

/// Takes all shards, or none.
pub(super) fn begin(shards: Vec<Cluster>, shared: &Arc<Shared>) -> Result<Writers> {
    let mut writers = Writers::default();
    for mut shard in shards {
        match begin_one(&mut shard) {
            Ok(session) => writers.0.push(Writer::new(shard, session, shared.clone())),
            Err(error) => {
                if writers.each(Writer::end_import).is_err() {
                    shared.say("some shards reject writes until you run raftline import --abort");
                }
                writers.close();
                return Err(match shard.slots() {
                    Some(slots) => error.context(format!("the shard {slots}")),
                    None => error,
                });
            }
        }
    }
    Ok(writers)
}

/// Returns the session that owns the cluster. Fails unless the cluster is empty and can reject other writers.
fn begin_one(cluster: &mut Cluster) -> Result<Session> {
    match cluster.try_call(&request!["IMPORT", "BEGIN"])? {
        reply if is_unsupported(&reply) => Session::from_reply(reply).context(
            "--follow needs a raftline cluster at feature level 4, which rejects other writers meanwhile; upgrade \
             it, or stop the writers and omit --follow",
        ),
        reply => Session::from_reply(reply),
    }
}

/// Returns `None` if no import owns the cluster.
fn take_over(cluster: &mut Cluster, subcommand: &'static str) -> Result<Option<Session>> {
    match cluster.try_call(&request!["IMPORT", subcommand])? {
        reply if reply == Reply::Nil || is_unsupported(&reply) => Ok(None),
        reply => Session::from_reply(reply).map(Some),
    }
}

fn is_unsupported(reply: &Reply) -> bool {
    let starts = [&b"ERR unknown command"[..], b"ERR IMPORT needs feature level"];
    matches!(reply, Reply::Error(text) if starts.iter().any(|start| text.starts_with(start)))
}

/// `raftline import --finish`: releases the expiries and the cluster. An import of release 0.1.2 holds only the former.
pub(in crate::cmd::transfer) fn finish(nodes: &NodeArguments) -> Result<(), Failure> {
    let (shards, shared) = (Cluster::connect(nodes, "import")?, Shared::new());
    let (mut owned, mut others) = (Writers::default(), Writers::default());
    // No shard is released unless all have a complete copy.
    for mut shard in shards {
        let (writers, session) = match take_over(&mut shard, "RESUME")? {
            Some(session) => (&mut owned, session),
            None => (&mut others, Session::open(&mut shard)?),
        };
        writers.0.push(Writer::new(shard, session, shared.clone()));
    }
    let is_owned = !owned.0.is_empty();
    let result = (owned.0.iter_mut().chain(&mut others.0))
        .try_for_each(|writer| expiry::release(writer, &|_| 0, true, &shared))
        .context("cannot set the TTLs")
        .and_then(|()| owned.each(Writer::end_import));
    owned.close();
    others.close();
    shared.clear_status();
    result?;
    tell(match is_owned {
        true => {
            "all keys have their TTLs, and the cluster accepts writes; it lacks any later changes in Redis"
        }
        false => "all keys have their TTLs",
    })
}

/// `raftline import --abort`: deletes the data of an unfinished import, and releases the cluster.
pub(in crate::cmd::transfer) fn abort(nodes: &NodeArguments) -> Result<(), Failure> {
    let (shards, shared) = (Cluster::connect(nodes, "import")?, Shared::new());
    shared.clear_status();
    let (mut writers, mut outcome) = (Writers::default(), "the cluster is empty and accepts writes");
    for mut shard in shards {
        match take_over(&mut shard, "RESET")? {
            Some(session) => writers.0.push(Writer::new(shard, session, shared.clone())),
            None => outcome = "all shards accept writes, and those that no import owned keep their keys",
        }
    }
    if writers.0.is_empty() {
        return tell("no import owns the cluster; nothing was deleted");
    }
    let result = writers.count_keys(None).and_then(|count| {
        writers.each(Writer::delete_copy)?;
        writers.each(Writer::end_import).map(|()| count)
    });
    writers.close();
    tell(format_args!("deleted {}; {outcome}", keys(result?)))
}
