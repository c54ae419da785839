//! The queue workload: producers push unique jobs through any node, and consumers take them, mostly with blocking
//! commands.
//!
//! Some clients share a connection, some get their replies late, some give up and close, and producers resend a push
//! after their connection has ended, as libraries do.
//!
//! At the end, each acknowledged job must be in exactly one place: its queue, or one consumer. A pop with an unknown
//! outcome may have taken one job with it, if its node could not return that. A move cannot, because each has its own
//! destination, which is read back.
//!
//! Some runs have a queue with the same keys in each of several databases. No job may leave its database.
//! Some use `redelivery`, and lose a job only if its reply has left the node and not arrived. They may repeat one only
//! if it was resent, or if the log has returned it.

mod order;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use raftline::kv::{Code, Reply};
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::ReadMode;

use super::redelivery::Redelivery;
use super::{Event, MS, Mark, World};
use crate::simulator::connection::{Connection, Pending, Terms, is_end};
use crate::simulator::node::Setup;
use crate::simulator::request::Request;
use crate::simulator::socket::Style;

/// The commands of one queue. `#` is the number of the request.
struct Queue {
    push: &'static str,
    wait: &'static str,
    pop: &'static str,
    contents: &'static str,
    destination: Option<&'static str>,
}

static QUEUES: [Queue; 3] = [
    Queue {
        push: "RPUSH q/moved job#",
        wait: "BLMOVE q/moved q/taken# LEFT LEFT",
        pop: "LMOVE q/moved q/taken# LEFT LEFT",
        contents: "LRANGE q/moved 0 -1",
        destination: Some("LRANGE q/taken# 0 -1"),
    },
    Queue {
        push: "LPUSH q/list job#",
        wait: "BRPOP q/empty q/list",
        pop: "RPOP q/list",
        contents: "LRANGE q/list 0 -1",
        destination: None,
    },
    Queue {
        push: "ZADD q/sorted # job#",
        wait: "BZPOPMIN q/sorted",
        pop: "ZPOPMIN q/sorted",
        contents: "ZRANGE q/sorted 0 -1",
        destination: None,
    },
];

const REQUESTS_MAX: usize = 600;

pub(super) struct Jobs {
    pub(super) rng: Rng,
    queue: &'static Queue,
    pub(super) databases: &'static [u16],
    attempts: Vec<Attempt>,
    /// The positions of those without a reply.
    open: Vec<usize>,
    /// The connections that clients share, by node and database.
    shared: BTreeMap<(u64, u16), Connection>,
    /// One client in this many gives up, or has a slow connection; 0 is none.
    impatient_one_in: u64,
    slow_one_in: u64,
    pub(super) redelivery: Redelivery,
    /// How many of the redelivered elements belong to an earlier phase, or already explain a repeated job.
    explained: usize,
}

struct Attempt {
    /// The number of the request, which a resent push keeps.
    number: usize,
    db: u16,
    is_push: bool,
    may_block: bool,
    /// The number of snapshots that its node had installed.
    installed: u64,
    gives_up_at: u64,
    pending: Pending,
}

impl Jobs {
    pub(super) fn new(seed: u64, setup: &Setup) -> Jobs {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"job list"));
        let queue = &QUEUES[rng.below(3) as usize];
        let has_keys = queue.destination.is_none() && rng.one_in(3);
        Jobs {
            queue,
            redelivery: match (setup.is_at_least_once, has_keys) {
                (true, _) => Redelivery::On,
                (false, true) => Redelivery::Requested(Vec::new()),
                (false, false) => Redelivery::Off,
            },
            databases: [&[0][..], &[0], &[0, 1], &[2, 15]][rng.below(4) as usize],
            impatient_one_in: [0, 20, 4][rng.below(3) as usize],
            slow_one_in: [0, 8, 2][rng.below(3) as usize],
            rng,
            attempts: Vec::new(),
            open: Vec::new(),
            shared: BTreeMap::new(),
            explained: 0,
        }
    }

    /// Whether a job may be repeated, and none may be lost. A move loses nothing, and is not recorded.
    fn redelivers(&self) -> bool {
        matches!(self.redelivery, Redelivery::On) && self.queue.destination.is_none()
    }
}

impl World {
    /// One run in five has no jobs, because some faults need an idle log.
    pub(super) fn begin_jobs(&mut self) {
        self.at(100 * MS, Event::Configure);
        if !self.jobs.rng.one_in(5) {
            let first = if self.groups.is_chosen {
                Event::GroupRequest
            } else {
                Event::Job
            };
            self.at(100 * MS, first);
            self.begin_histories();
        }
    }

    pub(super) fn on_job(&mut self) {
        let number = self.jobs.attempts.len();
        if self.is_over || number >= REQUESTS_MAX {
            return;
        }
        let Jobs {
            rng,
            queue,
            databases,
            ..
        } = &mut self.jobs;
        let db = databases[number % databases.len()];
        // Pops outnumber pushes so that consumers compete. Short timeouts can expire during a pop.
        let (timeout, kind) = (
            ["0", "0.001", "0.02", "0.1", "1"][rng.below(5) as usize],
            rng.below(10),
        );
        let command = match kind {
            0..4 => queue.push.into(),
            4 => queue.pop.into(),
            _ => format!("{} {timeout}", queue.wait),
        };
        let next = self.lull_until.max(self.now + rng.below(60 * MS));
        if !matches!(self.jobs.redelivery, Redelivery::Requested(_)) {
            self.attempt(&command, number, db, kind < 4);
        }
        self.tend_jobs();
        self.at(next, Event::Job);
    }

    /// Sends a command through any node.
    fn attempt(&mut self, command: &str, number: usize, db: u16, is_push: bool) {
        let (request, ids, rng) = (parse(command, number, db), self.targets(), &mut self.jobs.rng);
        let (id, shares) = (
            ids[rng.below(ids.len() as u64) as usize],
            !request.may_block() && rng.one_in(2),
        );
        let gives_up_at = match rng.one_in(self.jobs.impatient_one_in) {
            true => self.now + (rng.below(2000 * MS) >> (2 * rng.below(4))),
            false => u64::MAX,
        };
        let style = Style {
            is_slow: rng.one_in(self.jobs.slow_one_in) && !self.is_calm,
            loses_output: rng.one_in(2),
            is_narrow: false,
        };
        let shared = self
            .jobs
            .shared
            .get(&(id, db))
            .filter(|open| shares && open.is_open());
        let connection = shared.cloned().unwrap_or_else(|| {
            let terms = Terms {
                db,
                is_brief: !shares,
                style,
                ..Terms::default()
            };
            let connection = self.connect(id, terms);
            if db == 0 && self.jobs.rng.one_in(4) {
                connection.name_tool();
            }
            connection
        });
        self.say(Mark::Client, |_| {
            format!("job client {number} asks node {id}: {:?}", request.command)
        });
        self.jobs.open.push(self.jobs.attempts.len());
        self.jobs.attempts.push(Attempt {
            number,
            db,
            is_push,
            may_block: request.may_block(),
            installed: self.nodes[&id].disk.installed,
            gives_up_at,
            pending: connection.send(&request),
        });
        self.jobs.shared.extend(shares.then_some(((id, db), connection)));
    }

    /// Lets the slow connections deliver, and their clients give up or resend. Once the faults stop, they only deliver.
    pub(super) fn tend_jobs(&mut self) {
        for position in std::mem::take(&mut self.jobs.open) {
            let Attempt {
                number,
                db,
                is_push,
                gives_up_at,
                ref pending,
                ..
            } = self.jobs.attempts[position];
            let pending = pending.clone();
            if gives_up_at <= self.now && !self.is_calm && pending.is_waiting() {
                self.give_up(&pending.connection);
            }
            if self.is_calm || self.jobs.rng.one_in(2) || !pending.is_waiting() {
                pending.connection.transmit(!self.is_calm && pending.is_waiting());
            }
            let Some(reply) = pending.reply() else {
                self.jobs.open.push(position);
                continue;
            };
            self.say(Mark::Client, |_| format!("job client {number} sees: {reply:?}"));
            if let Reply::Error(error) = reply
                && is_push
                && is_end(&error)
                && (error.code != Code::UnknownResult || self.jobs.redelivers())
                && !self.is_calm
                && self.jobs.rng.one_in(2)
            {
                self.attempt(self.jobs.queue.push, number, db, true);
            }
        }
    }

    /// Runs when the cluster has settled, and returns the number of jobs that consumers received.
    pub(super) fn check_jobs(&mut self) -> usize {
        let (mut attempts, databases) = (std::mem::take(&mut self.jobs.attempts), self.jobs.databases);
        self.jobs.open.clear();
        let check = |db: &u16| {
            let own = attempts.extract_if(.., |attempt| attempt.db == *db).collect();
            self.check_queue(*db, own)
        };
        let received = databases.iter().map(check).sum();
        self.jobs.explained = self.readers.returns.redelivered;
        std::mem::take(&mut self.jobs.shared)
            .values()
            .for_each(Connection::close);
        received
    }

    fn check_queue(&mut self, db: u16, attempts: Vec<Attempt>) -> usize {
        if attempts.is_empty() {
            return 0;
        }
        let queue = self.jobs.queue;
        let left = self.read_jobs(queue.contents, 0, db);
        let (mut found, mut unknown_pops, mut received) = (left.clone(), 0, 0);
        let (mut acknowledged, mut uncertain) = (BTreeSet::new(), Vec::new());
        for attempt in attempts {
            let Attempt {
                number,
                is_push,
                ref pending,
                ..
            } = attempt;
            let reply = match pending.reply() {
                Some(Reply::Error(error)) if error.code == Code::UnknownResult => None,
                Some(reply) => Some(reply),
                None => {
                    assert!(
                        attempt.may_block && left.is_empty(),
                        "queues: request {number} still waits, with {left:?} queued"
                    );
                    pending.connection.close();
                    // Several cancellations at once would fill a small `max_pending`, and the next read would fail.
                    self.run_until(self.now + MS);
                    Some(Reply::Nil)
                }
            };
            let job = Bytes::from(format!("job{number}"));
            match (
                is_push,
                reply,
                queue
                    .destination
                    .filter(|_| !is_push)
                    .map(|command| self.read_jobs(command, number, db)),
            ) {
                (true, Some(Reply::Error(_)), _) => {}
                (true, Some(_), _) => _ = acknowledged.insert(job),
                (true, None, _) => uncertain.push(job),
                (false, None, None) => unknown_pops += usize::from(self.may_have_lost_job(&attempt)),
                (false, None, Some(moved)) => {
                    assert!(moved.len() <= 1, "queues: request {number} moved {moved:?}");
                    found.extend(moved);
                }
                (false, Some(reply), moved) => {
                    let jobs = jobs_in(&reply);
                    assert_eq!(
                        moved.as_ref().unwrap_or(&jobs),
                        &jobs,
                        "queues: request {number} got {reply:?}"
                    );
                    received += jobs.len();
                    found.extend(jobs);
                }
            }
        }
        self.check_found(found, acknowledged, uncertain, unknown_pops);
        received
    }

    /// Whether a pop with an unknown outcome may have taken a job for good. Its node returns the
    /// job unless it has written the reply, has not seen the entry as a running member, or had too many to return.
    fn may_have_lost_job(&self, attempt: &Attempt) -> bool {
        let connection = &attempt.pending.connection;
        if self.jobs.redelivers() {
            return connection.has_lost(b"job") && connection.has_sent_all();
        }
        let process = self.nodes[&connection.node].process.as_ref();
        connection.has_lost(b"job")
            || !self.is_running(connection.node, connection.boot)
            || !self.has_always_been_member(connection.node)
            || self.nodes[&connection.node].disk.installed != attempt.installed
            || process.is_some_and(|process| process.most_unsent_pops >= self.setup.max_pending)
    }

    /// Compares the jobs in the queue and at the consumers with those that were pushed.
    fn check_found(
        &mut self,
        found: Vec<Bytes>,
        mut acknowledged: BTreeSet<Bytes>,
        mut uncertain: Vec<Bytes>,
        unknown_pops: usize,
    ) {
        let (redelivers, mut seen) = (self.jobs.redelivers(), BTreeSet::new());
        for job in found {
            let has_push =
                acknowledged.remove(&job) || uncertain.extract_if(.., |push| *push == job).next().is_some();
            let is_repeat = !seen.insert(job.clone());
            self.jobs.explained += usize::from(!has_push);
            assert!(
                has_push
                    || redelivers && is_repeat && self.jobs.explained <= self.readers.returns.redelivered,
                "queues: {job:?} is duplicated or was rejected"
            );
        }
        assert!(
            !redelivers || acknowledged.len() <= unknown_pops,
            "redelivery: {acknowledged:?} are lost"
        );
        assert!(
            acknowledged.len() <= unknown_pops,
            "queues: {acknowledged:?} are lost"
        );
    }

    fn read_jobs(&mut self, command: &str, number: usize, db: u16) -> Vec<Bytes> {
        jobs_in(&self.read_settled(command, number, db))
    }

    /// Reads a list from the state on which the members agree. A database that does not exist is empty.
    pub(super) fn read_settled(&mut self, command: &str, number: usize, db: u16) -> Reply {
        let request = parse(command, number, db).in_mode(ReadMode::Stale);
        match self.call_node(self.members()[0], request) {
            Some(reply @ Reply::List(_)) => reply,
            other => panic!("queues: {command} got {other:?}"),
        }
    }
}

fn parse(command: &str, number: usize, db: u16) -> Request {
    Request::from(command.replace('#', &number.to_string())).in_database(db)
}

fn jobs_in(reply: &Reply) -> Vec<Bytes> {
    match reply {
        Reply::List(items) => items.iter().flat_map(jobs_in).collect(),
        Reply::Value(value) if value.starts_with(b"job") => vec![value.clone()],
        _ => Vec::new(),
    }
}
