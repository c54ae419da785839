//! Logs failed logins and administrative commands, with the client's user and address.

use bytes::Bytes;

use super::registry::Client;
use crate::base::counter::Counter;
use crate::base::escape::excerpt;
use crate::client::commands::administration::Administration;
use crate::client::commands::secrets::has_secret;
use crate::client::commands::split;
use crate::client::commands::{Action, Local, ViewRead, subcommand_of};
use crate::kv::{Argv, Mutation};
use crate::net::LogLimit;

const TARGET: &str = "raftline::audit";

/// How much of a command is logged.
const ARGUMENTS_MAX: usize = 16;
const ARGUMENT_MAX_BYTES: usize = 128;

/// Counts failed logins, and limits the rate at which they are logged.
#[derive(Debug, Default)]
pub(crate) struct FailedLogins {
    rejected: Counter,
    timed_out: Counter,
    limit: LogLimit,
}

impl FailedLogins {
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected.load()
    }

    pub(crate) fn timed_out(&self) -> u64 {
        self.timed_out.load()
    }

    /// `user` is `None` for an unknown name, which is not logged because it may be a misplaced password.
    pub(in crate::client) fn on_rejected(&self, client: &Client, user: Option<&str>) {
        self.rejected.add(1);
        if let Some(suppressed) = self.limit.allow() {
            let user = user.unwrap_or("(unknown user)");
            let (address, claimed_address) = (&client.address, client.claimed_address());
            tracing::warn!(target: TARGET, user, address, claimed_address, suppressed, "login failed");
        }
    }

    pub(in crate::client) fn on_timed_out(&self) {
        self.timed_out.add(1);
    }
}

/// Whether the action changes the cluster or the node, or copies or deletes all data.
#[inline]
pub(in crate::client) fn applies_to(action: &Action) -> bool {
    let is_logged = |mutation: &Mutation| mutation.flushes() || mutation.administers_scripts();
    match action {
        Action::Write(mutation) => is_logged(mutation),
        Action::Retryable(_, mutation) => is_logged(mutation),
        Action::Operate(task) => !split::is_repeated(task),
        Action::View(read) => matches!(**read, ViewRead::Backup(_)),
        Action::Local(Local::Administer(command)) => matches!(
            command,
            Administration::KillClients { .. }
                | Administration::KillClient(_)
                | Administration::Unblock { .. }
                | Administration::ChangeUsers(_)
                | Administration::ResetDenials
                | Administration::ConfigSet(_)
                | Administration::ResetStat
                | Administration::SlowlogReset
                | Administration::Save
                | Administration::SaveInBackground
                | Administration::RewriteLog
                | Administration::Shutdown(_)
        ),
        _ => false,
    }
}

/// Logs that a client reads the node's files, which hold all data.
pub(super) fn log_history_read(client: &Client) {
    log(client, "RAFT BACKUP READ");
}

/// Logs a permitted command before it runs.
#[cold]
pub(in crate::client) fn log_command(client: &Client, argv: &Argv) {
    // Every rule and name matters, and the parser bounds their number.
    let changes_users = matches!(subcommand_of(argv), Some(("ACL", "SETUSER" | "DELUSER")));
    let count = if changes_users { argv.len() } else { ARGUMENTS_MAX };
    let mut argv: Vec<Bytes> = argv.iter().take(count).collect();
    if changes_users {
        // The rules are valid, so no other one holds a password.
        for rule in &mut argv {
            if let Some(&sign @ (b'>' | b'<' | b'#' | b'!')) = rule.first() {
                *rule = format!("{}(redacted)", char::from(sign)).into();
            }
        }
    } else if has_secret(&argv) {
        argv.truncate(2);
        argv.push("(redacted)".into());
    }
    let argv: Vec<String> = argv
        .iter()
        .map(|argument| excerpt(argument, ARGUMENT_MAX_BYTES))
        .collect();
    log(client, &argv.join(" "));
}

fn log(client: &Client, command: &str) {
    let (user, claimed_address) = (client.details().user.clone(), client.claimed_address());
    tracing::info!(target: TARGET, user, address = client.address, claimed_address, command, "administrative command");
}
