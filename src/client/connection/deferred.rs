//! Replies that are completed at the front of the pipeline, because that may take long, or take further requests to the
//! node.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::receivers::{Counter, Receivers};
use super::transaction::{Local, with_locals};
use crate::client::census::{self, Rounds};
use crate::client::commands::administration::{Administration, Filter};
use crate::client::commands::{Page, TopicQuery};
use crate::client::introspection::replicated::EventConfig;
use crate::client::introspection::{administration, pages, polling, pubsub};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::{Service, mode::RedisMode, quantum::Quantum, registry::Client};
use crate::kv::{Code, Error, Reply};
use crate::node::{Invalidation, Outcome, ReadMode, Status};

pub(super) enum Deferred {
    Page(Page, Box<Status>),
    Topics(TopicQuery),
    /// CLIENT LIST for all members.
    Clients(Box<Filter>),
    /// A committed PUBLISH whose receivers have yet to be counted.
    Publish(Receivers),
    /// The replies of a committed transaction whose commands such as INFO have yet to run, or whose receivers
    /// have yet to be counted.
    Exec(Vec<Reply>, Vec<(usize, Local)>),
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    pub(super) async fn put_deferred(
        &mut self,
        encoding: Encoding,
        deferred: Deferred,
        is_silent: bool,
    ) -> io::Result<()> {
        let (service, mut confirmations) = (self.service, Vec::new());
        let ((session, quantum), broker) = (self.dispatcher.session_and_quantum(), service.node.broker());
        let response = match deferred {
            Deferred::Page(page, status)
                if pages::must_disconnect(&page, &status, service, session.client()) =>
            {
                return Err(io::ErrorKind::ConnectionAborted.into());
            }
            Deferred::Page(page, status) => polling::settle(&page, status, service, session.client()).await,
            Deferred::Topics(query) => pubsub::inspect(service, session.access(), &query, quantum)
                .await
                .into(),
            Deferred::Clients(filter) => {
                let lines = census::clients(service, &filter, quantum).await;
                lines.map_or_else(Response::from, Response::Lines)
            }
            Deferred::Publish(mut receivers) => {
                Counter::new(broker)
                    .complete(&mut receivers, &service.node, quantum)
                    .await;
                Reply::Integer(receivers.count.unwrap_or(0) as i64).into()
            }
            Deferred::Exec(replies, locals) => {
                self.finish_exec(encoding, replies, locals, &mut confirmations)
                    .await
            }
        };
        if !is_silent {
            self.put(encoding, &response).await?;
        }
        for confirmation in confirmations {
            self.put_confirmation(encoding, confirmation).await?;
        }
        Ok(())
    }

    /// Runs the deferred steps. A change of subscriptions has one place in the reply, so as in Redis, its further
    /// `confirmations` follow the reply.
    async fn finish_exec(
        &mut self,
        encoding: Encoding,
        replies: Vec<Reply>,
        mut locals: Vec<(usize, Local)>,
        confirmations: &mut Vec<[Reply; 3]>,
    ) -> Response {
        complete_counts(self.service, &mut locals, self.dispatcher.quantum()).await;
        let was_tracking = self.dispatcher.tracking().map(|own| own.registration.id());
        let mut finished = Vec::with_capacity(locals.len());
        for (position, mut local) in locals {
            if local.is_deferred() {
                let response = self.run_step(encoding, local, confirmations).await;
                local = Local::Reply(
                    response.map_or_else(Reply::Error, |response| response.into_reply(encoding)),
                );
            }
            finished.push((position, local));
        }
        if let Some(tracking) = self.dispatcher.tracking()
            && Some(tracking.registration.id()) != was_tracking
            && !replies.is_empty()
        {
            // The transaction has read before tracking began.
            tracking.registration.queue().push(Invalidation::All);
        }
        if self.dispatcher.session().client().is_leaving() {
            self.input.stop();
        }
        with_locals(Reply::List(replies), finished, self.service.node.unix_time())
    }

    async fn run_step(
        &mut self,
        encoding: Encoding,
        step: Local,
        confirmations: &mut Vec<[Reply; 3]>,
    ) -> Result<Response, Error> {
        let (service, (session, quantum)) = (self.service, self.dispatcher.session_and_quantum());
        match step {
            Local::Page(page) => {
                let status = polling::current_status(&service.node)
                    .await
                    .ok_or_else(unavailable)?;
                Ok(pages::render(&page, &status, service, session.client()))
            }
            Local::Administer(command) => administer(*command, service, session.client(), quantum).await,
            Local::Topics(query) => Ok(pubsub::inspect(service, session.access(), &query, quantum)
                .await
                .into()),
            Local::Response(response) => Ok(response),
            Local::Connection(action) => {
                let protocol = if encoding == Encoding::Line {
                    Protocol::Line
                } else {
                    Protocol::Resp
                };
                Ok(self.dispatcher.update_session(*action, protocol, &mut self.input))
            }
            Local::Subscription(change) => {
                if change.subscribes
                    && let Outcome::Reply(Reply::Error(error)) = service
                        .node
                        .perform(self.dispatcher.barrier())
                        .await
                        .ok_or_else(unavailable)?
                {
                    return Err(error);
                }
                let mut all = self.change_topics_quietly(encoding, change).await?.into_iter();
                let first = all.next().ok_or_else(unavailable)?;
                confirmations.extend(all);
                Ok(Reply::List(first.into()).into())
            }
            Local::Reply(_) | Local::Time | Local::Receivers(_) | Local::Describe(_) => Err(unavailable()),
        }
    }
}

/// Completes the replies to the PUBLISH commands of a transaction.
async fn complete_counts(service: &Service, locals: &mut [(usize, Local)], quantum: &mut Quantum<'_>) {
    if service.redis_mode() == RedisMode::Standalone {
        let mut rounds = Rounds::default();
        for (_, local) in locals.iter_mut() {
            if let Local::Receivers(receivers) = local {
                quantum.run(|| receivers.join(&mut rounds)).await;
            }
        }
    }
    let mut counter = Counter::new(service.node.broker());
    for (_, local) in locals {
        if let Local::Receivers(receivers) = local {
            counter.complete(receivers, &service.node, quantum).await;
        }
    }
}

async fn administer(
    command: Administration,
    service: &Arc<Service>,
    client: &Client,
    quantum: &mut Quantum<'_>,
) -> Result<Response, Error> {
    let (config, task) = match (EventConfig::is_in(&command), command) {
        (true, Administration::ConfigGet(patterns)) => EventConfig::get(service, &patterns, ReadMode::Quorum),
        (true, Administration::ConfigSet(pairs)) => EventConfig::set(service, &pairs)?,
        (_, Administration::ListClients(filter)) if service.redis_mode() == RedisMode::Standalone => {
            return census::clients(service, &filter, quantum)
                .await
                .map(Response::Lines);
        }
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
