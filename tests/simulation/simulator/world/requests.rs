//! Schedules the requests of `clients`, and checks their replies.

use raftline::unstable;

use super::{Event, MS, Mark, World};
use crate::simulator::connection::Terms;
use crate::simulator::socket::Style;

impl World {
    pub(super) fn on_client(&mut self, n: usize) {
        if self.is_over {
            return;
        }
        if self.now < self.lull_until && !self.is_calm {
            return self.at(self.lull_until, Event::Client(n));
        }
        let (nodes, now) = (self.whom_to_ask(), self.now);
        let id = self.clients.choose(n, &nodes, &mut self.rng);
        if !self.keep_connected(n, id) {
            self.clients.leave(n);
            return self.after(MS, 50 * MS, Event::Client(n));
        }
        let committed = self.checker.invariants.commit_index();
        self.clients.ask(n, &nodes, now, committed, &mut self.rng);
        self.say(Mark::Client, |world| {
            let waiting = world.clients.list[n].waiting.as_ref();
            format!(
                "client {n} asks node {id}: {}",
                waiting.map(|w| w.describe()).unwrap_or_default()
            )
        });
        self.schedule_requests(n);
    }

    /// Returns whether client `n` has a connection to this node, which may be a new one.
    fn keep_connected(&mut self, n: usize, id: u64) -> bool {
        let own = &mut self.clients.list[n].connection;
        if let Some(old) = own.take_if(|old| old.node != id || !old.is_open()) {
            old.close();
        }
        if own.is_none() {
            let style = Style {
                is_narrow: self.rng.one_in(8),
                ..Style::default()
            };
            let connection = self.connect(
                id,
                Terms {
                    style,
                    ..Terms::default()
                },
            );
            if self.rng.one_in(2) {
                connection.name_library();
            }
            self.clients.list[n].connection = Some(connection).filter(|new| new.is_open());
        }
        self.clients.list[n].connection.is_some()
    }

    /// Sends client `n`'s requests together, or one at a time without waiting for replies.
    fn schedule_requests(&mut self, n: usize) {
        let all = self.clients.list[n]
            .waiting
            .as_ref()
            .expect("it has asked")
            .unsent();
        let count = if self.rng.one_in(2) { all } else { 1 };
        let (mut time, pause_us) = (self.now + 50, [100, 2 * MS, 50 * MS][self.rng.below(3) as usize]);
        for _ in 0..all / count {
            time += self.rng.below(pause_us);
            self.at(time, Event::Send { client: n, count });
        }
        let waiting = self.clients.list[n].waiting.as_mut().expect("it has asked");
        if self.strict.is_none() && self.rng.one_in(2) {
            waiting.gives_up_at = time + self.setup.request_timeout_ms * MS;
        }
    }

    pub(super) fn on_send(&mut self, n: usize, count: usize) {
        self.clients.list[n]
            .waiting
            .as_mut()
            .expect("it has asked")
            .send(count);
        self.hear(n);
    }

    /// The nodes that clients may use: usually the members, occasionally all nodes.
    pub(super) fn whom_to_ask(&mut self) -> Vec<u64> {
        let members = self.checker.membership().addresses.keys().map(|id| id.0);
        let members: Vec<u64> = members.filter(|id| Some(*id) != self.away).collect();
        if self.away.is_some() || self.strict.is_some() {
            return members;
        }
        if members.is_empty() || self.rng.one_in(10) {
            return self.ids();
        }
        members
    }

    /// Lets the clients of a node see their replies, after an event on that node.
    pub(super) fn tell_clients(&mut self, id: u64) {
        self.judge(id);
        self.collect_calls(id);
        for n in 0..self.clients.list.len() {
            let waiting = self.clients.list[n].waiting.as_ref();
            if waiting.is_some_and(|waiting| waiting.connection.node == id) {
                self.hear(n);
            }
        }
    }

    fn hear(&mut self, n: usize) {
        let waiting = self.clients.list[n].waiting.as_mut().expect("it has asked");
        let (id, had_answers) = (waiting.connection.node, waiting.has_answers());
        let node = Some(&self.nodes[&id]).filter(|node| node.boot == waiting.connection.boot);
        let machine = node.and_then(|node| Some(node.process.as_ref()?.machine()));
        let applied = machine.map_or(self.checker.invariants.commit_index(), |machine| {
            machine.applied().0
        });
        let holder = machine.filter(|machine| unstable::local_reads(machine) > 0);
        let received = holder.map_or(applied, |machine| machine.raft().log().last().index);
        if waiting.hear((applied, received), &self.readers.registers)
            && let Some(machine) = machine
        {
            self.checker
                .authority
                .on_script_read(machine.raft(), waiting.since);
        }
        assert!(
            self.setup.resident_limit_bytes > 0 || !waiting.lacks_memory(),
            "fitting answers: node {id} replies OOM, although no node has a limit on resident memory"
        );
        if waiting.has_error("its reply was lost") {
            self.forwarding.check_lost_rejection(id);
        }
        if waiting.has_answers() && !had_answers {
            self.after(50, 2 * MS, Event::Collect(n));
        }
    }

    pub(super) fn on_collect(&mut self, n: usize) {
        let before = self.clients.history.len();
        let is_done = self.clients.collect(n, self.now, &mut self.rng);
        for operation in self.clients.history.iter().skip(before) {
            self.say(Mark::Client, |_| {
                format!(
                    "client {n} sees: {:?} {}: {:?}",
                    operation.action, operation.key, operation.outcome
                )
            });
            self.checker.on_outcome(operation);
        }
        self.checker
            .check_order(&std::mem::take(&mut self.clients.in_order));
        std::mem::take(&mut self.clients.pipeline).check(&self.checker);
        let client = &self.clients.list[n];
        if is_done {
            // Back off after a failure, or there would be too many unknown outcomes for the linearizability search.
            let pause = self
                .clients
                .pause_us
                .max(if client.is_well() { 0 } else { 300 * MS });
            self.after(0, pause, Event::Client(n));
        } else if let Some(waiting) = client
            .waiting
            .as_ref()
            .filter(|waiting| self.now > waiting.gives_up_at)
        {
            waiting.connection.close();
            self.hear(n);
        }
    }
}
