//! Replies that are completed at the front of the pipeline, because that may take long, or take further requests to the
//! node.

use std::sync::Arc;

use bytes::Bytes;

use super::receivers::Counter;
use super::session::Session;
use super::transaction::{Local, with_locals};
use crate::client::commands::administration::Administration;
use crate::client::commands::{Page, TopicQuery};
use crate::client::introspection::event_config::EventConfig;
use crate::client::introspection::{administration, pages, polling, pubsub};
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::{Service, quantum::Quantum, registry::Client};
use crate::kv::{Code, Error, Reply};
use crate::node::{Outcome, ReadMode, Status};

pub(super) enum Deferred {
    Page(Page, Box<Status>),
    Topics(TopicQuery),
    /// The channel of a committed PUBLISH whose receivers have yet to be counted, and whether it is sharded.
    Publish(Bytes, bool),
    /// The replies of a committed transaction whose INFO, CONFIG or PUBSUB commands have yet to run, or whose receivers
    /// have yet to be counted.
    Exec(Vec<Reply>, Vec<(usize, Local)>),
}

impl Deferred {
    pub(super) async fn finish(
        self,
        service: &Arc<Service>,
        session: &Session,
        quantum: &mut Quantum<'_>,
        encoding: Encoding,
    ) -> Response {
        let (client, access, broker) = (session.client(), session.access(), service.node.broker());
        let (replies, mut locals) = match self {
            Deferred::Page(page, status) => return polling::settle(&page, status, service, client).await,
            Deferred::Topics(query) => return pubsub::inspect(broker, access, &query, quantum).await.into(),
            Deferred::Publish(channel, is_sharded) => {
                let mut receivers = broker.receivers(&channel, is_sharded);
                return Reply::Integer(quantum.complete(|| receivers.advance()).await as i64).into();
            }
            Deferred::Exec(replies, locals) => (replies, locals),
        };
        let mut counter = Counter::new(broker);
        for (_, local) in &mut locals {
            if let Local::Receivers(receivers) = local {
                counter.complete(receivers, quantum).await;
            }
        }
        for (_, local) in &mut locals {
            let result = match local {
                Local::Page(page) => {
                    let status = polling::current_status(&service.node)
                        .await
                        .ok_or_else(unavailable);
                    status.map(|status| pages::render(page, &status, service, client))
                }
                Local::Config(command) => configure((**command).clone(), service, client).await,
                Local::Topics(query) => Ok(pubsub::inspect(broker, access, query, quantum).await.into()),
                _ => continue,
            };
            *local = Local::Reply(result.map_or_else(Reply::Error, |response| response.into_reply(encoding)));
        }
        with_locals(Reply::List(replies), locals, service.node.unix_time())
    }
}

async fn configure(
    command: Administration,
    service: &Arc<Service>,
    client: &Client,
) -> Result<Response, Error> {
    let (config, task) = match (EventConfig::is_in(&command), command) {
        (true, Administration::ConfigGet(patterns)) => EventConfig::get(service, &patterns, ReadMode::Quorum),
        (true, Administration::ConfigSet(pairs)) => EventConfig::set(service, &pairs)?,
        (_, command) => return administration::execute(service, command, client),
    };
    match service.node.perform(task).await {
        Some(Outcome::Reply(reply)) => Ok(config.finish(service, reply)),
        _ => Err(unavailable()),
    }
}

fn unavailable() -> Error {
    Error::new(
        Code::Err,
        "the node is overloaded or shutting down; this step was not done",
    )
}
