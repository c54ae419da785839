//! Simulated clients. Each sends a few requests at a time to one node, records the replies, and retries on another node
//! after an error. A pipeline goes through a real connection; other requests go straight to the replica.
//!
//! Each value is written by only one request and its retries, so the log can be compared with the replies. Writes with
//! a token or a session sequence number are retried until they get a reply, and count as one operation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use raftline::base::rng::Rng;
use raftline::kv::{Code, Command, Condition, Moment, Query, Reply, SetAnswer, SetExpiry, Step};
use raftline::node::{self, Answer, AnyOperation, ReadMode};
use raftline::raft::{Index, NodeId};
use tokio::sync::mpsc::{self, error::TryRecvError};

use crate::simulator::checker::certainly_written;
use crate::simulator::connection::{Arguments, Connection, Port, arguments};
use crate::simulator::node::Requests;
use crate::simulator::pipeline::Pipeline;
use crate::simulator::scripts::{self, Form};
use crate::simulator::world::Theme;
use support::linearizable::{Action, Operation, Outcome};

/// A client's pending requests.
pub struct Waiting {
    /// The node and the process that received the requests.
    pub node: u64,
    pub boot: u64,
    pub since: u64,
    /// When the last of the requests goes out, or was submitted by the connection.
    pub all_sent: u64,
    /// After this time, the client closes its connection when it next hears from it. Otherwise each part of a pipeline
    /// that waits for the one before could take a whole timeout.
    pub gives_up_at: u64,
    /// How long the node had been paused when the requests were made.
    pub paused_us: u64,
    /// The commit index when the requests were made.
    committed: Index,
    inbox: mpsc::UnboundedReceiver<Answer>,
    /// Replies read from `inbox` but not yet collected.
    heard: VecDeque<Answer>,
    /// Requests without a reply, by ticket.
    asked: BTreeMap<u64, Asked>,
    /// The values written by requests that were never retried, by ticket.
    written: BTreeMap<u64, u64>,
    pipeline: Pipeline,
    /// Set if the requests are a pipeline.
    connection: Option<Connection>,
    /// The applied index at which each read of a pipeline was served, by ticket.
    served_at: BTreeMap<u64, Index>,
}

impl Waiting {
    /// Whether any replies are waiting to be collected.
    pub fn has_answers(&self) -> bool {
        let has_replies = self
            .connection
            .as_ref()
            .is_some_and(|open| !open.replies.is_empty());
        has_replies || !self.inbox.is_empty() || !self.heard.is_empty()
    }

    /// The number of requests without a reply.
    pub fn pending(&self) -> usize {
        self.asked.len()
    }

    /// Passes the node's answers through the connection, if any, so that `heard` holds what the client sees.
    fn receive(&mut self, port: &mut Port, rng: &mut Rng) {
        if let Some(connection) = &mut self.connection {
            let unheard = std::iter::from_fn(|| self.inbox.try_recv().ok());
            connection.deliver(self.heard.drain(..).chain(unheard).collect(), port, rng);
            self.heard.append(&mut connection.replies);
        }
    }

    /// Checks the replies that the node has just sent from its state at `applied`. A read must reflect everything
    /// committed when it was requested, which is stricter than checking its key's history.
    ///
    /// Returns whether they include the result of a read that the leader ran as a script.
    pub fn hear(&mut self, applied: Index) -> bool {
        let mut has_script_read = false;
        while let Ok(answer) = self.inbox.try_recv() {
            let asked = self.asked.get(&answer.ticket);
            // A script may read the leader's state, or an earlier copy of this node's.
            let is_read = matches!(
                asked,
                Some(Asked::Register(wish)) if wish.action == Action::Get && wish.script.is_none()
            ) || matches!(asked, Some(Asked::StreamRead(_)));
            let is_shown = matches!(
                &answer.outcome,
                node::Outcome::Reply(Reply::Value(_) | Reply::Nil) | node::Outcome::View(_)
            );
            if let Some(Asked::Register(wish)) = asked {
                let is_for_leader = wish.script.is_some_and(|form| !form.declares_reads);
                has_script_read |= is_shown && is_for_leader && wish.action == Action::Get;
            }
            assert!(
                !is_read || !is_shown || applied >= self.committed,
                "reads are up to date: node {} has answered {asked:?} from its state at {applied}, and {} was \
                 committed when it was asked",
                self.node,
                self.committed
            );
            if is_read && is_shown && self.connection.is_some() {
                let served_at = &mut self.served_at;
                served_at.insert(answer.ticket, applied);
                assert!(
                    served_at.values().is_sorted(),
                    "a connection's reads keep their order: node {} has served them at {served_at:?}",
                    self.node
                );
            }
            self.heard.push_back(answer);
        }
        has_script_read
    }

    /// Whether the node reports that the leader rejected a write, without having received the rejection.
    pub fn has_lost_rejection(&self) -> bool {
        self.heard.iter().any(|answer| match &answer.outcome {
            node::Outcome::Reply(Reply::Error(error)) => error.text.contains("its reply was lost"),
            _ => false,
        })
    }

    /// Records a value written by a request that was never retried.
    fn note_written(&mut self, ticket: u64, asked: &Asked, outcome: &node::Outcome) {
        let value = match asked {
            // A retry may have taken effect in an earlier attempt, at an earlier position in the log.
            Asked::Register(wish) if wish.once.is_none() && wish.since == self.since => {
                certainly_written(wish.action, judge(wish, outcome))
            }
            Asked::StreamRead(at_most) | Asked::StreamScript(at_most) => {
                return self.pipeline.on_read(ticket, *at_most, outcome);
            }
            Asked::Stream(value) => {
                self.pipeline.on_write(ticket, *value, outcome);
                Some(*value).filter(|_| matches!(outcome, node::Outcome::Reply(Reply::Ok)))
            }
            _ => None,
        };
        self.written.extend(value.map(|value| (ticket, value)));
    }

    /// Describes the pending requests, for diagnostics.
    pub fn describe(&self) -> String {
        let asked = self.asked.values().map(|asked| match asked {
            Asked::Register(wish) => {
                format!("{:?} {} {:?} {:?}", wish.action, wish.key, wish.once, wish.script)
            }
            Asked::Lease => "LEASE GRANT".into(),
            Asked::Session => "SESSION OPEN".into(),
            Asked::Stream(value) => format!("{value} of a stream"),
            Asked::StreamRead(_) => "a read of the stream".into(),
            Asked::StreamScript(_) => "a script that reads the stream".into(),
            Asked::Other => "something".into(),
        });
        asked.collect::<Vec<_>>().join(", ")
    }
}

#[derive(Clone, Debug)]
enum Asked {
    /// An operation that is recorded in the history.
    Register(Wish),
    /// Acquires a lease or a session for later requests.
    Lease,
    Session,
    /// A write of this value in a stream, of which only the order is checked.
    Stream(u64),
    /// A read of the stream's key. Later writes have higher values than this.
    StreamRead(u64),
    /// Like `StreamRead`, as a script.
    StreamScript(u64),
    /// A request that only adds variety to the state.
    Other,
}

/// A register operation for the history.
#[derive(Clone, Debug)]
struct Wish {
    key: String,
    action: Action,
    once: Option<Once>,
    /// Set if it is sent as a script.
    script: Option<Form>,
    /// When it was first sent.
    since: u64,
}

/// How retries of a write are deduplicated.
#[derive(Clone, Copy, Debug)]
enum Once {
    Token(u64),
    Seq { session: u64, n: u64 },
}

#[derive(Default)]
pub struct Client {
    node: u64,
    pub waiting: Option<Waiting>,
    /// Operations to retry, which failed or have an unknown outcome.
    again: Vec<Wish>,
    /// Whether the last requests were a pipeline. A retry takes the same path, so that its command is identical.
    is_pipelined: bool,
    /// The last lease granted, and the session with its last sequence number.
    lease: u64,
    session: Option<(u64, u64)>,
    /// The value last seen of each key.
    seen: BTreeMap<String, u64>,
}

/// The clients of one run and their workload settings.
pub struct Clients {
    pub list: Vec<Client>,
    pub history: Vec<Operation>,
    keys: u64,
    values: u64,
    /// The maximum number of requests sent together.
    burst: u64,
    /// One request in this many is outside the history; 0 disables them.
    others_one_in: u64,
    /// One batch in this many is a stream of writes; 0 disables streams.
    streams_one_in: u64,
    /// Of the values outside the history, one in this many may be longer than a disk page.
    pub long_one_in: u64,
    /// Whether clients also use a pair of keys: see [`PAIR`].
    pub have_pair: bool,
    /// Whether some node has reached feature level 2.
    pub has_level_2: bool,
    /// From then on, one register operation in this many is a script; 0 is none.
    scripts_one_in: u64,
    /// Whether clients avoid requesting leadership transfers.
    pub spare_leader: bool,
    pub pause_us: u64,
    /// `served` records the nodes that completed a read or a write that began after this time.
    pub served_since: u64,
    pub served: BTreeSet<(u64, bool)>,
    /// A node that by chance has had no requests for a long time. All clients then use it.
    pub neglected: Option<u64>,
    /// The values that one connection has written, in request order.
    pub in_order: Vec<u64>,
    /// The results of the stream that has just ended.
    pub pipeline: Pipeline,
    pub port: Port,
}

impl Clients {
    pub fn new(nodes: u64, theme: Theme, rng: &mut Rng) -> Clients {
        let count = nodes + 1 + rng.below(3);
        let client = |n| Client {
            node: 1 + n % nodes,
            ..Client::default()
        };
        Clients {
            list: (0..count).map(client).collect(),
            history: Vec::new(),
            keys: 2 + rng.below(3),
            values: 0,
            burst: 1 + rng.below(3),
            others_one_in: match theme {
                Theme::Disks => 2,
                _ => [0, 0, 3][rng.below(3) as usize],
            },
            streams_one_in: match theme {
                Theme::Leaders => 8,
                Theme::Forwarding => 2,
                _ => [0, 0, 30][rng.below(3) as usize],
            },
            long_one_in: if theme == Theme::Disks { 2 } else { 8 },
            have_pair: false,
            has_level_2: false,
            scripts_one_in: [0, 2, 5][rng.below(3) as usize],
            spare_leader: false,
            pause_us: match theme {
                Theme::Leaders => 5_000,
                Theme::Forwarding => 300_000,
                _ => [5_000, 50_000, 200_000][rng.below(3) as usize],
            },
            served_since: u64::MAX,
            served: BTreeSet::new(),
            neglected: None,
            in_order: Vec::new(),
            pipeline: Pipeline::default(),
            port: Port::new(WINDOW_MS, rng),
        }
    }

    /// Chooses the node for client `n`'s next requests: usually the previous one, until it fails.
    pub fn choose(&mut self, n: usize, nodes: &[u64], rng: &mut Rng) -> u64 {
        let client = &mut self.list[n];
        if client.node == 0 || rng.one_in(10) || self.served_since < u64::MAX {
            client.node = nodes[rng.below(nodes.len() as u64) as usize];
        }
        client.node = self.neglected.unwrap_or(client.node);
        client.node
    }

    /// Points every second client at this node, and the others at random nodes.
    pub fn gather(&mut self, node: u64) {
        for (n, client) in self.list.iter_mut().enumerate() {
            client.node = if n % 2 == 0 { node } else { 0 };
        }
    }

    /// Makes client `n` choose a node again.
    pub fn leave(&mut self, n: usize) {
        self.list[n].node = 0;
    }

    /// Generates client `n`'s next requests and marks them as pending. `committed` is the current commit index. Returns
    /// `None` for a pipeline, which [`Clients::send`] sends.
    pub fn ask(
        &mut self,
        n: usize,
        nodes: &[u64],
        now: u64,
        committed: Index,
        rng: &mut Rng,
    ) -> Option<Requests> {
        let drawn = self.any_requests(n, nodes, now, rng);
        let (answers, inbox) = mpsc::unbounded_channel();
        let client = &mut self.list[n];
        let mut connection = client
            .is_pipelined
            .then(|| Connection::open(&self.port, answers.clone(), rng));
        let (mut requests, mut asked) = (Vec::new(), BTreeMap::new());
        for (what, operation) in drawn {
            if let Some(connection) = &mut connection {
                asked.insert(push(connection, n, &what, rng), what);
                continue;
            }
            let operation = match &what {
                Asked::Register(wish) => request(wish, rng),
                Asked::Stream(value) => node::Operation::Write(stream(n, *value)).into(),
                _ => operation.expect("it was drawn with its operation").into(),
            };
            let ticket = requests.len() as u64;
            requests.push((ticket, operation));
            asked.insert(ticket, what);
        }
        client.waiting = Some(Waiting {
            node: client.node,
            boot: 0,
            since: now,
            all_sent: now,
            gives_up_at: u64::MAX,
            paused_us: 0,
            committed,
            inbox,
            heard: VecDeque::new(),
            connection,
            served_at: BTreeMap::new(),
            asked,
            written: BTreeMap::new(),
            pipeline: Pipeline::default(),
        });
        (!client.is_pipelined).then_some(Requests { requests, answers })
    }

    /// Sends the next `count` requests of client `n`'s pipeline.
    pub fn send(&mut self, n: usize, count: usize) {
        let waiting = self.list[n].waiting.as_mut();
        let connection = waiting.and_then(|waiting| waiting.connection.as_mut());
        connection.expect("a pipeline").send(count, &mut self.port);
    }

    /// Draws client `n`'s next requests, and decides whether they are a pipeline. Those that cannot be part of one come
    /// with their operation.
    fn any_requests(
        &mut self,
        n: usize,
        nodes: &[u64],
        now: u64,
        rng: &mut Rng,
    ) -> Vec<(Asked, Option<node::Operation>)> {
        let again = std::mem::take(&mut self.list[n].again);
        if !again.is_empty() {
            return again
                .into_iter()
                .map(|wish| (Asked::Register(wish), None))
                .collect();
        }
        if rng.one_in(20) {
            // Only with no write in between can a lease read overtake one that waits for a quorum.
            self.list[n].is_pipelined = true;
            return vec![(Asked::StreamRead(self.values * 1_000_000), None); READS_LEN];
        }
        let is_pipelined = rng.one_in(2);
        if rng.one_in(self.streams_one_in) {
            self.list[n].is_pipelined = is_pipelined;
            let stream = self.any_stream(is_pipelined, rng);
            return stream.into_iter().map(|asked| (asked, None)).collect();
        }
        let count = 1 + rng.below(self.burst);
        let drawn: Vec<_> = (0..count).map(|_| self.any_request(n, nodes, now, rng)).collect();
        self.list[n].is_pipelined =
            is_pipelined && count > 1 && drawn.iter().all(|(_, operation)| operation.is_none());
        drawn
    }

    fn any_request(
        &mut self,
        n: usize,
        nodes: &[u64],
        now: u64,
        rng: &mut Rng,
    ) -> (Asked, Option<node::Operation>) {
        let draw = if rng.one_in(self.others_one_in) {
            5
        } else {
            rng.below(36)
        };
        let (operation, asked) = match draw {
            0 | 1 => lease(self.list[n].lease, rng),
            2 if self.list[n].session.is_none() => (
                // Longer than any clock jump.
                node::Operation::Write(Command::OpenSession { life_ms: WINDOW_MS }),
                Asked::Session,
            ),
            2..6 => match other(nodes, self.long_one_in, rng) {
                node::Operation::Transfer(_) if self.spare_leader => {
                    (node::Operation::Snapshot, Asked::Other)
                }
                operation => (operation, Asked::Other),
            },
            _ => return (Asked::Register(self.any_wish(n, now, rng)), None),
        };
        (asked, Some(operation))
    }

    /// Many writes to a client's own key, optionally with reads between them.
    fn any_stream(&mut self, has_reads: bool, rng: &mut Rng) -> Vec<Asked> {
        let has_scripts = self.has_level_2 && rng.one_in(self.scripts_one_in);
        let mut requests = Vec::new();
        for _ in 0..STREAM_LEN {
            self.values += 1;
            let value = self.values * 1_000_000;
            requests.push(Asked::Stream(value));
            while has_reads && rng.one_in(3) {
                requests.push(if has_scripts {
                    Asked::StreamScript(value)
                } else {
                    Asked::StreamRead(value)
                });
            }
        }
        requests
    }

    fn any_wish(&mut self, n: usize, now: u64, rng: &mut Rng) -> Wish {
        let (key, action) = self.any_action(n, rng);
        let once = (action != Action::Get && rng.one_in(3)).then(|| match &mut self.list[n].session {
            Some((session, n)) if rng.one_in(2) => {
                *n += 1;
                Once::Seq {
                    session: *session,
                    n: *n,
                }
            }
            _ => Once::Token(self.values),
        });
        let since = now;
        Wish {
            key,
            action,
            once,
            script: (self.has_level_2 && rng.one_in(self.scripts_one_in)).then(|| Form::any(rng)),
            since,
        }
    }

    /// At the end of a run, records deduplicated writes that still await a retry as having an unknown outcome.
    pub fn give_up(&mut self, now: u64) {
        for client in &mut self.list {
            let left = std::mem::take(&mut client.again);
            let left = left.into_iter().filter(|wish| wish.once.is_some());
            self.history
                .extend(left.map(|wish| wish.ended(Outcome::Unknown, now)));
        }
    }

    fn any_action(&mut self, n: usize, rng: &mut Rng) -> (String, Action) {
        let key = if self.have_pair && rng.one_in(3) {
            PAIR.into()
        } else {
            format!("k{}", rng.below(self.keys))
        };
        self.values += 1;
        // Values are far apart, so that INCR never produces another request's value.
        let value = self.values * 1_000_000;
        let seen = self.list[n].seen.get(&key).copied().unwrap_or(0);
        let action = match rng.below(20) {
            0..7 => Action::Get,
            7..10 => Action::Set(value),
            10..13 => Action::Incr,
            13..15 => Action::Swap {
                old: seen,
                new: value,
            },
            15 => Action::Create(value),
            16..18 => Action::Exchange(value),
            18 => Action::Delete,
            _ => Action::DeleteIf(seen),
        };
        (key, action)
    }

    /// Collects client `n`'s replies. Returns `true` if none is pending any more. `alive` is whether more replies can
    /// follow: the process that received the requests is still running, and the client has not given up.
    pub fn collect(&mut self, n: usize, now: u64, alive: bool, rng: &mut Rng) -> bool {
        let client = &mut self.list[n];
        let Some(waiting) = &mut client.waiting else {
            return true;
        };
        waiting.receive(&mut self.port, rng);
        let mut ended = Vec::new();
        loop {
            match waiting
                .heard
                .pop_front()
                .map_or_else(|| waiting.inbox.try_recv(), Ok)
            {
                Ok(Answer { ticket, outcome, .. }) => {
                    let asked = waiting.asked.remove(&ticket);
                    let asked = asked.unwrap_or_else(|| {
                        panic!("one answer for each request: ticket {ticket} was answered twice")
                    });
                    waiting.note_written(ticket, &asked, &outcome);
                    // Behind a write that may take no entry, the timeout starts with that write's reply.
                    if matches!(asked, Asked::Register(_) | Asked::Other) {
                        waiting.all_sent = waiting.all_sent.max(now);
                    }
                    ended.push((asked, Some(outcome)));
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Disconnected) => {
                    assert!(
                        !alive || waiting.asked.is_empty(),
                        "answers in time: node {} never answers {:?}",
                        waiting.node,
                        waiting.asked
                    );
                    break;
                }
            }
        }
        if !alive {
            let lost = std::mem::take(&mut waiting.asked);
            ended.extend(lost.into_values().map(|asked| (asked, None)));
        }
        let (start, is_done, node) = (waiting.since, waiting.asked.is_empty(), waiting.node);
        for (asked, outcome) in ended {
            match (asked, outcome) {
                (Asked::Register(mut wish), outcome) => {
                    let outcome = outcome.map_or(Outcome::Unknown, |outcome| judge(&wish, &outcome));
                    client.learn(&wish, outcome, rng);
                    let is_done = matches!(outcome, Outcome::Done(_));
                    if start >= self.served_since && is_done {
                        self.served.insert((node, wish.action == Action::Get));
                    }
                    if wish.once.is_none() {
                        wish.since = start;
                    }
                    if wish.once.is_none() || is_done {
                        self.history.push(wish.ended(outcome, now));
                    }
                }
                (Asked::Lease, Some(outcome)) => {
                    client.lease = granted(outcome).unwrap_or(client.lease);
                }
                (Asked::Session, Some(outcome)) => {
                    client.session = granted(outcome).map(|session| (session, 0));
                }
                (
                    Asked::Lease
                    | Asked::Session
                    | Asked::Stream(_)
                    | Asked::StreamRead(_)
                    | Asked::StreamScript(_)
                    | Asked::Other,
                    _,
                ) => {}
            }
        }
        if is_done {
            let waiting = client.waiting.take().expect("it was waiting");
            (self.in_order, self.pipeline) = (waiting.written.into_values().collect(), waiting.pipeline);
            if !alive {
                client.node = 0;
            }
        }
        is_done
    }
}

impl Client {
    /// Whether the client's last requests succeeded.
    pub fn is_well(&self) -> bool {
        self.node != 0
    }

    fn learn(&mut self, wish: &Wish, outcome: Outcome, rng: &mut Rng) {
        let (again, moves_on) = match outcome {
            Outcome::Done(_) => (false, false),
            _ if wish.once.is_some() => (true, true),
            Outcome::Failed => (!rng.one_in(4), true),
            Outcome::Unknown => (rng.one_in(4), true),
        };
        if again {
            self.again.push(wish.clone());
        }
        if moves_on {
            self.node = 0;
        }
        let value = match (wish.action, outcome) {
            (Action::Get | Action::Incr, Outcome::Done(Some(value))) => value,
            (Action::Set(value) | Action::Exchange(value), Outcome::Done(_)) => value,
            (Action::Swap { new: value, .. } | Action::Create(value), Outcome::Done(Some(_))) => value,
            _ => return,
        };
        self.seen.insert(wish.key.clone(), value);
    }
}

impl Wish {
    fn keys(&self) -> Vec<&str> {
        match self.key.as_str() {
            PAIR => vec!["left", "right"],
            key => vec![key],
        }
    }

    fn wrapped(&self, command: Command) -> Command {
        match self.once {
            None => command,
            Some(Once::Token(token)) => Command::Once {
                token: number(token),
                window_ms: WINDOW_MS,
                command: Box::new(command),
            },
            Some(Once::Seq { session, n }) => Command::Seq {
                session,
                n,
                command: Box::new(command),
            },
        }
    }

    fn ended(self, outcome: Outcome, now: u64) -> Operation {
        Operation {
            key: self.key,
            action: self.action,
            outcome,
            start: self.since,
            end: now,
        }
    }
}

/// Longer than a run, including clock jumps, so that no token expires.
const WINDOW_MS: u64 = 30 * 24 * 3600 * 1000;

/// Two keys that the history treats as one register. Only transactions write them, with the same value for both.
const PAIR: &str = "pair";

/// The number of writes that a stream sends without waiting for replies.
const STREAM_LEN: usize = 20;

/// The length of a pipeline that only reads.
const READS_LEN: usize = 8;

/// A write by client `n` that is not recorded in the history.
fn stream(n: usize, value: u64) -> Command {
    Command::Set {
        key: Bytes::from(format!("stream{n}")),
        value: Bytes::from(value.to_string()),
        condition: Condition::Always,
        expiry: SetExpiry::Clear,
        answer: SetAnswer::Status,
    }
}

/// The granted lease or session ID, if the reply has one.
fn granted(outcome: node::Outcome) -> Option<u64> {
    match outcome {
        node::Outcome::Reply(Reply::Integer(number)) => u64::try_from(number).ok(),
        _ => None,
    }
}

/// A random lease operation. The lease `id` may have expired.
fn lease(id: u64, rng: &mut Rng) -> (node::Operation, Asked) {
    let (command, asked) = match rng.below(8) {
        0..3 => {
            let ttl_ms = 1 + rng.below(3000);
            (Command::GrantLease { ttl_ms }, Asked::Lease)
        }
        3 => (Command::RevokeLease { id }, Asked::Other),
        4 | 5 => (Command::RenewLease { id }, Asked::Other),
        _ => {
            let set = Command::Set {
                key: Bytes::from(format!("other{}", rng.below(5))),
                value: number(id),
                condition: Condition::Always,
                expiry: SetExpiry::Lease(id),
                answer: SetAnswer::Status,
            };
            (set, Asked::Other)
        }
    };
    (node::Operation::Write(command), asked)
}

fn number(value: u64) -> Bytes {
    Bytes::from(value.to_string())
}

/// Appends client `n`'s request to a pipeline, and returns its ticket.
fn push(connection: &mut Connection, n: usize, asked: &Asked, rng: &mut Rng) -> u64 {
    let key = format!("stream{n}");
    let (command, mode) = match asked {
        Asked::Register(wish) => return push_wish(connection, wish, rng),
        Asked::Stream(value) => (register_command(Action::Set(*value), &key), None),
        Asked::StreamScript(_) => (scripts::command(Action::Get, &key, Form::any(rng)), None),
        Asked::StreamRead(_) => match rng.below(8) {
            // The connection reads a view, and orders it with the writes itself.
            0 => (
                arguments(&["RANGE", &key, &format!("{key}!")]),
                Some(read_mode(rng)),
            ),
            _ => (register_command(Action::Get, &key), Some(read_mode(rng))),
        },
        Asked::Lease | Asked::Session | Asked::Other => unreachable!("{asked:?} is never pipelined"),
    };
    connection.push(vec![command], Vec::new(), mode)
}

fn push_wish(connection: &mut Connection, wish: &Wish, rng: &mut Rng) -> u64 {
    let is_read = wish.action == Action::Get && wish.script.is_none();
    let command = |key| match wish.script {
        Some(form) => scripts::command(wish.action, key, form),
        None => register_command(wish.action, key),
    };
    let commands = match wish.keys()[..] {
        [left, right] if is_read && rng.one_in(2) => vec![arguments(&["MGET", left, right])],
        ref keys => keys.iter().copied().map(command).collect(),
    };
    let wrapper = match wish.once {
        None => Vec::new(),
        Some(Once::Token(token)) => arguments(&["ONCE", &token.to_string()]),
        Some(Once::Seq { session, n }) => arguments(&["SEQ", &session.to_string(), &n.to_string()]),
    };
    connection.push(commands, wrapper, is_read.then(|| read_mode(rng)))
}

fn register_command(action: Action, key: &str) -> Arguments {
    let line = match action {
        Action::Get => format!("GET {key}"),
        Action::Set(value) => format!("SET {key} {value}"),
        Action::Swap { old, new } => format!("SET {key} {new} IFEQ {old}"),
        Action::Create(value) => format!("SET {key} {value} NX"),
        Action::Exchange(value) => format!("GETSET {key} {value}"),
        Action::Incr => format!("INCR {key}"),
        Action::Delete => format!("DEL {key}"),
        Action::DeleteIf(old) => format!("DELIFEQ {key} {old}"),
    };
    line.split(' ').map(String::from).collect()
}

fn request(wish: &Wish, rng: &mut Rng) -> AnyOperation {
    let Some(form) = wish.script else {
        return plain_request(wish, rng).into();
    };
    let script = scripts::operation(wish.action, &wish.keys(), form);
    match wish.once {
        None => script,
        Some(Once::Token(token)) => script.once(number(token), WINDOW_MS),
        Some(Once::Seq { session, n }) => script.seq(session, n),
    }
}

fn plain_request(wish: &Wish, rng: &mut Rng) -> node::Operation {
    if wish.key == PAIR {
        return pair_request(wish, rng);
    }
    match step(wish.action, &wish.key) {
        Step::Read(query) => node::Operation::Query(query, read_mode(rng)),
        Step::Write(command) => node::Operation::Write(wish.wrapped(command)),
    }
}

/// Applies the action to both keys of the pair atomically.
fn pair_request(wish: &Wish, rng: &mut Rng) -> node::Operation {
    let keys = ["left", "right"];
    if wish.action == Action::Get && rng.one_in(2) {
        let keys = keys.map(Bytes::from).into();
        return node::Operation::Query(Query::MultiGet(keys), read_mode(rng));
    }
    node::Operation::Write(wish.wrapped(Command::Transaction {
        watched: Vec::new(),
        steps: keys.map(|key| step(wish.action, key)).into(),
    }))
}

fn read_mode(rng: &mut Rng) -> ReadMode {
    if rng.one_in(2) {
        ReadMode::Quorum
    } else {
        ReadMode::Lease
    }
}

fn step(action: Action, key: &str) -> Step {
    let key = Bytes::from(key.to_owned());
    let set = |value, condition, answer| Command::Set {
        key: key.clone(),
        value: number(value),
        condition,
        expiry: SetExpiry::Clear,
        answer,
    };
    Step::Write(match action {
        Action::Get => return Step::Read(Query::Get(key)),
        Action::Set(value) => set(value, Condition::Always, SetAnswer::Status),
        Action::Swap { old, new } => set(new, Condition::IfEqual(number(old)), SetAnswer::Status),
        Action::Create(value) => set(value, Condition::IfAbsent, SetAnswer::Status),
        Action::Exchange(value) => set(value, Condition::Always, SetAnswer::OldValue),
        Action::Incr => Command::Increment { key, by: 1 },
        Action::Delete => Command::Delete { keys: vec![key] },
        Action::DeleteIf(value) => Command::DeleteIfEqual {
            key,
            old: number(value),
        },
    })
}

/// A random operation outside the history: expiring keys, long values, whole-keyspace commands, snapshots or transfers.
fn other(nodes: &[u64], long_one_in: u64, rng: &mut Rng) -> node::Operation {
    let key = Bytes::from(format!("other{}", rng.below(5)));
    let longest = if rng.one_in(long_one_in) { 12_000 } else { 600 };
    let value = Bytes::from("x".repeat(rng.below(longest) as usize));
    let write = match rng.below(9) {
        0..3 => Command::Set {
            key,
            value,
            condition: Condition::Always,
            expiry: SetExpiry::At(Moment::In(1 + rng.below(3000) as i64)),
            answer: SetAnswer::Status,
        },
        3 => Command::MultiSet {
            pairs: vec![(key.clone(), value), (Bytes::from_static(b"other"), key)],
        },
        4 => Command::Persist { key },
        5 => return node::Operation::Query(Query::Size, ReadMode::Stale),
        6 => {
            return node::Operation::Query(
                Query::TimeToLive {
                    key,
                    milliseconds: true,
                },
                ReadMode::Quorum,
            );
        }
        7 => return node::Operation::Snapshot,
        _ => {
            let target = NodeId(nodes[rng.below(nodes.len() as u64) as usize]);
            return node::Operation::Transfer(Some(target).filter(|_| rng.one_in(2)));
        }
    };
    node::Operation::Write(write)
}

fn judge(wish: &Wish, outcome: &node::Outcome) -> Outcome {
    let action = wish.action;
    let reply = match outcome {
        node::Outcome::Reply(Reply::List(replies)) if wish.key == PAIR => {
            assert!(
                replies.len() == 2 && replies[0] == replies[1],
                "transactions are whole: {action:?} of two keys that are written together was answered {replies:?}"
            );
            &replies[0]
        }
        node::Outcome::Reply(reply) => reply,
        other => panic!("fitting answers: {action:?} was answered {other:?}"),
    };
    match (action, reply) {
        (_, Reply::Error(error)) => match error.code {
            Code::UnknownResult => Outcome::Unknown,
            Code::ClusterDown | Code::TryAgain | Code::Busy | Code::ReadOnly => Outcome::Failed,
            // A deposed leader may not know that the level has risen.
            Code::Err if wish.script.is_some() && error.text.contains("feature level") => Outcome::Failed,
            _ => panic!("fitting answers: {action:?} was answered {error}"),
        },
        (Action::Set(_), Reply::Ok) => Outcome::Done(None),
        (Action::Swap { .. } | Action::Create(_), Reply::Ok) => Outcome::Done(Some(1)),
        (Action::Swap { .. } | Action::Create(_) | Action::Get | Action::Exchange(_), Reply::Nil) => {
            Outcome::Done(None)
        }
        (Action::Get | Action::Exchange(_), Reply::Value(value)) => {
            let text = std::str::from_utf8(value).expect("a number");
            Outcome::Done(Some(text.parse().expect("a number")))
        }
        (Action::Incr | Action::Delete | Action::DeleteIf(_), Reply::Integer(n)) => {
            Outcome::Done(Some(u64::try_from(*n).expect("a count")))
        }
        (action, reply) => panic!("fitting answers: {action:?} was answered {reply:?}"),
    }
}
