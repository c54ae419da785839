//! Finds the pops whose replies have not reached the client, so that the node returns their elements.
//!
//! A reply is lost if the connection ends before any of it is written. A client that gives up waiting usually closes
//! its socket, however, which looks as if it had closed only its sending half. Its host then resets the connection
//! instead of acknowledging the reply. That is no proof, because a reset can overtake a delayed acknowledgement, so it
//! counts only for a pop that has kept its client waiting. Any other reply that is written counts as delivered.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout};

use super::Connection;
use super::blocking::ABANDONED;
use super::receipts::{CLOSING_MAX, POLL_MIN};
use crate::base::limits::SLOW_WRITE_MS;
use crate::client::commands::err;
use crate::client::service::Service;
use crate::kv::{Blocking, DbIndex, FeatureLevel, Pool, Reply, Statement, Write};
use crate::node::{Answer, Node, Outcome, Task};

/// The capacity that an empty queue keeps.
const KEPT_CAPACITY: usize = 4;

/// How long a node that is shutting down tries to return its last pops.
const FLUSH_MAX: Duration = Duration::from_secs(1);

/// Sorted by ticket, and bounded by the pipeline and the socket's buffer.
#[derive(Default)]
pub(super) struct UnsentPops(VecDeque<Pop>);

struct Pop {
    ticket: u64,
    command: Command,
    reply: Option<Reply>,
    /// The connection's total output when the reply arrived. The reply starts there or later.
    offset: u64,
    started: Instant,
    /// Whether the reply took so long that the client may have given up.
    is_late: bool,
}

enum Command {
    Plain(Arc<Write>),
    Blocking(DbIndex, Arc<dyn Blocking>),
}

impl Pop {
    fn undo(&self) -> Option<Write> {
        let reply = self.reply.as_ref()?;
        match &self.command {
            Command::Plain(write) => write.undo_pop(reply),
            Command::Blocking(db, command) => match command.attempt(None) {
                Statement::Write(pop) => Write::new(pop, None).in_database(*db).undo_pop(reply),
                Statement::Read(_) => None,
            },
        }
    }
}

impl UnsentPops {
    pub(super) fn on_task(&mut self, ticket: u64, task: &Task, now: Instant) {
        let command = match task {
            Task::Write(write) if write.is_pop() => Command::Plain(Arc::clone(write)),
            Task::Block { db, command, .. } if pops_elements(&**command) => {
                Command::Blocking(*db, Arc::clone(command))
            }
            _ => return,
        };
        self.0.push_back(Pop {
            ticket,
            command,
            reply: None,
            offset: 0,
            started: now,
            is_late: false,
        });
    }

    /// Call it before the receipt is removed from the reply.
    pub(super) fn on_reply(
        &mut self,
        ticket: u64,
        reply: &Reply,
        now: Instant,
        offset: impl FnOnce() -> u64,
    ) {
        if let Ok(at) = self.0.binary_search_by_key(&ticket, |pop| pop.ticket)
            && let Some(pop) = self.0.get_mut(at)
        {
            (pop.reply, pop.offset) = (Some(reply.clone()), offset());
            pop.is_late = now - pop.started >= Duration::from_millis(SLOW_WRITE_MS);
        }
    }

    /// Waits for the missing replies, and passes all elements to the node.
    async fn give_back(mut self, mut inbox: UnboundedReceiver<Answer>, node: Node) {
        while self.0.iter().rev().any(|pop| pop.reply.is_none())
            && let Some(answer) = inbox.recv().await
        {
            if let Outcome::Reply(reply) = &answer.outcome {
                self.on_reply(answer.ticket, reply, Instant::now(), || 0);
            }
        }
        let undos: Vec<Write> = self.0.iter().filter_map(Pop::undo).collect();
        while !undos.is_empty() && !node.is_stopped() && !node.tell(Task::Return(undos.clone())) {
            sleep(POLL_MIN).await;
        }
    }
}

/// Waits until all unsent pops are undone in the log, or for [`FLUSH_MAX`]. Call it once all connections have ended.
pub(super) async fn flush_unsent_pops(service: &Service) {
    let returned = async {
        service.unsent_pops.close();
        service.unsent_pops.wait().await;
        while let Some(Outcome::Reply(Reply::Integer(1..))) = service.node.perform(Task::CountReturns).await {
            sleep(POLL_MIN).await;
        }
    };
    if service.node.level() >= FeatureLevel::V6 && timeout(FLUSH_MAX, returned).await.is_err() {
        tracing::warn!("failed to return the last unsent pops; their elements may be lost");
    }
}

fn pops_elements(command: &dyn Blocking) -> bool {
    command
        .consumes()
        .is_some_and(|taken| matches!(taken.pool, Pool::Elements(_)))
}

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Call it after each complete flush of the replies that have left the pipeline.
    #[inline]
    pub(super) fn supervise_pops(&mut self) {
        if self.dispatcher.pops().0.is_empty() {
            return;
        }
        if !self.input.is_half_closed() {
            return self.forget_pops(u64::MAX);
        }
        let (unwritten, written) = (self.pipeline.first_ticket(), self.written_bytes());
        let may_be_lost = |pop: &Pop| pop.is_late || pop.ticket >= unwritten || pop.offset >= written;
        self.dispatcher.pops().0.retain(may_be_lost);
        self.forget_pops(self.acknowledged_bytes());
    }

    fn written_bytes(&self) -> u64 {
        self.dispatcher.session().client().details().bytes_out
    }

    fn acknowledged_bytes(&self) -> u64 {
        let queue = (self.send_queue)(self.stream.get_ref());
        self.written_bytes().saturating_sub(queue.unacknowledged_bytes)
    }

    /// Forgets the pops whose replies may start within this many bytes of output.
    pub(super) fn forget_pops(&mut self, bytes: u64) {
        let (unwritten, pops) = (self.pipeline.first_ticket(), &mut self.dispatcher.pops().0);
        while pops
            .front()
            .is_some_and(|pop| pop.ticket < unwritten && pop.offset < bytes)
        {
            pops.pop_front();
        }
        if pops.is_empty() {
            pops.shrink_to(KEPT_CAPACITY);
        }
    }

    /// Keeps only the pops whose replies are lost. Call it before the stream is shut down, which adds to the send
    /// queue.
    pub(super) async fn settle_pops(&mut self) {
        let (end, unwritten) = (Instant::now() + CLOSING_MAX, self.pipeline.first_ticket());
        while self.input.is_half_closed() && Instant::now() < end {
            let is_reset = (self.send_queue)(self.stream.get_ref()).is_closed;
            self.supervise_pops();
            if is_reset || self.dispatcher.pops().0.iter().all(|pop| pop.ticket >= unwritten) {
                return;
            }
            sleep(POLL_MIN).await;
        }
        self.forget_pops(self.written_bytes());
    }

    /// Returns the pops of a connection that has ended, including those that the node has yet to complete.
    pub(super) async fn return_pops(&mut self) {
        if self.dispatcher.pops().0.is_empty() {
            return;
        }
        self.settle_pops().await;
        let (node, mut inbox) = (self.service.node.clone(), self.pipeline.take_inbox());
        let (client, error) = (self.dispatcher.session().client().id, Some(err(ABANDONED)));
        if self.blocked.is_some() && !node.tell(Task::Unblock { client, error }) {
            // This cancels the wait too.
            inbox.close();
        }
        let pops = std::mem::take(self.dispatcher.pops());
        self.service.unsent_pops.spawn(pops.give_back(inbox, node));
    }
}
