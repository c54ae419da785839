//! Passes scripts, and the writes behind them, through the scheduler into the log.

use super::Replica;
use crate::kv::Reply;
use crate::node::cluster::lower;
use crate::node::context::Host;
use crate::node::requests::Proposal;
use crate::node::scripts::Verdict;

impl<C> Replica<C> {
    pub(super) fn schedule(&mut self, proposal: Proposal<C>, host: &mut impl Host<CallId = C>) {
        if let Err(error) = lower(&self.cx, &proposal.write, self.cx.log_level()) {
            return self.reject(proposal.proposer, error, host);
        }
        if let Some((proposer, reply)) = self.scripts.push(proposal) {
            self.reject(proposer, reply, host);
        }
        self.advance_scripts(host);
    }

    pub(super) fn advance_scripts(&mut self, host: &mut impl Host<CallId = C>) {
        if !self.cx.raft.is_leader() || self.cx.raft.is_transferring() || self.is_diverged() {
            return self.stop_scripts(host);
        }
        while let Some((proposal, verdict)) = self.scripts.next(&self.cx, self.reads.feeds().broker(), host) {
            match verdict {
                Verdict::Append => self.append(proposal, None, self.cx.time_ms(), host),
                Verdict::Replace(effects, time_ms) => {
                    if let Some(user) = effects.script_flushed_by() {
                        tracing::info!(target: "raftline::audit", user, "a script called FLUSHALL or FLUSHDB");
                    }
                    self.append(proposal, Some(&effects), time_ms, host);
                }
                Verdict::Reject(error) => self.reject(proposal.proposer, Reply::Error(error), host),
            }
        }
    }

    /// Returns the waiting writes to their senders, which retry them with the next leader.
    pub(super) fn stop_scripts(&mut self, host: &mut impl Host<CallId = C>) {
        while let Some(proposal) = self.scripts.pop() {
            self.return_for_retry(proposal, host);
        }
    }
}
