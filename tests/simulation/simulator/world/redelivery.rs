//! Sets `delivery` and `redeliver-keys`. With either, a pop is recorded, and its job is lost only if the network drops
//! a reply that has left its node. A job may be received more than once.

use raftline::kv::Reply;

use super::{Event, MS, World};
use crate::simulator::connection::Pending;
use crate::simulator::node::UNRECORDED_KEYS;
use crate::simulator::request::arguments;

/// The time for a few rounds of returning a job and handing it to the next consumer.
const SETTLE_MAX_US: u64 = 60_000 * MS;

/// Longer than a blocked consumer needs to notice a job and pop it.
const QUIET_US: u64 = 500 * MS;

const REDELIVER_KEYS: &str = "CONFIG SET redeliver-keys q/*";

/// The progress of the setting.
pub(super) enum Redelivery {
    Off,
    /// The attempts without a reply.
    Requested(Vec<Pending>),
    On,
}

impl World {
    /// Changes the default of a cluster without faults as the setup says.
    pub(super) fn set_delivery(&mut self) {
        let mut command = arguments(&["CONFIG", "SET", "delivery-except", UNRECORDED_KEYS]);
        if !self.setup.is_at_least_once {
            command.extend(arguments(&["delivery", "at-most-once"]));
        }
        assert_eq!(self.call_node(1, command), Some(Reply::Ok));
    }

    /// Tries to change the setting through any node, until an attempt succeeds.
    pub(super) fn on_configure(&mut self) {
        let Redelivery::Requested(attempts) = &mut self.jobs.redelivery else {
            return;
        };
        if attempts.iter().any(|attempt| attempt.reply() == Some(Reply::Ok)) {
            self.jobs.redelivery = Redelivery::On;
        } else if !self.is_over {
            let mut attempts = std::mem::take(attempts);
            attempts.retain(Pending::is_waiting);
            let ids = self.targets();
            let id = ids[self.rng.below(ids.len() as u64) as usize];
            attempts.push(self.submit(id, REDELIVER_KEYS));
            self.jobs.redelivery = Redelivery::Requested(attempts);
            self.at(self.lull_until.max(self.now + 100 * MS), Event::Configure);
        }
    }

    /// Runs until every pop is confirmed or returned, every offer is accepted or undone, and the members agree again.
    pub(super) fn settle_pops(&mut self) {
        let (end, mut quiet_since) = (self.now + SETTLE_MAX_US, self.now);
        while self.now < quiet_since + QUIET_US {
            assert!(
                self.now < end,
                "redelivery: some pops are neither confirmed nor returned"
            );
            self.run_until(self.now + 50 * MS);
            let is_quiet = |id: &u64| {
                let process = self.nodes[id].process.as_ref();
                self.has_settled(*id)
                    && process.is_some_and(|process| !process.machine().has_unconfirmed_pops())
            };
            if !self.members().iter().all(is_quiet) {
                quiet_since = self.now;
            }
        }
    }
}
