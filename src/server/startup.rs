//! The start of a node under the name `redis-server`, from the binding of its ports until it serves.
//!
//! Health checks for Redis take PONG as proof that the data is loaded. So the service is loading until the data
//! directory is prepared and read, and on a single node until the whole log and the flags are applied.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use futures::future::BoxFuture;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::admin::probe;
use crate::client::{Service, config_set_task};
use crate::kv::{Code, DbIndex, Policy, Reply, Store};
use crate::node::{Node, NodeError, Outcome, Queue, Task, is_stopping};

/// Redis replies `LOADING` only during a long load, so some programs expect PONG at once. Connections wait this long.
const QUICK_START: Duration = Duration::from_millis(100);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

pub(crate) struct Startup {
    /// Without data, connections wait for the whole start.
    pub has_data: bool,
    /// Runs on another thread before the data directory is opened. The process may exit at any point of it.
    pub prepare: Box<dyn FnOnce() -> Result<Prepared> + Send>,
}

pub(crate) struct Prepared {
    /// The state of a snapshot that was just written.
    pub state: Option<Box<Store>>,
    pub change: Option<Change>,
}

/// A `CONFIG SET` of replicated settings.
pub(crate) struct Change {
    pub pairs: Vec<(String, String)>,
    /// Whether an earlier start has set the same values. The node then starts even if its disk is full.
    pub is_repeated: bool,
    /// Called on another thread, with `false` before the write and with `true` after it.
    pub record: Box<dyn Fn(bool) -> Result<()> + Send>,
}

/// Runs a node with [`Prepared::state`], until the token is cancelled.
pub(super) type NodeRunner = Box<
    dyn FnOnce(Queue, Option<Box<Store>>, CancellationToken) -> BoxFuture<'static, Result<(), NodeError>>
        + Send,
>;

/// Makes the service reply `LOADING`. The result completes when it should accept connections.
pub(super) fn begin(
    startup: Option<&Startup>,
    service: &Arc<Service>,
    stop: CancellationToken,
) -> impl Future<Output = ()> + use<> {
    service.set_loading(startup.is_some());
    let has_data = startup.is_some_and(|startup| startup.has_data);
    let (service, limit) = (
        Arc::clone(service),
        if has_data { QUICK_START } else { Duration::MAX },
    );
    async move { drop(timeout(limit, stop.run_until_cancelled(service.until_loaded())).await) }
}

/// Runs a node to its end, with the steps of the startup before and beside it.
pub(super) async fn run(
    startup: Option<Startup>,
    service: Arc<Service>,
    mut queue: Queue,
    stop: CancellationToken,
    run_node: NodeRunner,
) -> Result<(), NodeError> {
    let Some(startup) = startup else {
        return run_node(queue, None, stop).await;
    };
    let failure = |error: anyhow::Error| NodeError::System {
        what: "cannot start",
        error: io::Error::other(format!("{error:#}")),
    };
    let Prepared { state, change } = tokio::select! {
        prepared = queue.while_loading(startup.prepare) => prepared?.map_err(failure)?,
        () = stop.cancelled() => return Ok(()),
    };
    let mut running = run_node(queue, state, stop);
    tokio::select! {
        ended = &mut running => return ended,
        completed = complete(&service, change) => completed.map_err(failure)?,
    }
    service.set_loading(false);
    // Test frameworks wait for this line of Redis's. Standard output may block.
    spawn_blocking(|| writeln!(io::stdout(), "* Ready to accept connections tcp"));
    running.await
}

async fn complete(service: &Service, change: Option<Change>) -> Result<()> {
    let is_single = until_serving(service.node()).await;
    let Some(Change {
        mut pairs,
        is_repeated,
        record,
    }) = change
    else {
        return Ok(());
    };
    if !is_single {
        tracing::warn!(
            "this node has peers, so its changed directives for memory and databases have no effect; use CONFIG SET"
        );
        return Ok(());
    }
    let record = spawn_blocking(move || record(false).map(|()| record)).await??;
    // The number of databases cannot decrease.
    let current = service.node().databases();
    pairs.retain(|(name, text)| name != "databases" || text.parse().is_ok_and(|count: u16| count > current));
    loop {
        match service
            .node()
            .ask(config_set_task(service, &pairs, DbIndex::ZERO)?)
            .await
        {
            Some(Outcome::Reply(Reply::Error(error))) => match error.code {
                Code::TryAgain | Code::Busy | Code::ClusterDown | Code::UnknownResult => {}
                _ if is_stopping(&error) => {}
                Code::ReadOnly if is_repeated => {
                    tracing::warn!(
                        "maxmemory and the other replicated settings keep their stored values: {error}"
                    );
                    return Ok(());
                }
                _ => bail!("cannot apply the changed settings: {error}"),
            },
            Some(_) => break,
            None => {}
        }
        sleep(POLL_INTERVAL).await;
    }
    service.node().ask(Task::Status).await;
    if pairs.contains(&("maxmemory-policy".into(), Policy::NoEviction.name().into()))
        && let Some(policy) = service.node().protection().eviction_policy
    {
        tracing::warn!("the cache-databases still evict by {policy}; to stop that, add --cache-databases ''");
    }
    spawn_blocking(move || record(true)).await?
}

/// Returns `false` once it is known that the node depends on others. Its clients must then learn of an outage.
async fn until_serving(node: &Node) -> bool {
    let mut last_index = None;
    loop {
        if let Some(Outcome::Status(status)) = node.ask(Task::Status).await {
            if status.members.len() != 1 || node.availability().rejects_all() {
                return false;
            }
            // A loaded node serves reads before its membership is durable, which a restart with `cluster.join` needs.
            let is_founded =
                !status.is_forming && status.commit >= *last_index.get_or_insert(status.last_index);
            if is_founded && probe(node, Duration::MAX).await.is_ok() {
                return true;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
