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

/// Returns the session that owns the cluster. Fails unless the cluster is empty.
fn begin_one(cluster: &mut Cluster) -> Result<Session> {
    Session::from_reply(cluster.try_call(&request!["IMPORT", "BEGIN"])?)
}

/// Returns `None` if no import owns the cluster.
fn take_over(cluster: &mut Cluster, subcommand: &'static str) -> Result<Option<Session>> {
    match cluster.try_call(&request!["IMPORT", subcommand])? {
        Reply::Nil => Ok(None),
        reply => Session::from_reply(reply).map(Some),
    }
}

/// `raftline import --finish`: releases the cluster, and the expiries, even where no import owns it.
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
