//! Accepts scripts, and passes their effects into the log. Replies to scripts that change nothing without an entry.

use std::sync::Arc;

use super::Replica;
use crate::kv::{Evaluation, Reply, Write};
use crate::node::api::{InFlight, ReadMode};
use crate::node::context::{Host, Local};
use crate::node::requests::{Proposal, Proposer, ReadKind, StreamResponse, WriteKind, not_leader};
use crate::node::scripts::{Caller, Held, Run};
use crate::raft::{EntryId, Ticks};

impl<C> Replica<C> {
    /// Accepts a write with scripts from a client of this node, which has the `earlier` requests in flight.
    pub(super) fn write_script(
        &mut self,
        write: Arc<Write>,
        local: Local,
        earlier: InFlight,
        host: &mut impl Host<CallId = C>,
    ) {
        if write.mutation().kills_script() && self.local_scripts.kill(&self.cx, host) {
            return local.reply(Reply::Ok);
        }
        self.share_topics(host);
        // Only an entry tells this node when to serve the connection's earlier reads.
        let kind = match write.needs_record() || earlier.reads {
            true => WriteKind::Logged,
            false => WriteKind::Skippable,
        };
        self.write(write, kind, local, host);
    }

    /// Accepts a script that may not write. It is a read, unless the leader has to cache its source.
    pub(super) fn read_script(
        &mut self,
        write: Arc<Write>,
        mode: ReadMode,
        local: Local,
        in_flight: &mut InFlight,
        host: &mut impl Host<CallId = C>,
    ) {
        if self.cx.store.runs_without_entry(&write) {
            return self.query(ReadKind::Script(write), mode, local, in_flight);
        }
        let earlier = *in_flight;
        self.order_write(in_flight);
        self.write_script(write, local, earlier, host);
    }

    /// Appends the result of a write's scripts in its place.
    pub(super) fn append_run(&mut self, proposal: Proposal<C>, run: Run, host: &mut impl Host<CallId = C>) {
        match run {
            Run::Evaluated(Evaluation::Read(reply), time_ms) => {
                self.hold_or_append(proposal, reply, time_ms, host)
            }
            Run::Evaluated(Evaluation::Entry(effects), time_ms) => {
                self.append(proposal, Some((&effects, None)), time_ms, host);
            }
            Run::Encoded(effects, entry, time_ms, prepared) => {
                let before = self.cx.raft.log().last();
                self.append(proposal, Some((&effects, Some(entry))), time_ms, host);
                let last = self.cx.raft.log().last();
                self.scripts.keep_prepared(Some(last).zip(prepared), host);
                if last == before {
                    // The write was rejected.
                    self.scripts.keep_prepared(None, host);
                }
            }
        }
    }

    /// Holds the reply to a write that changed nothing, or logs it if the sender needs an entry.
    fn hold_or_append(
        &mut self,
        proposal: Proposal<C>,
        reply: Reply,
        time_ms: u64,
        host: &mut impl Host<CallId = C>,
    ) {
        let may_hold = self.is_current(&proposal.proposer) && self.unlogged.has_capacity();
        let caller = match proposal.proposer {
            Proposer::Own(attempt) if may_hold && self.own_writes.may_skip_log(attempt) => {
                self.own_writes.on_unlogged(attempt);
                Caller::Own(attempt)
            }
            Proposer::Peer(call, _, header) if may_hold && header.kind.may_skip_log() => Caller::Peer(call),
            _ => {
                let effects = proposal.write.with_reply(&reply);
                return self.append(proposal, Some((&effects, None)), time_ms, host);
            }
        };
        // The stream is current, so the peer sent the script in this term.
        let is_confirmed = matches!(&caller, Caller::Peer(call)
            if self.cx.raft.is_confirmed_by_request(host.caller_of(call)));
        self.unlogged.push(Held {
            caller,
            reply,
            after: self.cx.raft.log().last(),
            ticket: if is_confirmed {
                0
            } else {
                self.reads.request_ticket()
            },
            deadline: proposal.deadline,
        });
        if is_confirmed {
            self.advance_unlogged(host);
        }
    }

    /// Sends the held replies that this entry confirms. Call it before the entry is applied.
    #[inline]
    pub(super) fn release_before(&mut self, committed: EntryId, host: &mut impl Host<CallId = C>) {
        while let Some(held) = self.unlogged.pop_before(committed) {
            self.release(held, host);
        }
    }

    /// Sends the held replies that a quorum has confirmed, and drops those that it will not.
    #[inline]
    pub(super) fn advance_unlogged(&mut self, host: &mut impl Host<CallId = C>) {
        // An installed snapshot or a new term may have left older replies in front.
        self.abandon_unlogged(self.cx.overdue(), host);
        while let Some(held) = self
            .unlogged
            .pop_confirmed(&self.cx, self.reads.confirmed_ticket())
        {
            self.release(held, host);
        }
    }

    fn release(&mut self, held: Held<C>, host: &mut impl Host<CallId = C>) {
        match held.caller {
            Caller::Peer(call) => host.answer(
                call,
                StreamResponse::Applied(held.after.index, held.reply).encode(),
            ),
            Caller::Own(attempt) => self.own_writes.reply_without_entry(attempt, held.reply),
        }
    }

    /// The sender, which may be this node, learns from the log what followed the script, and runs it again.
    #[inline]
    pub(super) fn abandon_unlogged(&mut self, until: Ticks, host: &mut impl Host<CallId = C>) {
        while let Some(held) = self.unlogged.pop_failed(&self.cx, until) {
            if let Caller::Peer(call) = held.caller {
                host.answer(call, StreamResponse::Failed(not_leader()).encode());
            }
        }
    }

    /// Runs the writes that the leader skipped before this node's write at `position`, which is applied next. Their
    /// replies are late or lost, and this is the last state that they may see. `time_ms` is the time of that write.
    #[inline]
    pub(super) fn recover_skipped(&mut self, position: u64, time_ms: u64, host: &mut impl Host<CallId = C>) {
        if !self.own_writes.has_pending_before(position) {
            return;
        }
        let run = |call, write: &Write| {
            let store = self.cx.store.at_time(time_ms);
            let reply = self
                .local_scripts
                .try_now(write, &store, 0, &self.cx, &self.services, host)?;
            host.cancel(call);
            Some(reply)
        };
        self.own_writes
            .settle_before(position, self.reads.connections_before(position), run);
    }
}
