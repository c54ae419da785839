//! One client: decode, look up, ask the node, encode, in order.
//!
//! One task does it all in turns: take as many requests as may be under way, submit them, write what is
//! ready, and only then wait for answers or more bytes. While it writes it does nothing else, so a client that
//! does not read its replies stops itself, and is cut after a time; what it still sends is for `ahead`.

mod feed;
mod output;
mod pinning;
mod read_ahead;
pub(super) mod session;
#[cfg(test)]
mod tests;
mod transaction;

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures::future::{AbortHandle, Abortable, Aborted};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::sync::mpsc;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until};
use tokio_util::codec::Decoder;
use tokio_util::sync::CancellationToken;

use crate::kv::{Code, Dedup, Error, Mutation, Query, Read, Reply, TRANSACTION_MAX_BYTES, User, Write};
use crate::node::{
    Answer, Feed, HeldView, Operation, Outcome, ReadMode, Stage, Stamp, Task, Tasks, stopping,
};

use crate::client::Options;
use crate::client::Service;
use crate::client::acl::auth::Access;
use crate::client::commands::{self, Action, ConnectionAction, Kind, Page, Repeat, ScanStep, Walk, err};
use crate::client::introspection::info::info_while_loading;
use crate::client::introspection::pages;
use crate::client::protocol::codec::{Codec, Dialect, Frame, Limits, words_again};
use crate::client::protocol::reply::{Encoding, Response};
use crate::client::scan::Cursor;
use crate::client::service::budget::{ALLOWANCE_BYTES, Share};
use crate::client::service::slowlog;
use crate::client::service::stats::Ending;
use feed::Following;
use pinning::Pinning;
use read_ahead::Ahead;
use session::Session;
use transaction::{Begun, Local, Transaction, with_locals};

/// How many requests of one connection may be under way.
const REQUESTS_MAX: usize = 1024;

/// How many bytes they may have, beyond the one that passes it.
const REQUESTS_MAX_BYTES: usize = 4 << 20;

/// How many writes that answer with values may be under way.
const EXCHANGES_MAX: usize = 64;

/// How many words one request may have.
const WORDS_MAX: usize = 1 << 20;

/// The most that a request may have before AUTH: room for that, and not much more for strangers.
const LOGIN_MAX_BYTES: usize = 16 << 10;

/// The bounds of one read from the socket; it grows while reads are full and shrinks when they are not, so
/// that ten thousand quiet clients cost little.
const READ_MIN_BYTES: usize = 1 << 10;
const READ_MAX_BYTES: usize = 64 << 10;

/// After so long without a request a connection gives back what its buffers have grown to. One that is busy would need
/// it again for the next batch.
const SHRINK_AFTER: Duration = Duration::from_millis(200);

/// How long after `shutdown` answers are waited for: the node gives them all before it ends.
const DRAIN_MAX: Duration = Duration::from_secs(5);

/// Where a connection comes from and where it arrived, for people; the latter may be empty.
#[derive(Clone, Debug)]
pub struct Ends {
    /// The client's address.
    pub client: String,
    /// The address that it connected to.
    pub local: String,
}

/// Serves one client until it leaves, breaks the protocol, is killed, or `shutdown` comes and its last answer is out.
pub async fn serve_connection<S>(service: Arc<Service>, stream: S, ends: Ends, shutdown: CancellationToken)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let _connected = service.counters.on_connected();
    let mode = service.options.read_mode;
    let (killer, killable) = AbortHandle::new_pair();
    let registered = service.clients.register(ends.client, ends.local, mode, killer);
    let access = Access::new(Arc::clone(&service.users));
    let session = Session::new(Arc::clone(registered.client()), access, mode);
    let mut connection = Connection::new(&service, stream, session);
    let ended = Abortable::new(connection.run(&shutdown), killable).await;
    let ended = match ended {
        Ok(ended) => ended,
        Err(Aborted) if registered.client().is_evicted() => connection.close_evicted().await,
        Err(Aborted) => {
            service.counters.on_killed();
            Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "killed by CLIENT KILL",
            ))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(client = registered.client().id, %error, "connection ended");
    }
}

/// One client.
struct Connection<'a, S> {
    service: &'a Arc<Service>,
    stream: Ahead<'a, S>,
    session: Session,
    transaction: Transaction,
    codec: Codec,
    input: BytesMut,
    /// How much to read at once.
    read_bytes: usize,
    output: BytesMut,
    /// Whether the buffers have taken more than a connection may hold without being counted.
    has_grown: bool,
    /// When the last bytes came: the requests in `input` are whole since then, for nothing is read while there is one.
    last_read: Stamp,
    /// When they came, or the node has last answered with something else than an error; later by the time that replies
    /// have taken to be written since.
    went_well_at: Instant,
    /// The writes whose answers are in `output`, by where their last stage began.
    replied: Vec<(Stamp, u64)>,
    /// The requests under way, oldest first.
    slots: VecDeque<Slot>,
    /// The ticket of the first slot; the others follow without gaps.
    first_ticket: u64,
    /// Bytes of the requests in `slots`, and of those answers that are no values of the store.
    slots_bytes: usize,
    /// What all of this counts for among all connections.
    share: Share<'a>,
    pinning: Pinning,
    /// Since when nothing is read for want of room among all connections.
    starved_since: Option<Instant>,
    /// Requests that the node has not answered yet, of each kind. At most one of the two is not 0.
    writes: usize,
    reads: usize,
    /// A request that must wait for those of the other kind.
    held: Option<Box<Parsed>>,
    /// How many requests were submitted together last; the next ones are likely to be as many.
    batch_len: usize,
    answers: mpsc::UnboundedSender<Answer>,
    inbox: mpsc::UnboundedReceiver<Answer>,
    /// Room for those that come together.
    arrived: Vec<Answer>,
    /// The change feed, while it is on; and whether one is about to begin.
    feed: Option<Following>,
    begins_feed: bool,
    /// Why the last feed could not go on: said last.
    feed_end: Option<(Encoding, Error)>,
    /// Whether a WATCH is under way. What is read after it must not be older.
    is_watching: bool,
    /// How many writes are under way that answer with values.
    exchanges: usize,
    phase: Phase,
    /// When something was last read, answered or written: the clock is read once for all that come together.
    now: Instant,
    /// Requests that INFO and CLIENT LIST do not show yet, and the last one that was a command.
    unnoted: u64,
    last_command: Option<commands::Place>,
}

/// How a connection comes to its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Requests are read.
    Open,
    /// The client has sent all it wants to; what is in the buffer is still served.
    HalfClosed,
    /// The node shuts down: what is under way is answered, what needs the node is refused.
    Draining,
    /// After QUIT or a protocol error: no request is served any more.
    Closing,
}

/// A request whose words are understood, or the error in them.
struct Parsed {
    dialect: Dialect,
    bytes: usize,
    /// How many words it has: each takes room in the command, and perhaps in the reply.
    words: usize,
    action: Result<Action, Error>,
    trace: Trace,
}

impl Parsed {
    /// How much memory it takes until it is begun.
    fn memory_bytes(&self) -> usize {
        self.bytes + self.words * size_of::<Bytes>()
    }
}

/// A request under way.
struct Slot {
    encoding: Encoding,
    /// Whether the client does not want the reply.
    is_silent: bool,
    bytes: usize,
    state: State,
    /// FEED: whether it is on is known when its reply is written.
    begins_feed: bool,
    /// UNFEED, RESET.
    ends_feed: bool,
    /// Of a write that was carried out: see [`Answer::at`].
    done_at: Stamp,
    trace: Trace,
}

/// What is to be said of a request when it is answered.
struct Trace {
    /// The command, if there is one of that name.
    place: Option<commands::Place>,
    /// The request's text, for SLOWLOG: if it was slow, its words are read again.
    text: Bytes,
    begun: Instant,
}

enum State {
    /// The node has it.
    Waiting(Then),
    /// Answered.
    Ready(Response),
    /// The reply to GETRANGE.
    Slice(Box<Slice>),
    /// A feed begins when its turn comes.
    Feed(Feed, Box<Access>),
    /// A view is there, to be walked when its turn comes.
    Walk(HeldView, Box<Walk>),
    /// The same for SCAN.
    Scan(HeldView, Box<(Option<Cursor>, ScanStep)>),
    /// The same for RANDOMKEY.
    Draw(HeldView),
    /// The same for RAFT BACKUP.
    Backup(HeldView),
}

/// A substring with the value that it keeps alive, which is what counts as pinned.
struct Slice {
    part: Bytes,
    value: Bytes,
}

/// Makes a reply of a key and its value.
type Derive = fn(&[u8], &[u8]) -> Reply;

/// What to do with the node's answer. What is large is boxed: there may be many of these, and they are moved about.
enum Then {
    /// Pass it on, of a write.
    Written,
    /// The same, of a write that answers with a value.
    Exchanged,
    /// EXEC: put these replies among those of the steps.
    Executed(Vec<(usize, Local)>),
    /// WATCH: keep the revisions of these keys.
    Watched(Vec<Bytes>),
    /// Pass it on, of a read.
    Read,
    /// Reply with the substring between these offsets.
    Slice(i64, i64),
    /// Make something of the value of this key.
    OfValue(Box<(Bytes, Derive)>),
    /// For whoever may have it.
    Feed(Box<Access>),
    Walk(Box<Walk>),
    Scan(Box<(Option<Cursor>, ScanStep)>),
    Draw,
    Backup,
    Page(Page),
}

impl Then {
    fn of_write(mutation: &Mutation) -> Then {
        if mutation.answers_values() {
            Then::Exchanged
        } else {
            Then::Written
        }
    }

    fn is_write(&self) -> bool {
        matches!(self, Then::Written | Then::Exchanged | Then::Executed(_))
    }

    fn answers_values(&self) -> bool {
        matches!(self, Then::Exchanged | Then::Executed(_))
    }
}

fn limits(options: &Options, access: &Access) -> Limits {
    let all = Limits {
        request_max_bytes: options.max_request_bytes,
        set_by: "limits.max_request",
        words_max: WORDS_MAX,
    };
    if !access.is_stranger() {
        return all;
    }
    Limits {
        request_max_bytes: all.request_max_bytes.min(LOGIN_MAX_BYTES),
        set_by: "the limit before AUTH",
        ..all
    }
}

impl<'a, S: AsyncRead + AsyncWrite + Unpin> Connection<'a, S> {
    fn new(service: &'a Arc<Service>, stream: S, session: Session) -> Connection<'a, S> {
        // Bounded by the requests under way, of which each has one answer: at most REQUESTS_MAX.
        let (answers, inbox) = mpsc::unbounded_channel();
        let limits = limits(&service.options, session.access());
        let mut stream = Ahead::new(stream, &service.budget);
        stream.allow(!session.access().is_stranger());
        Connection {
            service,
            stream,
            session,
            transaction: Transaction::new(service.options.max_request_bytes.max(TRANSACTION_MAX_BYTES)),
            codec: Codec::new(limits),
            input: BytesMut::new(),
            read_bytes: READ_MIN_BYTES,
            output: BytesMut::new(),
            has_grown: false,
            last_read: Stamp::default(),
            went_well_at: Instant::now(),
            replied: Vec::new(),
            slots: VecDeque::new(),
            first_ticket: 0,
            slots_bytes: 0,
            share: service.budget.share(),
            pinning: Pinning::default(),
            starved_since: None,
            writes: 0,
            reads: 0,
            held: None,
            batch_len: 0,
            answers,
            inbox,
            arrived: Vec::new(),
            feed: None,
            begins_feed: false,
            feed_end: None,
            is_watching: false,
            exchanges: 0,
            phase: Phase::Open,
            now: Instant::now(),
            unnoted: 0,
            last_command: None,
        }
    }

    async fn run(&mut self, shutdown: &CancellationToken) -> io::Result<()> {
        let mut cancelled = pin!(shutdown.cancelled());
        let mut last_input = Instant::now();
        loop {
            self.take_requests();
            if self.phase == Phase::HalfClosed && self.input.is_empty() && self.held.is_none() {
                // No EXEC can come any more, though a feed may go on for long.
                self.transaction.reset();
            }
            let answered = self.write_ready().await?;
            self.settle();
            if answered > 0 {
                // There is room again for what is in the buffer. And who was being answered has not been idle.
                last_input = self.on_written();
                continue;
            }
            if self.is_done() {
                self.put_feed_end().await?;
                return self.close().await;
            }
            if self.service.node.piece_bytes().is_some() {
                // One piece in each turn: a socket that always has more would keep the thread for long.
                yield_now().await;
            }
            self.wait(cancelled.as_mut(), &mut last_input).await?;
        }
    }

    /// All that was ready at `now` is written. The client may have taken long to read it: that is not the time of the
    /// requests that wait.
    fn on_written(&mut self) -> Instant {
        let ready_at = std::mem::replace(&mut self.now, Instant::now());
        self.went_well_at += self.now - ready_at;
        self.now
    }

    /// Whether there is nothing left to be said. A client that only closed its sending half still hears its feed.
    fn is_done(&self) -> bool {
        let is_over = match self.phase {
            Phase::Open => false,
            Phase::HalfClosed => self.feed.is_none(),
            Phase::Draining | Phase::Closing => true,
        };
        is_over && self.slots.is_empty() && self.held.is_none()
    }

    /// Waits until there is something to do.
    async fn wait(
        &mut self,
        cancelled: Pin<&mut impl Future<Output = ()>>,
        last_input: &mut Instant,
    ) -> io::Result<()> {
        let idle_timeout = self.service.settings.idle_timeout();
        let may_read = self.phase == Phase::Open && self.has_room() && self.held.is_none();
        let may_idle_out = !idle_timeout.is_zero() && self.slots.is_empty() && self.feed.is_none();
        let read_bytes = if may_read {
            let piece_bytes = self.service.node.piece_bytes().unwrap_or(READ_MAX_BYTES);
            self.share.may_read(self.read_bytes.min(piece_bytes))
        } else {
            0
        };
        self.make_room_to_read(read_bytes);
        self.has_grown |= self.buffers_bytes() > ALLOWANCE_BYTES;
        let may_shrink = self.has_grown && self.slots.is_empty() && self.input.is_empty();
        let is_starved = may_read && read_bytes == 0;
        if !is_starved {
            self.starved_since = None;
        } else if self.starved_since.is_none() {
            self.starved_since = Some(Instant::now());
        }
        let mut stream = (&mut self.stream).take(read_bytes as u64);
        tokio::select! {
            biased;
            _ = self.inbox.recv_many(&mut self.arrived, REQUESTS_MAX), if !self.slots.is_empty() => {
                self.now = Instant::now();
                let mut arrived = std::mem::take(&mut self.arrived);
                arrived.drain(..).for_each(|answer| self.on_answer(answer));
                self.arrived = arrived;
            }
            read = stream.read_buf(&mut self.input), if read_bytes > 0 => {
                self.now = Instant::now();
                *last_input = self.now;
                self.on_read(read?);
            }
            () = self.service.budget.room(), if is_starved => {}
            () = pass(self.starved_since, self.service.options.stall_timeout), if is_starved => {
                self.refuse_unfinished();
            }
            () = cancelled, if matches!(self.phase, Phase::Open | Phase::HalfClosed) => {
                self.phase = Phase::Draining;
            }
            () = feed_due(self.feed.as_ref()), if self.feed.is_some() && self.phase != Phase::Closing => {
                self.write_events().await?;
            }
            () = pass(Some(*last_input), idle_timeout), if may_idle_out => {
                self.service.counters.on_idle_closed();
                return Err(timed_out("idle for too long"));
            }
            () = pass(None, SHRINK_AFTER), if may_shrink => self.shrink(),
            () = pass(None, DRAIN_MAX), if self.phase == Phase::Draining => {
                return Err(timed_out("the connection ended before the reply arrived"));
            }
            // Requests that are neither answered nor under way do not exist.
            else => return Err(io::Error::other("internal error: the connection has nothing to wait for")),
        }
        Ok(())
    }

    /// Requests under way hold on to the buffer that they came in, so more room would be a new buffer. Most clients
    /// send nothing until they are answered, and then the same one is whole again.
    fn make_room_to_read(&mut self, bytes: usize) {
        let room = self.input.capacity() - self.input.len();
        if self.slots.is_empty() || room <= bytes / 4 {
            self.input.reserve(bytes);
        }
    }

    /// What the buffers take. Requests that were split off `input` take their part with them, though it may all be one
    /// piece of memory still.
    fn buffers_bytes(&self) -> usize {
        let answers =
            self.slots.capacity() * size_of::<Slot>() + self.arrived.capacity() * size_of::<Answer>();
        self.input.capacity() + self.output.capacity() + answers
    }

    /// Gives back what the buffers have grown to. They are empty.
    fn shrink(&mut self) {
        (self.input, self.output) = (BytesMut::new(), BytesMut::new());
        (self.slots, self.arrived) = (VecDeque::new(), Vec::new());
        (self.read_bytes, self.has_grown) = (READ_MIN_BYTES, false);
    }

    fn on_read(&mut self, bytes: usize) {
        let now = self.now.into_std();
        (self.last_read, self.went_well_at) = (now.into(), self.now);
        self.service.counters.on_read(bytes);
        self.session.client().on_read(bytes, now);
        if bytes == 0 {
            self.phase = Phase::HalfClosed;
        } else if bytes >= self.read_bytes {
            self.read_bytes = (self.read_bytes * 2).min(READ_MAX_BYTES);
        } else if bytes < self.read_bytes / 4 {
            self.read_bytes = (self.read_bytes / 2).max(READ_MIN_BYTES);
        }
    }

    /// Tells how much this connection holds now.
    fn settle(&mut self) {
        let waiting = self.held.as_ref().map_or(0, |parsed| parsed.memory_bytes());
        let gathered = self.transaction.memory_bytes() + waiting;
        self.share
            .set(self.slots_bytes + gathered + self.input.len() + self.output.len());
    }

    /// There was no room for the rest of a request for too long: what has come of it goes, and the connection with it,
    /// for nobody knows where the next request begins.
    fn refuse_unfinished(&mut self) {
        self.service.counters.on_over_budget();
        self.phase = Phase::Closing;
        let dialect = match self.input.first() {
            Some(b'*') => Dialect::Resp,
            _ => Dialect::Line,
        };
        self.input = BytesMut::new();
        let refused = Parsed {
            dialect,
            bytes: 0,
            words: 0,
            action: Err(self.over_budget()),
            trace: Trace::none(self.now),
        };
        // An error waits for no other request.
        self.admit(refused, &mut Vec::new());
    }

    fn over_budget(&self) -> Error {
        let text = format!(
            "the connections of this node hold more than {} bytes of requests and replies; nothing was done, try \
             again later",
            self.service.budget.max_bytes()
        );
        Error::new(Code::Busy, text)
    }

    fn has_room(&self) -> bool {
        self.slots.len() < REQUESTS_MAX && self.slots_bytes < REQUESTS_MAX_BYTES
    }

    /// Takes requests off the input as far as they may be under way, and submits them together.
    fn take_requests(&mut self) {
        if self.input.is_empty() && self.held.is_none() {
            return;
        }
        if self.session.refresh_access() {
            self.on_access();
        }
        let mut batch = Vec::with_capacity(self.batch_len);
        while self.has_room() {
            let Some(mut parsed) = self.next_request() else {
                break;
            };
            self.refuse_over_budget(&mut parsed);
            if self.must_wait(&parsed) {
                self.held = Some(Box::new(parsed));
                break;
            }
            self.admit(parsed, &mut batch);
        }
        self.note_requests();
        self.batch_len = batch.len();
        self.submit(batch);
    }

    /// Who this is, or what that user may do, may be another now. A transaction is what one user was allowed to do.
    fn on_access(&mut self) {
        self.transaction.spoil();
        let limits = limits(&self.service.options, self.session.access());
        self.codec.set_limits(limits);
        self.stream.allow(!self.session.access().is_stranger());
    }

    /// For INFO and CLIENT LIST: requests came.
    fn note_requests(&mut self) {
        let count = std::mem::take(&mut self.unnoted);
        if count == 0 {
            return;
        }
        let uptime = self.now.into_std().duration_since(self.service.started);
        self.service.counters.on_commands(count, uptime);
        let mut details = self.session.client().details();
        details.commands += count;
        details.input_bytes = self.input.len();
        details.command = self
            .last_command
            .and_then(commands::at)
            .map_or("", |row| row.name);
    }

    /// The request that was held, or the next one of the input.
    fn next_request(&mut self) -> Option<Parsed> {
        if let Some(held) = self.held.take() {
            return Some(*held);
        }
        if self.phase == Phase::Closing {
            return None;
        }
        let (before, mut words_len) = (self.input.len(), 0);
        let (dialect, action, trace) = loop {
            let decoded = match self.phase {
                Phase::HalfClosed => self.codec.decode_eof(&mut self.input),
                _ => self.codec.decode(&mut self.input),
            };
            break match decoded.transpose()? {
                Ok(Frame::Request(dialect, mut words)) => {
                    words_len = words.places.len();
                    if self.transaction.is_open() {
                        // It stays for long, and a slice would keep the whole buffer alive.
                        words.text = Bytes::copy_from_slice(&words.text);
                    }
                    let place = commands::place_of(&words);
                    let action = self.session.access().parse(place, &words);
                    let text = self.codec.recycle(words);
                    let begun = self.now;
                    (dialect, action, Trace { place, text, begun })
                }
                Ok(Frame::Invalid(text)) => (Dialect::Line, Err(err(text)), Trace::none(self.now)),
                Ok(Frame::Negotiation(decline)) => {
                    // This is not a request: it takes no slot and does not affect an open transaction.
                    self.output.extend_from_slice(&decline.to_bytes());
                    continue;
                }
                Ok(Frame::EndOfInput) => {
                    self.phase = Phase::Closing;
                    return None;
                }
                Err(error) => {
                    self.service.counters.on_protocol_error();
                    self.phase = Phase::Closing;
                    (error.dialect, Err(err(error.message)), Trace::none(self.now))
                }
            };
        };
        self.unnoted += 1;
        self.last_command = trace.place.or(self.last_command);
        let bytes = before - self.input.len();
        if bytes > READ_MAX_BYTES {
            // What comes behind a large request is not to keep its buffer alive.
            self.input = BytesMut::from(self.input.as_ref());
        }
        Some(Parsed {
            dialect,
            bytes,
            words: words_len,
            action,
            trace,
        })
    }

    fn refuse_over_budget(&self, parsed: &mut Parsed) {
        // A walk holds on to a state that is being written over, and may hold large values.
        let is_walk = matches!(
            parsed.action,
            Ok(Action::Walk(_) | Action::Scan(_) | Action::Backup)
        );
        let is_refused = !self.share.is_welcome() || (is_walk && self.service.budget.is_over());
        // What EXEC needs is there, and after an EXEC that is refused a client believes that its MULTI is over.
        let is_exempt = matches!(parsed.action, Ok(Action::Transaction(_)) | Err(_));
        if is_refused && !is_exempt {
            self.service.counters.on_over_budget();
            parsed.action = Err(self.over_budget());
        }
    }

    /// Whether requests are under way that must be answered before.
    fn must_wait(&self, parsed: &Parsed) -> bool {
        let Ok(action) = &parsed.action else { return false };
        // What is replaced and still to be told is no longer the store's, and in nobody's count until it is answered.
        let is_one_too_many = self.exchanges >= EXCHANGES_MAX && action.answers_values();
        if self.begins_feed || self.is_watching || is_one_too_many {
            return true;
        }
        let is_alone = match action {
            // They take long to make, and nobody needs a thousand of them at once. A lease may have many keys.
            Action::Page(_) => true,
            Action::Read(read) => read.is_listing(),
            // It changes how the events of the feed look, which come before the answers that are still to come.
            Action::Connection(ConnectionAction::Reset | ConnectionAction::Hello { .. }) => {
                self.feed.is_some()
            }
            _ => false,
        };
        let others = match action.kind() {
            _ if is_alone => self.reads + self.writes,
            Kind::Write => self.reads,
            Kind::Read => self.writes,
            Kind::Local => 0,
        };
        others > 0 && !self.transaction.queues(action)
    }

    /// Takes a request in: answers it, or puts what the node is to be asked into the batch.
    fn admit(&mut self, mut parsed: Parsed, batch: &mut Vec<(u64, Task)>) {
        let is_understood = parsed.action.is_ok();
        let ends_feed = matches!(
            parsed.action,
            Ok(Action::Unfeed | Action::Connection(ConnectionAction::Reset))
        );
        let is_resp2 = Encoding::of(parsed.dialect, self.session.resp3()) == Encoding::Resp2;
        let is_fed = is_resp2 && self.feed.is_some() && !ends_feed;
        let is_fed = is_fed && !self.slots.iter().any(|slot| slot.ends_feed);
        let gathered_bytes = self.transaction.memory_bytes();
        let begun = match parsed.action {
            Err(error) => {
                self.transaction.spoil();
                if parsed.words > 1 && parsed.trace.is_of("WATCH") {
                    self.transaction.on_watch_refused();
                }
                let error = if parsed.trace.is_of("EXEC") {
                    self.transaction.on_exec_refused(error)
                } else {
                    error
                };
                Err(error.into())
            }
            Ok(action) if is_fed && (action.kind() != Kind::Local || stays_in_resp2(&action)) => {
                self.transaction.on_fed(&action);
                Err(feed_is_on().into())
            }
            Ok(action) => self.begin(action, parsed.bytes, parsed.words, batch),
        };
        let is_like_event = |response: &Response| response.is_list() && !self.session.resp3();
        let begun = match begun {
            Err(response) if is_fed && is_like_event(&response) => Err(feed_is_on().into()),
            begun => begun,
        };
        let mut begins_feed = false;
        let ends_feed = ends_feed && !matches!(begun, Err(Response::Reply(Reply::Error(_))));
        let state = match begun {
            Ok(then) => {
                parsed.bytes += parsed.words * (size_of::<Bytes>() + size_of::<Reply>());
                if matches!(then, Then::Executed(_)) {
                    // What was gathered is under way now.
                    parsed.bytes += gathered_bytes;
                }
                begins_feed = matches!(then, Then::Feed(_));
                self.begins_feed |= begins_feed;
                self.is_watching |= matches!(then, Then::Watched(_));
                self.exchanges += usize::from(then.answers_values());
                *self.under_way(then.is_write()) += 1;
                State::Waiting(then)
            }
            Err(response) => {
                // What is answered here took the time since the request before.
                self.now = Instant::now();
                let (service, now) = (self.service, self.now);
                let trace = &parsed.trace;
                trace.ended(service, &self.session, now, Some(&response), is_understood);
                // The words are done with, the answer waits for its turn.
                parsed.trace.text = Bytes::new();
                parsed.bytes = response.bytes();
                State::Ready(response)
            }
        };
        let is_silent = self.session.is_silent();
        // HELLO speaks the version that it chose.
        let encoding = Encoding::of(parsed.dialect, self.session.resp3());
        self.slots_bytes += parsed.bytes;
        self.slots.push_back(Slot {
            encoding,
            is_silent,
            bytes: parsed.bytes,
            state,
            begins_feed,
            ends_feed,
            done_at: Stamp::default(),
            trace: parsed.trace,
        });
        self.settle();
    }

    /// Puts what to ask the node into the batch, and says what to do with its answer; or it is the answer, where the
    /// node is not needed.
    fn begin(
        &mut self,
        action: Action,
        bytes: usize,
        words: usize,
        batch: &mut Vec<(u64, Task)>,
    ) -> Result<Then, Response> {
        let mode = self.session.mode();
        if self.transaction.queues(&action) {
            return Err(self.transaction.queue(action, bytes, words));
        }
        let (task, then) = match action {
            Action::Answer(response) => return Err(response),
            Action::Unfeed => return Err(Reply::Ok.into()),
            Action::Connection(action) => {
                self.note_requests();
                match action {
                    ConnectionAction::Quit => self.phase = Phase::Closing,
                    ConnectionAction::Reset => self.transaction.reset(),
                    _ => {}
                }
                let response = self.session.perform(action, &self.service.node);
                self.on_access();
                return Err(response);
            }
            Action::Administer(asked) => {
                self.note_requests();
                let response = self.service.administer(asked, self.session.client());
                if self.session.client().is_leaving() {
                    self.phase = Phase::Closing;
                }
                return Err(response);
            }
            Action::Transaction(action) => match self.transaction.perform(action)? {
                Begun::Watch(keys) => {
                    let query = Query::Revisions(keys.clone());
                    (
                        self.read(Read::Base(query), linearizable(mode)),
                        Then::Watched(keys),
                    )
                }
                Begun::Exec(repeat, mutation, locals) => {
                    (self.write(repeat, mutation), Then::Executed(locals))
                }
                Begun::Local(locals) => {
                    let now = self.service.node.unix_time();
                    return Err(with_locals(Reply::List(vec![]), locals, now));
                }
            },
            Action::Write(mutation) => {
                let then = Then::of_write(&mutation);
                (self.write(Repeat::No, mutation), then)
            }
            Action::Repeatable(repeat, mutation) => {
                let then = Then::of_write(&mutation);
                (self.write(repeat, *mutation), then)
            }
            Action::Operate(task) => (task, Then::Written),
            Action::Read(Read::Base(Query::Slice { key, start, end })) => (
                self.read(Read::Base(Query::Get(key)), mode),
                Then::Slice(start, end),
            ),
            Action::Read(read) => (self.read(read, mode), Then::Read),
            Action::OfValue(query, key, derive) => (
                self.read(Read::Base(query), mode),
                Then::OfValue(Box::new((key, derive))),
            ),
            Action::Walk(walk) => (Operation::View(mode).into(), Then::Walk(Box::new(walk))),
            Action::Scan(step) => {
                let cursor = Cursor::parse(step.cursor)?;
                (Operation::View(mode).into(), Then::Scan(Box::new((cursor, step))))
            }
            Action::RandomKey => (Operation::View(mode).into(), Then::Draw),
            Action::Backup => (Operation::View(linearizable(mode)).into(), Then::Backup),
            Action::Feed { prefix, from } => {
                let access = Box::new(self.session.access().clone());
                (Operation::Feed { prefix, from, mode }.into(), Then::Feed(access))
            }
            Action::Page(page) => (Operation::Status.into(), Then::Page(page)),
        };
        let refusal = if self.phase == Phase::Draining {
            Some(stopping())
        } else if !task.waits() {
            None
        } else if self.now.duration_since(self.went_well_at) >= self.service.options.request_timeout {
            Some(too_late())
        } else {
            self.service.node.refuses().then(busy)
        };
        if let Some(error) = refusal {
            return Err(match then {
                Then::Watched(keys) => self.transaction.on_watched(keys, Reply::Error(error)),
                _ => error.into(),
            });
        }
        let ticket = self.first_ticket + self.slots.len() as u64;
        batch.push((ticket, task));
        Ok(then)
    }

    /// A write by its token or number; how long a token is remembered says the configuration.
    #[inline]
    fn write(&self, repeat: Repeat, mutation: Mutation) -> Task {
        let dedup = match repeat {
            Repeat::No => None,
            Repeat::Once(token) => Some(Dedup::Once {
                token,
                window_ms: self.service.options.once_window.as_millis() as u64,
            }),
            Repeat::Seq { session, n } => Some(Dedup::Seq { session, n }),
        };
        Task::Write(Write::new(mutation, dedup).by(self.session.access().store_user()))
    }

    #[inline]
    fn read(&self, read: Read, mode: ReadMode) -> Task {
        let user = if read.depends_on_user() {
            self.session.access().store_user().clone()
        } else {
            User::ANONYMOUS
        };
        Task::Read(read, user, mode)
    }

    fn under_way(&mut self, is_write: bool) -> &mut usize {
        if is_write {
            &mut self.writes
        } else {
            &mut self.reads
        }
    }

    fn submit(&mut self, requests: Vec<(u64, Task)>) {
        if requests.is_empty() {
            return;
        }
        let mut submission = Tasks {
            requests,
            answers: self.answers.clone(),
            at: Stamp::default(),
        };
        let (stages, writes) = (self.service.node.stages(), submission.writes());
        if writes > 0 {
            submission.at = Stamp::now();
            stages.record_n(Stage::Decode, self.last_read, submission.at, writes);
        }
        let Err(refused) = self.service.node.submit_tasks(submission) else {
            return;
        };
        let error = if self.service.node.is_stopped() {
            stopping()
        } else {
            busy()
        };
        for (ticket, _) in refused.requests {
            let outcome = Outcome::Reply(Reply::Error(error.clone()));
            self.on_answer(Answer {
                ticket,
                outcome,
                at: Stamp::default(),
            });
        }
    }

    fn on_answer(&mut self, answer: Answer) {
        let place = answer.ticket.wrapping_sub(self.first_ticket);
        let slot = usize::try_from(place)
            .ok()
            .and_then(|place| self.slots.get_mut(place));
        let Some(slot) = slot else { return };
        // A second answer to the same request would be the node's mistake; the first one counts.
        let State::Waiting(then) = &mut slot.state else {
            return;
        };
        let then = std::mem::replace(then, Then::Read);
        slot.done_at = answer.at;
        let is_write = then.is_write();
        self.is_watching &= !matches!(then, Then::Watched(_));
        self.exchanges -= usize::from(then.answers_values());
        slot.state = match (then, answer.outcome) {
            (Then::Walk(walk), Outcome::View(view)) => State::Walk(view, walk),
            (Then::Scan(step), Outcome::View(view)) => State::Scan(view, step),
            (Then::Draw, Outcome::View(view)) => State::Draw(view),
            (Then::Backup, Outcome::View(view)) => State::Backup(view),
            (Then::Feed(access), Outcome::Feed(feed)) => State::Feed(feed, access),
            (Then::Page(page), Outcome::Status(status)) => {
                State::Ready(pages::render(&page, &status, self.service))
            }
            (Then::Page(Page::Info(_)), Outcome::Reply(Reply::Error(error)))
                if error.code == Code::Loading =>
            {
                State::Ready(Response::Page(info_while_loading()))
            }
            (Then::OfValue(wanted), Outcome::Reply(Reply::Value(value))) => {
                let (key, derive) = *wanted;
                State::Ready(derive(&key, &value).into())
            }
            (Then::Executed(locals), Outcome::Reply(reply)) => {
                State::Ready(with_locals(reply, locals, self.service.node.unix_time()))
            }
            (Then::Watched(keys), Outcome::Reply(reply)) => {
                State::Ready(self.transaction.on_watched(keys, reply))
            }
            (Then::Slice(start, end), Outcome::Reply(reply)) => sliced(self.service, reply, start, end),
            (Then::Read, Outcome::Reply(reply)) => {
                count_lookups(self.service, &reply);
                State::Ready(reply.into())
            }
            (_, Outcome::Reply(reply)) => State::Ready(reply.into()),
            _ => State::Ready(err("internal error: the node returned the wrong kind of reply").into()),
        };
        let response = if let State::Ready(response) = &slot.state {
            Some(response)
        } else {
            None
        };
        if response.is_none_or(|response| response.error().is_none()) {
            self.went_well_at = self.now;
        }
        slot.trace
            .ended(self.service, &self.session, self.now, response, true);
        // The words are done with. A value that was read is the store's own, but a list of them is not, and one that a
        // write has answered with may be nobody else's by now.
        let bytes_of = if is_write {
            Response::bytes
        } else {
            Response::overhead_bytes
        };
        let bytes = size_of::<Slot>() + response.map_or(0, bytes_of);
        slot.trace.text = Bytes::new();
        self.slots_bytes = self.slots_bytes - slot.bytes + bytes;
        slot.bytes = bytes;
        let under_way = self.under_way(is_write);
        *under_way = under_way.saturating_sub(1);
    }
}

impl Trace {
    /// Of what is no request.
    fn none(begun: Instant) -> Trace {
        Trace {
            place: None,
            text: Bytes::new(),
            begun,
        }
    }

    /// Whether the request is of this command.
    fn is_of(&self, name: &str) -> bool {
        self.place
            .and_then(commands::at)
            .is_some_and(|row| row.name == name)
    }

    /// The answer is there, or a view of which it will be made. `is_understood`: the request was not refused for
    /// its words.
    fn ended(
        &self,
        service: &Service,
        session: &Session,
        now: Instant,
        response: Option<&Response>,
        is_understood: bool,
    ) {
        let error = response.and_then(Response::error);
        if let Some(error) = error {
            service.counters.on_error(error.code);
        }
        let ending = match error.map(|error| error.code) {
            None => Ending::Done,
            Some(Code::Busy) => Ending::Rejected,
            Some(_) if is_understood => Ending::Failed,
            Some(_) => Ending::Rejected,
        };
        let took = now.saturating_duration_since(self.begun);
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        if let Some(place) = self.place {
            service.commands.on_ended(place, ending, micros);
        }
        if micros >= service.settings.slow_micros() {
            let words = || slowlog::words_to_keep(words_again(&self.text));
            service.slowlog().keep(words, micros, session.client());
        }
    }
}

/// Turns the reply to a GET into that of GETRANGE.
fn sliced(service: &Service, reply: Reply, start: i64, end: i64) -> State {
    count_lookups(service, &reply);
    match reply {
        Reply::Value(value) => {
            let part = crate::kv::slice(value.clone(), start, end);
            State::Slice(Box::new(Slice { part, value }))
        }
        Reply::Nil => State::Ready(Reply::Value(Bytes::new()).into()),
        error => State::Ready(error.into()),
    }
}

fn count_lookups(service: &Service, reply: &Reply) {
    match reply {
        Reply::Value(_) => service.counters.on_lookup(true),
        Reply::Nil => service.counters.on_lookup(false),
        Reply::List(replies) => replies.iter().for_each(|reply| count_lookups(service, reply)),
        _ => {}
    }
}

/// The way of reading by which a client learns what it will write over.
fn linearizable(mode: ReadMode) -> ReadMode {
    match mode {
        ReadMode::Quorum | ReadMode::Stale => ReadMode::Quorum,
        ReadMode::Lease => ReadMode::Lease,
    }
}

/// Waits until so much time has passed since then, or since now. The timer is made when it is waited for first:
/// `select!` makes its futures even where it does not poll them.
async fn pass(since: Option<Instant>, duration: Duration) {
    sleep_until(since.unwrap_or_else(Instant::now) + duration).await;
}

async fn feed_due(feed: Option<&Following>) {
    if let Some(feed) = feed {
        feed.due().await;
    }
}

/// Whether this is a HELLO without RESP3: its answer is a list, and it does more than answer.
fn stays_in_resp2(action: &Action) -> bool {
    matches!(action, Action::Connection(ConnectionAction::Hello { resp3, .. }) if *resp3 != Some(true))
}

fn feed_is_on() -> Error {
    err(
        "a change feed is active, and RESP2 cannot distinguish its events from replies; nothing was done: send \
         UNFEED first, switch to HELLO 3, or use another connection",
    )
}

fn busy() -> Error {
    let text = "too many requests are waiting; nothing was done, try again later";
    Error::new(Code::Busy, text)
}

/// Every request has its answer in time, also one that could not be asked before others were answered; unless all goes
/// well, and there are just many.
fn too_late() -> Error {
    let text =
        "the requests before this one took longer than limits.request_timeout; nothing was done, try again";
    Error::new(Code::TryAgain, text)
}

fn timed_out(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, what)
}
