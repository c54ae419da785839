//! The database of a connection: SELECT, also inside MULTI, and the requests that depend on it.
//!
//! Some clients ignore a rejected SELECT and continue in their previous database. Their FLUSHDB would delete another
//! program's keys, so it is rejected until a SELECT succeeds. If the error is temporary, the connection closes after
//! it, and the client selects its database on a new one.

use crate::client::acl::auth::Access;
use crate::client::commands::{Action, ConnectionAction, Selection};
use crate::client::protocol::reply::Response;
use crate::kv::{Code, DbIndex, Error, Mutation, Reply, Select, Write, flush_after_rejected_select};
use crate::node::{Node, Outcome};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Selected {
    db: DbIndex,
    /// Whether the last SELECT was rejected.
    is_doubtful: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Database {
    current: Selected,
    /// What the commands since MULTI select. It becomes current if EXEC runs them.
    queued: Selected,
    /// Whether such an EXEC is in flight. No other request is then.
    awaits_exec: bool,
    /// Whether such an EXEC got a temporary error, after which the client may assume either database.
    is_ambiguous: bool,
    /// Whether a command since MULTI got a temporary error.
    has_temporary_error: bool,
}

impl Database {
    #[inline]
    pub(crate) fn current(&self) -> DbIndex {
        self.current.db
    }

    /// Whether the last SELECT was rejected.
    pub(crate) fn is_doubtful(&self) -> bool {
        self.current.is_doubtful
    }

    pub(crate) fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// Executes SELECT outside a transaction.
    pub(crate) fn select(&mut self, selection: Selection) -> Response {
        let reply = match selection {
            Selection::Unchecked(db) | Selection::Checked(db) => {
                self.current = Selected {
                    db,
                    is_doubtful: false,
                };
                Reply::Ok
            }
            Selection::Rejected(error) => {
                self.on_rejected();
                Reply::Error(error)
            }
        };
        reply.into()
    }

    pub(crate) fn on_rejected(&mut self) {
        (self.current.is_doubtful, self.queued.is_doubtful) = (true, true);
    }

    /// Call it before a transaction begins.
    pub(crate) fn on_multi(&mut self) {
        (self.queued, self.has_temporary_error) = (self.current, false);
    }

    pub(crate) fn on_temporary_error(&mut self) {
        self.has_temporary_error = true;
    }

    /// Whether a temporary error keeps the open transaction from changing the database.
    pub(crate) fn is_change_interrupted(&self) -> bool {
        self.has_temporary_error && self.depends_on_exec()
    }

    /// Returns what a transaction queues for this action.
    pub(crate) fn queue(&mut self, action: Action) -> Action {
        match action {
            Action::Connection(ConnectionAction::Select(Selection::Rejected(error))) => {
                self.on_rejected();
                Action::Respond(Reply::Error(error).into())
            }
            Action::Connection(ConnectionAction::Select(
                Selection::Unchecked(db) | Selection::Checked(db),
            )) => {
                let before = std::mem::replace(
                    &mut self.queued,
                    Selected {
                        db,
                        is_doubtful: false,
                    },
                );
                match db == before.db {
                    true => Action::Respond(Reply::Ok.into()),
                    false => Action::Write(Select { db }.into()),
                }
            }
            action => action,
        }
    }

    /// Whether the meaning of later requests depends on the outcome of the open transaction.
    pub(crate) fn depends_on_exec(&self) -> bool {
        self.queued != self.current
    }

    pub(crate) fn on_exec_started(&mut self) {
        self.awaits_exec = self.depends_on_exec();
    }

    /// Handles the node's outcome of any EXEC.
    pub(crate) fn on_exec_outcome(&mut self, outcome: &Outcome) {
        match outcome {
            _ if !std::mem::take(&mut self.awaits_exec) => {}
            // A watched key has changed.
            Outcome::Reply(Reply::Nil) => {}
            Outcome::Reply(Reply::Error(error)) if is_temporary(error) => self.is_ambiguous = true,
            Outcome::Reply(Reply::Error(_)) => self.on_rejected(),
            _ => self.on_executed(),
        }
    }

    pub(crate) fn on_executed(&mut self) {
        (self.current, self.awaits_exec) = (self.queued, false);
    }

    /// Whether [`Database::check`] can fail.
    #[inline]
    pub(crate) fn has_rules(&self, access: &Access) -> bool {
        self.current.is_doubtful || access.permissions().is_some_and(|own| own.limits_databases())
    }

    /// Checks a request against the database in which it would run.
    #[cold]
    pub(crate) fn check(&self, action: &Action, access: &Access, is_queued: bool) -> Result<(), Error> {
        let selected = if is_queued { self.queued } else { self.current };
        let flushes = action.mutation().is_some_and(Mutation::flushes_current_database);
        if flushes && selected.is_doubtful {
            return Err(flush_after_rejected_select());
        }
        access
            .permissions()
            .map_or(Ok(()), |own| own.check_in(selected.db, action))
    }
}

/// Whether it is a SELECT of a database that this node does not know to exist.
pub(crate) fn needs_check(action: &ConnectionAction, node: &Node) -> bool {
    matches!(action, ConnectionAction::Select(Selection::Unchecked(db)) if db.get() >= node.databases())
}

/// Asks the leader whether the database exists.
pub(crate) async fn check(node: &Node, db: DbIndex) -> Selection {
    match node.ask(Write::new(Select { db }.into(), None).into()).await {
        Some(Outcome::Reply(Reply::Error(error))) if error.code == Code::Err => Selection::Rejected(error),
        // A client that ignored a temporary error would use the wrong database. If the right one turns out not to
        // exist, each write fails instead.
        _ => Selection::Checked(db),
    }
}

/// Whether the same request may succeed later, so that its client has no reason to expect the error.
pub(crate) fn is_temporary(error: &Error) -> bool {
    matches!(
        error.code,
        Code::ClusterDown | Code::TryAgain | Code::Loading | Code::Busy | Code::UnknownResult
    )
}
