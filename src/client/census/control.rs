//! CLIENT KILL and CLIENT UNBLOCK over all members.

use super::ask::{all_responses, ask};
use super::query::{Query, decode_counts};
use crate::client::commands::administration::Filter;
use crate::client::commands::err;
use crate::client::service::{Service, registry::Client};
use crate::kv::{Code, Error, Reply};
use crate::node::{Outcome, Task};

/// Returns the number of clients that it has disconnected.
pub(crate) async fn kill(service: &Service, filter: Filter, by: &Client) -> Result<usize, Error> {
    let own = kill_here(service, &filter, by.id);
    let is_single = filter.ids.is_some() || filter.address.is_some();
    // Clients of different members can have the same address.
    if filter.matches_nothing || filter.ids.is_some() && own > 0 {
        return Ok(own);
    }
    on_others(service, &Query::Kill(filter), own, is_single).await
}

/// The old form, which fails if no client has the address.
pub(crate) async fn kill_at(service: &Service, address: String, by: &Client) -> Result<Reply, Error> {
    let filter = Filter {
        address: Some(address),
        ..Filter::default()
    };
    match kill(service, filter, by).await? {
        0 => Err(err("No such client")),
        _ => Ok(Reply::Ok),
    }
}

/// Returns 1 if the client was waiting.
pub(crate) async fn unblock(service: &Service, client: u64, with_error: bool) -> Result<usize, Error> {
    match service.clients.get(client) {
        Some(_) => unblock_here(service, client, with_error).await,
        None => on_others(service, &Query::Unblock { client, with_error }, 0, true).await,
    }
}

pub(super) fn kill_here(service: &Service, filter: &Filter, by: u64) -> usize {
    let clients = service.clients.matching(filter);
    clients.iter().for_each(|client| client.kill(by));
    clients.len()
}

pub(super) async fn unblock_here(service: &Service, client: u64, with_error: bool) -> Result<usize, Error> {
    let error = with_error.then(|| Error::custom("UNBLOCKED client unblocked via CLIENT UNBLOCK"));
    match service.node.ask(Task::Unblock { client, error }).await {
        Some(Outcome::Reply(Reply::Integer(count))) => Ok(usize::from(count > 0)),
        Some(Outcome::Reply(Reply::Error(error))) => Err(error),
        _ => Err(Error::new(
            Code::Busy,
            "the node is overloaded or shutting down; nothing was done",
        )),
    }
}

/// Adds the counts of the other members to `count`. Fails if one that may have a matching client does not respond.
async fn on_others(
    service: &Service,
    query: &Query,
    mut count: usize,
    is_single: bool,
) -> Result<usize, Error> {
    let mut missing = Vec::new();
    match all_responses(ask(&service.node, query, None)).await {
        Ok(responses) => {
            for (id, response) in responses {
                match decode_counts(&response).as_deref() {
                    Some([found]) => count += found,
                    _ => missing.push(format!("node {id}")),
                }
            }
        }
        Err(_) => missing.push("the other members".into()),
    }
    if missing.is_empty() || is_single && count > 0 {
        return Ok(count);
    }
    let text = format!(
        "the command was applied to {count} of the clients, but got no response from {}, where others may remain",
        missing.join(" and ")
    );
    Err(Error::new(Code::UnknownResult, text))
}
