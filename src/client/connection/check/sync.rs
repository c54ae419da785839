//! Lets `redis-cli --rdb` through, and no replica.
//!
//! Both send `SYNC`, but the tool first announces with `REPLCONF` that it wants only the dump. The command table has
//! neither command, so any other use of them keeps the error of an unknown command.

use bytes::Bytes;

use crate::client::acl::permissions::Permissions;
use crate::client::commands::{self, Action, BackupKind, ConnectionAction, DumpOptions, ViewRead};
use crate::client::connection::state::Context;
use crate::kv::{Argv, Code, Error};

/// Takes a request that is not in the command table. A client that has not logged in has got another code.
#[cold]
pub(super) fn screen(cx: &Context<'_>, action: &mut Result<Action, Error>, argv: &Argv) {
    if !action.as_ref().is_err_and(|error| error.code == Code::Err) {
        return;
    }
    let renames = cx.service.node.commands().renames();
    let keeps_name =
        |name: &str| renames.is_none_or(|all| all.resolve(name.as_bytes()) == Some(name.as_bytes()));
    let is = |name| argv.is(0, name) && keeps_name(name) && keeps_name("RAFT") && !cx.transaction.is_open();
    if is("SYNC") && argv.len() == 1 && cx.session.dump_options.allow_dump() {
        let backup = Argv::from_iter(["RAFT", "BACKUP"].map(Bytes::from));
        let access = cx.session.access();
        let by_name = access.current_permissions().and_then(Permissions::check_sync);
        let permitted =
            by_name.unwrap_or_else(|| access.parse(commands::lookup_request(&backup), &backup).map(drop));
        *action = permitted.map(|()| Action::View(Box::new(ViewRead::Backup(BackupKind::Dump))));
    } else if is("REPLCONF")
        && let Some(options) = announced(argv)
    {
        *action = Ok(Action::Connection(ConnectionAction::DumpOptions(options)));
    } else if argv.is(0, "PSYNC") || is("SYNC") && keeps_name("REPLCONF") {
        cx.service.replicas.on_rejected();
    }
}

/// `None` if the request has any other option, such as a filter or a replica's port.
fn announced(argv: &Argv) -> Option<DumpOptions> {
    let mut options = DumpOptions::default();
    for at in (1..argv.len().max(2)).step_by(2) {
        let is = |name, value| argv.is(at, name) && argv.is(at + 1, value);
        match (is("capa", "eof"), is("rdb-only", "1")) {
            (true, _) => options.finds_end_mark = true,
            (_, true) => options.wants_only_dump = true,
            _ => return None,
        }
    }
    Some(options)
}
