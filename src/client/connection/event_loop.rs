//! The task of one connection, which drives the stages.
//!
//! It loops: start as many requests as the pipeline holds, write the replies that are ready, then wait. It starts
//! nothing while it writes, so a client that does not read its replies stalls only itself, until `stall_timeout` or,
//! for a subscriber, until its backlog is too large. A connection that never has to wait yields whenever its quantum is
//! spent.

use std::future::pending;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use futures::future::OptionFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use super::check::{self, Gate};
use super::reply::{self, Writer};
use super::state::link::Link;
use super::state::{
    Clock, Context, Input, Monitor, Phase, ReadAhead, Request, SHRINK_AFTER, Session, Socket, Subscriber,
    exceeds_free_memory, on_over_budget, timed_out,
};
use super::{decode, submit};
use crate::client::service::Service;
use crate::kv::Error;
use crate::node::Task;

/// How long to wait for replies after `shutdown`. The node sends them all before it stops.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// A connection that holds a large request or an overdraft is closed after this many stall timeouts without input,
/// because other requests wait for its memory.
const ABANDONED_STALLS: u32 = 10;

/// Ends the direct service of a connection that comes from a proxy, with the input after its greeting.
#[derive(Debug, thiserror::Error)]
#[error("it comes from a proxy")]
pub(super) struct Greeted(pub(super) BytesMut);

pub(super) struct Connection<'a, S> {
    pub(super) cx: Context<'a>,
    gate: Gate<'a>,
    pub(super) writer: Writer<'a, S>,
    /// Whether the node was cut off when the connection last checked its pops for that.
    was_cut_off: bool,
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    pub(super) fn new(
        service: &'a Arc<Service>,
        socket: Socket<'a, S>,
        session: Session,
        opened_after: Instant,
    ) -> Connection<'a, S> {
        let cx = Context::new(service, session, opened_after);
        Connection {
            gate: Gate::default(),
            was_cut_off: false,
            writer: Writer::new(&cx, socket),
            cx,
        }
    }

    pub(super) async fn run(&mut self, shutdown: &CancellationToken) -> io::Result<()> {
        let mut cancelled = pin!(shutdown.cancelled());
        let mut last_active = Instant::now();
        loop {
            if self.cx.subscriber.is_some() {
                self.writer.put_messages(&mut self.cx, true).await?;
                self.cx.clock.on_written();
            }
            self.start_requests();
            let cx = &mut self.cx;
            cx.memory.reservation.set(cx.pipeline.reserved_bytes());
            check::supervise_wait(cx)?;
            if cx.input.phase() == Phase::HalfClosed && cx.input.is_empty() {
                // No EXEC can follow, but a feed may keep the connection open for a long time.
                cx.transaction.reset();
            }
            self.gate.admission.release(cx);
            if cx.tracking.is_some() || cx.session.client().redirected.is_signalled() {
                reply::put_invalidations(cx);
                // The signal, which that has cleared, also announces a change of users.
                check::supervise_wait(cx)?;
            }
            let replies = self.writer.write_ready(cx).await?;
            self.writer.supervise_deliveries(cx);
            if cx.link.is_some() {
                if cx.tracking.is_some() {
                    Box::pin(self.writer.invalidate_recovered(cx)).await?;
                }
                reply::put_checkpoint(cx);
            }
            cx.update_budget();
            // A spent quantum may have left complete requests in the buffer, which come before the next read.
            let has_yielded = cx.quantum.yield_if_spent().await;
            if replies > 0 || has_yielded {
                // The pipeline has capacity again, and a client that was reading replies was not idle.
                last_active = cx.clock.on_written();
                continue;
            }
            if cx.contact.wants_check() {
                Box::pin(check_suspect(cx, &mut self.writer.socket)).await;
                continue;
            }
            if cx.input.has_deferred() && self.gate.prepare(cx).await {
                continue;
            }
            if decode::receives_too_much(cx) && decode::accepts_input(cx) {
                reject_incomplete(cx, exceeds_free_memory());
                continue;
            }
            self.was_cut_off = release_if_cut_off(cx);
            if is_done(cx) {
                return self.writer.close(cx).await;
            }
            if cx.service.node.piece_bytes().is_some() {
                // One chunk per iteration, so that a socket that is always readable does not hog the thread.
                yield_now().await;
            }
            self.wait(cancelled.as_mut(), &mut last_active).await?;
        }
    }

    /// Starts buffered requests while the pipeline and the quantum allow, and submits them to the node as one batch.
    fn start_requests(&mut self) {
        let cx = &mut self.cx;
        // The error may close the connection, which would have to wait for a write that had started behind it.
        if cx.input.has_deferred() && cx.pipeline.starts_with_error() || !decode::begin_batch(cx) {
            return;
        }
        self.gate.load.reset();
        if let Some(link) = &mut cx.link {
            link.unacknowledged.awaited = None;
        }
        cx.contact.on_input(cx.service, cx.clock.now(), false);
        submit::begin_batch(cx);
        // Subscribing and turning tracking on are exclusive, so no request follows them in the same batch.
        let is_listening = cx.subscriber.is_some() || cx.tracking.is_some();
        while cx.pipeline.has_capacity()
            && let Some(mut request) = decode::next_request(cx, check::screen)
        {
            if !self.gate.admits(cx, &mut request) {
                cx.input.defer(request);
                break;
            }
            if cx.link.is_some() {
                submit::before_linked(cx, &mut request);
            }
            let listening = is_listening.then(|| {
                check::restrict_subscriber(cx, &mut request);
                submit::Listening::before_start(cx, &mut request)
            });
            check::check_database(cx, &mut request);
            // A request is large, and each function that takes it by value after the checks copies it.
            let must_yield = submit::start(cx, request);
            cx.update_budget();
            if let Some(listening) = listening {
                listening.after_start(cx);
            }
            if cx.link.is_some() {
                submit::after_linked(cx);
            }
            if must_yield {
                break;
            }
        }
        let socket = &mut self.writer.socket;
        socket.stream.set_enabled(!cx.session.access().needs_auth());
        if cx.blocked.is_some() {
            socket.set_waiter(true);
        }
        cx.publish_stats();
        if let Err(rejections) = submit::end_batch(cx) {
            rejections
                .into_iter()
                .for_each(|answer| reply::complete(cx, answer));
        }
    }

    /// Waits for the next event and handles it.
    async fn wait(&mut self, cancelled: Pin<&mut impl Future>, last_active: &mut Instant) -> io::Result<()> {
        let Connection { cx, gate, writer, .. } = self;
        let (service, phase, is_idle) = (cx.service, cx.input.phase(), cx.pipeline.is_empty());
        let may_read = decode::accepts_input(cx);
        let read_bytes = decode::prepare_read(cx, may_read);
        let (is_starved, may_shrink) = (may_read && read_bytes == 0, cx.may_shrink());
        // A paced connection waits for its own replies first, however long they take.
        let may_time_out = is_starved && (is_idle || service.budget.is_over());
        let starved_since = cx.input.set_starved(may_time_out);
        let idle_limit = idle_timeout(cx, is_starved).filter(|_| is_idle && !gate.load.is_waiting());
        let (is_waiter, poll_at, awaits_proxy) = (writer.socket.is_waiter(), cx.poll_at(), cx.awaits_proxy());
        let is_held_up = !may_read && phase == Phase::Open && cx.blocked.is_none() && !cx.contact.has_ended;
        let subscriber =
            (cx.subscriber.as_deref()).filter(|own| !own.awaits_reply(cx.pipeline.first_ticket()));
        let invalidations = cx.tracking.as_ref().map(|own| own.registration.queue());
        let (client, monitor) = cx.session.listeners();
        let (is_monitor, stream) = (monitor.is_some(), &mut writer.socket.stream);
        tokio::select! {
            biased;
            _ = cx.pipeline.receive_many(), if !is_idle => {
                cx.contact.on_replies(cx.clock.tick());
                reply::complete_received(cx);
            }
            read = receive(service, &mut cx.input, &cx.clock, stream, read_bytes), if read_bytes > 0 || is_held_up => {
                *last_active = on_read(cx, &mut writer.socket, read)?.unwrap_or(*last_active);
            }
            overdraft = decode::capacity(service, cx.memory.large.is_some(), is_idle), if is_starved => {
                cx.memory.set_overdraft(overdraft);
            }
            () = elapsed(service, starved_since, service.options.stall_timeout), if may_time_out => {
                reject_incomplete(cx, on_over_budget(service));
            }
            _ = cancelled, if matches!(phase, Phase::Open | Phase::HalfClosed) => cx.input.drain(),
            () = cx.push.due(), if cx.push.is_active() && phase != Phase::Closing => writer.write_events(cx).await?,
            () = Subscriber::ready(subscriber), if subscriber.is_some() => {}
            () = reply::signalled(client, invalidations), if may_read || !is_idle => {}
            lines = Monitor::next(monitor), if is_monitor && is_idle => reply::put_monitored(cx, lines),
            () = elapsed(service, Some(*last_active), idle_limit.unwrap_or_default()), if idle_limit.is_some() => {
                service.counters.on_idle_closed();
                return Err(timed_out("idle for too long"));
            }
            () = cut_off(service, self.was_cut_off), if cx.deliveries.has_unsent() && cx.link.is_none() => {}
            () = reached(poll_at), if poll_at.is_some() => {}
            () = Link::acknowledged(cx.link.as_deref()), if awaits_proxy => {
                cx.clock.on_written();
            }
            () = gate.load.ended(service), if gate.load.is_waiting() => check::on_load_wait(cx),
            Some(()) = OptionFuture::from(cx.memory.shrink_timer.as_mut()), if may_shrink => {
                cx.on_shrink_timer(*last_active);
            }
            () = elapsed(service, None, SHRINK_AFTER), if is_waiter && is_idle => writer.socket.set_waiter(false),
            () = elapsed(service, None, DRAIN_MAX), if phase == Phase::Draining => {
                return Err(timed_out("the connection ended before the reply arrived"));
            }
            else => return Err(io::Error::other("internal error: the connection has nothing to wait for")),
        }
        if is_starved {
            // The socket was not watched until now.
            cx.clock.tick();
        }
        Ok(())
    }

    /// Releases what the connection holds, however it has ended.
    pub(super) async fn end(&mut self) {
        submit::on_closed(&mut self.cx);
        self.writer.settle_deliveries(&mut self.cx, false).await;
        reply::return_pops(&mut self.cx);
        reply::discard_messages(&mut self.cx).await;
        if self.cx.has_unshared_topics {
            // An idle follower would tell the leader only at the next heartbeat.
            self.cx.service.node.tell(Task::ShareTopics);
        }
    }
}

/// Starts a request that stands for dropped input, and needs no check.
#[cold]
fn start_rejected(cx: &mut Context<'_>, mut request: Request) {
    submit::before_linked(cx, &mut request);
    submit::start(cx, request);
    submit::after_linked(cx);
    cx.update_budget();
}

fn reject_incomplete(cx: &mut Context<'_>, error: Error) {
    let request = decode::drop_incomplete(cx, error);
    start_rejected(cx, request);
}

/// Decides on the writes that may have waited through an absence of the node.
async fn check_suspect<S: AsyncRead + Unpin>(cx: &mut Context<'_>, socket: &mut Socket<'_, S>) {
    if cx.contact.has_ended || check::has_closed(cx, socket).await {
        submit::on_closed(cx);
        check::decide_on_closed(cx).await;
    }
    cx.clock.on_checked(cx.service);
}

enum Received {
    Read(io::Result<usize>),
    /// The input ends behind bytes that cannot be read yet, and that arrived at about this time.
    EndAhead(Instant),
}

/// Reads up to `bytes`. If that is zero, it only records when input arrives, until that ends.
async fn receive<S: AsyncRead + Unpin>(
    service: &Service,
    input: &mut Input,
    clock: &Clock,
    stream: &mut ReadAhead<'_, S>,
    bytes: usize,
) -> Received {
    if bytes == 0 {
        let ended = Box::pin(stream.watch(clock.last_progress(), service.options.request_timeout));
        return Received::EndAhead(ended.await);
    }
    Received::Read(input.read(&mut stream.take(bytes as u64)).await)
}

/// Handles the result of a read, and returns the time of any input.
#[inline]
fn on_read<S: AsyncRead + Unpin>(
    cx: &mut Context<'_>,
    socket: &mut Socket<'_, S>,
    received: Received,
) -> io::Result<Option<Instant>> {
    let read = match received {
        Received::Read(read) => read,
        Received::EndAhead(last_input) => {
            submit::on_end_ahead(cx, last_input);
            return Ok(None);
        }
    };
    match read {
        Ok(1..) => {}
        Err(_) if socket.stream.take_overflow() => {
            reject_overflow(cx);
            return Ok(None);
        }
        Ok(0) | Err(_) => submit::on_input_ended(cx),
    }
    let bytes = read?;
    let now = decode::on_read(cx, bytes, socket.stream.take_arrival());
    if cx.link.is_none()
        && let Some(rest) = cx.input.take_greeting()
    {
        return Err(io::Error::other(Greeted(rest)));
    }
    let was_served = cx.pipeline.is_empty() && !cx.input.has_deferred() && cx.input.buffered_bytes() == bytes;
    cx.contact
        .on_input(cx.service, now, socket.stream.take_was_empty() && was_served);
    Ok(Some(now))
}

#[cold]
fn reject_overflow(cx: &mut Context<'_>) {
    let request = decode::drop_overflow(cx);
    start_rejected(cx, request);
}

/// Whether nothing is left to send. A client that closed only its sending half still receives its feed.
fn is_done(cx: &Context<'_>) -> bool {
    let is_over = match cx.input.phase() {
        Phase::Open => false,
        Phase::HalfClosed => !cx.push.is_active(),
        Phase::Draining | Phase::Closing => true,
    };
    is_over && cx.pipeline.is_empty() && !cx.input.has_deferred()
}

/// How long the connection may stay open without input or requests in flight.
fn idle_timeout(cx: &Context<'_>, is_starved: bool) -> Option<Duration> {
    let is_listening = cx.session.is_monitor() || cx.push.is_active() || cx.subscriber.is_some();
    let configured = Some(cx.service.settings.idle_timeout()).filter(|timeout| !timeout.is_zero());
    let abandoned = (cx.memory.delays_others() && !is_starved)
        .then(|| cx.service.options.stall_timeout.saturating_mul(ABANDONED_STALLS));
    configured
        .into_iter()
        .chain(abandoned)
        .min()
        .filter(|_| !is_listening)
}

/// Sleeps until the process has run for `duration` after `since`, or after now. Creates the timer lazily, because
/// `select!` builds even the futures that it does not poll. The box keeps unused timers out of the task.
async fn elapsed(service: &Service, since: Option<Instant>, duration: Duration) {
    let since = since.unwrap_or_else(Instant::now);
    Box::pin(service.pauses.timeout_from(since, duration, pending::<()>())).await;
}

/// Returns whether the connection waits for a pop on a node that is cut off.
fn release_if_cut_off(cx: &mut Context<'_>) -> bool {
    let is_cut_off = cx.deliveries.has_unsent() && cx.service.node.availability().is_cut_off();
    if is_cut_off {
        reply::release_worker(cx);
    }
    is_cut_off
}

/// Completes when the node becomes cut off, or has a leader again. Like [`elapsed`], it boxes its state.
async fn cut_off(service: &Service, was_cut_off: bool) {
    Box::pin(service.node.availability().cut_off_changed(was_cut_off)).await;
}

/// Like [`elapsed`], until a point in real time.
async fn reached(time: Option<Instant>) {
    Box::pin(sleep_until(time.unwrap_or_else(Instant::now))).await;
}
