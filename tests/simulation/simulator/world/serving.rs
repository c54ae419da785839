//! Clients' connections to the nodes, and when the nodes serve them.
//!
//! A node's connections run right after each iteration that wakes them, and soon after a client has written. The
//! runtime does not tell when its next timer is due, so they also run at intervals that grow while nothing happens.

use raftline::kv::Reply;
use raftline::unstable;

use super::{Event, MS, Mark, World};
use crate::simulator::connection::{Connection, Pending, Terms};
use crate::simulator::disk::End;
use crate::simulator::node::Process;
use crate::simulator::request::Request;

/// How long a client's bytes take to be read.
const READ_US: u64 = 20;

/// The bounds of that interval, and so of how late a connection's timer fires.
const PAUSE_MIN_US: u64 = 5 * MS;
const PAUSE_MAX_US: u64 = 80 * MS;

/// What that, and the iterations that follow a timer, can add to a deadline.
pub(super) const TIMER_DELAY_MS: u64 = PAUSE_MAX_US / MS + 20;

impl Process {
    /// When its connections must run next.
    pub(super) fn next_serve(&mut self, now: u64) -> u64 {
        if self.serve_at > now + READ_US && self.has_run && self.frontend.is_woken() {
            self.serve_at = now + READ_US;
        }
        self.serve_at
    }
}

impl World {
    /// Connects to a node. If it does not listen, every request fails without an effect.
    pub(super) fn connect(&mut self, id: u64, terms: Terms) -> Connection {
        let (node, records_pops) = (&self.nodes[&id], self.setup.is_at_least_once);
        let (connection, socket) = Connection::open(
            id,
            node.boot,
            Terms {
                records_pops,
                ..terms
            },
            &self.request_log,
        );
        match node
            .process
            .as_ref()
            .filter(|process| process.frontend.is_listening())
        {
            Some(process) => process.frontend.accept(socket),
            None => connection.close(),
        }
        connection
    }

    /// Sends a request over a connection of its own, which the client closes when it has the reply.
    pub(super) fn submit(&mut self, id: u64, request: impl Into<Request>) -> Pending {
        let request = request.into();
        let terms = Terms {
            db: request.db,
            is_brief: true,
            ..Terms::default()
        };
        self.connect(id, terms).send(&request)
    }

    /// Submits a request after a delay, and ignores the reply.
    pub(super) fn order(&mut self, node: u64, request: impl Into<Request>, wait_us: (u64, u64)) {
        if let Some(boot) = self.boot(node) {
            let request = request.into();
            self.after(wait_us.0, wait_us.1, Event::Submit { node, boot, request });
        }
    }

    /// Makes a client close its connection without waiting for its replies.
    pub(super) fn give_up(&mut self, connection: &Connection) {
        connection.close();
        self.note_trouble(self.now);
    }

    /// Runs until the reply has arrived, for up to two request timeouts.
    pub(super) fn await_reply(&mut self, pending: &Pending) -> Option<Reply> {
        let (end, mut step_us) = (self.now + 2 * self.setup.request_timeout_ms * MS, 2 * READ_US);
        while self.now < end && pending.is_waiting() {
            self.run_until(self.now + step_us);
            step_us = (2 * step_us).min(10 * MS);
        }
        pending.reply()
    }

    pub(super) fn call_node(&mut self, id: u64, request: impl Into<Request>) -> Option<Reply> {
        let pending = self.submit(id, request);
        self.await_reply(&pending)
    }

    /// Runs a node's connections, unless it is paused.
    pub(super) fn on_serve(&mut self, id: u64) {
        let now = self.now;
        let node = self.node(id);
        if node.paused_until > now {
            node.process.as_mut().expect("it is due").serve_at = node.paused_until;
            return;
        }
        self.serve(id);
        self.tell_clients(id);
        self.exit_if_stopped(id);
    }

    pub(super) fn serve(&mut self, id: u64) {
        let now = self.now;
        let node = self.node(id);
        let was_woken = node.process.as_ref().expect("it runs").frontend.is_woken();
        node.serve(now);
        let process = node.process.as_mut().expect("it runs");
        let has_requests = unstable::has_requests(&process.frontend.queue);
        process.serve_pause_us = match was_woken || has_requests {
            true => PAUSE_MIN_US,
            false => (2 * process.serve_pause_us).clamp(PAUSE_MIN_US, PAUSE_MAX_US),
        };
        process.serve_at = match process.frontend.has_tasks() {
            true => now + process.serve_pause_us,
            false => u64::MAX,
        };
        if has_requests {
            self.wake_soon(id);
        }
    }

    pub(super) fn begin_to_stop(&mut self, id: u64) {
        if let Some(process) = &mut self.node(id).process {
            process.begin_to_stop();
        }
    }

    pub(super) fn exit_if_stopped(&mut self, id: u64) {
        let process = self.nodes[&id].process.as_ref();
        if process.is_some_and(|process| process.frontend.has_stopped()) {
            self.say(Mark::Process, |_| format!("node {id} has stopped"));
            self.exit(id);
        }
    }

    /// Stops a node's engine, lets its connections send their last replies, and ends the process.
    pub(super) fn exit(&mut self, id: u64) {
        self.node(id).stop();
        self.carry(id);
        self.serve(id);
        self.end(id, End::Killed);
    }
}
