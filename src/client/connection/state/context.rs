//! The state of one connection.

use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::activity::Activity;
use super::clock::Clock;
use super::confirmation::Confirmation;
use super::contact::Contact;
use super::deliveries::Deliveries;
use super::input::Input;
use super::link::Link;
use super::memory::Memory;
use super::output::Output;
use super::pipeline::Pipeline;
use super::push::Push;
use super::redirection::Redirection;
use super::select::Database;
use super::session::Session;
use super::subscriber::Subscriber;
use super::tracking::Tracking;
use super::transaction::Transaction;
use super::wait::Wait;
use crate::client::census::Rounds;
use crate::client::introspection::replicated;
use crate::client::service::Service;
use crate::client::service::quantum::Quantum;
use crate::kv::TRANSACTION_MAX_BYTES;
use crate::node::{Outcome, RedisMode, Stamp, Task, Tasks};

pub(crate) struct Context<'a> {
    pub(crate) service: &'a Arc<Service>,

    pub(crate) input: Input,
    pub(crate) pipeline: Pipeline,
    pub(crate) confirmation: Confirmation,
    pub(crate) output: Output,
    pub(crate) blocked: Option<Wait>,
    /// The ticket that follows the last blocking command's.
    pub(crate) wait_end: u64,
    /// Counts the receivers of the current batch's messages on other members.
    pub(crate) rounds: Rounds,
    pub(crate) deliveries: Deliveries<'a>,
    /// Set for the client of a proxy.
    pub(crate) link: Option<Box<Link>>,

    pub(crate) session: Session,
    pub(crate) database: Database,
    pub(crate) transaction: Transaction,
    pub(crate) redirection: Redirection,

    pub(crate) subscriber: Option<Box<Subscriber>>,
    /// Whether the output confirms a change of subscriptions that the leader may not have yet.
    pub(crate) has_unshared_topics: bool,
    pub(crate) tracking: Option<Box<Tracking>>,
    pub(crate) push: Push,

    pub(crate) clock: Clock,
    pub(crate) contact: Contact,
    pub(crate) quantum: Quantum<'a>,
    pub(crate) activity: Activity,
    pub(crate) memory: Memory<'a>,
}

impl<'a> Context<'a> {
    pub(crate) fn new(service: &'a Arc<Service>, session: Session, opened_after: Instant) -> Context<'a> {
        Context {
            service,
            input: Input::new(&service.options, session.access()),
            pipeline: Pipeline::new(session.client().id),
            confirmation: Confirmation::default(),
            output: Output::default(),
            blocked: None,
            wait_end: 0,
            rounds: Rounds::default(),
            deliveries: Deliveries::new(service),
            link: None,
            session,
            database: Database::default(),
            transaction: Transaction::new(
                service.options.max_request_bytes.max(TRANSACTION_MAX_BYTES),
                replicated::has_own_limit(service),
            ),
            redirection: Redirection::default(),
            subscriber: None,
            has_unshared_topics: false,
            tracking: None,
            push: Push::default(),
            clock: Clock::start(),
            contact: Contact::new(opened_after),
            quantum: service.contenders.quantum(),
            activity: Activity::default(),
            memory: Memory::new(service),
        }
    }

    /// Whether the deferred request waits for an acknowledgement from the proxy.
    #[inline]
    pub(crate) fn awaits_proxy(&self) -> bool {
        self.link.as_ref().is_some_and(|link| {
            link.unacknowledged.awaited.is_some()
                && self.input.has_deferred()
                && !self.pipeline.starts_with_error()
        })
    }

    /// Whether a write without a reply may have been executed. Recorded pops do not count, because they return.
    pub(crate) fn may_have_written(&self) -> bool {
        self.pipeline
            .executed_writes()
            .any(|ticket| !self.deliveries.is_recorded(ticket))
    }

    /// When the connection must run again without any event.
    #[inline]
    pub(crate) fn poll_at(&self) -> Option<Instant> {
        let checkpoint = self.link.as_ref().and_then(|link| link.due_at);
        checkpoint.into_iter().chain(self.deliveries.poll_at()).min()
    }

    /// Has the node perform a task while no other is in flight. `None` if its queue is full or it has stopped.
    pub(crate) async fn perform(&mut self, task: Task) -> Option<Outcome> {
        // Bounded by the single request.
        let (answers, mut inbox) = mpsc::unbounded_channel();
        let mut batch = Tasks::new(vec![(0, task)], answers, Stamp::now());
        batch.in_flight.confirmed = self.confirmation.mode();
        self.confirmation.on_batch(&mut batch, false);
        // A batch that the node does not take is dropped, which closes the channel.
        drop(self.service.node.submit_tasks(batch));
        let answer = inbox.recv().await;
        match &answer {
            Some(answer) => self.confirmation.on_answer(answer),
            None => self.confirmation.end(),
        }
        answer.map(|answer| answer.outcome)
    }

    /// Makes the requests so far visible to INFO and CLIENT LIST.
    pub(crate) fn publish_stats(&mut self) {
        if self.activity.unpublished() == 0 {
            return;
        }
        let uptime = self.clock.now().duration_since(self.service.started);
        self.service
            .counters
            .on_commands(self.activity.unpublished(), uptime);
        let mut details = self.session.client().details();
        details.db = self.database.current();
        details.input_bytes = self.input.buffered_bytes();
        self.activity.publish(&mut details);
        self.transaction.describe(&mut details);
    }

    /// Whether this client finds the leader through SENTINEL, and resends to a new one.
    #[inline]
    pub(crate) fn follows_sentinels(&self) -> bool {
        self.is_application_in(RedisMode::Sentinel)
    }

    /// Whether this client finds the leader through CLUSTER, and follows `MOVED`.
    #[inline]
    pub(crate) fn follows_slots(&self) -> bool {
        self.is_application_in(RedisMode::Cluster)
    }

    #[inline]
    fn is_application_in(&self, mode: RedisMode) -> bool {
        self.service.redis_mode() == mode && self.link.is_none() && !self.session.is_tool()
    }
}
