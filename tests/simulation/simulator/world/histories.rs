//! Clients that use a queue (`queue`), leases (`leases`) and expiring keys (`tokens`).
//!
//! There are only a few, and each waits for its reply, so that the search for a linearization stays small. A client
//! stays with its node until it gets an error, loses its connection or hangs up, and then continues on any node.
//!
//! A call may end with `UNKNOWNRESULT` only for a documented reason, which a change of leader is not.

mod leases;
mod queue;
mod tokens;

use std::ops::RangeInclusive;

use raftline::kv::{self, Code, Reply};
use raftline::raft::{Index, Payload};
use raftline::unstable::base::rng::Rng;
use support::linearizable::Outcome;

use super::{Event, Fault, MS, Mark, World};
use crate::simulator::connection::{CLOSED, Connection, Pending, Terms, is_end};
use crate::simulator::node::{FOREVER_MS, Node};
use crate::simulator::request::{Request, arguments, words};
use leases::Leases;
use queue::Queue;
use tokens::Tokens;
pub(super) use tokens::{any_read, finds_key};

const CALLS_MAX: usize = 1200;

pub(super) struct Histories {
    rng: Rng,
    clients: Vec<Client>,
    /// When this phase began, and the number of its first call. Tokens of `ONCE` outlast a phase.
    began_at: u64,
    first_call: usize,
    calls: usize,
    /// Whether consumers close their connections while they wait. Each such wait may lose an element.
    has_hang_ups: bool,
    /// Whether additional faults strike the nodes of waiting consumers.
    has_faults: bool,
    queue: Queue,
    leases: Leases,
    tokens: Tokens,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It pushes, reads and pops without waiting.
    Producer,
    Consumer,
    LeaseHolder,
    TokenReader,
}

struct Client {
    role: Role,
    connection: Option<Connection>,
    call: Option<Call>,
}

/// What a workload knows when it chooses a client's next requests.
struct Turn<'a> {
    client: usize,
    /// It differs for each call.
    number: u64,
    now: u64,
    rng: &'a mut Rng,
}

/// The requests that a client sends together.
struct Requests {
    operations: Vec<Request>,
    /// The timeout of a blocking command. 0 is none.
    wait_ms: Option<u64>,
    description: String,
}

/// Requests that are in flight.
struct Call {
    number: usize,
    node: u64,
    sent_at: u64,
    is_blocking: bool,
    /// Whether its node had caught up. Otherwise a snapshot may hide the outcome of a write.
    survives_failover: bool,
    pending: Vec<Pending>,
    outcomes: Vec<Option<Outcome<Reply>>>,
}

impl Histories {
    pub(super) fn new(seed: u64) -> Histories {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"recorded"));
        Histories {
            clients: Vec::new(),
            began_at: 0,
            first_call: 0,
            calls: 0,
            queue: Queue::new(&mut rng),
            has_hang_ups: rng.one_in(3),
            has_faults: rng.one_in(2),
            leases: Leases::default(),
            tokens: Tokens::default(),
            rng,
        }
    }

    /// Notes the entries that this node is the first to see committed.
    pub(super) fn on_committed(&mut self, indexes: RangeInclusive<Index>, node: &Node) {
        let Some(process) = node.process.as_ref().filter(|_| !self.clients.is_empty()) else {
            return;
        };
        let log = process.machine().raft().log();
        for entry in (indexes.start().0..=indexes.end().0).filter_map(|index| log.entry(Index(index))) {
            if let Payload::Command(bytes) = &entry.payload {
                self.queue.on_committed(bytes);
            }
        }
    }

    /// Passes the outcomes of client `n`'s call to its workload. Those that are missing are unknown.
    fn end_call(&mut self, n: usize, now: u64) -> Vec<Outcome<Reply>> {
        let client = &mut self.clients[n];
        let outcomes = client.call.take().expect("it has a call").outcomes.into_iter();
        let outcomes: Vec<_> = outcomes
            .map(|outcome| outcome.unwrap_or(Outcome::Unknown))
            .collect();
        if outcomes.iter().any(|outcome| outcome.output().is_none()) {
            client.disconnect();
        }
        match client.role {
            Role::Producer | Role::Consumer => self.queue.on_outcomes(n, &outcomes, now),
            Role::LeaseHolder => self.leases.on_outcome(n, &outcomes[0], now),
            Role::TokenReader => self.tokens.on_outcome(&outcomes[0], now),
        }
        outcomes
    }
}

impl Client {
    fn disconnect(&mut self) {
        self.connection.take().iter().for_each(Connection::close);
    }
}

impl Requests {
    fn single(command: String, rng: &mut Rng) -> Requests {
        Requests {
            operations: vec![parse(&command, rng)],
            wait_ms: None,
            description: command,
        }
    }
}

impl World {
    pub(super) fn begin_histories(&mut self) {
        let rng = &mut self.histories.rng;
        let mut roles = vec![Role::Producer; 2];
        roles.extend((0..=rng.below(3)).map(|_| Role::Consumer));
        if rng.one_in(3) {
            roles.extend([Role::LeaseHolder; 2]);
        }
        if self.time.is_synchronized && self.uneven.wrong_clock.is_none() {
            self.histories.tokens.drift_max_ppm = self.setup.drift_max_ppm;
            roles.push(Role::TokenReader);
        }
        for (n, role) in roles.into_iter().enumerate() {
            let (connection, call) = (None, None);
            self.histories.clients.push(Client {
                role,
                connection,
                call,
            });
            self.at(100 * MS, Event::Call(n));
        }
    }

    /// Starts new clients with empty histories. Their keys must not exist.
    pub(super) fn restart_histories(&mut self) {
        self.histories.clients.iter_mut().for_each(Client::disconnect);
        self.histories = Histories {
            began_at: self.now,
            first_call: self.histories.calls,
            calls: self.histories.calls,
            ..Histories::new(!self.seed)
        };
        self.begin_histories();
    }

    pub(super) fn on_call(&mut self, n: usize) {
        let (ids, number, now) = (self.targets(), self.histories.calls, self.now);
        if self.is_over || number == self.histories.first_call + CALLS_MAX {
            return;
        }
        let is_usable = now >= self.lull_until;
        let Some(connection) = is_usable.then(|| self.connect_caller(n, &ids)).flatten() else {
            return self.at(now + 20 * MS, Event::Call(n));
        };
        let (own, id) = (&mut self.histories, connection.node);
        let (client, rng, node) = (&own.clients[n], &mut own.rng, &self.nodes[&id]);
        let process = node.process.as_ref().expect("its connection is open");
        let turn = Turn {
            client: n,
            number: number as u64,
            now,
            rng,
        };
        let requests = match client.role {
            Role::Producer => own.queue.next_of_producer(turn),
            Role::Consumer => own.queue.next_of_consumer(turn),
            Role::LeaseHolder => own.leases.next(turn),
            Role::TokenReader => own.tokens.next(turn),
        };
        own.calls += 1;
        let survives_failover = process.machine().orders_pipelines();
        self.say(Mark::Client, |_| {
            format!("caller {n} asks node {id}: {}", requests.description)
        });
        self.histories.clients[n].call = Some(Call {
            number,
            node: id,
            sent_at: now,
            is_blocking: requests.wait_ms.is_some(),
            survives_failover,
            outcomes: vec![None; requests.operations.len()],
            pending: requests
                .operations
                .iter()
                .map(|request| connection.send(request))
                .collect(),
        });
        if requests.wait_ms.is_some() && !self.is_calm {
            self.disturb_wait(n, number, id);
        }
    }

    /// Client `n`'s connection, which may be a new one to any of these nodes.
    fn connect_caller(&mut self, n: usize, ids: &[u64]) -> Option<Connection> {
        let (client, rng) = (&mut self.histories.clients[n], &mut self.histories.rng);
        if rng.one_in(10) || !client.connection.as_ref().is_some_and(Connection::is_open) {
            client.disconnect();
            let id = ids[rng.below(ids.len() as u64) as usize];
            let connection = self.connect(id, Terms::default());
            match self.histories.rng.below(3) {
                0 => connection.name_tool(),
                1 => connection.name_library(),
                _ => {}
            }
            self.histories.clients[n].connection = Some(connection);
        }
        self.histories.clients[n]
            .connection
            .clone()
            .filter(Connection::is_open)
    }

    /// Sometimes makes the client hang up, or its node fail, during the wait that it has just begun.
    fn disturb_wait(&mut self, n: usize, number: usize, id: u64) {
        let own = &mut self.histories;
        // Short delays hit the moments in which an offer is open.
        let at = self.now + (own.rng.below(2000 * MS) >> (2 * own.rng.below(4)));
        if own.has_hang_ups && own.rng.one_in(2) {
            self.at(at, Event::HangUp(n, number));
        } else if own.has_faults && own.rng.one_in(40) {
            let faults = [
                Fault::Isolate,
                Fault::Isolate,
                Fault::Pause,
                Fault::PowerFailure,
                Fault::Stop,
            ];
            let fault = faults[own.rng.below(faults.len() as u64) as usize];
            let (at, lasts_us) = (self.now + own.rng.below(50 * MS), own.rng.below(5000 * MS));
            self.say(Mark::Fault, |_| {
                format!("{fault:?} while caller {n} waits on node {id}")
            });
            self.at(at, Event::Strike(fault, id));
            if fault == Fault::Isolate {
                self.at(at + lasts_us, Event::Strike(Fault::Heal, id));
            }
        }
    }

    pub(super) fn on_hang_up(&mut self, n: usize, number: usize) {
        let call = self.histories.clients[n].call.as_ref();
        if call.is_some_and(|call| call.number == number) && !self.is_calm {
            self.note_trouble(self.now);
            self.finish_call(n);
        }
    }

    /// Receives the replies that a node has sent, or notices that its process has ended.
    pub(super) fn collect_calls(&mut self, id: u64) {
        for n in 0..self.histories.clients.len() {
            let Some(mut call) = self.histories.clients[n].call.take_if(|call| call.node == id) else {
                continue;
            };
            for at in 0..call.pending.len() {
                if call.outcomes[at].is_none() {
                    call.outcomes[at] = call.pending[at]
                        .reply()
                        .map(|reply| self.outcome_of(&call, reply));
                }
            }
            let has_ended = call.outcomes.iter().all(Option::is_some);
            self.histories.clients[n].call = Some(call);
            if has_ended {
                self.finish_call(n);
            }
        }
    }

    fn finish_call(&mut self, n: usize) {
        let outcomes = self.histories.end_call(n, self.now);
        self.say(Mark::Client, |_| format!("caller {n} sees: {outcomes:?}"));
        let client = &self.histories.clients[n];
        let most_ms = match client.role {
            Role::Consumer if client.connection.is_some() => 20,
            _ => 150,
        };
        let next = self.now + 1 + self.histories.rng.below(most_ms * MS);
        self.at(next, Event::Call(n));
    }

    fn outcome_of(&self, call: &Call, reply: Reply) -> Outcome<Reply> {
        let Reply::Error(error) = &reply else {
            return Outcome::Done(reply);
        };
        assert!(
            error.text != CLOSED || !self.is_untroubled() || !self.members().contains(&call.node),
            "a healthy node ends no wait: node {} closes the connection of call {}",
            call.node,
            call.number
        );
        match error.code {
            Code::UnknownResult if is_end(error) => Outcome::Unknown,
            Code::UnknownResult => {
                self.check_unknown(call, error);
                Outcome::Unknown
            }
            _ if is_temporary(error) => Outcome::Failed,
            _ => Outcome::Done(reply),
        }
    }

    /// Checks that the request has timed out, or that its node has stopped, was removed or has installed a snapshot.
    fn check_unknown(&self, call: &Call, error: &kv::Error) {
        let node = &self.nodes[&call.node];
        let is_serving = node
            .process
            .as_ref()
            .is_some_and(|process| !process.machine().raft().is_removed());
        let elapsed_us =
            (self.now - call.sent_at + 2 * MS) * (1_000_000 + self.setup.drift_max_ppm) / 1_000_000;
        assert!(
            !call.survives_failover
                || !is_serving
                || elapsed_us >= self.setup.request_timeout_ms * MS
                || error.text.contains("snapshot"),
            "a write survives a change of leader: node {} gives up call {} after {} ms: {error}",
            call.node,
            call.number,
            (self.now - call.sent_at) / MS
        );
    }

    /// Runs when the cluster has settled. Returns the number of served waits, and of undecided histories.
    pub(super) fn check_histories(&mut self) -> (usize, usize) {
        let (members, contents) = (self.members(), self.read_queue());
        let own = &mut self.histories;
        for n in 0..own.clients.len() {
            let Some(call) = &mut own.clients[n].call else {
                continue;
            };
            if call.is_blocking && members.contains(&call.node) {
                own.queue.check_waiting(n, &contents);
                call.outcomes.fill(Some(Outcome::Failed));
            }
            own.end_call(n, self.now);
        }
        own.queue.record_returns(&self.readers.returns, own.began_at);
        let (served, undecided) = own.queue.check(contents, self.now + 1);
        (served, undecided + own.leases.check())
    }
}

/// Whether an error depends on the state of the cluster, and not on that of the keys.
fn is_temporary(error: &kv::Error) -> bool {
    matches!(
        error.code,
        Code::ClusterDown | Code::TryAgain | Code::Busy | Code::ReadOnly | Code::Oom
    )
}

/// A read gets one of the linearizable modes.
pub(super) fn parse(command: &str, rng: &mut Rng) -> Request {
    Request::from(command).in_any_mode(rng)
}

fn transaction(commands: &[String]) -> Request {
    Request::transaction(commands.iter().map(|command| words(command)))
}

/// A script that runs the commands and returns their replies. It declares these keys.
fn script(eval: &str, keys: &[&str], commands: &[String], rng: &mut Rng) -> Request {
    const RUN: &str = "
        local replies = {}
        for n, command in ipairs(ARGV) do
            local args = {}
            for arg in command:gmatch('%S+') do args[#args + 1] = arg end
            replies[n] = redis.pcall(unpack(args))
        end
        return replies";
    let count = keys.len().to_string();
    let command = [
        arguments(&[eval, RUN, &count]),
        arguments(keys),
        commands.to_vec(),
    ]
    .concat();
    Request::from(command).in_any_mode(rng)
}
