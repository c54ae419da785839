//! Replies that are completed at the front of the pipeline, because that may take long, or take further requests to the
//! node.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::Connection;
use super::local::Resumed;
use super::receivers::{Counter, Receivers};
use super::transaction::{Part, Step, with_parts};
use crate::client::census::Rounds;
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::{Service, mode::RedisMode, quantum::Quantum};
use crate::kv::Reply;
use crate::node::Invalidation;

pub(super) enum Deferred {
    Local(Resumed),
    /// A committed PUBLISH whose receivers have yet to be counted.
    Publish(Receivers),
    /// The replies of a committed transaction whose commands such as INFO have yet to run, or whose receivers
    /// have yet to be counted.
    Exec(Vec<Reply>, Vec<(usize, Part)>),
}

impl Deferred {
    pub(super) fn memory_bytes(&self) -> usize {
        match self {
            Deferred::Exec(replies, _) => replies.iter().map(Reply::memory_bytes).sum(),
            Deferred::Local(_) | Deferred::Publish(_) => 0,
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    pub(super) async fn put_deferred(
        &mut self,
        encoding: Encoding,
        deferred: Deferred,
        is_silent: bool,
    ) -> io::Result<()> {
        let (service, mut confirmations) = (self.service, Vec::new());
        let response = match deferred {
            Deferred::Local(resumed) => match self.complete_local(encoding, resumed).await? {
                Some(response) => response,
                None => return Ok(()),
            },
            Deferred::Publish(mut receivers) => {
                Counter::new(service.node.broker())
                    .complete(&mut receivers, &service.node, self.dispatcher.quantum())
                    .await;
                Reply::Integer(receivers.count.unwrap_or(0) as i64).into()
            }
            Deferred::Exec(replies, parts) => {
                self.finish_exec(encoding, replies, parts, &mut confirmations)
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

    /// Runs the steps that follow the commit.
    async fn finish_exec(
        &mut self,
        encoding: Encoding,
        replies: Vec<Reply>,
        mut parts: Vec<(usize, Part)>,
        confirmations: &mut Vec<[Reply; 3]>,
    ) -> Response {
        complete_counts(self.service, &mut parts, self.dispatcher.quantum()).await;
        let was_tracking = self.dispatcher.tracking().map(|own| own.registration.id());
        let mut finished = Vec::with_capacity(parts.len());
        for (position, mut part) in parts {
            if let Part::Step(step) = part {
                let response = self.run_step(encoding, *step, confirmations).await;
                part = Part::Reply(response.into_reply(encoding));
            }
            finished.push((position, part));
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
        with_parts(Reply::List(replies), finished, self.service.node.unix_time())
    }

    async fn run_step(
        &mut self,
        encoding: Encoding,
        step: Step,
        confirmations: &mut Vec<[Reply; 3]>,
    ) -> Response {
        match step {
            Step::Respond(response) => response,
            Step::Connection(action) => {
                let protocol = match encoding {
                    Encoding::Line => Protocol::Line,
                    Encoding::Resp2 | Encoding::Resp3 => Protocol::Resp,
                };
                self.dispatcher.update_session(action, protocol, &mut self.input)
            }
            Step::Local(command) => {
                let (Ok(response) | Err(response)) =
                    self.run_local_step(encoding, command, confirmations).await;
                response
            }
        }
    }
}

/// Completes the replies to the PUBLISH commands of a transaction.
async fn complete_counts(service: &Service, parts: &mut [(usize, Part)], quantum: &mut Quantum<'_>) {
    if service.redis_mode() == RedisMode::Standalone {
        let mut rounds = Rounds::default();
        for (_, part) in parts.iter_mut() {
            if let Part::Receivers(receivers) = part {
                quantum.run(|| receivers.join(&mut rounds)).await;
            }
        }
    }
    let mut counter = Counter::new(service.node.broker());
    for (_, part) in parts {
        if let Part::Receivers(receivers) = part {
            counter.complete(receivers, &service.node, quantum).await;
        }
    }
}
