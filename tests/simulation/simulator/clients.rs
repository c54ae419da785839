//! Simulated clients. Each keeps a connection to one node, and sends a few requests at a time: together, or one after
//! another without waiting, as the threads that share a connection do. It retries on another node after an error.
//!
//! Each value is written by only one request and its retries, so the log can be compared with the replies. Writes with
//! a token or a session sequence number are retried until they get a reply, and count as one operation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use raftline::kv::{Code, Reply};
use raftline::raft::Index;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::ReadMode;

use crate::simulator::checker::certainly_written;
use crate::simulator::connection::{Connection, Pending};
use crate::simulator::node::FOREVER_MS;
use crate::simulator::pipeline::Pipeline;
use crate::simulator::registers::{READ_ALL, Registers};
use crate::simulator::request::{Arguments, Request, arguments, words};
use crate::simulator::scripts::{self, Form};
use crate::simulator::world::Theme;
use support::linearizable::{Action, Operation, Outcome};

/// A client's pending requests.
pub struct Waiting {
    pub connection: Connection,
    pub since: u64,
    /// After this time, the client closes its connection when it next hears from it.
    pub gives_up_at: u64,
    /// The commit index when the requests were made, or that of the latest state that a reply has shown.
    seen: Index,
    committed: Index,
    unsent: VecDeque<(Asked, Request)>,
    sent: VecDeque<(Asked, Pending)>,
    /// The replies that have arrived, but are not collected yet.
    heard: Vec<(Asked, Reply)>,
    collected: u64,
    /// The values written by requests that were never retried, in their order.
    written: Vec<u64>,
    pipeline: Pipeline,
}

impl Waiting {
    /// Whether any replies are waiting to be collected.
    pub fn has_answers(&self) -> bool {
        !self.heard.is_empty()
    }

    /// The number of requests that have yet to be sent.
    pub fn unsent(&self) -> usize {
        self.unsent.len()
    }

    pub fn send(&mut self, count: usize) {
        let send = |(asked, request)| (asked, self.connection.send(&request));
        self.sent.extend(self.unsent.drain(..count).map(send));
    }

    /// Checks the replies that the node has just sent, with its state at `applied`. A read must reflect everything
    /// committed when it was requested, which is stricter than checking its key's history. A follower that has had a
    /// lease needs the log only in memory, up to `received`, if the rest of it does not change the reply.
    ///
    /// Returns whether they include the result of a read that the leader ran as a script.
    pub fn hear(&mut self, (applied, received): (Index, Index), registers: &Registers) -> bool {
        let (mut has_script_read, node) = (false, self.connection.node);
        while let Some(reply) = self.sent.front().and_then(|(_, pending)| pending.reply())
            && let Some((asked, _)) = self.sent.pop_front()
        {
            let is_shown = matches!(reply, Reply::Value(_) | Reply::Nil);
            // A script may read the leader's state, or an earlier copy of this node's.
            let is_read = match &asked {
                Asked::Register(wish) if wish.action == Action::Get => {
                    has_script_read |= is_shown && wish.script.is_some_and(|form| !form.declares_reads);
                    wish.script.is_none()
                }
                other => matches!(other, Asked::StreamRead(_)),
            };
            let is_unchanged = || match &asked {
                Asked::Register(wish) => registers.has_had(&wish.key, &reply, self.committed),
                _ => true,
            };
            assert!(
                !is_read
                    || !is_shown
                    || applied >= self.committed
                    || received >= self.committed && is_unchanged(),
                "reads are up to date: node {node} has answered {asked:?} from its state at {applied}, and {} was \
                 committed when it was asked",
                self.committed
            );
            if let (Asked::AllRegisters, Reply::List(values)) = (&asked, &reply) {
                self.check_state(values, registers);
            }
            self.heard.push((asked, reply));
        }
        has_script_read
    }

    /// Checks that the registers had these values after the request, and not before the last read.
    fn check_state(&mut self, values: &[Reply], registers: &Registers) {
        let (node, seen) = (self.connection.node, self.seen);
        assert!(
            registers.index_of(values, self.committed).is_some(),
            "reads are up to date: node {node} replies {values:?}, and {} was committed when it was asked",
            self.committed
        );
        self.seen = registers.index_of(values, seen).unwrap_or_else(|| {
            panic!("a connection's reads keep their order: node {node} replies {values:?} after the state at {seen}")
        });
    }

    /// Whether a reply that is not collected yet is an error with this text.
    pub fn has_error(&self, text: &str) -> bool {
        let has_text = |reply: &Reply| matches!(reply, Reply::Error(error) if error.text.contains(text));
        self.heard.iter().any(|(_, reply)| has_text(reply))
    }

    /// Whether a register's reply that is not collected yet is `OOM`, other than [`CACHED_REPLIES_FULL`].
    pub fn lacks_memory(&self) -> bool {
        self.heard.iter().any(|heard| match heard {
            (Asked::Register(_), Reply::Error(error)) => {
                error.code == Code::Oom && !error.text.contains(CACHED_REPLIES_FULL)
            }
            _ => false,
        })
    }

    /// Records a value written by a request that was never retried.
    fn note_written(&mut self, asked: &Asked, reply: &Reply) {
        self.collected += 1;
        let value = match asked {
            // A retry may have taken effect in an earlier attempt, at an earlier position in the log.
            Asked::Register(wish) if wish.once.is_none() && wish.since == self.since => {
                certainly_written(wish.action, judge(wish, reply))
            }
            Asked::StreamRead(at_most) | Asked::StreamScript(at_most) => {
                return self.pipeline.on_read(self.collected, *at_most, reply);
            }
            Asked::Stream(value) => {
                self.pipeline.on_write(self.collected, *value, reply);
                Some(*value).filter(|_| *reply == Reply::Ok)
            }
            _ => None,
        };
        self.written.extend(value);
    }

    /// Describes the pending requests, for diagnostics.
    pub fn describe(&self) -> String {
        let unsent = self.unsent.iter().map(|(asked, _)| asked);
        let asked = self
            .sent
            .iter()
            .map(|(asked, _)| asked)
            .chain(unsent)
            .map(|asked| match asked {
                Asked::Register(wish) => {
                    format!("{:?} {} {:?} {:?}", wish.action, wish.key, wish.once, wish.script)
                }
                Asked::Lease => "LEASE GRANT".into(),
                Asked::Session => "SESSION OPEN".into(),
                Asked::Stream(value) => format!("{value} of a stream"),
                Asked::StreamRead(_) => "a read of the stream".into(),
                Asked::StreamScript(_) => "a script that reads the stream".into(),
                Asked::AllRegisters => READ_ALL.into(),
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
    /// One of several reads of all registers.
    AllRegisters,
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
    pub connection: Option<Connection>,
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
    /// From then on, one register operation in this many is a script; 0 is none.
    scripts_one_in: u64,
    /// Whether clients avoid requesting leadership transfers.
    pub spare_leader: bool,
    /// Whether they request no snapshots either.
    pub only_use_data: bool,
    pub pause_us: u64,
    /// `served` records the nodes that completed a read or a write that began after this time.
    pub served_since: u64,
    pub served: BTreeSet<(u64, bool)>,
    /// A node that by chance has had no requests for a long time. All clients then use it, and first for a read.
    pub neglected: Option<u64>,
    /// The values that one connection has written, in request order.
    pub in_order: Vec<u64>,
    /// The results of the stream that has just ended.
    pub pipeline: Pipeline,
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
            scripts_one_in: [0, 2, 5][rng.below(3) as usize],
            spare_leader: false,
            only_use_data: false,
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

    /// Generates the next requests for client `n`'s connection. `committed` is the current commit index.
    pub fn ask(&mut self, n: usize, nodes: &[u64], now: u64, committed: Index, rng: &mut Rng) {
        let drawn = self.any_requests(n, nodes, now, rng);
        let client = &mut self.list[n];
        client.waiting = Some(Waiting {
            connection: client.connection.clone().expect("it has connected"),
            since: now,
            gives_up_at: u64::MAX,
            seen: committed,
            committed,
            unsent: drawn.into(),
            sent: VecDeque::new(),
            heard: Vec::new(),
            collected: 0,
            written: Vec::new(),
            pipeline: Pipeline::default(),
        });
    }

    fn any_requests(&mut self, n: usize, nodes: &[u64], now: u64, rng: &mut Rng) -> Vec<(Asked, Request)> {
        let again = std::mem::take(&mut self.list[n].again);
        if !again.is_empty() {
            return again.into_iter().map(|wish| wish.into_request(rng)).collect();
        }
        if self
            .neglected
            .is_some_and(|id| !self.served.contains(&(id, true)))
        {
            // While the log is overloaded, a stream takes seconds and a script gets BUSY, so few reads would be tried.
            let read = Wish {
                key: "k0".into(),
                action: Action::Get,
                once: None,
                script: None,
                since: now,
            };
            return vec![read.into_request(rng)];
        }
        if rng.one_in(20) {
            // Only with no write in between can a lease read overtake one that waits for a quorum.
            let read = |_| (Asked::AllRegisters, Request::from(READ_ALL).in_any_mode(rng));
            return (0..READS_LEN).map(read).collect();
        }
        if rng.one_in(self.streams_one_in) {
            return self.any_stream(n, rng);
        }
        let count = 1 + rng.below(self.burst);
        (0..count).map(|_| self.any_request(n, nodes, now, rng)).collect()
    }

    fn any_request(&mut self, n: usize, nodes: &[u64], now: u64, rng: &mut Rng) -> (Asked, Request) {
        let draw = if rng.one_in(self.others_one_in) {
            5
        } else {
            rng.below(36)
        };
        match draw {
            0 | 1 => lease(self.list[n].lease, rng),
            2 if self.list[n].session.is_none() => {
                (Asked::Session, format!("SESSION OPEN {FOREVER_MS}").into())
            }
            2..6 => (Asked::Other, self.any_other(nodes, rng)),
            _ => self.any_wish(n, now, rng).into_request(rng),
        }
    }

    /// Many writes to client `n`'s own key, optionally with reads between them.
    fn any_stream(&mut self, n: usize, rng: &mut Rng) -> Vec<(Asked, Request)> {
        let (has_reads, has_ranges) = (rng.one_in(2), rng.one_in(2));
        let has_scripts = rng.one_in(self.scripts_one_in);
        let (key, mut requests) = (format!("stream{n}"), Vec::new());
        for _ in 0..STREAM_LEN {
            self.values += 1;
            let value = self.values * 1_000_000;
            requests.push((
                Asked::Stream(value),
                register_command(Action::Set(value), &key).into(),
            ));
            while has_reads && rng.one_in(3) {
                let (asked, command) = if has_scripts {
                    (
                        Asked::StreamScript(value),
                        scripts::command(Action::Get, &key, Form::any(rng)),
                    )
                } else if has_ranges && rng.one_in(4) {
                    // The connection reads a view, and orders it with the writes itself.
                    (Asked::StreamRead(value), words(&format!("RANGE {key} {key}!")))
                } else {
                    (Asked::StreamRead(value), register_command(Action::Get, &key))
                };
                requests.push((asked, Request::from(command).in_any_mode(rng)));
            }
        }
        requests
    }

    /// A request outside the history: expiring keys, long values, whole-keyspace commands, snapshots or transfers.
    fn any_other(&self, nodes: &[u64], rng: &mut Rng) -> Request {
        let key = format!("other{}", rng.below(5));
        let longest = if rng.one_in(self.long_one_in) { 12_000 } else { 600 };
        let value = "x".repeat(rng.below(longest) as usize);
        match rng.below(if self.only_use_data { 7 } else { 9 }) {
            0..3 => arguments(&["SET", &key, &value, "PX", &(1 + rng.below(3000)).to_string()]).into(),
            3 => arguments(&["MSET", &key, &value, "other", &key]).into(),
            4 => format!("PERSIST {key}").into(),
            5 => Request::from("DBSIZE").in_mode(ReadMode::Stale),
            6 => format!("PTTL {key}").into(),
            8 if !self.spare_leader => {
                let target = nodes[rng.below(nodes.len() as u64) as usize];
                Request::transfer(Some(target).filter(|_| rng.one_in(2)))
            }
            _ => "RAFT SNAPSHOT".into(),
        }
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
            script: rng.one_in(self.scripts_one_in).then(|| Form::any(rng)),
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

    /// Collects client `n`'s replies. Returns `true` if none is pending any more.
    pub fn collect(&mut self, n: usize, now: u64, rng: &mut Rng) -> bool {
        let client = &mut self.list[n];
        let Some(mut waiting) = client.waiting.take() else {
            return false;
        };
        for (asked, reply) in std::mem::take(&mut waiting.heard) {
            waiting.note_written(&asked, &reply);
            match asked {
                Asked::Register(mut wish) => {
                    let outcome = judge(&wish, &reply);
                    client.learn(&wish, outcome, rng);
                    let is_done = matches!(outcome, Outcome::Done(_));
                    if waiting.since >= self.served_since && is_done {
                        self.served
                            .insert((waiting.connection.node, wish.action == Action::Get));
                    }
                    if wish.once.is_none() {
                        wish.since = waiting.since;
                    }
                    if wish.once.is_none() || is_done {
                        self.history.push(wish.ended(outcome, now));
                    }
                }
                Asked::Lease => client.lease = granted(&reply).unwrap_or(client.lease),
                Asked::Session => client.session = granted(&reply).map(|session| (session, 0)),
                _ => {}
            }
        }
        if !waiting.sent.is_empty() || !waiting.unsent.is_empty() {
            client.waiting = Some(waiting);
            return false;
        }
        (self.in_order, self.pipeline) = (waiting.written, waiting.pipeline);
        if !waiting.connection.is_open() {
            client.node = 0;
        }
        true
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

    fn is_plain_read(&self) -> bool {
        self.action == Action::Get && self.script.is_none()
    }

    fn into_request(self, rng: &mut Rng) -> (Asked, Request) {
        let command = |key| match self.script {
            Some(form) => scripts::command(self.action, key, form),
            None => register_command(self.action, key),
        };
        let request = match self.keys()[..] {
            [key] => command(key).into(),
            [left, right] if self.is_plain_read() && rng.one_in(2) => {
                arguments(&["MGET", left, right]).into()
            }
            ref keys => Request::transaction(keys.iter().copied().map(command)),
        };
        let request = match self.once {
            None if self.action == Action::Get => request.in_any_mode(rng),
            None => request,
            Some(Once::Token(token)) => request.under(&format!("ONCE {token}")),
            Some(Once::Seq { session, n }) => request.under(&format!("SEQ {session} {n}")),
        };
        (Asked::Register(self), request)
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

/// Part of the error once the replies cached for `ONCE` and `SEQ` take half of `maxmemory`. None expires in a run, so a
/// long run with a small `maxmemory` reaches that limit.
pub const CACHED_REPLIES_FULL: &str = "have reached their share of maxmemory";

/// Two keys that the history treats as one register. Only transactions write them, with the same value for both.
const PAIR: &str = "pair";

/// The number of writes that a stream sends without waiting for replies.
const STREAM_LEN: usize = 20;

/// The length of a pipeline that only reads.
const READS_LEN: usize = 8;

/// The granted lease or session ID, if the reply has one.
fn granted(reply: &Reply) -> Option<u64> {
    match reply {
        Reply::Integer(number) => u64::try_from(*number).ok(),
        _ => None,
    }
}

/// A random lease operation. The lease `id` may have expired.
fn lease(id: u64, rng: &mut Rng) -> (Asked, Request) {
    let (asked, line) = match rng.below(8) {
        0..3 => (Asked::Lease, format!("LEASE GRANT {}", 1 + rng.below(3000))),
        3 => (Asked::Other, format!("LEASE REVOKE {id}")),
        4 | 5 => (Asked::Other, format!("LEASE KEEPALIVE {id}")),
        _ => (Asked::Other, format!("SET other{} {id} LEASE {id}", rng.below(5))),
    };
    (asked, line.into())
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
    words(&line)
}

fn judge(wish: &Wish, reply: &Reply) -> Outcome {
    let action = wish.action;
    let reply = match reply {
        Reply::List(replies) if wish.key == PAIR => {
            assert!(
                replies.len() == 2 && replies[0] == replies[1],
                "transactions are whole: {action:?} of two keys that are written together was answered {replies:?}"
            );
            &replies[0]
        }
        reply => reply,
    };
    match (action, reply) {
        (_, Reply::Error(error)) => match error.code {
            Code::UnknownResult => Outcome::Unknown,
            Code::ClusterDown | Code::TryAgain | Code::Busy | Code::ReadOnly | Code::Oom => Outcome::Failed,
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
