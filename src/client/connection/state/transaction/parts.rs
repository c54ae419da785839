//! The parts of the reply to EXEC that do not come from the state machine.

use std::time::Duration;

use super::super::receivers::Receivers;
use super::super::session;
use crate::client::commands::{ConnectionAction, Local, err};
use crate::client::protocol::reply::Response;
use crate::client::service::Service;
use crate::kv::{DbIndex, Describe, Reply};
use crate::node::Recency;

/// A part of the reply to EXEC that the connection produces.
#[derive(Debug)]
pub(crate) enum Part {
    /// A reply that needs no node.
    Reply(Reply),
    /// TIME, as of the reply to EXEC.
    Time,
    Step(Box<Step>),
    /// The reply to PUBLISH, if the step succeeds.
    Receivers(Receivers),
    /// A reply derived from the value that the step read, if any.
    Describe {
        describe: Describe,
        /// Until EXEC, it is known only after a SELECT in the transaction.
        db: Option<DbIndex>,
        recency: Option<Recency>,
    },
}

/// A command that runs on this node after the commit.
#[derive(Debug)]
pub(crate) enum Step {
    Local(Local),
    Connection(ConnectionAction),
    /// A reply that needs no node, but depends on the protocol or is long.
    Respond(Response),
}

impl Part {
    pub(crate) fn describe(describe: Describe, db: Option<DbIndex>) -> Part {
        Part::Describe {
            describe,
            db,
            recency: None,
        }
    }

    /// Prepares it for an EXEC that starts in this database.
    pub(crate) fn bind(&mut self, current: DbIndex, service: &Service) {
        if let Part::Describe { db, recency, .. } = self {
            (*db, *recency) = (db.or(Some(current)), service.node.recency().cloned());
        }
    }

    /// Whether it must be completed at the front of the pipeline.
    pub(crate) fn is_deferred(&self) -> bool {
        match self {
            Part::Step(_) => true,
            Part::Receivers(receivers) => receivers.total().is_none(),
            Part::Reply(_) | Part::Time | Part::Describe { .. } => false,
        }
    }
}

/// Merges local replies into the node's reply to EXEC. `now` is the Unix time.
pub(crate) fn with_parts(reply: Reply, parts: Vec<(usize, Part)>, now: Duration) -> Response {
    match reply {
        Reply::List(replies) => {
            let mut all = Vec::with_capacity(replies.len() + parts.len());
            let mut replies = replies.into_iter();
            for (position, part) in parts {
                let before = position.saturating_sub(all.len());
                all.extend(replies.by_ref().take(before));
                all.extend(match part {
                    Part::Reply(reply) => Some(reply),
                    Part::Step(_) => Some(err("internal error: the step did not run").into()),
                    Part::Time => Some(session::time(now)),
                    Part::Receivers(receivers) => replies.next().map(|reply| match reply {
                        Reply::Integer(_) => Reply::Integer(receivers.total().unwrap_or(0) as i64),
                        error => error,
                    }),
                    Part::Describe {
                        describe,
                        db,
                        recency,
                    } => replies.next().map(|reply| match recency.zip(db) {
                        Some((recency, db)) => recency.describe(&describe, db, reply),
                        None => describe.finish(reply),
                    }),
                });
            }
            all.extend(replies);
            Reply::List(all).into()
        }
        Reply::Nil => Reply::null_array().into(),
        other => other.into(),
    }
}
