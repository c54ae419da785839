//! Where the reply to a request goes.

use super::host::Host;
use crate::kv::{self, Reply};
use crate::node::api::{Answer, Answers, Outcome, Stamp};

/// The source of a request.
#[derive(Debug)]
pub(crate) enum Origin<C> {
    Local(Local),
    /// A peer's call.
    Remote(C),
}

impl<C> Origin<C> {
    pub(crate) fn reply(self, reply: Reply, host: &mut impl Host<CallId = C>) {
        match self {
            Origin::Local(local) => local.reply(reply),
            Origin::Remote(call) => host.answer(call, kv::encode_reply(&reply)),
        }
    }
}

/// A request from a client of this node. The reply is dropped if the client has disconnected.
#[derive(Debug)]
pub(crate) struct Local {
    pub answers: Answers,
    pub ticket: u64,
}

impl Local {
    pub(crate) fn reply(self, reply: Reply) {
        self.reply_with(Outcome::Reply(reply));
    }

    pub(crate) fn reply_with(self, outcome: Outcome) {
        self.send(outcome, Stamp::default());
    }

    /// Replies to a write that was known to be applied at `at`.
    pub(crate) fn reply_at(self, reply: Reply, at: Stamp) {
        self.send(Outcome::Reply(reply), at);
    }

    fn send(self, outcome: Outcome, at: Stamp) {
        let ticket = self.ticket;
        let _ = self.answers.send(Answer { ticket, outcome, at });
    }
}
