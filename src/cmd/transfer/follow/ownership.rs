//! Takes ownership of the cluster: for a new import, or from an unfinished one in order to end it.

use std::sync::Arc;

use anyhow::{Context, Result};

use super::expiry;
use super::shared::Shared;
use super::writer::Writer;
use crate::cmd::remote::{Reply, request};
use crate::cmd::transfer::server::Cluster;
use crate::cmd::transfer::session::Session;
use crate::cmd::transfer::tally::keys;
use crate::cmd::{Failure, NodeArguments, tell};

/// Returns the session that owns the cluster. Fails unless the cluster is empty and can reject other writers.
pub(super) fn begin(cluster: &mut Cluster) -> Result<Session> {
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
    let (mut cluster, shared) = (Cluster::connect(nodes, "import")?, Arc::new(Shared::new()?));
    let owner = take_over(&mut cluster, "RESUME")?;
    let is_owned = owner.is_some();
    let session = owner.map_or_else(|| Session::open(&mut cluster), Ok)?;
    let mut writer = Writer::new(cluster, session, shared.clone());
    let result = expiry::release(&mut writer, 0, true, &shared)
        .context("cannot set the TTLs")
        .and_then(|()| if is_owned { writer.end_import() } else { Ok(()) });
    writer.close();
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
    let (mut cluster, shared) = (Cluster::connect(nodes, "import")?, Arc::new(Shared::new()?));
    shared.clear_status();
    let Some(session) = take_over(&mut cluster, "RESET")? else {
        return tell("no import owns the cluster; nothing was deleted");
    };
    let mut writer = Writer::new(cluster, session, shared);
    let result = writer.count_keys().and_then(|count| {
        writer.delete_copy()?;
        writer.end_import().map(|()| count)
    });
    writer.close();
    tell(format_args!(
        "deleted {}; the cluster is empty and accepts writes",
        keys(result?)
    ))
}
