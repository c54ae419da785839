//! A node for tests: a task that owns a `kv::Store` and answers submissions, without Raft, disk or peers.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::kv::{Budget, DbIndex, FeatureLevel, History, Reply, Statement, Store, User, Write};
use crate::node::engine::Statistics;
use crate::node::{
    Answer, Feeds, Member, MemberProgress, Node, Outcome, Queue, Role, Stamp, Status, Task, Tasks,
    TrackedReads, Views,
};
use crate::raft::{Index, NodeId, Term};

use crate::client::Ends;
use crate::client::Options;
use crate::client::Service;
use crate::client::serve_connection;

/// The time of all entries: 2026-01-01.
const NOW_MS: u64 = 1_767_225_600_000;

/// What tests can see and steer.
#[derive(Debug)]
pub(crate) struct Fake {
    pub(crate) service: Arc<Service>,
    pub(crate) shutdown: CancellationToken,
    /// The sizes of the submissions, in their order.
    pub(crate) batches: mpsc::UnboundedReceiver<usize>,
}

impl Fake {
    /// A node that replies to each submission after `delay`, and to its requests in reverse order.
    pub(crate) fn start(options: Options, delay: Duration) -> Fake {
        Fake::start_as(options, delay, |_| {})
    }

    /// Like [`Fake::start`], with `adjust` applied to every status. Otherwise the node is the leader.
    pub(crate) fn start_as(options: Options, delay: Duration, adjust: fn(&mut Status)) -> Fake {
        let (node, queue) = Node::channel(16);
        // Bounded by what one test sends.
        let (seen, batches) = mpsc::unbounded_channel();
        queue
            .shared
            .published
            .update_settings(&Store::at_level(FeatureLevel::LATEST));
        tokio::spawn(drive(queue, seen, delay, adjust));
        let service = Service::new(node, options);
        Fake {
            service,
            shutdown: CancellationToken::new(),
            batches,
        }
    }

    /// A new client.
    pub(crate) fn connect(&self) -> DuplexStream {
        self.connect_with(1 << 16)
    }

    /// Connects a client over a pipe with this capacity in bytes.
    pub(crate) fn connect_with(&self, pipe_bytes: usize) -> DuplexStream {
        let (client, server) = duplex(pipe_bytes);
        let (service, shutdown) = (self.service.clone(), self.shutdown.clone());
        let ends = Ends {
            client: "test:1".into(),
            local: "test:2".into(),
        };
        tokio::spawn(serve_connection(service, server, ends, shutdown));
        client
    }

    /// What a client gets that sends this, closes its sending half, and reads to the end.
    pub(crate) async fn talk(&self, input: impl AsRef<[u8]>) -> String {
        let (mut reader, mut writer) = tokio::io::split(self.connect());
        let input = input.as_ref().to_vec();
        tokio::spawn(async move {
            writer.write_all(&input).await.ok();
            writer.shutdown().await.ok();
        });
        let mut output = Vec::new();
        reader.read_to_end(&mut output).await.unwrap();
        String::from_utf8_lossy(&output).into_owned()
    }
}

async fn drive(
    mut queue: Queue,
    seen: mpsc::UnboundedSender<usize>,
    delay: Duration,
    adjust: fn(&mut Status),
) {
    let (mut store, feeds) = (
        Store::at_level(FeatureLevel::LATEST),
        queue.shared.open_feeds(History::new(0)),
    );
    while let Some(submission) = next_submission(&mut queue, &feeds).await {
        seen.send(submission.requests.len()).ok();
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        *queue.shared.published.statistics() = Statistics::of(&store);
        let track =
            |(ticket, task): &(u64, Task)| track(&feeds, submission.tracked.as_deref(), *ticket, task);
        let requests = submission.requests.into_iter().inspect(track);
        let answers = requests.map(|(ticket, task)| Answer {
            ticket,
            at: Some(Stamp::now()).filter(|_| task.is_write()).unwrap_or_default(),
            outcome: outcome(task, &mut store, &feeds),
        });
        let answers: Vec<Answer> = answers.collect();
        queue.shared.published.update_settings(&store);
        queue.shared.published.users.publish(&store);
        feeds.tell();
        for mut answer in answers.into_iter().rev() {
            if let Outcome::Status(status) = &mut answer.outcome {
                adjust(status);
            }
            submission.answers.send(answer).ok();
        }
    }
}

fn outcome(task: Task, store: &mut Store, feeds: &Feeds) -> Outcome {
    match task {
        Task::Write(write) | Task::Script(write, _) => apply(store, feeds, &write),
        Task::Read(read, db, user, _) => serve_read(store, db, &read, &user),
        Task::Confirm(confirmation) => apply(store, feeds, &Write::new((*confirmation).into(), None)),
        Task::Census(..) => Outcome::Reply(Reply::List(Vec::new())),
        Task::Inspect(_) | Task::Rescue(_) | Task::SyncTime | Task::Split(_) => Outcome::Reply(Reply::Ok),
        // There are no followers.
        Task::Replication(_) | Task::Applied(_) => Outcome::Reply(Reply::List(vec![Reply::Integer(0); 3])),
        Task::Block { db, command, .. } => match command.attempt(None) {
            Statement::Write(pop) => apply(store, feeds, &Write::new(pop, None).in_database(db)),
            Statement::Read(read) => {
                let budget = &mut Budget::unlimited();
                Outcome::Reply(store.db(db).read_within(&read, &User::ANONYMOUS, NOW_MS, budget))
            }
        },
        Task::Unblock { .. }
        | Task::Return(_)
        | Task::CountReturns
        | Task::LogEnd
        | Task::ShareTopics
        | Task::Withdraw(_)
        | Task::WasAbsent(_) => Outcome::Reply(Reply::Integer(0)),
        Task::Listing(_, db, _) | Task::Settings(db, _) | Task::View(db, _) => {
            Outcome::View(Views::default().take(store, db, feeds))
        }
        Task::Feed { db, prefix, from, .. } => feeds
            .start(db, prefix, from)
            .map_or_else(|error| Outcome::Reply(error.into()), Outcome::Feed),
        Task::Transfer(_) | Task::Snapshot | Task::Change(_) | Task::Verify | Task::Rebuild => {
            Outcome::Reply(Reply::Ok)
        }
        Task::Status => Outcome::Status(Box::new(status(store))),
    }
}

/// Tells the tracker of a request that is about to run.
fn track(feeds: &Feeds, reads: Option<&TrackedReads>, ticket: u64, task: &Task) {
    let Some(reads) = reads else { return };
    if let Some(keys) = reads.keys.get(&ticket) {
        feeds.tracker().on_read(reads.client, ticket, keys);
    }
    if task.is_write() {
        feeds.tracker().before_write(reads.client, ticket);
    }
}

/// Lets the broker catch up meanwhile, as the driver does.
async fn next_submission(queue: &mut Queue, feeds: &Feeds) -> Option<Tasks> {
    loop {
        tokio::select! {
            biased;
            submission = queue.recv_tasks() => return submission,
            () = tokio::task::yield_now(), if feeds.broker().is_behind() => feeds.tell(),
        }
    }
}

fn apply(store: &mut Store, feeds: &Feeds, write: &Write) -> Outcome {
    if write.mutation().has_unchecked_watch() {
        let mut checked = write.clone();
        feeds.with_history(|history| checked.check_absent_keys(history));
        return apply(store, feeds, &checked);
    }
    if write.mutation().has_script() {
        return match crate::node::effects_of(store, feeds, write, NOW_MS) {
            Ok(effects) => apply(store, feeds, &effects),
            Err(error) => Outcome::Reply(Reply::Error(error)),
        };
    }
    let reply = store.apply_write(store.applied() + 1, NOW_MS, write);
    feeds.record(store);
    Outcome::Reply(reply)
}

fn status(store: &Store) -> Status {
    let member = |id, progress| Member {
        id: NodeId(id),
        voter: id < 3,
        peer: format!("10.0.0.{id}:7239"),
        client: format!("10.0.0.{id}:7238"),
        progress,
    };
    let progress = MemberProgress {
        match_index: Index(7),
        ..MemberProgress::default()
    };
    Status {
        cluster: "test".into(),
        node: NodeId(1),
        role: Role::Leader,
        term: Term(3),
        leader: Some(NodeId(1)),
        applied: Index(store.applied()),
        keys: store.len() as u64,
        bytes: store.bytes(),
        expiring_keys: store.expiring_len() as u64,
        expired_keys: store.expired(),
        members: vec![member(1, Some(progress)), member(2, None), member(3, None)],
        problems: vec!["the disk is slow; buy a faster one".into()],
        ..Status::default()
    }
}

fn serve_read(store: &Store, db: DbIndex, read: &crate::kv::Read, user: &User) -> Outcome {
    let budget = &mut Budget::for_reads(store.work_limit(None));
    Outcome::Reply(store.db(db).read_within(read, user, NOW_MS, budget))
}
