//! Starts, stops and checks the workloads together, once for each phase.
//!
//! Each phase begins with empty queues and histories. So a fault in one explains no lost or repeated job in the next.

use raftline::kv::Reply;

use super::operator::PROMOTION_US;
use super::{Event, Groups, MS, Report, World};
use crate::simulator::request::Request;

/// The longest pause of a register's client is at least this. Without faults, shorter ones only cost time.
const PAUSE_US: u64 = 200 * MS;

impl World {
    /// The nodes that the workloads use. Outside the strict phases, they include those that are no members.
    pub(super) fn targets(&self) -> Vec<u64> {
        match self.strict {
            Some(_) => self.members(),
            None => self.ids(),
        }
    }

    /// Starts every workload on a cluster that has settled. None causes a fault.
    pub(super) fn start_workloads(&mut self) {
        self.allow_slow_entries(false);
        for node in self.nodes.values_mut() {
            node.disk.snapshots_slower = 1;
            node.delay_next_scripts(0, 0);
        }
        self.is_over = false;
        self.clients.only_use_data = true;
        self.clients.pause_us = self.clients.pause_us.max(PAUSE_US);
        self.clients.served_since = u64::MAX;
        for n in 0..self.clients.list.len() {
            self.clients.leave(n);
            self.at(self.now, Event::Client(n));
        }
        self.delete_keys("h/", 0);
        self.restart_histories();
        self.groups = Groups::new(!self.seed);
        for db in self.jobs.databases.iter().chain(&[0]) {
            self.delete_keys("q/", *db);
        }
        for event in [
            Event::Configure,
            Event::Job,
            Event::GroupRequest,
            Event::SetFields,
        ] {
            self.at(self.now, event);
        }
        if self.has_cache() {
            self.start_cache_client();
        }
    }

    fn delete_keys(&mut self, prefix: &str, db: u16) {
        let request = Request::from(format!("DELPREFIX {prefix}")).in_database(db);
        let reply = self.call_node(self.members()[0], request);
        assert!(
            matches!(reply, Some(Reply::Integer(_))),
            "a healthy cluster serves: DELPREFIX got {reply:?}"
        );
    }

    /// Stops the clients, and checks that their requests end and that the members then agree.
    pub(super) fn stop_workloads(&mut self) {
        self.is_over = true;
        let end = self.now + 2 * PROMOTION_US;
        loop {
            let (members, mut pending) = (self.members(), self.request_log.pending());
            pending.retain(|record| !record.is_endless || !members.contains(&record.node));
            if pending.is_empty() && self.clients.list.iter().all(|client| client.waiting.is_none()) {
                break;
            }
            assert!(self.now < end, "no request hangs: {pending:?}");
            self.run_until(self.now + 50 * MS);
        }
        self.agree();
        self.settle_pops();
    }

    /// Compares the state of a cluster that has settled with what the workloads were told, and adds to the report.
    pub(super) fn check_workloads(&mut self, report: &mut Report) {
        // These two count from the start of the run.
        report.expired_fields = self.check_fields();
        report.evicted_keys = report.evicted_keys.max(self.check_cache());
        self.check_feeds();
        report.jobs += self.check_jobs();
        report.deliveries += self.check_groups();
        let (checked_waits, undecided) = self.check_histories();
        report.checked_waits += checked_waits;
        report.undecided += undecided;
    }
}
