//! Routes a request for the leader: executed here, forwarded, or parked while there is no leader.
//!
//! A request is retried only if it certainly had no effect. Writes travel in streams instead (see `writes`), and only
//! their calls wait here, on the leader.

use bytes::Bytes;

use super::errors::{
    NOT_LEADER, covered_by_snapshot, never_sent, not_leader, removed, unknown, unknown_outcome,
};
use super::pending::{Forwarded, Overdue, Parked, PendingWrites};
use crate::kv::{self, Code, Reply};
use crate::node::context::{Context, Host, Origin, PeerRequest};
use crate::raft::{EntryId, NodeId, Term, Ticks};
use crate::transport::CallError;

/// How long a parked request waits before it is tried again with the same leader.
pub(crate) const RETRY_MS: u64 = 20;

/// How long a leader may still reply after another one is known.
const GRACE_MS: u64 = 100;

/// Tracks each request for the leader until it has a reply. Methods that return a [`Parked`] request leave it to the
/// caller to execute, because this node leads.
#[derive(Debug)]
pub(crate) struct Router<C> {
    pending: PendingWrites<C>,
    /// The term and leader for which the deadlines of forwarded requests were last shortened.
    noticed_leader: Option<(Term, NodeId)>,
    /// When parked requests are retried, and the leader that they were last tried with.
    retry_parked_at: Ticks,
    tried_leader: Option<(Term, NodeId)>,
}

impl<C> Router<C> {
    pub(crate) fn new() -> Self {
        Router {
            pending: PendingWrites::default(),
            noticed_leader: None,
            retry_parked_at: Ticks(0),
            tried_leader: None,
        }
    }

    pub(crate) fn pending(&self) -> &PendingWrites<C> {
        &self.pending
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Ticks> {
        let retry = self.pending.has_parked().then_some(self.retry_parked_at);
        self.pending
            .deadline()
            .map(|at| cx.postponed(at))
            .into_iter()
            .chain(retry)
            .min()
    }

    pub(crate) fn retry_at(&mut self, at: Ticks) {
        self.retry_parked_at = at;
    }

    pub(crate) fn on_proposed(&mut self, id: EntryId, deadline: Ticks, origin: Origin<C>) {
        self.pending.proposed(id, deadline, origin);
    }

    /// Returns the caller that waits for this entry, and fails the writes that it has replaced.
    #[inline]
    pub(crate) fn on_applied(&mut self, id: EntryId, host: &mut impl Host<CallId = C>) -> Option<Origin<C>> {
        let (own, replaced) = self.pending.applied(id);
        for origin in replaced {
            let text = "another leader's entry replaced this write; nothing was written";
            origin.reply(Reply::error(Code::TryAgain, text), host);
        }
        own
    }

    /// Fails the proposed writes that the leader's snapshot covers.
    pub(crate) fn on_replaced(&mut self, last: EntryId, host: &mut impl Host<CallId = C>) {
        for origin in self.pending.covered(last.index) {
            origin.reply(covered_by_snapshot(), host);
        }
    }

    /// When the oldest write that this leader has proposed for a caller times out.
    #[inline]
    pub(crate) fn first_proposed_deadline(&mut self) -> Option<Ticks> {
        self.pending.first_proposed_deadline()
    }

    /// Forwards a new request, or parks it until there is a leader.
    #[must_use]
    pub(crate) fn route(
        &mut self,
        cx: &mut Context,
        request: Bytes,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Parked<C>> {
        let parked = Parked::new(cx.next_sequence(), deadline, request, origin);
        if self.pending.has_parked() {
            self.park(cx, parked);
            return None;
        }
        self.try_route(cx, parked, host)
    }

    /// Removes the parked requests for a retry, if the leader has changed or enough time has passed.
    pub(crate) fn take_retries(&mut self, cx: &Context) -> Option<impl Iterator<Item = Parked<C>> + use<C>> {
        if !self.pending.has_parked() {
            return None;
        }
        let leader = cx.leader_in_term();
        if leader == self.tried_leader && cx.now.ticks < self.retry_parked_at {
            return None;
        }
        self.retry_parked_at = cx.now.ticks.after(RETRY_MS);
        self.tried_leader = leader;
        Some(self.pending.take_parked())
    }

    /// Routes a request from [`Router::take_retries`] again.
    #[must_use]
    pub(crate) fn retry(
        &mut self,
        cx: &Context,
        parked: Parked<C>,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Parked<C>> {
        // A small request must not overtake a large one of the same connection that could not be sent.
        if self.pending.has_parked() && matches!(parked.origin, Origin::Local(_)) {
            self.park(cx, parked);
            return None;
        }
        self.try_route(cx, parked, host)
    }

    fn try_route(
        &mut self,
        cx: &Context,
        parked: Parked<C>,
        host: &mut impl Host<CallId = C>,
    ) -> Option<Parked<C>> {
        let is_remote = matches!(parked.origin, Origin::Remote(_));
        match cx.raft.leader() {
            Some(leader) if leader != cx.raft.id() => self.forward(cx, leader, parked, host),
            Some(_) if !cx.holds_requests() => return Some(parked),
            _ if is_remote && (cx.raft.is_removed() || cx.is_retiring()) => {
                parked.origin.reply(not_leader(), host);
            }
            None if cx.raft.is_removed() => parked.origin.reply(removed(), host),
            _ => self.park(cx, parked),
        }
        None
    }

    fn forward(&mut self, cx: &Context, to: NodeId, parked: Parked<C>, host: &mut impl Host<CallId = C>) {
        let (term, sequence, deadline) = (cx.raft.term(), parked.sequence, parked.deadline);
        let Origin::Local(local) = parked.origin else {
            // A request is forwarded only once. The node that sent it retries.
            return parked.origin.reply(not_leader(), host);
        };
        let latest = deadline.after(cx.delay_max_ms());
        if host.call(to, term, sequence, parked.request.clone(), latest) {
            let forwarded = Forwarded {
                to,
                term,
                deadline,
                request: parked.request,
                local,
            };
            self.pending.forwarded(sequence, forwarded);
        } else {
            let origin = Origin::Local(local);
            self.park(cx, Parked { origin, ..parked });
        }
    }

    /// After a leader change, gives the former leader, which may hang, only a short time to reply. One that transferred
    /// leadership replies immediately, so its requests are unaffected. Returns whether there is a new leader.
    pub(crate) fn notice_leader_change(&mut self, cx: &Context) -> bool {
        let leader = cx.leader_in_term();
        if let Some((_, id)) = leader
            && leader != self.noticed_leader
        {
            self.noticed_leader = leader;
            if id != cx.raft.id() {
                tracing::info!(leader = %id, term = %cx.raft.term(), "another node leads");
            }
            self.pending.shorten_deadlines(id, cx.now.ticks.after(GRACE_MS));
            return true;
        }
        false
    }

    /// Parks a request behind all earlier ones.
    pub(crate) fn park_new(
        &mut self,
        cx: &mut Context,
        request: &PeerRequest,
        deadline: Ticks,
        origin: Origin<C>,
    ) {
        let parked = Parked::new(cx.next_sequence(), deadline, request.encode(), origin);
        self.park(cx, parked);
    }

    fn park(&mut self, cx: &Context, parked: Parked<C>) {
        if !self.pending.has_parked() {
            self.tried_leader = cx.leader_in_term();
            self.retry_parked_at = cx.now.ticks.after(RETRY_MS);
        }
        self.pending.park(parked);
    }

    /// Handles the leader's reply to a forwarded request, or the reason why there is none.
    pub(crate) fn on_response(&mut self, cx: &Context, sequence: u64, result: Result<Bytes, CallError>) {
        let Some(call) = self.pending.take_forwarded(sequence) else {
            return;
        };
        let reply = match result.map(kv::decode_reply) {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => {
                tracing::warn!(%error, "cannot decode the leader's reply");
                Reply::error(
                    Code::UnknownResult,
                    "cannot decode the leader's reply; the request may have been done",
                )
            }
            Err(CallError::NotSent | CallError::DeadlineExceeded { written: false }) => not_leader(),
            Err(CallError::Lost | CallError::DeadlineExceeded { written: true }) => unknown_outcome(),
        };
        if matches!(&reply, Reply::Error(error) if error.code == Code::TryAgain && error.text == NOT_LEADER) {
            let origin = Origin::Local(call.local);
            self.park(cx, Parked::new(sequence, call.deadline, call.request, origin));
        } else {
            call.local.reply(reply);
        }
    }

    /// Fails the requests whose deadline has passed.
    pub(crate) fn time_out(&mut self, cx: &Context, host: &mut impl Host<CallId = C>) {
        while let Some(overdue) = self.pending.take_overdue(cx.overdue()) {
            fail(cx, overdue, host);
        }
    }

    pub(crate) fn stop(&mut self, cx: &Context, host: &mut impl Host<CallId = C>) {
        for waiting in self.pending.take_all() {
            fail(cx, waiting, host);
        }
    }
}

fn fail<C>(cx: &Context, overdue: Overdue<C>, host: &mut impl Host<CallId = C>) {
    match overdue {
        Overdue::Proposed(origin) => origin.reply(unknown(), host),
        Overdue::Forwarded(sequence, forwarded) => {
            host.cancel(sequence);
            forwarded.local.reply(unknown_outcome());
        }
        Overdue::Parked(parked) => parked.origin.reply(never_sent(cx), host),
    }
}
