//! One request to the other members.

use bytes::Bytes;
use tokio::sync::mpsc;

use super::query::{Query, decode_counts};
use crate::kv::{Code, Error, Reply};
use crate::node::{Answer, Node, Outcome, Stamp, Task, Tasks};
use crate::raft::NodeId;

/// A request in flight.
#[derive(Debug)]
pub(super) struct Asked(mpsc::UnboundedReceiver<Answer>);

/// Sends the query to `only`, or to all other members. `None` if the node's queue is full or the node has stopped.
pub(super) fn ask(node: &Node, query: &Query, only: Option<NodeId>) -> Option<Asked> {
    // Bounded by the single request.
    let (answers, inbox) = mpsc::unbounded_channel();
    let requests = vec![(0, Task::Census(query.encode(), only))];
    let submitted = node.submit_tasks(Tasks::new(requests, answers, Stamp::default()));
    submitted.ok().map(|()| Asked(inbox))
}

/// Waits for the members. The response is empty if one does not respond in time, or does not know the request.
pub(super) async fn all_responses(asked: Option<Asked>) -> Result<Vec<(NodeId, Bytes)>, Error> {
    let answer = match asked {
        Some(Asked(mut inbox)) => inbox.recv().await,
        None => None,
    };
    let response = |pair: Reply| match pair {
        Reply::List(pair) => match pair.as_slice() {
            [Reply::Integer(id), Reply::Value(bytes)] => Some((NodeId(id.cast_unsigned()), bytes.clone())),
            [Reply::Integer(id), _] => Some((NodeId(id.cast_unsigned()), Bytes::new())),
            _ => None,
        },
        _ => None,
    };
    match answer.map(|answer| answer.outcome) {
        Some(Outcome::Reply(Reply::List(all))) => Ok(all.into_iter().filter_map(response).collect()),
        Some(Outcome::Reply(Reply::Error(error))) => Err(error),
        _ => Err(Error::new(
            Code::Busy,
            "the node is overloaded or shutting down, and could not ask the other members; try again later",
        )),
    }
}

/// Like [`all_responses`], but a node that is loading, and knows no members yet, has none.
pub(super) async fn responses(asked: Option<Asked>) -> Result<Vec<(NodeId, Bytes)>, Error> {
    match all_responses(asked).await {
        Err(error) if error.code == Code::Loading => Ok(Vec::new()),
        result => result,
    }
}

/// Adds up the members' responses to a request for `len` counts.
pub(super) async fn sums(asked: Option<Asked>, len: usize) -> Result<Vec<usize>, Error> {
    let mut sums = vec![0; len];
    for (_, response) in responses(asked).await? {
        for (sum, count) in sums.iter_mut().zip(decode_counts(&response).unwrap_or_default()) {
            *sum += count;
        }
    }
    Ok(sums)
}
