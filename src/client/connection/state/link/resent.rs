//! Decides what happens to a request that an earlier link may have received.

use crate::client::commands::administration::Administration;
use crate::client::commands::{Action, ConnectionAction, Local, TransactionAction};
use crate::client::connection::state::request::Request;
use crate::client::connection::state::transaction::Transaction;
use crate::kv::{Code, Error, decode_reply};
use crate::node::{Kept, Node, Outcome, Recovered};
use crate::wire::link::Doubt;

/// How a request's reply survives the loss of its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// It concerns only the connection, and runs again.
    Connection,
    /// A check has rejected it, which it may have passed on an earlier link.
    Rejected,
    /// The note of the next write can carry it.
    Read,
    /// It changes no data. No write follows until its reply is acknowledged, so it can run again.
    Query,
    /// Its entry has a note.
    Write,
    /// A blocking command that takes elements. Its entries have a note, but a timeout has no entry.
    Wait,
    /// It acts outside the log.
    External,
}

impl Class {
    pub(crate) fn of(request: &Request, transaction: &Transaction) -> Class {
        let Ok(action) = &request.action else {
            return Class::Rejected;
        };
        match action {
            _ if transaction.queues(action) => Class::Connection,
            Action::Read(read) if !read.is_listing() => Class::Read,
            Action::Write(write) if write.is_read_only_script() => Class::Query,
            Action::Write(write) if write.kills_script() => Class::External,
            Action::Write(_) | Action::Retryable(..) | Action::Transaction(TransactionAction::Exec(_)) => {
                Class::Write
            }
            Action::Block(command) if command.consumes().is_some() => Class::Wait,
            Action::Operate(_) => Class::External,
            Action::Local(command) if is_external(command) => Class::External,
            Action::Read(_)
            | Action::Block(_)
            | Action::Describe(_)
            | Action::View(_)
            | Action::Local(_)
            | Action::Feed { .. }
            | Action::Connection(ConnectionAction::Reset)
            | Action::Transaction(TransactionAction::Watch(_)) => Class::Query,
            Action::Respond(_)
            | Action::Invalid(_)
            | Action::Unfeed
            | Action::Transaction(_)
            | Action::Connection(_) => Class::Connection,
        }
    }
}

pub(crate) fn is_external(command: &Local) -> bool {
    matches!(command, Local::Administer(command) if !only_reads(command))
}

fn only_reads(command: &Administration) -> bool {
    use Administration::{
        ConfigGet, ConfiguredUsers, Denials, LatencyHistogram, ListClients, SlotLoaders, SlowlogGet,
        SlowlogLen, Users,
    };
    matches!(
        command,
        ListClients(_)
            | Users(_)
            | ConfiguredUsers
            | SlotLoaders
            | Denials(_)
            | ConfigGet(_)
            | SlowlogGet(_)
            | SlowlogLen
            | LatencyHistogram(_)
    )
}

/// What the earlier links have left unanswered.
#[derive(Default)]
pub(crate) struct Resent {
    /// The highest offset that any of them was sent.
    pub(crate) sent: u64,
    /// The number that follows the last record's, or 0.
    pub(crate) records_end: u64,
    recovered: Recovered,
}

impl Resent {
    pub(crate) fn new(sent: u64, recovered: Recovered) -> Resent {
        let last = recovered.replies.keys().next_back();
        Resent {
            sent,
            records_end: last.map_or(0, |last| last + 1),
            recovered,
        }
    }

    /// The outcome of a read, a write or a wait, unless it runs now.
    pub(crate) fn outcome(&mut self, number: u64, node: &Node) -> Option<Result<Outcome, Doubt>> {
        if let Some(record) = self.recovered.replies.remove(&number) {
            let outcome = match record {
                Kept::Encoded(bytes) => decode_reply(bytes).ok().map(Outcome::Reply),
                Kept::Shared(reply, _) => reply.as_deref().cloned().map(Outcome::Reply),
                Kept::Excerpt(excerpt, _) => excerpt
                    .as_deref()
                    .and_then(|read| node.view_of(read))
                    .map(Outcome::View),
                Kept::Nothing => None,
            };
            return Some(outcome.ok_or(Doubt::LargeReply));
        }
        if !self.recovered.is_complete {
            return Some(Err(Doubt::ShortJournal));
        }
        // It has had no effect, but must not have one after a later request.
        (number < self.records_end).then_some(Err(Doubt::Rejected))
    }

    /// Why an error that says that the request has not run may be false.
    pub(crate) fn doubt_on_error(&mut self, number: u64) -> Option<Doubt> {
        match self.recovered.replies.remove(&number) {
            Some(_) => Some(Doubt::Rejected),
            None => (!self.recovered.is_complete).then_some(Doubt::ShortJournal),
        }
    }
}

/// The reply to a request that can neither run again nor be looked up.
pub(crate) fn in_doubt(doubt: Doubt, class: Class) -> Error {
    let cause = match doubt {
        Doubt::ShortJournal => "the leader's journal does not reach back to it",
        Doubt::LargeReply => "its reply was too large to keep",
        Doubt::Rejected => "a leader has rejected it, or the write that followed it",
        Doubt::Administration => "the journal does not record such a request",
    };
    let (code, advice) = match class {
        Class::Read => (Code::TryAgain, "nothing was read, try again"),
        _ => (Code::UnknownResult, "check whether it has taken effect"),
    };
    Error::new(
        code,
        format!("the proxy lost its link to the leader during this request, and {cause}; {advice}"),
    )
}
