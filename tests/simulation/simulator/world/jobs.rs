//! The queue workload: producers push unique jobs through any node, and consumers take them with blocking commands.
//!
//! At the end, each acknowledged job must be in exactly one place: its queue, or one consumer. A pop with an unknown
//! outcome may have taken one job with it. A move cannot, because each has its own destination, which is read back.
//!
//! Some runs have a queue with the same keys in each of several databases. No job may leave its database.
//! Some use `redeliver-keys`, and may repeat a job but lose none.

mod order;

use std::collections::BTreeSet;

use bytes::Bytes;
use raftline::base::rng::Rng;
use raftline::kv::{Code, Reply};
use raftline::node::{Answer, AnyOperation, Outcome, ReadMode};
use tokio::sync::mpsc::{self, UnboundedReceiver, error::TryRecvError};

use super::redelivery::Redelivery;
use super::{Event, MS, World};
use crate::simulator::node::{Effects, Requests};

/// The commands of one queue. `#` is the number of the request.
struct Queue {
    push: &'static str,
    pop: &'static str,
    contents: &'static str,
    destination: Option<&'static str>,
}

static QUEUES: [Queue; 3] = [
    Queue {
        push: "RPUSH q/moved job#",
        pop: "BLMOVE q/moved q/taken# LEFT LEFT",
        contents: "LRANGE q/moved 0 -1",
        destination: Some("LRANGE q/taken# 0 -1"),
    },
    Queue {
        push: "LPUSH q/list job#",
        pop: "BRPOP q/empty q/list",
        contents: "LRANGE q/list 0 -1",
        destination: None,
    },
    Queue {
        push: "ZADD q/sorted # job#",
        pop: "BZPOPMIN q/sorted",
        contents: "ZRANGE q/sorted 0 -1",
        destination: None,
    },
];

const REQUESTS_MAX: usize = 600;

pub(super) struct Jobs {
    pub(super) rng: Rng,
    queue: &'static Queue,
    databases: &'static [u16],
    pub(super) requests: Vec<Request>,
    pub(super) redelivery: Redelivery,
}

pub(super) struct Request {
    pub(super) node: u64,
    pub(super) boot: u64,
    db: u16,
    pub(super) is_push: bool,
    /// Whether its connection has delivered or lost the reply. Only runs with `redeliver-keys` tell the two apart.
    pub(super) is_settled: bool,
    pub(super) inbox: UnboundedReceiver<Answer>,
}

impl Jobs {
    pub(super) fn new(seed: u64, may_redeliver: bool) -> Jobs {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"job list"));
        let queue = &QUEUES[rng.below(3) as usize];
        Jobs {
            queue,
            redelivery: match may_redeliver && queue.destination.is_none() && seed / 8 % 2 == 1 {
                true => Redelivery::Requested(Vec::new()),
                false => Redelivery::Off,
            },
            databases: [&[0][..], &[0], &[0, 1], &[2, 15]][(seed / 2 % 4) as usize],
            rng,
            requests: Vec::new(),
        }
    }
}

impl World {
    /// Half of the runs have no jobs, because some faults need an idle log.
    pub(super) fn begin_jobs(&mut self) {
        if self.jobs.rng.one_in(2) {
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
        let (ids, number) = (self.ids(), self.jobs.requests.len());
        self.deliver_jobs();
        if self.is_calm || number == REQUESTS_MAX {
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
        let (node, is_push) = (ids[rng.below(ids.len() as u64) as usize], rng.below(5) < 2);
        let timeout = ["0", "0.001", "0.02", "0.1", "1"][rng.below(5) as usize];
        let command = if is_push {
            queue.push.into()
        } else {
            format!("{} {timeout}", queue.pop)
        };
        let next = self.lull_until.max(self.now + rng.below(60 * MS));
        if self.nodes[&node].process.is_some() && self.prepare_redelivery(node) {
            let inbox = self.submit_job(node, parse(&command, number, db), number);
            self.jobs.requests.push(Request {
                node,
                boot: self.nodes[&node].boot,
                db,
                is_push,
                is_settled: false,
                inbox,
            });
        }
        self.at(next, Event::Job);
    }

    /// Sends a command, which may block, as the only request of this client.
    pub(super) fn submit_job(
        &mut self,
        node: u64,
        operation: AnyOperation,
        client: usize,
    ) -> UnboundedReceiver<Answer> {
        self.submit_pipeline(node, [operation], client)
    }

    /// Sends commands that the node reads together.
    pub(super) fn submit_pipeline(
        &mut self,
        node: u64,
        operations: impl IntoIterator<Item = AnyOperation>,
        client: usize,
    ) -> UnboundedReceiver<Answer> {
        let (answers, inbox) = mpsc::unbounded_channel();
        let operations = operations
            .into_iter()
            .map(|operation| operation.blocking(client as u64));
        let requests = (0..).zip(operations).collect();
        let (boot, submission) = (self.nodes[&node].boot, Requests { requests, answers });
        self.at(
            self.now,
            Event::Submit {
                node,
                boot,
                submission,
            },
        );
        inbox
    }

    /// Lets the requests on removed nodes time out. The cluster settles without waiting for those nodes.
    pub(super) fn await_jobs_of_non_members(&mut self) {
        let (members, end) = (self.members(), self.now + 2 * self.setup.request_timeout_ms * MS);
        let is_pending = |request: &Request| {
            !members.contains(&request.node) && request.inbox.is_empty() && !request.inbox.is_closed()
        };
        while self.now < end
            && (self.jobs.requests.iter().any(is_pending)
                || self.groups.awaited_nodes().any(|node| !members.contains(&node)))
        {
            self.run_until(self.now + 50 * MS);
        }
    }

    /// Runs when the cluster has settled, and returns the number of jobs that consumers received.
    pub(super) fn check_jobs(&mut self) -> usize {
        let mut requests: Vec<_> = std::mem::take(&mut self.jobs.requests)
            .into_iter()
            .enumerate()
            .collect();
        let databases = self.jobs.databases;
        let check = |db: &u16| {
            let own = requests
                .extract_if(.., |(_, request)| request.db == *db)
                .collect();
            self.check_queue(*db, own)
        };
        databases.iter().map(check).sum()
    }

    fn check_queue(&mut self, db: u16, requests: Vec<(usize, Request)>) -> usize {
        let queue = self.jobs.queue;
        let left = self.read_jobs(queue.contents, 0, db);
        let (mut found, mut unknown_pops, mut received) = (left.clone(), 0, 0);
        let (mut acknowledged, mut uncertain) = (BTreeSet::new(), BTreeSet::new());
        for (number, request) in requests {
            let (is_push, mut inbox) = (request.is_push, request.inbox);
            let reply = match inbox.try_recv().map(|answer| answer.outcome) {
                Ok(Outcome::Reply(Reply::Error(error))) if error.code == Code::UnknownResult => None,
                Ok(Outcome::Reply(reply)) => Some(reply),
                Ok(other) => panic!("queues: request {number} got {other:?}"),
                Err(TryRecvError::Disconnected) => None,
                Err(TryRecvError::Empty) => {
                    assert!(
                        !is_push && left.is_empty(),
                        "queues: request {number} still waits, with {left:?} queued"
                    );
                    Some(Reply::Nil)
                }
            };
            let job = Bytes::from(format!("job{number}"));
            match (
                is_push,
                reply,
                queue
                    .destination
                    .map(|command| self.read_jobs(command, number, db)),
            ) {
                (true, Some(Reply::Error(_)), _) => {}
                (true, Some(_), _) => _ = acknowledged.insert(job),
                (true, None, _) => _ = uncertain.insert(job),
                (false, None, None) => unknown_pops += 1,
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

    /// Compares the jobs in the queue and at the consumers with those that were pushed.
    fn check_found(
        &self,
        mut found: Vec<Bytes>,
        mut acknowledged: BTreeSet<Bytes>,
        mut uncertain: BTreeSet<Bytes>,
        unknown_pops: usize,
    ) {
        let redelivers = matches!(self.jobs.redelivery, Redelivery::On);
        if redelivers {
            found.sort();
            found.dedup();
        }
        for job in found {
            assert!(
                acknowledged.remove(&job) || uncertain.remove(&job),
                "queues: {job:?} is duplicated or was rejected"
            );
        }
        assert!(
            !redelivers || acknowledged.is_empty(),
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

    /// Reads a list from the state on which the members agree.
    pub(super) fn read_settled(&mut self, command: &str, number: usize, db: u16) -> Reply {
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let process = self
            .node(self.members()[0])
            .process
            .as_mut()
            .expect("all members run");
        process.machine.submit_any(
            vec![(0, parse(command, number, db))],
            answers,
            &mut Effects::default(),
        );
        match inbox.try_recv().expect("a stale read replies at once").outcome {
            Outcome::Reply(reply @ Reply::List(_)) => reply,
            other => panic!("queues: {command} got {other:?}"),
        }
    }
}

fn parse(command: &str, number: usize, db: u16) -> AnyOperation {
    let command = command.replace('#', &number.to_string());
    AnyOperation::parse(&command.split(' ').collect::<Vec<_>>(), ReadMode::Stale)
        .and_then(|operation| operation.in_database(db))
        .expect("a valid command")
}

fn jobs_in(reply: &Reply) -> Vec<Bytes> {
    match reply {
        Reply::List(items) => items.iter().flat_map(jobs_in).collect(),
        Reply::Value(value) if value.starts_with(b"job") => vec![value.clone()],
        _ => Vec::new(),
    }
}
