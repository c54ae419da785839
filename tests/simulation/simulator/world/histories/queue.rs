//! Requests on two lists, two sorted sets or a consumer group, whose history must be linearizable.
//!
//! Consumers use blocking pops, moves and group reads. Producers mix pushes with plain pops, moves and reads, which
//! they also send as pipelines, transactions and scripts, and retry under `ONCE`. In some runs they also set TTLs.

use std::collections::{BTreeMap, BTreeSet};

use raftline::kv::{Reply, encode_reply};
use raftline::unstable::base::rng::Rng;
use support::linearizable::queue::{self as model, Action, End, Output, Pipelined, Role, Step};
use support::linearizable::{Operation, Outcome};

use super::{Requests, Turn, parse, script, transaction};
use crate::simulator::checker::check_linearizable;
use crate::simulator::request::{self, Arguments};
use crate::simulator::world::World;
use crate::simulator::world::returns::{Returns, marked_elements};

const KEYS: [&str; 2] = ["h/jobs", "h/taken"];

const CREATE_GROUP: &str = "XGROUP CREATE h/jobs g 0 MKSTREAM";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Lists,
    SortedSets,
    Group,
}

pub(super) struct Queue {
    kind: Kind,
    /// Whether moves also lead back to the first key.
    has_cycles: bool,
    has_ttls: bool,
    /// The blocking commands that were sent.
    waits: BTreeMap<Arguments, Step>,
    /// Whether the consumer group exists, if one is needed.
    is_created: bool,
    /// Each client's requests without an outcome. One under `ONCE` stays until a retry succeeds.
    pending: BTreeMap<usize, Vec<Request>>,
    /// The elements that clients have seen in the second key, and will remove from it.
    taken: BTreeSet<u64>,
    /// The elements that occur in a committed entry.
    logged: BTreeSet<u64>,
    served_waits: usize,
    history: Vec<Operation<Action, Output>>,
}

struct Request {
    steps: Vec<Step>,
    operation: request::Request,
    /// Whether the reply is a list with one reply for each step.
    is_compound: bool,
    is_once: bool,
    wait_ms: Option<u64>,
    since: u64,
    description: String,
}

impl Request {
    fn role(&self) -> Role {
        self.wait_ms.map_or(Role::Plain, |_| Role::Wait)
    }
}

impl Queue {
    pub(super) fn new(rng: &mut Rng) -> Queue {
        let kinds = [Kind::Lists, Kind::Lists, Kind::SortedSets, Kind::Group];
        let kind = kinds[rng.below(4) as usize];
        Queue {
            kind,
            has_cycles: kind == Kind::Lists && rng.one_in(4),
            // A group would expire with its stream.
            has_ttls: kind != Kind::Group && rng.one_in(2),
            waits: BTreeMap::new(),
            is_created: kind != Kind::Group,
            pending: BTreeMap::new(),
            taken: BTreeSet::new(),
            logged: BTreeSet::new(),
            served_waits: 0,
            history: Vec::new(),
        }
    }

    pub(super) fn on_committed(&mut self, entry: &[u8]) {
        self.logged.extend(marked_elements(entry));
    }

    pub(super) fn next_of_consumer(&mut self, mut turn: Turn) -> Requests {
        if !self.is_created {
            return Requests::single(CREATE_GROUP.into(), turn.rng);
        }
        let (step, wait_ms) = match self.taken.pop_first() {
            Some(element) => (Step::Remove(1, element), None),
            // A short timeout can expire while an offer is open.
            None => (
                self.any_take(turn.rng),
                Some([0, 0, 0, 1, 20, 100, 1000][turn.rng.below(7) as usize]),
            ),
        };
        let request = self.plain_request(step, wait_ms, &mut turn);
        self.waits
            .extend(wait_ms.map(|_| (request.operation.command.clone(), step)));
        self.pending.insert(turn.client, vec![request]);
        self.requests(turn.client)
    }

    pub(super) fn next_of_producer(&mut self, mut turn: Turn) -> Requests {
        if !self.is_created {
            return Requests::single(CREATE_GROUP.into(), turn.rng);
        }
        if !self.pending.contains_key(&turn.client) {
            let requests = if turn.rng.one_in(8) {
                let steps = [0, 1].map(|n| self.any_write(n, &mut turn));
                steps.map(|step| self.plain_request(step, None, &mut turn)).into()
            } else {
                vec![self.any_request(&mut turn)]
            };
            self.pending.insert(turn.client, requests);
        }
        self.requests(turn.client)
    }

    fn requests(&self, client: usize) -> Requests {
        let requests = &self.pending[&client];
        let descriptions: Vec<&str> = requests
            .iter()
            .map(|request| request.description.as_str())
            .collect();
        Requests {
            operations: requests.iter().map(|request| request.operation.clone()).collect(),
            wait_ms: requests[0].wait_ms,
            description: descriptions.join(", "),
        }
    }

    fn any_request(&self, turn: &mut Turn) -> Request {
        let (form, only_reads) = (turn.rng.below(6), turn.rng.one_in(3));
        let count = if form < 2 { 1 + turn.rng.below(3) } else { 1 };
        let any_step = |n| match only_reads || n > 0 && turn.rng.one_in(2) {
            true => self.any_read(turn.rng),
            false => self.any_write(n, turn),
        };
        let mut steps: Vec<Step> = (0..count).map(any_step).collect();
        // `XADD` fails if a higher ID came first, and the other steps would still take effect.
        if self.kind == Kind::Group
            && let Some(push) = steps.iter().find(|step| matches!(step, Step::Push(..)))
        {
            steps = vec![*push];
        }
        let mut request = self.plain_request(steps[0], None, turn);
        request.is_once = !only_reads && turn.rng.one_in(5);
        if form < 2 {
            let commands: Vec<String> = steps.iter().map(|step| self.command(*step, None)).collect();
            let eval = if only_reads && turn.rng.one_in(2) {
                "EVAL_RO"
            } else {
                "EVAL"
            };
            let keys = if turn.rng.one_in(3) { &[][..] } else { &KEYS };
            (request.operation, request.description) = match form {
                0 => (transaction(&commands), format!("MULTI {commands:?}")),
                _ => (
                    script(eval, keys, &commands, turn.rng),
                    format!("{eval} {keys:?} {commands:?}"),
                ),
            };
            (request.steps, request.is_compound) = (steps, true);
        }
        if request.is_once {
            request.operation = request.operation.under(&format!("ONCE h{}", turn.number));
            request.description.insert_str(0, "ONCE ");
        }
        request
    }

    fn plain_request(&self, step: Step, wait_ms: Option<u64>, turn: &mut Turn) -> Request {
        let description = self.command(step, wait_ms);
        Request {
            steps: vec![step],
            operation: parse(&description, turn.rng),
            is_compound: false,
            is_once: false,
            wait_ms,
            since: turn.now,
            description,
        }
    }

    /// `position` distinguishes the writes of one call.
    fn any_write(&self, position: u64, turn: &mut Turn) -> Step {
        if turn.rng.one_in(3) {
            return self.any_take(turn.rng);
        }
        if self.has_ttls && turn.rng.one_in(5) {
            let key = usize::from(turn.rng.one_in(4));
            return if turn.rng.one_in(3) {
                Step::Persist(key)
            } else {
                Step::Expire(key)
            };
        }
        // Without a priority, a sorted set would have the order of a list.
        let priority = turn.rng.below(if self.kind == Kind::SortedSets { 3 } else { 1 });
        let key = usize::from(self.kind != Kind::Group && turn.rng.one_in(6));
        Step::Push(
            key,
            usually(End::Back, turn.rng),
            100_000 * priority + 10 * turn.number + position + 1,
        )
    }

    fn any_take(&self, rng: &mut Rng) -> Step {
        let (end, count) = (usually(End::Front, rng), 1 + usize::from(rng.one_in(5)));
        match (self.kind, rng.below(8)) {
            (Kind::Group, _) => Step::Move((0, End::Front), (1, End::Back), count),
            (Kind::Lists, 0) if self.has_cycles => {
                Step::Move((rng.below(2) as usize, end), (0, End::Back), 1)
            }
            (Kind::Lists, 0..4) => Step::Move((0, end), (1, End::Back), 1),
            // It shares only the destination with a move.
            (Kind::Lists, 4) => Step::Pop(&[1], end, count),
            (_, 4 | 5) => Step::Pop(&[1, 0], end, count),
            _ => Step::Pop(&[0], end, count),
        }
    }

    fn any_read(&self, rng: &mut Rng) -> Step {
        match (self.kind, rng.below(2) as usize) {
            (Kind::Group, _) => Step::Range(1),
            (_, key) if rng.one_in(2) => Step::Len(key),
            (_, key) => Step::Range(key),
        }
    }

    /// An element is written as `@7@`, by which it is found in the log, and as the ID `7-1` in a stream.
    fn command(&self, step: Step, wait_ms: Option<u64>) -> String {
        let (b, timeout) = wait_ms.map_or(("", String::new()), |ms| {
            ("B", format!(" {}", ms as f64 / 1000.0))
        });
        let side = |end| if end == End::Front { "LEFT" } else { "RIGHT" };
        match (self.kind, step) {
            (Kind::Lists, Step::Push(key, end, n)) => format!("{}PUSH {} @{n}@", &side(end)[..1], KEYS[key]),
            (Kind::Lists, Step::Move((from, from_end), (to, to_end), _)) => {
                let (from, to) = (KEYS[from], KEYS[to]);
                format!(
                    "{b}LMOVE {from} {to} {} {}{timeout}",
                    side(from_end),
                    side(to_end)
                )
            }
            (Kind::Lists, Step::Remove(key, n)) => format!("LREM {} 1 @{n}@", KEYS[key]),
            (Kind::Lists, Step::Len(key)) => format!("LLEN {}", KEYS[key]),
            (Kind::Lists, Step::Range(key)) => format!("LRANGE {} 0 -1", KEYS[key]),
            (Kind::SortedSets, Step::Push(key, _, n)) => format!("ZADD {} {n} @{n}@", KEYS[key]),
            (Kind::SortedSets, Step::Len(key)) => format!("ZCARD {}", KEYS[key]),
            (Kind::SortedSets, Step::Range(key)) => format!("ZRANGE {} 0 -1", KEYS[key]),
            (_, Step::Expire(key)) => {
                format!("PEXPIRE {} {}", KEYS[key], [3, 100, 2000][self.history.len() % 3])
            }
            (_, Step::Persist(key)) => format!("PERSIST {}", KEYS[key]),
            (kind, Step::Pop(keys, end, count)) => {
                let names = keys.iter().map(|key| KEYS[*key]).collect::<Vec<_>>().join(" ");
                let (single, multiple, end) = match (kind, end) {
                    (Kind::Lists, End::Front) => ("LPOP", "LMPOP", "LEFT"),
                    (Kind::Lists, End::Back) => ("RPOP", "LMPOP", "RIGHT"),
                    (_, End::Front) => ("ZPOPMIN", "ZMPOP", "MIN"),
                    (_, End::Back) => ("ZPOPMAX", "ZMPOP", "MAX"),
                };
                match count == 1 && (keys.len() == 1 || wait_ms.is_some()) {
                    true => format!("{b}{single} {names}{timeout}"),
                    false => format!(
                        "{b}{multiple}{timeout} {} {names} {end} COUNT {count}",
                        keys.len()
                    ),
                }
            }
            (Kind::Group, Step::Push(_, _, n)) => format!("XADD h/jobs {n}-1 job job@{n}@"),
            (Kind::Group, Step::Move(_, _, count)) => {
                let block = wait_ms.map_or(String::new(), |ms| format!(" BLOCK {ms}"));
                format!("XREADGROUP GROUP g worker COUNT {count}{block} STREAMS h/jobs >")
            }
            (Kind::Group, Step::Remove(_, n)) => format!("XACK h/jobs g {n}-1"),
            (Kind::Group, Step::Range(1)) => "XPENDING h/jobs g - + 10000 worker".into(),
            other => unreachable!("{other:?} has no command"),
        }
    }

    pub(super) fn on_outcomes(&mut self, client: usize, outcomes: &[Outcome<Reply>], now: u64) {
        let Some(requests) = self.pending.remove(&client) else {
            // The reply to `CREATE_GROUP` is `OK` or `BUSYGROUP`.
            self.is_created |= outcomes[0].output().is_some();
            return;
        };
        if requests[0].is_once && outcomes[0].output().is_none() {
            self.pending.insert(client, requests);
            return;
        }
        let first = self.history.len();
        for (request, outcome) in requests.into_iter().zip(outcomes) {
            let outcome = match outcome {
                Outcome::Done(reply) => self.interpret(&request, reply),
                Outcome::Failed => Outcome::Failed,
                Outcome::Unknown => Outcome::Unknown,
            };
            self.record(request.role(), request.steps, outcome, request.since, now);
        }
        if let [earlier, later] = &mut self.history[first..]
            && earlier.outcome.output().and(later.outcome.output()).is_some()
        {
            earlier.action.pipelined = Some(Pipelined::First(first as u64));
            later.action.pipelined = Some(Pipelined::Second(first as u64));
        }
    }

    fn interpret(&mut self, request: &Request, reply: &Reply) -> Outcome<Output> {
        let replies = match reply {
            Reply::List(replies) if request.is_compound && replies.len() == request.steps.len() => {
                &replies[..]
            }
            Reply::Error(_) => std::slice::from_ref(reply),
            _ if !request.is_compound => std::slice::from_ref(reply),
            _ => panic!("fitting answers: {} got {reply:?}", request.description),
        };
        let mut outputs = Vec::new();
        for (step, reply) in request.steps.iter().zip(replies) {
            let output = match (step, reply) {
                (_, Reply::Error(error)) if error.text.contains("equal or smaller") => {
                    return Outcome::Failed;
                }
                (_, Reply::Error(error)) => panic!("fitting answers: {} got {error}", request.description),
                (Step::Push(..), _) if self.kind != Kind::Lists => Vec::new(),
                (_, Reply::Integer(number)) => vec![number.cast_unsigned()],
                _ => elements(reply),
            };
            if matches!(step, Step::Move(_, (1, _), _))
                || *step == Step::Range(1) && self.kind != Kind::SortedSets
            {
                self.taken.extend(&output);
            }
            self.served_waits += usize::from(request.wait_ms.is_some() && !output.is_empty());
            outputs.push(output);
        }
        Outcome::Done(outputs)
    }

    /// Records those from the time `since` on.
    pub(super) fn record_returns(&mut self, returns: &Returns, since: u64) {
        let undone = returns.undone.iter().map(|(offer, at)| {
            (
                offer,
                Vec::from_iter(marked_elements(&encode_reply(&offer.made.reply))),
                at,
            )
        });
        let own = undone.filter(|(_, elements, at)| !elements.is_empty() && **at >= since);
        for (id, (offer, elements, at)) in own.enumerate() {
            let wait = self.waits.iter().find(|(command, _)| offer.made.is_for(command));
            let step = *wait
                .expect("queues: every offer is for a command that was sent")
                .1;
            let outcome = Outcome::Done(vec![elements]);
            self.record(Role::Offer(id), vec![step], outcome, offer.made_at, offer.made_at);
            self.record(Role::Undo(id), Vec::new(), Outcome::Done(Vec::new()), *at, *at);
        }
        for (element, at) in returns.pops.iter().filter(|(_, at)| *at >= since) {
            self.record(
                Role::Return(*element),
                Vec::new(),
                Outcome::Done(Vec::new()),
                *at,
                *at,
            );
        }
    }

    /// Lets each TTL end at any later time. Undoing an offer can create a key with a TTL too.
    fn record_lapses(&mut self) {
        let mut lapses = Vec::new();
        for operation in self
            .history
            .iter()
            .filter(|operation| operation.outcome != Outcome::Failed)
        {
            let is_undo = self.has_ttls && matches!(operation.action.role, Role::Undo(_));
            let keys = (0..2).filter(|key| is_undo || operation.action.steps.contains(&Step::Expire(*key)));
            lapses.extend(keys.map(|key| (key, operation.start)));
        }
        for (key, at) in lapses {
            self.record(Role::Plain, vec![Step::Lapse(key)], Outcome::Unknown, at, at);
        }
    }

    fn record(&mut self, role: Role, steps: Vec<Step>, outcome: Outcome<Output>, start: u64, end: u64) {
        let pipelined = None;
        self.history.push(Operation {
            key: String::new(),
            action: Action {
                steps,
                pipelined,
                role,
            },
            outcome,
            start,
            end,
        });
    }

    /// Checks that a client which still waits on the settled cluster has nothing to take.
    pub(super) fn check_waiting(&self, client: usize, contents: &Output) {
        let request = &self.pending[&client][0];
        let is_ready = match request.steps[0] {
            Step::Pop(keys, ..) => keys.iter().any(|key| !contents[*key].is_empty()),
            Step::Move((key, _), ..) => !contents[key].is_empty(),
            other => unreachable!("{other:?} does not wait"),
        };
        assert!(
            !is_ready,
            "queues: {} still waits, with {contents:?} queued",
            request.description
        );
    }

    /// Checks the history, which must end in `contents`. Returns the number of served waits, and 1 if it is undecided.
    pub(super) fn check(&mut self, contents: Output, now: u64) -> (usize, usize) {
        for request in std::mem::take(&mut self.pending).into_values().flatten() {
            self.record(
                request.role(),
                request.steps,
                Outcome::Unknown,
                request.since,
                now,
            );
        }
        // Unlike a read, a pop tells the model that no other request has taken these elements.
        let drain = [&[0][..], &[1]].map(|keys| Step::Pop(keys, End::Front, usize::MAX));
        self.record_lapses();
        self.record(Role::Plain, drain.into(), Outcome::Done(contents), now, now);
        let is_unlogged =
            |step: &Step| matches!(step, Step::Push(_, _, element) if !self.logged.contains(element));
        for operation in &mut self.history {
            if operation.action.steps.iter().any(is_unlogged) {
                assert!(
                    operation.outcome.output().is_none(),
                    "acknowledged writes are committed: no entry has {operation:?}"
                );
                operation.outcome = Outcome::Failed;
            }
        }
        let model = model::Queue::new(self.kind != Kind::Lists, &self.history);
        let name = format!("{} ({:?})", KEYS[0], self.kind);
        (
            self.served_waits,
            check_linearizable("queues are linearizable", &model, &name, &self.history),
        )
    }
}

impl World {
    /// The elements of both keys on the settled cluster.
    pub(super) fn read_queue(&mut self) -> Output {
        let queue = &self.histories.queue;
        if !queue.is_created || self.histories.calls == 0 {
            return vec![Vec::new(); 2];
        }
        let second = queue.command(Step::Range(1), None);
        let mut returned = Vec::new();
        let first = match queue.kind {
            Kind::Group => {
                returned =
                    elements(&self.read_settled("XPENDING h/jobs g - + 10000 __raftline__:returned", 0, 0));
                let last_delivered = elements(&self.read_settled("XINFO GROUPS h/jobs", 0, 0));
                format!("XRANGE h/jobs ({}-1 +", last_delivered.first().unwrap_or(&0))
            }
            _ => queue.command(Step::Range(0), None),
        };
        let [first, second] = [first, second].map(|command| elements(&self.read_settled(&command, 0, 0)));
        vec![[returned, first].concat(), second]
    }
}

fn usually(end: End, rng: &mut Rng) -> End {
    match (end, rng.one_in(8)) {
        (End::Front, false) | (End::Back, true) => End::Front,
        _ => End::Back,
    }
}

/// The elements and stream IDs in a reply.
fn elements(reply: &Reply) -> Vec<u64> {
    match reply {
        Reply::List(items) => items.iter().flat_map(elements).collect(),
        Reply::Value(value) => {
            let text = String::from_utf8_lossy(value);
            let digits = text.strip_prefix('@').and_then(|rest| rest.strip_suffix('@'));
            Vec::from_iter(
                digits
                    .or(text.strip_suffix("-1"))
                    .map(|digits| digits.parse::<u64>().expect("a number")),
            )
        }
        _ => Vec::new(),
    }
}
