//! Replies that are completed at the front of the pipeline, because that may take long, or take further requests to the
//! node.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::local::run_local_step;
use super::writer::Writer;
use crate::client::census::Rounds;
use crate::client::connection::state::{Context, Counter, Deferred, Part, Step, with_parts};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::service::Service;
use crate::client::service::quantum::Quantum;
use crate::kv::Reply;
use crate::node::Invalidation;

impl<S: AsyncRead + AsyncWrite + Unpin> Writer<'_, S> {
    pub(super) async fn put_deferred(
        &mut self,
        cx: &mut Context<'_>,
        encoding: Encoding,
        deferred: Deferred,
        is_silent: bool,
    ) -> io::Result<()> {
        let (service, mut confirmations) = (cx.service, Vec::new());
        let response = match deferred {
            Deferred::Local(resumed) => match self.complete_local(cx, encoding, resumed).await? {
                Some(response) => response,
                None => return Ok(()),
            },
            Deferred::Publish(mut receivers) => {
                Counter::new(service.node.broker())
                    .complete(&mut receivers, &service.node, &mut cx.quantum)
                    .await;
                Reply::Integer(receivers.total().unwrap_or(0) as i64).into()
            }
            Deferred::Exec(replies, parts) => {
                finish_exec(cx, encoding, replies, parts, &mut confirmations).await
            }
        };
        if cx.session.client().is_leaving() {
            cx.input.discard();
        }
        if !is_silent {
            self.put(cx, encoding, &response).await?;
        }
        for confirmation in confirmations {
            self.put_confirmation(cx, encoding, confirmation).await?;
        }
        Ok(())
    }
}

/// Runs the steps that follow the commit.
async fn finish_exec(
    cx: &mut Context<'_>,
    encoding: Encoding,
    replies: Vec<Reply>,
    mut parts: Vec<(usize, Part)>,
    confirmations: &mut Vec<[Reply; 3]>,
) -> Response {
    complete_counts(cx.service, &mut parts, &mut cx.quantum).await;
    let was_tracking = cx.tracking.as_deref().map(|own| own.registration.id());
    let mut finished = Vec::with_capacity(parts.len());
    for (position, mut part) in parts {
        if let Part::Step(step) = part {
            let response = run_step(cx, encoding, *step, confirmations).await;
            part = Part::Reply(response.into_reply(encoding));
        }
        finished.push((position, part));
    }
    if let Some(tracking) = cx.tracking.as_deref()
        && Some(tracking.registration.id()) != was_tracking
        && !replies.is_empty()
    {
        // The transaction has read before tracking began.
        tracking.registration.queue().push(Invalidation::All);
    }
    with_parts(Reply::List(replies), finished, cx.service.node.unix_time())
}

async fn run_step(
    cx: &mut Context<'_>,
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
            cx.update_session(action, protocol)
        }
        Step::Local(command) => {
            let (Ok(response) | Err(response)) = run_local_step(cx, encoding, command, confirmations).await;
            response
        }
    }
}

/// Completes the replies to the PUBLISH commands of a transaction.
async fn complete_counts(service: &Service, parts: &mut [(usize, Part)], quantum: &mut Quantum<'_>) {
    let (broker, mut rounds) = (service.node.broker(), Rounds::default());
    for (_, part) in parts.iter_mut() {
        if let Part::Receivers(receivers) = part {
            quantum.run(|| receivers.join(&mut rounds, broker)).await;
        }
    }
    drop(rounds);
    let mut counter = Counter::new(broker);
    for (_, part) in parts {
        if let Part::Receivers(receivers) = part {
            counter.complete(receivers, &service.node, quantum).await;
        }
    }
}
