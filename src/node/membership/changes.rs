//! Requested membership changes on the leader.
//!
//! Raft makes one change at a time, some on its own: it promotes learners, completes inherited changes and binds
//! incarnations. A request waits for those, but gets CONFLICT while another request is in flight. It succeeds when the
//! committed membership reflects it, so the reply holds under any later leader.
//!
//! `RAFT ADD` of a member with its recorded addresses changes nothing if the member responds, and otherwise readmits
//! it. Only a response after the request counts, because the member may have just been stopped and wiped.

use super::roster::Roster;
use crate::kv::{Code, Reply};
use crate::node::api::MembershipChange;
use crate::node::context::{Context, Host, Origin, PeerRequest};
use crate::node::integrity::{Rebuilds, is_being_rebuilt};
use crate::node::requests::Router;
use crate::raft::{Addresses, Change, ChangeError, Index, Membership, NodeId, Term, Ticks};

/// How long `RAFT ADD … VOTER` waits at least for the learner to catch up.
const PROMOTION_MS: u64 = 60_000;

/// At most one change in flight, and any `VOTER` requests that wait for a promotion. Bounded by `max_pending`.
#[derive(Debug)]
pub(crate) struct Changes<C> {
    pending: Vec<Pending<C>>,
}

#[derive(Debug)]
struct Pending<C> {
    change: MembershipChange,
    deadline: Ticks,
    origin: Origin<C>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Not started, because Raft is busy with a change of its own.
    Waiting,
    /// The node to add is a member already. It has yet to respond after this time, or to time out.
    Confirming(Ticks),
    /// Its first entry has this index and term. `bound` is the member's previous incarnation.
    Proposed {
        index: Index,
        term: Option<Term>,
        bound: Option<u64>,
    },
    /// The learner was added and has yet to become a voter.
    Promoting,
}

enum Step {
    Stay,
    Go(Stage),
    Reply(Reply),
    /// This node lost leadership before it started the change.
    Forward,
}

impl<C> Changes<C> {
    pub(crate) fn new() -> Self {
        Changes { pending: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.pending.len()
    }

    /// Whether a change is waiting to start.
    pub(crate) fn is_waiting(&self) -> bool {
        self.pending.iter().any(|pending| pending.stage == Stage::Waiting)
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        self.pending.iter().map(|pending| pending.deadline).min()
    }

    /// Queues a change, or rejects it and returns `false` if another is in flight.
    pub(crate) fn push(
        &mut self,
        change: MembershipChange,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) -> bool {
        let in_flight = self.pending.iter().find(|other| other.stage != Stage::Promoting);
        if let Some(Pending { change: other, .. }) = in_flight {
            let text = format!("{other} is in progress; nothing was done, try again when it is finished");
            origin.reply(Reply::error(Code::Conflict, text), host);
            return false;
        }
        self.pending.push(Pending {
            change,
            deadline,
            origin,
            stage: Stage::Waiting,
        });
        true
    }

    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        roster: &Roster,
        rebuilds: &Rebuilds,
        router: &mut Router<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        for mut pending in std::mem::take(&mut self.pending) {
            let mut next = step(cx, roster, rebuilds, &pending);
            while let Step::Go(stage) = next {
                pending.stage = stage;
                next = step(cx, roster, rebuilds, &pending);
            }
            match next {
                Step::Stay | Step::Go(_) => self.pending.push(pending),
                Step::Reply(reply) => pending.origin.reply(reply, host),
                Step::Forward => {
                    let request = PeerRequest::Change(pending.change);
                    router.park_new(cx, &request, pending.deadline, pending.origin);
                }
            }
        }
    }

    pub(crate) fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        for pending in std::mem::take(&mut self.pending) {
            let reply = match pending.stage {
                Stage::Waiting | Stage::Confirming(_) => {
                    Reply::error(Code::TryAgain, "the leader is shutting down; nothing was done")
                }
                Stage::Proposed { .. } => unfinished(&pending.change),
                Stage::Promoting => unpromoted(pending.change.id()),
            };
            pending.origin.reply(reply, host);
        }
    }
}

impl MembershipChange {
    fn to_core(&self, is_wiped: bool) -> Change {
        match self {
            MembershipChange::Add { id, addresses, .. } => Change::Add {
                id: *id,
                addresses: addresses.clone(),
                is_wiped,
            },
            MembershipChange::Promote(id) => Change::Promote(*id),
            MembershipChange::Remove(id) => Change::Remove(*id),
        }
    }

    fn id(&self) -> NodeId {
        match self {
            MembershipChange::Add { id, .. }
            | MembershipChange::Promote(id)
            | MembershipChange::Remove(id) => *id,
        }
    }

    fn waits_for_voter(&self) -> bool {
        matches!(self, MembershipChange::Add { voter: true, .. })
    }

    /// Whether the committed membership reflects the change. `bound` is the member's previous incarnation.
    fn is_done(&self, committed: &Membership, bound: Option<u64>) -> bool {
        let id = self.id();
        if committed.outgoing.contains(&id) && !matches!(self, MembershipChange::Promote(_)) {
            return false;
        }
        match self {
            MembershipChange::Add { addresses, .. } => {
                let is_new = bound.is_none() || committed.incarnations.get(&id) != bound.as_ref();
                let is_in = committed.learners.contains(&id) || committed.voters.contains(&id);
                is_in && is_new && committed.addresses.get(&id) == Some(addresses)
            }
            MembershipChange::Promote(_) => is_settled_voter(committed, id),
            MembershipChange::Remove(_) => {
                !committed.voters.contains(&id) && !committed.learners.contains(&id)
            }
        }
    }
}

fn is_settled_voter(committed: &Membership, id: NodeId) -> bool {
    committed.voters.contains(&id) && committed.outgoing.is_empty()
}

/// When a request for the leader times out.
pub(crate) fn deadline_for(cx: &Context, request: &PeerRequest) -> Ticks {
    let timeout_ms = cx.options.request_timeout_ms;
    match request {
        // Without a leader there is nothing to catch up with.
        PeerRequest::Change(change) if change.waits_for_voter() && cx.raft.leader().is_some() => {
            cx.now.ticks.after(timeout_ms.max(PROMOTION_MS))
        }
        _ => cx.now.ticks.after(timeout_ms),
    }
}

fn step<C>(cx: &mut Context, roster: &Roster, rebuilds: &Rebuilds, pending: &Pending<C>) -> Step {
    let overdue = pending.deadline <= cx.now.ticks;
    let change = &pending.change;
    let raft = cx.raft.status();
    match pending.stage {
        Stage::Waiting | Stage::Confirming(_) if !cx.raft.is_leader() => Step::Forward,
        Stage::Waiting if overdue => Step::Reply(Reply::error(
            Code::Conflict,
            "another membership change is in progress; nothing was done, see STATUS for what it is waiting for",
        )),
        Stage::Waiting => begin(cx, roster, rebuilds, change),
        Stage::Confirming(_) if !is_repeated(cx, roster, change) => Step::Go(Stage::Waiting),
        Stage::Confirming(since) if cx.raft.has_responded_after(change.id(), since) => await_commit(cx, None),
        Stage::Confirming(_) if overdue => Step::Reply(Reply::error(
            Code::TryAgain,
            "that node is a member, but has not responded yet; nothing was done",
        )),
        Stage::Confirming(_) => Step::Stay,
        Stage::Proposed { index, term, bound } => {
            let done = raft.commit_index >= index && change.is_done(raft.committed_membership, bound);
            match (done, change.waits_for_voter()) {
                (true, true) => Step::Go(Stage::Promoting),
                (true, false) => Step::Reply(Reply::Ok),
                (false, _) if is_replaced(cx, index, term) => Step::Reply(Reply::error(
                    Code::TryAgain,
                    "another leader's entry replaced this change; nothing was done",
                )),
                (false, _) if overdue => Step::Reply(unfinished(change)),
                (false, _) => Step::Stay,
            }
        }
        Stage::Promoting if is_settled_voter(raft.committed_membership, change.id()) => {
            Step::Reply(Reply::Ok)
        }
        Stage::Promoting if overdue || !raft.membership.addresses.contains_key(&change.id()) => {
            Step::Reply(unpromoted(change.id()))
        }
        Stage::Promoting => Step::Stay,
    }
}

/// Whether it is certain that the entry of this index and term will never be committed.
fn is_replaced(cx: &Context, index: Index, term: Option<Term>) -> bool {
    let there = cx.raft.log().term_at(index);
    cx.raft.commit_index() >= index && there.is_some() && there != term
}

/// Whether RAFT ADD gives a working member other addresses. Any other member is readmitted as a learner.
fn is_move(cx: &Context, roster: &Roster, id: NodeId, addresses: &Addresses) -> bool {
    let recorded = cx.raft.membership().addresses.get(&id);
    recorded.is_some_and(|recorded| recorded != addresses)
        && (id == cx.raft.id() || roster.is_connected(id))
        && cx.raft.is_working(id)
}

/// Whether the change adds a member that has these addresses already and seems to be running.
fn is_repeated(cx: &Context, roster: &Roster, change: &MembershipChange) -> bool {
    let MembershipChange::Add { id, addresses, .. } = change else {
        return false;
    };
    cx.raft.membership().addresses.get(id) == Some(addresses)
        && !cx.raft.is_changing()
        && cx.raft.is_presumed_alive(*id, roster.is_wiped(*id))
}

/// Waits for the latest membership to be committed.
fn await_commit(cx: &Context, bound: Option<u64>) -> Step {
    let index = cx.raft.membership_index();
    let term = cx.raft.log().term_at(index);
    Step::Go(Stage::Proposed { index, term, bound })
}

fn begin(cx: &mut Context, roster: &Roster, rebuilds: &Rebuilds, change: &MembershipChange) -> Step {
    if cx.options.is_volatile && matches!(change, MembershipChange::Add { id, .. } if *id != cx.raft.id()) {
        let text = "this node has persistence turned off, but members must sync each write; restart it with \
                    RAFTLINE_LISTEN__PEER, and it will; nothing was done";
        return Step::Reply(Reply::error(Code::Err, text));
    }
    if let Some(id) = rebuilds.spared(cx) {
        return Step::Reply(is_being_rebuilt(id));
    }
    if is_repeated(cx, roster, change) {
        return Step::Go(Stage::Confirming(cx.now.ticks));
    }
    let id = change.id();
    let (bound, proposed) = match change {
        MembershipChange::Add { addresses, .. } if is_move(cx, roster, id, addresses) => {
            (None, cx.raft.move_member(id, addresses.clone()))
        }
        _ => (
            cx.raft.membership().incarnations.get(&id).copied(),
            cx.raft.change_membership(change.to_core(roster.is_wiped(id))),
        ),
    };
    match proposed {
        Ok(()) => {
            tracing::info!("changing the membership: {change}");
            await_commit(cx, bound)
        }
        // Retry when this leader has committed an entry in its term, or its transfer has ended.
        Err(ChangeError::InProgress | ChangeError::NotLeader | ChangeError::Transferring) => Step::Stay,
        Err(ChangeError::TooMuchUncommitted) => Step::Reply(Reply::error(
            Code::Busy,
            "the leader has too many uncommitted bytes; nothing was done, try again later",
        )),
        Err(ChangeError::LogFull) => Step::Reply(Reply::error(
            Code::Busy,
            "the leader's log is full until its next snapshot; nothing was done, try again later",
        )),
        Err(ChangeError::Refused(text)) => {
            Step::Reply(Reply::error(Code::Err, format!("{text}; nothing was done")))
        }
    }
}

fn unfinished(change: &MembershipChange) -> Reply {
    let text = format!(
        "{change} was started, but is not known to be committed; the current or next leader will complete or \
         discard it; check RAFT MEMBERS for the outcome"
    );
    Reply::error(Code::UnknownResult, text)
}

fn unpromoted(id: NodeId) -> Reply {
    let text = format!(
        "node {id} was added as a learner and is not known to be a voter yet; it is promoted automatically once \
         it catches up; check RAFT MEMBERS"
    );
    Reply::error(Code::UnknownResult, text)
}
