//! Shows valid requests to those who watch them: monitors and the audit log.

use crate::client::commands::administration::{Administration, UserChange};
use crate::client::commands::login::TOOL_HANDSHAKE;
use crate::client::commands::{Action, Local};
use crate::client::connection::state::Context;
use crate::client::service::audit;
use crate::kv::{Argv, Error};

/// Inspects the arguments of a valid request. Reads and writes come here only while there is a monitor.
/// A PING fails here during an outage.
#[cold]
pub(super) fn observe(cx: &mut Context<'_>, action: &mut Result<Action, Error>, argv: &Argv) {
    if argv.text == TOOL_HANDSHAKE {
        cx.session.on_tool_handshake();
    }
    let (service, client) = (cx.service, cx.session.client());
    if service.monitors.is_active() {
        service.monitors.show(
            argv,
            cx.database.current(),
            &client.address,
            service.node.unix_time(),
        );
    }
    cx.activity.note_subcommand(argv);
    if let Some(error) = cx.session.ping_failure(&argv.text, service) {
        *action = Err(error);
    }
}

/// Logs a permitted administrative command. A change to users is validated first, and becomes a write.
#[cold]
pub(super) fn audit(cx: &mut Context<'_>, action: &mut Result<Action, Error>, argv: &Argv) {
    if let Ok(Action::Local(Local::Administer(Administration::ChangeUsers(change)))) = action {
        *action = change_users(cx, change);
    }
    if action.is_ok() {
        audit::log_command(cx.session.client(), argv);
    }
}

fn change_users(cx: &mut Context<'_>, change: &UserChange) -> Result<Action, Error> {
    let (users, client) = (&cx.service.users, cx.session.client());
    cx.service.adopt_applied_users();
    let write = users.write_for(change)?;
    match change {
        UserChange::Set(..) if !users.are_configured() => tracing::warn!(
            "a user is being stored, but clients that do not log in still have full access: set auth.password_file"
        ),
        UserChange::Delete(names) if !cx.transaction.is_open() => {
            // A client that deletes its own user gets the reply before its connection closes.
            let is_named = |(own, _): &mut (String, u64)| names.iter().any(|name| name == own.as_str());
            if client.details().stored_user.take_if(is_named).is_some() {
                cx.input.stop();
            }
        }
        _ => {}
    }
    Ok(Action::Write(write))
}
