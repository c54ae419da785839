//! Detects that a node with open feeds is out of date.
//!
//! Heartbeats do not prove that a node is current: it may be unable to store entries or a snapshot, or its responses
//! may not reach the leader. So while feeds are open, the node periodically probes itself with a linearizable read of
//! nothing: it requests a read index (Diss. 6.4) and waits until it has applied that index. Feeds therefore fail under
//! the same conditions as GET. Raft retries the request across elections.

use crate::raft::{Index, Raft, ReadReady, Ticks};

/// The probe's read ticket. Tickets of client reads count up from 1, and Raft reserves `u64::MAX`.
const TICKET: u64 = u64::MAX - 1;

/// The pause between probes is the timeout divided by this.
const PROBES_PER_TIMEOUT: u64 = 8;

/// Schedules the probes, at most one at a time.
#[derive(Debug)]
pub struct Freshness {
    timeout_ms: u64,
    probe: Probe,
    /// When the next probe starts or the pending one times out. `None` while no feed is open.
    deadline: Option<Ticks>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    Idle,
    AwaitingQuorum,
    AwaitingApply(Index),
}

impl Freshness {
    /// Probes time out like requests, but never before an ordinary election can finish.
    pub fn new(request_timeout_ms: u64, election_timeout_ms: u64) -> Freshness {
        // An election starts within two election timeouts. The rest is for the vote and the first commit.
        let election_ms = election_timeout_ms.saturating_mul(5) / 2;
        Freshness {
            timeout_ms: request_timeout_ms.max(election_ms),
            probe: Probe::Idle,
            deadline: None,
        }
    }

    /// When [`Freshness::check`] must be called next.
    pub fn deadline(&self) -> Option<Ticks> {
        self.deadline
    }

    /// Records a read index, if it is the probe's.
    pub fn confirmed(&mut self, ready: ReadReady) {
        if ready.ticket == TICKET {
            self.probe = Probe::AwaitingApply(ready.read_index);
        }
    }

    /// Advances the probe. Returns the reason if the open feeds must end.
    pub fn check(
        &mut self,
        raft: &mut Raft,
        now: Ticks,
        applied: Index,
        has_feeds: bool,
    ) -> Option<&'static str> {
        if !has_feeds {
            self.deadline = None;
            return None;
        }
        let timeout = now.after(self.timeout_ms);
        let reason = match self.probe {
            Probe::Idle => {
                if self.deadline.is_none_or(|start| start <= now) {
                    raft.read(TICKET);
                    (self.probe, self.deadline) = (Probe::AwaitingQuorum, Some(timeout));
                }
                return None;
            }
            Probe::AwaitingApply(index) if index <= applied => {
                let start = now.after(self.timeout_ms.div_ceil(PROBES_PER_TIMEOUT));
                (self.probe, self.deadline) = (Probe::Idle, Some(start));
                return None;
            }
            Probe::AwaitingApply(_) => "this node has fallen behind the cluster",
            Probe::AwaitingQuorum => "this node cannot reach a leader with a quorum",
        };
        if *self.deadline.get_or_insert(timeout) > now {
            return None;
        }
        // The probe stays pending. Feeds opened later can read the local history until it times out again.
        self.deadline = Some(timeout);
        Some(reason)
    }
}
