//! Converts tasks for a program that drives a replica or reads a node's queue itself, as the releases allow.

use std::sync::Arc;

use super::any_operation::AnyOperation;
use crate::kv::{Code, DbIndex, Reply};
use crate::node::api::{Answer, Answers, Operation, Outcome, Request, Stamp, Submission, Task, Tasks};

impl Task {
    /// The equivalent operation under the rules of the base feature level, or the error reply.
    fn into_operation(self) -> Result<Operation, Reply> {
        let operation = match self {
            Task::Base(operation) => Some(*operation),
            Task::Block { .. } => None,
            Task::Unblock { .. } => return Err(Reply::Integer(0)),
            Task::Write(write) => {
                write.check_ownerless().map_err(Reply::Error)?;
                Arc::unwrap_or_clone(write)
                    .into_base_command()
                    .map(Operation::Write)
            }
            Task::Read(read, DbIndex::ZERO, user, mode) => {
                read.check_ownerless(&user).map_err(Reply::Error)?;
                read.to_query().map(|query| Operation::Query(query, mode))
            }
            Task::Listing(_, DbIndex::ZERO, mode) | Task::Settings(DbIndex::ZERO, mode) => {
                Some(Operation::View(mode))
            }
            Task::Read(..)
            | Task::Listing(..)
            | Task::Settings(..)
            | Task::Script(..)
            | Task::InDatabase(..)
            | Task::Return(_)
            | Task::CountReturns
            | Task::LogEnd
            | Task::Withdraw(_)
            | Task::WasAbsent(_)
            | Task::SyncTime
            | Task::Rescue(_)
            | Task::Split(_)
            | Task::Replication(_)
            | Task::Applied(_)
            | Task::Census(..)
            | Task::Inspect(_) => None,
        };
        operation.ok_or_else(|| {
            Reply::error(
                Code::Err,
                "this node does not support the command; nothing was done",
            )
        })
    }
}

impl Tasks {
    pub(in crate::node) fn of_any(requests: Vec<(u64, AnyOperation)>, answers: Answers) -> Tasks {
        let requests = requests.into_iter().map(|(ticket, any)| (ticket, any.0));
        Tasks::new(requests.collect(), answers, Stamp::default())
    }

    /// Converts for a program that reads the queue itself. Replies with an error to what no [`Operation`] expresses.
    pub(crate) fn into_submission(self) -> Submission {
        // Such a program sends no invalidations.
        let untracked = |task: Task| match self.tracked {
            None => task.into_operation(),
            Some(_) => Err(Reply::error(
                Code::Err,
                "this node does not support CLIENT TRACKING; nothing was done",
            )),
        };
        let convert = |(ticket, task): (u64, Task)| match untracked(task) {
            Ok(operation) => Some(Request { ticket, operation }),
            Err(error) => {
                let (outcome, at) = (Outcome::Reply(error), Stamp::default());
                // The caller may have disconnected.
                let _ = self.answers.send(Answer { ticket, outcome, at });
                None
            }
        };
        Submission {
            requests: self.requests.into_iter().filter_map(convert).collect(),
            answers: self.answers,
            at: self.at,
        }
    }
}
