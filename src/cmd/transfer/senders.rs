//! Threads that each send one transaction at a time on a connection of their own.
//!
//! A transaction takes several round trips and a disk sync. With several in flight, the cluster works on some while
//! the caller prepares the next.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;

use anyhow::{Context, Result};

use super::server::Cluster;
use crate::cmd::remote::{Reply, Request};

/// Far below the window of a session, so that a transaction can be retried while the later ones complete.
const CONNECTIONS_MAX: usize = 8;

pub(super) struct Transaction {
    pub database: u32,
    pub commands: Vec<Request>,
    /// `EXEC`, or without `commands` a write that needs no transaction.
    pub exec: Request,
}

impl Transaction {
    /// Returns the reply to each command.
    pub(super) fn run(self, cluster: &mut Cluster) -> Result<Vec<Reply>> {
        match self.commands.is_empty() {
            true => Ok(vec![cluster.write(&self.exec)?.into_result()?]),
            false => cluster.transact(self.commands, &self.exec),
        }
    }
}

type Job = (Transaction, Sender<Result<Vec<Reply>>>);

/// The outcome of a transaction in flight.
pub(super) struct Outcome(Receiver<Result<Vec<Reply>>>);

impl Outcome {
    pub(super) fn wait(self) -> Result<Vec<Reply>> {
        self.0.recv().context("the sending thread has stopped")?
    }
}

/// The threads end when this is dropped.
pub(super) struct Senders {
    queues: Vec<Sender<Job>>,
    sent: usize,
}

impl Senders {
    /// Starts as many as the cluster accepts connections for, which may be none.
    pub(super) fn start(cluster: &Cluster) -> Senders {
        let start_one = |_| {
            let (cluster, (queue, jobs)) = (cluster.connect_again().ok()?, channel());
            thread::Builder::new().spawn(move || serve(cluster, jobs)).ok()?;
            Some(queue)
        };
        // The shards share the connections.
        let share = cluster.share(CONNECTIONS_MAX as u64).max(2);
        Senders {
            queues: (0..share).map_while(start_one).collect(),
            sent: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.queues.len()
    }

    /// Uses the connections in turn. Transactions may commit in any order.
    pub(super) fn send(&mut self, transaction: Transaction) -> Outcome {
        let (done, outcome) = channel();
        if let Some(queue) = self.queues.get(self.sent % self.count().max(1)) {
            // A failure drops `done`, which the outcome reports.
            queue.send((transaction, done)).ok();
        }
        self.sent += 1;
        Outcome(outcome)
    }
}

fn serve(mut cluster: Cluster, jobs: Receiver<Job>) {
    let mut selected = None;
    for (transaction, done) in jobs {
        let run = || {
            if selected != Some(transaction.database) {
                selected = None;
                cluster.select(transaction.database)?;
                selected = Some(transaction.database);
            }
            transaction.run(&mut cluster)
        };
        done.send(run()).ok();
    }
}
