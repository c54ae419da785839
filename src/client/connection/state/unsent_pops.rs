//! Undoes the pops without a receipt whose replies have not reached the client. `deliveries` decides which those are.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout};

use crate::base::limits::SLOW_WRITE_MS;
use crate::client::service::Service;
use crate::kv::{Blocking, DbIndex, Pool, RecordedKeys, Reply, Statement, Write};
use crate::node::{Answer, Outcome, Task};

/// The pause between two attempts to reach the node.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);

/// How long a node that is shutting down tries to return its last pops.
const FLUSH_MAX: Duration = Duration::from_secs(1);

pub(crate) struct Pop {
    pub(crate) ticket: u64,
    command: Command,
    reply: Option<Reply>,
    /// The connection's total output when the reply arrived. The reply starts there or later.
    pub(crate) offset: u64,
    pub(crate) started: Instant,
    /// Whether the reply took so long that the client may have given up.
    pub(crate) is_late: bool,
}

enum Command {
    Plain(Arc<Write>),
    Blocking(DbIndex, Arc<dyn Blocking>),
}

impl Pop {
    /// `None` unless the task is a pop, and the whole command.
    pub(crate) fn of(ticket: u64, task: &Task, now: Instant) -> Option<Pop> {
        let command = match task {
            Task::Write(write) if write.is_whole_pop() => Command::Plain(Arc::clone(write)),
            Task::Block { db, command, .. } if pops_elements(&**command) => {
                Command::Blocking(*db, Arc::clone(command))
            }
            _ => return None,
        };
        Some(Pop {
            ticket,
            command,
            reply: None,
            offset: 0,
            started: now,
            is_late: false,
        })
    }

    pub(crate) fn on_reply(&mut self, reply: &Reply, now: Instant, offset: u64) {
        (self.reply, self.offset) = (Some(reply.clone()), offset);
        self.is_late = self.has_waited(now);
    }

    pub(crate) fn has_waited(&self, now: Instant) -> bool {
        now - self.started >= Duration::from_millis(SLOW_WRITE_MS)
    }

    pub(crate) fn may_block(&self) -> bool {
        matches!(self.command, Command::Blocking(..))
    }

    /// Whether it gets a receipt, whichever of its keys it pops from.
    pub(crate) fn is_covered_by(&self, recorded: &RecordedKeys) -> bool {
        match &self.command {
            Command::Plain(write) => write.mutation().scope().keys().all(|key| recorded.contains(key)),
            Command::Blocking(_, command) => {
                command.destination().is_none() && command.sources().iter().all(|key| recorded.contains(key))
            }
        }
    }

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

/// Waits for the missing replies to these pops, which are sorted by ticket, and passes all elements to the node.
pub(crate) async fn give_back(
    mut pops: Vec<Pop>,
    mut inbox: UnboundedReceiver<Answer>,
    service: Arc<Service>,
) {
    let (node, receipts) = (&service.node, &service.receipts);
    while pops.iter().rev().any(|pop| pop.reply.is_none())
        && let Some(answer) = inbox.recv().await
    {
        if let Outcome::Reply(mut reply) = answer.outcome
            && let Ok(at) = pops.binary_search_by_key(&answer.ticket, |pop| pop.ticket)
            && let Some(pop) = pops.get_mut(at)
        {
            if let Some(receipt) = reply.take_receipt() {
                receipts.hold(receipt);
                receipts.give_back([receipt].into_iter());
                reply = Reply::Nil;
            }
            pop.reply = Some(reply);
        }
    }
    let undos: Vec<Write> = pops.iter().filter_map(Pop::undo).collect();
    while !undos.is_empty() && !node.is_stopped() && !node.tell(Task::Return(undos.clone())) {
        sleep(RETRY_INTERVAL).await;
    }
}

/// Waits until all unsent pops are undone and all others confirmed in the log, or for [`FLUSH_MAX`].
/// Call it once all connections have ended.
pub(crate) async fn flush_unsent_pops(service: &Service) {
    let returned = async {
        service.unsent_pops.close();
        service.unsent_pops.wait().await;
        service.node.settle_pops(FLUSH_MAX).await
    };
    // A node without a state has popped nothing, and may not read its queue yet.
    let has_state = service.node.published().level().is_some();
    if has_state && timeout(FLUSH_MAX, returned).await != Ok(true) {
        tracing::warn!(
            "failed to settle the last pops; their elements may be repeated, or lost if they were not recorded"
        );
    }
}

fn pops_elements(command: &dyn Blocking) -> bool {
    command
        .consumes()
        .is_some_and(|taken| matches!(taken.pool, Pool::Elements(_)))
}
