//! Workers that block on lists while the nodes change their release and the cluster changes its feature level.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, let_pass, wait_for};
use support::workload::Roaming;

use crate::blocking::block;

/// Lets the worker block again before the next job, and avoids a busy loop while a node is down.
const PAUSE: Duration = Duration::from_millis(30);

/// A list with one producer of numbered jobs, and one worker.
pub struct Queue {
    key: &'static str,
    command: &'static str,
    producer: Mutex<Roaming>,
    worker: Mutex<Roaming>,
    pushed: AtomicUsize,
    received: Mutex<Vec<usize>>,
    /// The worker's requests that may have taken a job without delivering it.
    unknown: AtomicUsize,
}

impl Queue {
    pub fn all(cluster: &Cluster) -> Vec<Queue> {
        let queue = |(key, command)| Queue {
            key,
            command,
            producer: Mutex::new(Roaming::new(&cluster.addresses(), 1)),
            worker: Mutex::new(Roaming::new(&cluster.addresses(), 0)),
            pushed: AtomicUsize::new(0),
            received: Mutex::default(),
            unknown: AtomicUsize::new(0),
        };
        let queues = [
            ("popped", "BLPOP popped 1"),
            ("moved", "BLMOVE moved moved:done LEFT RIGHT 1"),
        ];
        queues.into_iter().map(queue).collect()
    }

    pub fn produce(&self) {
        let (key, job) = (self.key, self.pushed.load(Ordering::SeqCst));
        let push = format!("ONCE {key}:{job} RPUSH {key} {job}");
        if let Some(Reply::Integer(_)) = self.producer.lock().unwrap().call(&push) {
            self.pushed.fetch_add(1, Ordering::SeqCst);
        }
        let_pass(PAUSE);
    }

    pub fn consume(&self) {
        let mut worker = self.worker.lock().unwrap();
        if worker.client().is_none() {
            return let_pass(PAUSE);
        }
        let job = match worker.call(self.command) {
            Some(Reply::Text(job)) => job,
            Some(popped @ Reply::List(_)) => popped.into_texts().remove(1),
            Some(reply) if reply.code() != Some("UNKNOWNRESULT") => return let_pass(PAUSE),
            _ => {
                self.unknown.fetch_add(1, Ordering::SeqCst);
                return;
            }
        };
        self.received.lock().unwrap().push(job.parse().unwrap());
    }

    pub fn wait_for_more(&self) {
        let count = || self.received.lock().unwrap().len();
        let before = count();
        wait_for(self.command, SOON, || (count() >= before + 3).then_some(()));
    }

    /// No job is repeated. A move loses none, and a pop at most one for each request without a result. The order
    /// is not checked: at level 4, later jobs overtake one that was offered to a node that has stopped.
    pub fn assert_all_there(&self, cluster: &Cluster) {
        let list = |key: &str| -> Vec<usize> {
            let jobs = cluster.call(1, &format!("LRANGE {key} 0 -1")).into_texts();
            jobs.iter().map(|job| job.parse().unwrap()).collect()
        };
        let received = self.received.lock().unwrap().clone();
        self.assert_unique(&received);
        let (mut jobs, lost_max) = match self.command.starts_with("BLMOVE") {
            true => (list("moved:done"), 0),
            false => (received, self.unknown.load(Ordering::SeqCst)),
        };
        jobs.extend(list(self.key));
        self.assert_unique(&jobs);
        let pushed = 0..self.pushed.load(Ordering::SeqCst);
        let lost: Vec<_> = pushed.filter(|job| !jobs.contains(job)).collect();
        assert!(lost.len() <= lost_max, "{} lost {lost:?}", self.key);
    }

    fn assert_unique(&self, jobs: &[usize]) {
        let mut seen = BTreeSet::new();
        let repeated: Vec<_> = jobs.iter().filter(|job| !seen.insert(**job)).collect();
        assert!(repeated.is_empty(), "{} repeated {repeated:?}", self.key);
    }
}

/// A `BLPOP` and a `BLMOVE` on each of some nodes, all on one list that stays empty.
pub struct IdleWorkers(Vec<Client>);

impl IdleWorkers {
    pub fn block(cluster: &Cluster, ids: &[u64]) -> IdleWorkers {
        let mut workers = Vec::new();
        for id in ids {
            for command in ["BLPOP idle 0", "BLMOVE idle idle:done LEFT RIGHT 0"] {
                workers.push(block(cluster, *id, command));
            }
        }
        IdleWorkers(workers)
    }

    /// Each gets one job.
    pub fn assert_served(mut self, cluster: &Cluster) {
        let jobs: Vec<_> = (0..self.0.len()).map(|job| job.to_string()).collect();
        assert_eq!(
            cluster.call(1, &format!("RPUSH idle {}", jobs.join(" "))).code(),
            None
        );
        let (mut popped, mut moved) = (Vec::new(), Vec::new());
        for worker in &mut self.0 {
            match worker.receive().unwrap() {
                Reply::Text(job) => moved.push(job),
                reply => popped.push(reply.into_texts().remove(1)),
            }
        }
        let mut done = cluster.call(1, "LRANGE idle:done 0 -1").into_texts();
        popped.extend_from_slice(&moved);
        [&mut popped, &mut moved, &mut done]
            .into_iter()
            .for_each(|jobs| jobs.sort());
        assert_eq!((popped, done), (jobs, moved));
    }
}
