//! Pages that wait for a state of the cluster, for at most `limits.request_timeout`.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::pages::{presumed_synced, rejection, render, rest_of_majority, synced_reply};
use crate::client::Service;
use crate::client::commands::Page;
use crate::client::commands::discovery::Discovery;
use crate::client::discovery::Topology;
use crate::client::protocol::reply::Response;
use crate::client::service::registry::Client;
use crate::kv::Reply;
use crate::node::{Node, Outcome, RedisMode, Replication, Status, Task};
use crate::raft::Index;

const PAUSE_MAX: Duration = Duration::from_millis(50);
/// How long CLUSTER waits for other shards. It is short, because the client may not need them.
const SHARDS_WAIT: Duration = Duration::from_secs(1);

/// Renders a page, after waiting for what it needs.
pub(crate) async fn settle(
    page: &Page,
    mut status: Box<Status>,
    service: &Service,
    client: &Client,
) -> Response {
    let (node, limit) = (&service.node, service.options.request_timeout);
    match page {
        Page::Wait {
            count,
            timeout_ms,
            is_synced,
        } => {
            let limit = match timeout_ms {
                0 => limit,
                ms => limit.min(Duration::from_millis(*ms)),
            };
            // A majority holds every acknowledged write, but only the leader is certain to have applied it.
            let mut known = if *is_synced {
                presumed_synced(&status, service)
            } else {
                0
            };
            let synced = is_synced.then(|| rest_of_majority(&status));
            let _ = timeout(limit, await_replicas(node, i64::from(*count), synced, &mut known)).await;
            return match is_synced {
                true => synced_reply(known, &status, service),
                false => Reply::Integer(known).into(),
            };
        }
        // Clients ask just after they lost the leader, and some give up if no node names another.
        Page::Discovery(query)
            if !matches!(
                **query,
                Discovery::MyId | Discovery::MyShardId | Discovery::SentinelId
            ) && rejection(query, service, client).is_none() =>
        {
            let _ = timeout(limit, await_leader(service, &mut status)).await;
            if node.shard().is_some() {
                let _ = timeout(SHARDS_WAIT.min(limit), await_shards(node)).await;
            }
        }
        _ => {}
    }
    render(page, &status, service, client)
}

/// `None` if the node is overloaded or has stopped.
async fn current_status(node: &Node) -> Option<Box<Status>> {
    match node.ask(Task::Status).await? {
        Outcome::Status(status) => Some(status),
        _ => None,
    }
}

async fn await_leader(service: &Service, status: &mut Box<Status>) {
    let node = &service.node;
    let gives_up = service.redis_mode() == RedisMode::Sentinel;
    while Topology::new(status, "").expects_leader() || status.versions.awaits_drain {
        let availability = node.availability();
        if availability.rejects_all() || gives_up && availability.is_out_of_service() {
            // Such a node would not hear of the next leader, so the client should ask another one at once.
            return;
        }
        sleep(PAUSE_MAX).await;
        let Some(current) = current_status(node).await else {
            return;
        };
        *status = current;
    }
}

async fn await_shards(node: &Node) {
    while node.directory().map().is_unsettled() {
        sleep(PAUSE_MAX).await;
    }
}

/// Updates `known` until `wanted` followers, or all responsive ones, have stored and applied what was committed at the
/// start. With `synced`, only storing counts, and it waits for at least that many.
async fn await_replicas(node: &Node, wanted: i64, synced: Option<i64>, known: &mut i64) -> Option<()> {
    let ask = async |task| match node.ask(task).await? {
        Outcome::Reply(reply) => Replication::from_reply(&reply),
        _ => None,
    };
    let (mut index, mut pause) = (Index(0), Duration::from_millis(1));
    loop {
        let Some(stored) = ask(Task::Replication(index)).await else {
            // A majority that has stored the writes need not have applied them.
            if *known >= synced.unwrap_or(wanted) {
                return None;
            }
            sleep(PAUSE_MAX).await;
            continue;
        };
        index = stored.index;
        let (mut complete, mut catching_up) = (stored.complete, stored.catching_up);
        if synced.is_none() {
            let Some(applied) = ask(Task::Applied(index)).await else {
                sleep(PAUSE_MAX).await;
                continue;
            };
            (complete, catching_up) = (
                complete.min(applied.complete),
                catching_up.max(applied.catching_up),
            );
        }
        *known = complete.max(*known);
        if (*known >= wanted || catching_up == 0) && *known >= synced.unwrap_or(0) {
            return Some(());
        }
        sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Code;
    use crate::node::{Answer, Stamp};

    #[tokio::test]
    async fn wait_asks_again_if_either_of_its_requests_gets_busy() {
        for rejected in [0, 1] {
            let (node, mut queue) = Node::channel(1);
            tokio::spawn(async move {
                let mut numbers = 0..;
                while let Some(tasks) = queue.recv_tasks().await {
                    let outcome = Outcome::Reply(match numbers.next() == Some(rejected) {
                        true => Reply::error(Code::Busy, "too many requests"),
                        false => Reply::List([7, 2, 0].map(Reply::Integer).into()),
                    });
                    let (ticket, at) = (0, Stamp::default());
                    tasks.answers.send(Answer { ticket, outcome, at }).unwrap();
                }
            });
            let mut known = 0;
            await_replicas(&node, 2, None, &mut known).await;
            assert_eq!(known, 2, "request {rejected}");
        }
    }
}
