//! Asks the members of every shard for their bulk deletions, and for the history around one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use tokio::runtime::Runtime;

use super::choice::Id;
use super::files::RemoteFs;
use crate::base::slot::SlotRange;
use crate::base::words::printable;
use crate::cmd::remote::{Caller, Reply, Shard, request};
use crate::cmd::rewind::{deleted_at, follow};
use crate::cmd::{Failure, NodeArguments, runtime, warn};
use crate::kv::Deleted;
use crate::storage::Deletion;

/// The time limit for finding the members, including retries.
const DISCOVERY_LIMIT: Duration = Duration::from_secs(30);
/// How long a shard that is down delays the recovery of the others.
const SHARD_LIMIT: Duration = Duration::from_secs(12);
/// How long one member may take to connect, or to list its deletions.
const MEMBER_LIMIT: Duration = Duration::from_secs(5);

/// The members of an unsharded cluster, or of one shard.
pub(super) struct Members {
    pub(super) slots: Option<SlotRange>,
    /// All that any member lists, by revision. One that was rebuilt, or lags, lacks some.
    pub(super) deletions: BTreeMap<u64, Deletion>,
    /// The positions of the members that have sent their lists.
    working: Vec<usize>,
    pub(super) caller: Caller,
    runtime: Arc<Runtime>,
}

impl Members {
    /// The working shards that `ids` concern, or all if there are no IDs. Also returns whether a shard is missing.
    pub(super) fn of_shards(nodes: &NodeArguments, ids: &[Id]) -> Result<(Vec<Members>, bool), Failure> {
        let runtime = Arc::new(runtime()?);
        let mut caller = runtime.block_on(nodes.connect("undo", 0, DISCOVERY_LIMIT))?;
        runtime.block_on(caller.discover_members());
        let Some(mut shards) = runtime.block_on(caller.listed_shards())? else {
            return Ok((vec![Members::survey(caller, None, &runtime)?], false));
        };
        let has_gap = Shard::check_coverage(&shards)
            .inspect_err(|error| warn(error))
            .is_err();
        shards.retain(|shard| ids.is_empty() || ids.iter().any(|id| id.may_be_in(shard.slots)));
        let mut working = Vec::new();
        for shard in &shards {
            let caller = runtime.block_on(async {
                let connected = tokio::time::timeout(SHARD_LIMIT, caller.connect_shard(shard)).await;
                Ok(connected.ok().context("no member replies")??)
            });
            match caller.and_then(|caller| Members::survey(caller, Some(shard.slots), &runtime)) {
                Ok(members) => working.push(members),
                Err(error) => warn(format_args!("skipped the shard {}: {error:#}", shard.slots)),
            }
        }
        let is_partial = has_gap || working.len() < shards.len();
        Ok((working, is_partial))
    }

    fn survey(caller: Caller, slots: Option<SlotRange>, runtime: &Arc<Runtime>) -> Result<Members> {
        let (mut deletions, mut working, mut problems) = (BTreeMap::new(), Vec::new(), Vec::new());
        for at in 0..caller.address_count() {
            match runtime.block_on(list(&caller, at)) {
                Ok(listed) => {
                    deletions.extend(listed.into_iter().map(|deletion| (deletion.revision, deletion)));
                    working.push(at);
                }
                Err(error) => problems.push(format!("{}: {error:#}", caller.address_at(at))),
            }
        }
        if working.is_empty() {
            bail!("no member lists its deletions:\n{}", problems.join("\n"));
        }
        for problem in problems {
            warn(format_args!("skipped {problem}"));
        }
        Ok(Members {
            slots,
            deletions,
            working,
            caller,
            runtime: Arc::clone(runtime),
        })
    }

    /// Replays the history of the first member that has this revision and all later ones.
    pub(super) fn deleted_at(&self, revision: u64) -> Result<Deleted> {
        let mut problems = Vec::new();
        for &at in &self.working {
            match self.replay(at, revision) {
                Ok(deleted) => {
                    return deleted.with_context(|| format!("revision {revision} deleted no key"));
                }
                Err(error) => problems.push(format!("{}: {error:#}", self.caller.address_at(at))),
            }
        }
        let problems = problems.join("\n");
        bail!(
            "no member can supply the history around revision {revision}; import a backup instead:\n{problems}"
        )
    }

    fn replay(&self, at: usize, revision: u64) -> Result<Option<Deleted>> {
        let link = self.runtime.block_on(self.caller.open_link(at, MEMBER_LIMIT))?;
        let fs = RemoteFs::new(Arc::clone(&self.runtime), link);
        let explain = |error| fs.failure().map_or(error, |failure| anyhow!(failure));
        let mut deleted = deleted_at(&fs, revision).map_err(explain)?;
        if let Some(deleted) = &mut deleted {
            // This member may lag.
            let commit = |at: &usize| self.runtime.block_on(commit_index(&self.caller, *at)).ok();
            let latest = self.working.iter().filter_map(commit).max();
            follow(
                &fs,
                deleted,
                latest.context("no member reports its latest revision")?,
            )
            .map_err(explain)?;
        }
        Ok(deleted)
    }
}

async fn ask(caller: &Caller, at: usize, subject: &'static str) -> Result<Reply> {
    let mut link = caller.open_link(at, MEMBER_LIMIT).await?;
    Ok(link
        .call(&request!["RAFT", "BACKUP", subject], Some(MEMBER_LIMIT))
        .await?)
}

async fn commit_index(caller: &Caller, at: usize) -> Result<u64> {
    let [_, _, commit] = ask(caller, at, "POSITION").await?.into_array()?;
    Ok(commit.into_integer()?.unsigned_abs())
}

async fn list(caller: &Caller, at: usize) -> Result<Vec<Deletion>> {
    let reply = ask(caller, at, "DELETIONS").await?;
    reply.into_list()?.into_iter().map(parse).collect()
}

/// A later release may add fields, and 0.1.7 lacks the last two.
fn parse(row: Reply) -> Result<Deletion> {
    let mut fields = row.into_list()?.into_iter();
    let mut next = || fields.next().context("a deletion has too few fields");
    let number = |field: Reply| field.into_integer().map(i64::unsigned_abs);
    let text = |field: Reply| {
        field
            .into_bytes()
            .map(|text| printable(&String::from_utf8_lossy(&text)))
    };
    Ok(Deletion {
        revision: number(next()?)?,
        time_ms: number(next()?)?,
        user: text(next()?)?,
        command: text(next()?)?,
        keys: number(next()?)?,
        database: next()
            .and_then(Reply::into_integer)
            .ok()
            .and_then(|db| db.try_into().ok()),
        is_of_cache: next().is_ok_and(|flag| flag == Reply::Integer(1)),
    })
}
