//! Where the reply to a request goes.

use super::host::Host;
use crate::kv::{self, Reply};
use crate::node::api::{Answer, Answers, Outcome, Stamp};

/// Who waits.
#[derive(Debug)]
pub enum Origin<C> {
    /// A connection of this node.
    Local(Local),
    /// Another node that passed the write on.
    Remote(C),
}

impl<C> Origin<C> {
    /// Replies to the request.
    pub fn reply(self, reply: Reply, host: &mut impl Host<CallId = C>) {
        match self {
            Origin::Local(local) => local.answer(reply),
            Origin::Remote(call) => host.answer(call, kv::encode_reply(&reply)),
        }
    }
}

/// A request of a connection of this node.
#[derive(Debug)]
pub struct Local {
    /// Where the answer goes.
    pub answers: Answers,
    /// The request's number.
    pub ticket: u64,
}

impl Local {
    /// Answers the request. A connection that is gone no longer listens.
    pub fn answer(self, reply: Reply) {
        self.answer_with(Outcome::Reply(reply));
    }

    /// Answers the request with something other than a reply.
    pub fn answer_with(self, outcome: Outcome) {
        self.send(outcome, Stamp::default());
    }

    /// Answers a write that was carried out, at `at` as far as this node knows.
    pub fn answer_done(self, reply: Reply, at: Stamp) {
        self.send(Outcome::Reply(reply), at);
    }

    fn send(self, outcome: Outcome, at: Stamp) {
        let ticket = self.ticket;
        let _ = self.answers.send(Answer { ticket, outcome, at });
    }
}
