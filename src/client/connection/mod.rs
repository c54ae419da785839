//! Serves one client: `input` decodes requests, `dispatch` starts them, `pipeline` keeps them in order until their
//! replies arrive, and `writer` encodes those, and the feed events of `push`, into `output`.
//!
//! One task loops: start as many requests as the pipeline holds, write the replies that are ready, then wait. It starts
//! nothing while it writes, so a client that does not read its replies stalls only itself, until `stall_timeout` or,
//! for a subscriber, until its backlog is too large.
//! A connection that never has to wait yields whenever its quantum is spent.

#[path = "state/transaction/absent.rs"]
mod absent;
#[path = "check/blocking.rs"]
mod blocking;
#[path = "decode/receive.rs"]
mod buffers;
#[path = "reply/deferred.rs"]
mod deferred;
#[path = "submit/mod.rs"]
mod dispatch;
#[path = "state/handshake.rs"]
mod handshake;
#[path = "reply/hangup.rs"]
mod hangup;
#[path = "state/input.rs"]
mod input;
#[path = "reply/invalidations.rs"]
mod invalidations;
#[path = "reply/large_read.rs"]
mod large_read;
#[path = "check/admission.rs"]
mod large_request;
#[path = "check/loading.rs"]
mod loading;
#[path = "reply/local.rs"]
mod local;
mod login;
#[path = "reply/messages.rs"]
mod messages;
#[path = "state/monitor.rs"]
mod monitor;
#[path = "state/output.rs"]
mod output;
#[path = "state/overlap.rs"]
mod overlap;
#[path = "reply/pinning.rs"]
mod pinning;
#[path = "state/pipeline.rs"]
mod pipeline;
#[path = "check/prepare.rs"]
mod prepare;
#[path = "state/push.rs"]
mod push;
#[path = "state/read_ahead.rs"]
mod read_ahead;
#[path = "state/deliveries.rs"]
mod receipts;
#[path = "state/receivers.rs"]
mod receivers;
#[path = "state/redirection.rs"]
mod redirection;
#[path = "state/request.rs"]
mod request;
#[path = "state/select.rs"]
mod select;
#[path = "state/session.rs"]
mod session;
#[path = "state/slots.rs"]
mod slots;
#[path = "state/subscriber.rs"]
mod subscriber;
#[path = "state/tracking.rs"]
mod tracking;
#[path = "state/transaction/mod.rs"]
mod transaction;
#[path = "state/unsent_pops.rs"]
mod unsent_pops;
#[path = "state/window.rs"]
mod window;
#[path = "reply/writer.rs"]
mod writer;

use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::future::{AbortHandle, Abortable, Aborted, OptionFuture};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::base::limits::{ALLOWANCE_BYTES, LARGE_BYTES};
use crate::client::acl::auth::Access;
use crate::client::commands::tracking::TrackingAction;
use crate::client::commands::{Action, ConnectionAction};
use crate::client::protocol::reply::Encoding;
use crate::client::service::Service;
use crate::client::service::budget::Share;
use crate::net::SendQueue;
use crate::node::{Account, Reservation};
use blocking::Wait;
use buffers::SHRINK_AFTER;
use dispatch::Dispatcher;
use input::{Input, Phase};
use large_request::{Admission, exceeds_free_memory};
use monitor::Monitor;
use output::Output;
use pinning::Pinning;
use pipeline::Pipeline;
use push::Push;
use read_ahead::ReadAhead;
use request::Request;
use session::Session;
use subscriber::Subscriber;

/// How long to wait for replies after `shutdown`. The node sends them all before it stops.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// The addresses of a connection, for display.
#[derive(Clone, Debug)]
pub struct Ends {
    /// The client's address.
    pub client: String,
    /// The address that it connected to; empty if unknown.
    pub local: String,
}

/// Serves one client until it disconnects, violates the protocol, is killed, or has all its replies after `shutdown`.
pub async fn serve_connection<S>(service: Arc<Service>, stream: S, ends: Ends, shutdown: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    serve_stream(service, stream, |_| SendQueue::default(), None, ends, shutdown).await;
}

/// Like [`serve_connection`], for a stream that can tell how much of its output has arrived. `set_waiting`
/// is told when the client starts and stops to use blocking commands.
pub(crate) async fn serve_stream<S: AsyncRead + AsyncWrite + Unpin>(
    service: Arc<Service>,
    stream: S,
    send_queue: fn(&S) -> SendQueue,
    set_waiting: Option<fn(&S, bool)>,
    ends: Ends,
    shutdown: CancellationToken,
) {
    let _connected = service.counters.on_connected();
    let mode = service.options.read_mode;
    let (killer, killable) = AbortHandle::new_pair();
    let registered = service.clients.register(ends.client, ends.local, mode, killer);
    let access = Access::new(Arc::clone(&service.users));
    let session = Session::new(Arc::clone(registered.client()), access, mode);
    let mut connection = Connection::new(&service, stream, session);
    connection.send_queue = send_queue;
    connection.set_waiting = set_waiting;
    let ended = Abortable::new(connection.run_with_login_deadline(&shutdown), killable).await;
    let ended = match ended {
        Ok(ended) => ended,
        Err(Aborted) if registered.client().is_evicted() => Box::pin(connection.close_evicted()).await,
        Err(Aborted) => {
            service.counters.on_killed();
            Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "killed by CLIENT KILL or ACL DELUSER",
            ))
        }
    };
    connection.settle_receipts(false).await;
    connection.return_pops().await;
    connection.discard_messages().await;
    if let Err(error) = ended {
        tracing::debug!(client = registered.client().id, %error, "connection ended");
    }
}

/// Waits briefly until the log has the fate of every pop. Call it once all connections have ended, before the node
/// stops.
pub(crate) async fn finish_serving(service: &Service) {
    tokio::join!(service.receipts.flush(), unsent_pops::flush_unsent_pops(service));
}

struct Connection<'a, S> {
    service: &'a Arc<Service>,
    stream: ReadAhead<'a, S>,
    send_queue: fn(&S) -> SendQueue,
    set_waiting: Option<fn(&S, bool)>,
    /// What `set_waiting` was last told.
    is_waiter: bool,
    input: Input,
    dispatcher: Dispatcher<'a>,
    pipeline: Pipeline,
    output: Output,
    push: Push,
    subscriber: Option<Box<Subscriber>>,
    /// Whether no request may start until the pipeline is empty.
    is_exclusive: bool,
    blocked: Option<Wait>,
    /// The ticket that follows the last blocking command's.
    wait_end: u64,
    pinning: Pinning<'a>,
    share: Share<'a>,
    reservation: Share<'a>,
    /// What the ledger counts of the two budgets.
    requests: Reservation,
    replies: Reservation,
    /// Held from the time that a request becomes large until the connection has released its memory.
    large: Option<Box<Share<'a>>>,
    admission: Option<Box<Admission<'a>>>,
    /// The most that the empty buffers have taken since they were freed.
    buffers: Reservation,
    /// It runs on across requests, because starting a timer for each would slow them down.
    shrink_timer: Option<Pin<Box<Sleep>>>,
    /// Whether it holds a part of the memory for large replies.
    sends_large_read: bool,
    opened: Instant,
    /// Until when the deferred request waits for the node to load its data.
    load_deadline: Option<Instant>,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    fn new(service: &'a Arc<Service>, stream: S, session: Session) -> Connection<'a, S> {
        Connection {
            service,
            stream: ReadAhead::new(stream, &service.budget),
            send_queue: |_| SendQueue::default(),
            set_waiting: None,
            is_waiter: false,
            input: Input::new(&service.options, session.access()),
            pinning: Pinning::new(&service.pins, Arc::clone(session.client())),
            pipeline: Pipeline::new(session.client().id),
            dispatcher: Dispatcher::new(service, session),
            output: Output::default(),
            push: Push::default(),
            subscriber: None,
            is_exclusive: false,
            blocked: None,
            wait_end: 0,
            share: service.budget.share(),
            reservation: service.reserved_replies.share(),
            requests: service.node.ledger().open(Account::Requests),
            replies: service.node.ledger().open(Account::Replies),
            large: None,
            admission: None,
            buffers: service.node.ledger().open(Account::Buffers),
            shrink_timer: None,
            sends_large_read: false,
            opened: Instant::now(),
            load_deadline: None,
        }
    }

    async fn run(&mut self, shutdown: &CancellationToken) -> io::Result<()> {
        let mut cancelled = pin!(shutdown.cancelled());
        let mut last_active = Instant::now();
        loop {
            if self.subscriber.is_some() {
                self.put_messages().await?;
                self.dispatcher.on_written();
            }
            self.start_requests();
            self.reservation.set(self.pipeline.reserved_bytes());
            self.supervise_wait()?;
            if self.input.phase() == Phase::HalfClosed && self.input.is_empty() {
                // No EXEC can follow, but a feed may keep the connection open for a long time.
                self.dispatcher.discard_transaction();
            }
            self.release_admission();
            let replies = self.write_ready().await?;
            self.supervise_receipts();
            self.supervise_pops();
            self.update_budget();
            // A spent quantum may have left complete requests in the buffer, which come before the next read.
            let has_yielded = self.dispatcher.quantum().yield_if_spent().await;
            if replies > 0 || has_yielded {
                // The pipeline has capacity again, and a client that was reading replies was not idle.
                last_active = self.dispatcher.on_written();
                continue;
            }
            if self.input.has_deferred()
                && self.load_deadline.is_none()
                && (self.prepare_deferred().await || self.admit_deferred().await)
            {
                continue;
            }
            if self.receives_too_much() && self.accepts_input() {
                self.reject_incomplete(exceeds_free_memory());
                continue;
            }
            if self.is_done() {
                if self.subscriber.is_some() {
                    Box::pin(self.move_shard_channels()).await?;
                }
                self.put_subscriber_error();
                self.write_feed_error().await?;
                // Closing waits for the client, and an invalidation that was redirected here meanwhile would be lost.
                self.service.clients.remove(self.dispatcher.session().client().id);
                self.settle_receipts(true).await;
                self.settle_pops().await;
                return self.input.close(&mut self.stream).await;
            }
            if self.service.node.piece_bytes().is_some() {
                // One chunk per iteration, so that a socket that is always readable does not hog the thread.
                yield_now().await;
            }
            self.wait(cancelled.as_mut(), &mut last_active).await?;
        }
    }

    /// Whether nothing is left to send. A client that closed only its sending half still receives its feed.
    fn is_done(&self) -> bool {
        let is_over = match self.input.phase() {
            Phase::Open => false,
            Phase::HalfClosed => !self.push.is_active(),
            Phase::Draining | Phase::Closing => true,
        };
        is_over && self.pipeline.is_empty() && !self.input.has_deferred()
    }

    /// How long the connection may stay open without input or requests in flight.
    fn idle_timeout(&self, is_monitor: bool, is_starved: bool) -> Option<Duration> {
        let is_listening = is_monitor || self.push.is_active() || self.subscriber.is_some();
        let configured = Some(self.service.settings.idle_timeout()).filter(|timeout| !timeout.is_zero());
        let delays_others = self.large.is_some() || self.share.overdraft.is_some();
        let abandoned = (delays_others && !is_starved).then(|| {
            self.service
                .options
                .stall_timeout
                .saturating_mul(large_request::ABANDONED_STALLS)
        });
        configured
            .into_iter()
            .chain(abandoned)
            .min()
            .filter(|_| !is_listening && self.load_deadline.is_none())
    }

    #[inline]
    fn accepts_input(&self) -> bool {
        self.input.phase() == Phase::Open
            && (self.pipeline.has_capacity() && !self.input.has_deferred() || self.reads_while_blocked())
    }

    /// Waits for the next event and handles it.
    async fn wait(&mut self, cancelled: Pin<&mut impl Future>, last_active: &mut Instant) -> io::Result<()> {
        let (service, phase, is_idle) = (self.service, self.input.phase(), self.pipeline.is_empty());
        let is_monitor = self.dispatcher.monitor().is_some();
        let may_read = self.accepts_input();
        let read_bytes = self.prepare_read(may_read);
        let (is_starved, may_shrink) = (may_read && read_bytes == 0, self.may_shrink());
        // A paced connection waits for its own replies first, however long they take.
        let may_time_out = is_starved && (is_idle || service.budget.is_over());
        let starved_since = self.input.set_starved(may_time_out);
        let idle_timeout = self.idle_timeout(is_monitor, is_starved).filter(|_| is_idle);
        let mut stream = (&mut self.stream).take(read_bytes as u64);
        let subscriber = self
            .subscriber
            .as_deref()
            .filter(|own| !own.awaits_reply(self.pipeline.first_ticket()));
        let poll_at = self
            .dispatcher
            .receipts()
            .as_ref()
            .and_then(|held| held.poll_at());
        let (client, monitor, invalidations) = self.dispatcher.listeners();
        tokio::select! {
            biased;
            _ = self.pipeline.receive_many(), if !is_idle => {
                self.dispatcher.tick();
                self.pipeline.drain_received(|pipeline, answer| self.dispatcher.complete(pipeline, answer));
            }
            read = self.input.read(&mut stream), if read_bytes > 0 => {
                *last_active = self.on_read(read)?.unwrap_or(*last_active);
            }
            overdraft = large_request::capacity(service, self.large.is_some(), is_idle), if is_starved => {
                self.set_overdraft(overdraft);
            }
            () = elapsed(starved_since, service.options.stall_timeout), if may_time_out => {
                self.reject_incomplete(self.on_over_budget());
            }
            _ = cancelled, if matches!(phase, Phase::Open | Phase::HalfClosed) => self.input.drain(),
            () = self.push.due(), if self.push.is_active() && phase != Phase::Closing => self.write_events().await?,
            () = Subscriber::ready(subscriber), if subscriber.is_some() => {}
            () = invalidations::signalled(client, invalidations), if may_read || !is_idle => {}
            lines = Monitor::next(monitor), if is_monitor && is_idle => self.put_monitored(lines),
            () = elapsed(Some(*last_active), idle_timeout.unwrap_or_default()), if idle_timeout.is_some() => {
                service.counters.on_idle_closed();
                return Err(timed_out("idle for too long"));
            }
            () = elapsed(poll_at, Duration::ZERO), if poll_at.is_some() => {}
            () = loading::ended(service, self.load_deadline), if self.load_deadline.is_some() => self.on_load_wait(),
            Some(()) = OptionFuture::from(self.shrink_timer.as_mut()), if may_shrink => {
                self.on_shrink_timer(*last_active);
            }
            () = elapsed(None, SHRINK_AFTER), if self.is_waiter && is_idle => self.set_waiter(false),
            () = elapsed(None, DRAIN_MAX), if phase == Phase::Draining => {
                return Err(timed_out("the connection ended before the reply arrived"));
            }
            else => return Err(io::Error::other("internal error: the connection has nothing to wait for")),
        }
        Ok(())
    }

    /// Starts buffered requests while the pipeline and the quantum allow, and submits them to the node as one batch.
    fn start_requests(&mut self) {
        if self.dispatcher.is_database_ambiguous() {
            self.input.discard();
        }
        if self.input.is_empty() {
            return;
        }
        self.load_deadline = None;
        self.dispatcher.refresh_access(&mut self.input);
        if self.input.buffered_bytes() > ALLOWANCE_BYTES {
            let max_bytes = self.service.node.ledger().request_max_bytes();
            self.input.codec().limit_memory(max_bytes);
        }
        self.pipeline.begin_batch(
            self.service.node.orders_pipelines(),
            self.reservation.available_bytes(),
        );
        // Subscribing and turning tracking on are exclusive, so no request follows them in the same batch.
        let is_listening = self.subscriber.is_some() || self.dispatcher.tracking().is_some();
        while self.pipeline.has_capacity()
            && let Some(mut request) = self.dispatcher.next_request(&mut self.input, &mut self.output)
        {
            if self.service.is_loading() && self.awaits_load(&mut request) {
                self.input.defer(request);
                break;
            }
            self.check_budget(&mut request);
            let is_exclusive = self.needs_exclusion(&request);
            let must_wait = |action| self.dispatcher.must_wait(action, &self.pipeline, &self.push);
            if ((is_exclusive || self.is_exclusive) && !self.pipeline.is_empty())
                || request.action.as_ref().is_ok_and(must_wait)
                || (is_exclusive && !self.use_admission(&request))
            {
                self.input.defer(request);
                break;
            }
            self.is_exclusive = is_exclusive;
            if is_exclusive || self.blocked.is_some() {
                self.set_wait(Wait::of(&request, &self.dispatcher));
            }
            let must_yield = match is_listening {
                true => self.start_while_listening(request),
                false => self.start(request),
            };
            if must_yield {
                break;
            }
        }
        let needs_auth = self.dispatcher.session().access().needs_auth();
        self.stream.set_enabled(!needs_auth);
        self.dispatcher.publish_stats(&self.input);
        self.dispatcher.submit(&mut self.pipeline);
    }

    /// Returns whether the connection must yield before it starts another request.
    #[inline(always)]
    fn start(&mut self, mut request: Request) -> bool {
        self.dispatcher.check_database(&mut request);
        let (input, pipeline) = (&mut self.input, &mut self.pipeline);
        let must_yield = self.dispatcher.start(request, input, pipeline, &self.push);
        self.update_budget();
        must_yield
    }

    /// Whether the request must neither overlap with earlier nor with later ones, whose meaning it can change. A large
    /// one needs an admission of its own.
    #[inline]
    fn needs_exclusion(&self, request: &Request) -> bool {
        match &request.action {
            _ if self.is_paced(request) => true,
            Ok(Action::Block(_)) => true,
            Ok(Action::Local(command)) if local::is_exclusive(command, self.service) => true,
            Ok(Action::Transaction(_)) => {
                self.dispatcher.has_deferred_steps()
                    || self.dispatcher.selects_in_transaction()
                    || self.dispatcher.memory_bytes() > LARGE_BYTES
            }
            Ok(Action::Connection(ConnectionAction::Tracking(TrackingAction::Switch(_)))) => true,
            Ok(Action::Connection(ConnectionAction::Hello { .. } | ConnectionAction::Reset))
                if self.dispatcher.tracking().is_some() =>
            {
                true
            }
            Ok(Action::Connection(_)) => self.subscriber.is_some(),
            _ => request.bytes > LARGE_BYTES,
        }
    }

    /// Starts a request of a subscriber or of a tracking client.
    fn start_while_listening(&mut self, mut request: Request) -> bool {
        let encoding = Encoding::of(request.protocol, self.dispatcher.session().resp3());
        if matches!(request.action, Ok(Action::Connection(ConnectionAction::Reset))) {
            self.drop_subscriber();
        } else if self.subscriber.is_some() && encoding == Encoding::Resp2 {
            subscriber::restrict_resp2(&mut request);
        }
        let is_login = matches!(&request.action, Ok(Action::Connection(action)) if action.login().is_some());
        if let Some(subscriber) = &mut self.subscriber
            && request
                .action
                .as_ref()
                .is_ok_and(|action| action.mutation().is_some() || action.is_exec())
        {
            subscriber.on_write(self.pipeline.next_ticket());
        }
        let keeps_caching = self.track(&mut request);
        let must_yield = self.start(request);
        self.after_tracked(keeps_caching);
        if is_login && let Some(subscriber) = &self.subscriber {
            subscriber.set_user(self.dispatcher.session().access());
        }
        must_yield
    }
}

/// Sleeps until `duration` after `since`, or after now. Creates the timer lazily, because `select!` builds even the
/// futures that it does not poll. The box keeps unused timers out of the task.
async fn elapsed(since: Option<Instant>, duration: Duration) {
    Box::pin(sleep_until(since.unwrap_or_else(Instant::now) + duration)).await;
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}

#[cfg(test)]
mod tests;
