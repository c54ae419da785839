//! What a request does to the transaction: it opens, extends, fails or executes it.

use super::tasks::{read_task, write_task};
use crate::client::commands::{Action, TransactionAction};
use crate::client::connection::state::{
    Context, Continuation, Counter, Execution, NodeRequest, Part, QueuedCommands, Trace, linearizable,
    select, with_parts,
};
use crate::client::protocol::reply::Response;
use crate::client::service::denials::Denial;
use crate::kv::{Code, Error, Reply, Revisions};
use crate::node::Task;

/// The messages whose receivers on other members are requested when EXEC starts. The rest follow the commit.
const EARLY_MESSAGES_MAX: usize = 1024;

/// Adds a step to the open transaction.
pub(super) fn queue(
    cx: &mut Context<'_>,
    action: Action,
    bytes: usize,
    arguments: usize,
    trace: &mut Trace,
) -> Response {
    let (action, node) = (cx.database.queue(action), &cx.service.node);
    let (max_bytes, budget) = (node.ledger().request_max_bytes(), || node.execution_budget());
    let queued = cx
        .transaction
        .queue(action, (bytes, arguments), trace, max_bytes, budget);
    queued.unwrap_or_else(|error| {
        cx.database.on_temporary_error();
        error.into()
    })
}

/// Tells the transaction about a rejected request, and returns the error for the client.
pub(super) fn reject(cx: &mut Context<'_>, error: Error, trace: &Trace, arguments: usize) -> Error {
    cx.transaction.fail();
    if error.code == Code::NoPerm {
        let user = cx.session.access().user();
        cx.record_denial(Denial::of_request(user, &error, cx.transaction.is_open()));
    }
    match trace.command_name() {
        Some("EXEC") => return cx.transaction.on_exec_rejected(error),
        // The client watches the key on another node.
        Some("WATCH") if error.custom_code() == Some("MOVED") => {}
        Some("WATCH") if arguments > 1 => cx.transaction.on_watch_rejected(),
        Some("SELECT") if select::is_temporary(&error) => cx.input.discard(),
        Some("SELECT") => cx.database.on_rejected(),
        _ if select::is_temporary(&error) => cx.database.on_temporary_error(),
        _ => {}
    }
    error
}

pub(super) fn route_transaction(
    cx: &mut Context<'_>,
    action: TransactionAction,
) -> Result<(Continuation, Task), Response> {
    let (mode, db) = (cx.session.mode(), cx.database.current());
    if !cx.transaction.is_open() {
        cx.database.on_multi();
    } else if matches!(action, TransactionAction::Exec(_)) && cx.database.is_change_interrupted() {
        cx.input.discard();
    }
    let commands = match action {
        TransactionAction::Exec(_) => cx.transaction.take_commands(),
        _ => QueuedCommands::default(),
    };
    let request = cx.transaction.perform(action)?;
    if !matches!(request, NodeRequest::Watch(_)) {
        cx.database.on_exec_started();
    }
    Ok(match request {
        NodeRequest::Watch(keys) => {
            let read = Revisions { keys: keys.clone() }.into();
            (
                Continuation::Watch(db, keys),
                read_task(cx, read, linearizable(mode)),
            )
        }
        NodeRequest::Exec(retry_id, write, mut parts) => {
            parts.iter_mut().for_each(|(_, part)| part.bind(db, cx.service));
            count_receivers(cx, &mut parts);
            let execution = Box::new(Execution { parts, commands });
            (Continuation::Exec(execution), write_task(cx, retry_id, write))
        }
        NodeRequest::Local(parts) if parts.iter().any(|(_, part)| part.is_deferred()) => {
            let execution = Box::new(Execution { parts, commands });
            (Continuation::Exec(execution), Task::Status)
        }
        NodeRequest::Local(parts) => {
            cx.database.on_executed();
            commands.count(cx.service, &[]);
            let now = cx.service.node.unix_time();
            return Err(with_parts(Reply::List(vec![]), parts, now));
        }
    })
}

/// Counts the receivers of each PUBLISH when EXEC starts. By its end, they may have received the message and left.
/// Counts that would take too long are left until then.
fn count_receivers(cx: &mut Context<'_>, parts: &mut [(usize, Part)]) {
    let broker = cx.service.node.broker();
    let mut counter = Counter::new(broker);
    let mut messages = 0;
    for (_, part) in parts {
        if let Part::Receivers(receivers) = part {
            counter.attempt(receivers, &mut cx.quantum);
            if cx.service.counts_all_subscribers(cx.session.client()) {
                receivers.include_others();
            }
            if messages < EARLY_MESSAGES_MAX {
                receivers.join(&mut cx.rounds, broker);
            }
            messages += 1;
        }
    }
}
