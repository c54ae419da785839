//! A client's connection: the production `serve_connection`, polled by hand over an in-memory pipe.
//!
//! The simulator sits at both of its ends. It writes RESP requests and decodes the replies, and it carries the batches
//! that the connection submits to a replica, and the replica's answers back.

use std::collections::{BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use raftline::base::rng::Rng;
use raftline::client::{self, Ends, Options, Service};
use raftline::kv::{Code, Reply};
use raftline::node::{Answer, Answers, AnyBatch, Node, Outcome, Queue, ReadMode, Stamp};
use tokio::io::{AsyncWrite, DuplexStream, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio_util::io::poll_read_buf;
use tokio_util::sync::CancellationToken;

/// A command and its arguments.
pub type Arguments = Vec<String>;

pub fn arguments(arguments: &[&str]) -> Arguments {
    arguments.iter().map(ToString::to_string).collect()
}

/// The client layer. One serves all nodes of a run, because the queue is emptied after each poll of a connection.
pub struct Port {
    service: Arc<Service>,
    queue: Queue,
    /// The batches that have yet to be passed to the node of the connection that was polled last.
    pub submitted: Vec<AnyBatch>,
    /// Lets connections create timers. It never runs, so none of them expires.
    runtime: Runtime,
}

impl Port {
    pub fn new(once_window_ms: u64, rng: &mut Rng) -> Port {
        // With a short queue, a connection itself rejects requests in the middle of a pipeline with BUSY.
        let (node, queue) = Node::channel(if rng.one_in(4) { 3 } else { 1024 });
        let options = Options {
            once_window: Duration::from_millis(once_window_ms),
            ..Options::default()
        };
        Port {
            service: client::deterministic_service(node, options),
            queue,
            submitted: Vec::new(),
            runtime: Builder::new_current_thread().enable_time().build().unwrap(),
        }
    }

    /// Publishes what the node's driver would. Call it before a connection to that node is polled.
    pub fn set_orders_pipelines(&self, orders_pipelines: bool) {
        self.queue.set_orders_pipelines(orders_pipelines);
    }
}

pub struct Connection {
    server: Pin<Box<dyn Future<Output = ()>>>,
    socket: DuplexStream,
    /// The encoded requests that the client has yet to send, each with the commands that prepare it.
    unsent: VecDeque<Vec<u8>>,
    outgoing: BytesMut,
    incoming: BytesMut,
    /// The read mode after the last request.
    mode: ReadMode,
    /// By ticket, the reply that a preparing command must get; `None` for a request.
    expected: Vec<Option<Reply>>,
    received: usize,
    /// The replies to requests, with the ticket that their position implies.
    pub replies: VecDeque<Answer>,
    /// Where the replica sends its answers, and where the connection waits for them.
    tap: Answers,
    answers: Option<Answers>,
    answered: BTreeSet<u64>,
}

impl Connection {
    /// Opens a connection. The replica's answers go to `tap`, and reach the connection through [`Self::deliver`].
    pub fn open(port: &Port, tap: Answers, rng: &mut Rng) -> Connection {
        // A small pipe splits requests, and makes the server read ahead while its output is blocked.
        let (socket, stream) = duplex(if rng.one_in(8) { 100 } else { 1 << 16 });
        let ends = Ends {
            client: "simulation".into(),
            local: String::new(),
        };
        let server = client::serve_connection(port.service.clone(), stream, ends, CancellationToken::new());
        Connection {
            server: Box::pin(server),
            socket,
            unsent: VecDeque::new(),
            outgoing: BytesMut::new(),
            incoming: BytesMut::new(),
            mode: port.service.options().read_mode,
            expected: Vec::new(),
            received: 0,
            replies: VecDeque::new(),
            tap,
            answers: None,
            answered: BTreeSet::new(),
        }
    }

    /// Appends a request to those that are to be sent, and returns its ticket. Several commands form a transaction.
    /// `wrapper` precedes the command or the `EXEC`. `mode` is set for a read.
    pub fn push(&mut self, commands: Vec<Arguments>, wrapper: Arguments, mode: Option<ReadMode>) -> u64 {
        let mut bytes = Vec::new();
        let mut put = |command: Arguments, expected| {
            encode(&command, &mut bytes);
            self.expected.push(expected);
        };
        if let Some(mode) = mode.filter(|mode| *mode != self.mode) {
            put(arguments(&["READ", &format!("{mode:?}")]), Some(Reply::Ok));
            self.mode = mode;
        }
        let last = match <[Arguments; 1]>::try_from(commands) {
            Ok([single]) => single,
            Err(steps) => {
                put(arguments(&["MULTI"]), Some(Reply::Ok));
                for step in steps {
                    put(step, Some(Reply::Text("QUEUED".into())));
                }
                arguments(&["EXEC"])
            }
        };
        put(wrapper.into_iter().chain(last).collect(), None);
        self.unsent.push_back(bytes);
        self.expected.len() as u64 - 1
    }

    /// Sends the next `count` requests.
    pub fn send(&mut self, count: usize, port: &mut Port) {
        for request in self.unsent.drain(..count) {
            self.outgoing.extend_from_slice(&request);
        }
        self.run(port);
    }

    /// Passes on the replica's answers. The connection may run between two of them, as it can on its own thread.
    pub fn deliver(&mut self, answers: Vec<Answer>, port: &mut Port, rng: &mut Rng) {
        let count = answers.len();
        for (n, answer) in (1..).zip(answers) {
            assert!(
                self.answered.insert(answer.ticket),
                "one answer for each request: ticket {} was answered twice",
                answer.ticket
            );
            let answers = self.answers.as_ref().expect("it has submitted a batch");
            answers.send(answer).expect("the connection is open");
            if n == count || rng.one_in(8) {
                self.run(port);
            }
        }
    }

    /// Polls both ends of the pipe until neither can continue.
    fn run(&mut self, port: &mut Port) {
        let _context = port.runtime.enter();
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        let waker = Waker::from(woken.clone());
        let context = &mut Context::from_waker(&waker);
        while woken.0.swap(false, Ordering::Relaxed) {
            while !self.outgoing.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(context, &self.outgoing)
            {
                self.outgoing.advance(written.expect("the connection is open"));
            }
            let is_open = self.server.as_mut().poll(context).is_pending();
            assert!(is_open, "connections stay open: the server has closed one");
            while poll_read_buf(Pin::new(&mut self.socket), context, &mut self.incoming).is_ready() {}
        }
        while let Some(mut batch) = port.queue.try_recv_any() {
            self.answers = Some(batch.redirect(self.tap.clone()));
            port.submitted.push(batch);
        }
        self.decode_replies();
    }

    fn decode_replies(&mut self) {
        while let Some((reply, rest)) = decode(&self.incoming) {
            self.incoming.advance(self.incoming.len() - rest.len());
            let ticket = self.received as u64;
            match self.expected.get(self.received) {
                Some(None) => self.replies.push_back(Answer {
                    ticket,
                    outcome: Outcome::Reply(reply),
                    at: Stamp::default(),
                }),
                expected => assert!(
                    expected.and_then(Option::as_ref) == Some(&reply),
                    "fitting answers: command {ticket} of a connection expected {expected:?} and got {reply:?}"
                ),
            }
            self.received += 1;
        }
    }
}

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn encode(command: &Arguments, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{}\r\n", command.len()).as_bytes());
    for argument in command {
        out.extend_from_slice(format!("${}\r\n{argument}\r\n", argument.len()).as_bytes());
    }
}

/// Decodes a RESP2 reply if it is complete. Also returns the bytes that follow it.
fn decode(bytes: &[u8]) -> Option<(Reply, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (line, mut rest) = (str::from_utf8(&bytes[1..end - 1]).unwrap(), &bytes[end + 1..]);
    let reply = match (bytes[0], line) {
        (b'+', "OK") => Reply::Ok,
        (b'+', text) => Reply::Text(text.to_owned().into()),
        (b'-', line) => {
            let (code, text) = line.split_once(' ').expect("a code and a text");
            let code = Code::ALL.into_iter().find(|known| known.as_str() == code);
            Reply::error(code.expect("a known code"), text.to_owned())
        }
        (b':', number) => Reply::Integer(number.parse().unwrap()),
        (b'$' | b'*', "-1") => Reply::Nil,
        (b'$', len) => {
            let (value, after) = rest.split_at_checked(len.parse().unwrap())?;
            rest = after.get(2..)?;
            Reply::Value(Bytes::copy_from_slice(value))
        }
        (b'*', len) => {
            let mut elements = Vec::new();
            for _ in 0..len.parse::<usize>().unwrap() {
                let (element, after) = decode(rest)?;
                elements.push(element);
                rest = after;
            }
            Reply::List(elements)
        }
        _ => panic!("fitting answers: {} is no reply", bytes.escape_ascii()),
    };
    Some((reply, rest))
}
