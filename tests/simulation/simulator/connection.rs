//! A client's end of a connection. It sends requests in RESP, and gives each the reply that its position implies.
//!
//! A request whose connection ends gets an error that says what its client may assume. By default, a node closes a
//! connection only if no write without a reply was executed, so that is [`CLOSED`] with the code `CLUSTERDOWN`. After
//! a crash, for a blocking command, and for a recorded pop, the code is `UNKNOWNRESULT`.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Buf, Bytes, BytesMut};
use raftline::kv::{Code, Error, Reply};
use raftline::unstable::node::ReadMode;

use crate::simulator::request::{Request, encode};
use crate::simulator::request_log::{Recorder, RequestLog};
use crate::simulator::socket::{self, End, Program, Shared, Socket, Style};

/// The texts of the errors that stand for the end of a connection.
pub const CLOSED: &str = "the node has closed the connection";
pub const LOST: &str = "the connection is lost";

/// Whether the error stands for the end of a connection.
pub fn is_end(error: &Error) -> bool {
    error.text == CLOSED || error.text == LOST
}

/// Clones refer to the same connection, which stays open until [`Connection::close`].
#[derive(Clone)]
pub struct Connection {
    wire: Shared<Session>,
    pub node: u64,
    pub boot: u64,
}

/// A request that was sent.
#[derive(Clone)]
pub struct Pending {
    pub connection: Connection,
    position: usize,
}

/// What a client knows and wants when it connects.
#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    pub db: u16,
    /// Whether it closes the connection as soon as all its requests have their replies.
    pub is_brief: bool,
    /// Whether the cluster has `delivery at-least-once`.
    pub records_pops: bool,
    pub style: Style,
}

enum Expected {
    /// The reply to `SELECT`, before which no request goes out.
    Selection,
    Handshake,
    /// That of a command that prepares a request.
    Status,
    Reply {
        /// Whether the node may close the connection although the request has run.
        may_have_run: bool,
    },
}

pub struct Session {
    terms: Terms,
    recorder: Recorder,
    mode: ReadMode,
    /// What waits for the reply to `SELECT`.
    unsent: BytesMut,
    incoming: BytesMut,
    expected: VecDeque<Expected>,
    /// The error of a command that has prepared the next request.
    rejection: Option<Reply>,
    replies: Vec<Reply>,
    sent: usize,
    is_ended: bool,
}

impl Connection {
    /// Also returns the node's end.
    pub fn open(node: u64, boot: u64, terms: Terms, log: &RequestLog) -> (Connection, Socket<Session>) {
        let session = Session {
            terms,
            recorder: log.recorder(node),
            mode: ReadMode::Quorum,
            unsent: BytesMut::new(),
            incoming: BytesMut::new(),
            expected: VecDeque::new(),
            rejection: None,
            replies: Vec::new(),
            sent: 0,
            is_ended: false,
        };
        let (wire, socket) = socket::pair(session, terms.style);
        if terms.db > 0 {
            wire.lock().send(|session, out| {
                encode(&["SELECT", &terms.db.to_string()], out);
                session.expected.push_back(Expected::Selection);
            });
        }
        (Connection { wire, node, boot }, socket)
    }

    /// The node reads the request together with any others that are sent before it next runs.
    pub fn send(&self, request: &Request) -> Pending {
        let position = self.wire.lock().send(|session, out| session.send(request, out));
        let connection = self.clone();
        Pending { connection, position }
    }

    /// Makes the node treat the client as a library, which gets a closed connection where a person would get an error.
    pub fn name_library(&self) {
        self.wire.lock().send(|session, out| {
            encode(&["CLIENT", "SETINFO", "LIB-NAME", "simulation"], out);
            session.expected.push_back(Expected::Status);
        });
    }

    /// Makes the node treat the client as one of raftline's tools, which gets every error.
    pub fn name_tool(&self) {
        self.wire.lock().send(|session, out| {
            encode(&["INFO", "persistence", "replication", "raft"], out);
            session.expected.push_back(Expected::Handshake);
        });
    }

    /// Whether the node has written this text, and the client has not received it.
    pub fn has_lost(&self, text: &[u8]) -> bool {
        let wire = self.wire.lock();
        wire.unacknowledged().windows(text.len()).any(|part| part == text)
    }

    /// Whether the output that has not arrived has left the node's host.
    pub fn has_sent_all(&self) -> bool {
        !self.wire.lock().style.loses_output
    }

    pub fn is_open(&self) -> bool {
        !self.wire.lock().program.is_ended
    }

    /// Gives up the requests without a reply.
    pub fn close(&self) {
        let mut wire = self.wire.lock();
        wire.program.recorder.forget();
        wire.program.is_ended = true;
        wire.close();
    }

    /// Delivers what the node has written to a slow wire, which stays slow only with `stays_slow`.
    pub fn transmit(&self, stays_slow: bool) {
        let mut wire = self.wire.lock();
        wire.transmit();
        wire.style.is_slow &= stays_slow;
    }

    /// Holds the node's further output until [`Connection::transmit`], in its host or else in the network.
    pub fn slow_down(&self, is_in_host: bool) {
        let style = &mut self.wire.lock().style;
        (style.is_slow, style.loses_output) = (true, is_in_host);
    }
}

impl Pending {
    pub fn reply(&self) -> Option<Reply> {
        self.connection
            .wire
            .lock()
            .program
            .replies
            .get(self.position)
            .cloned()
    }

    pub fn is_waiting(&self) -> bool {
        self.connection.wire.lock().program.replies.len() <= self.position
    }
}

impl fmt::Debug for Pending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} from node {}", self.reply(), self.connection.node)
    }
}

impl Session {
    /// Returns the request's position.
    fn send(&mut self, request: &Request, out: &mut BytesMut) -> usize {
        assert_eq!(request.db, self.terms.db, "a connection stays in its database");
        self.sent += 1;
        if self.is_ended {
            self.replies.push(Reply::error(Code::ClusterDown, LOST));
            return self.sent - 1;
        }
        let is_selecting = matches!(self.expected.front(), Some(Expected::Selection));
        let out = if is_selecting { &mut self.unsent } else { out };
        let was_stale = self.mode == ReadMode::Stale;
        let mode = request.mode.or(was_stale.then_some(ReadMode::Quorum));
        if let Some(mode) = mode.filter(|mode| *mode != self.mode) {
            encode(&["READ", &format!("{mode:?}")], out);
            self.expected.push_back(Expected::Status);
            self.mode = mode;
        }
        if !request.steps.is_empty() {
            encode(&["MULTI"], out);
            request.steps.iter().for_each(|step| encode(step, out));
            self.expected
                .extend((0..=request.steps.len()).map(|_| Expected::Status));
        }
        encode(&request.command, out);
        self.recorder.on_send(request, self.terms.style.is_slow);
        let may_have_run = request.may_block() || self.terms.records_pops && request.is_pop();
        self.expected.push_back(Expected::Reply { may_have_run });
        self.sent - 1
    }

    fn finish(&mut self, reply: Reply) {
        self.recorder.on_reply(&reply);
        self.replies.push(reply);
    }

    fn fail_all(&mut self, error: impl Fn(bool) -> Reply) {
        self.is_ended = true;
        for expected in std::mem::take(&mut self.expected) {
            if let Expected::Reply { may_have_run } = expected {
                self.finish(error(may_have_run));
            }
        }
    }
}

impl Program for Session {
    fn on_bytes(&mut self, bytes: &[u8], output: &mut BytesMut) -> bool {
        self.incoming.extend_from_slice(bytes);
        while let Some((reply, rest)) = decode(&self.incoming) {
            self.incoming.advance(self.incoming.len() - rest.len());
            match (self.expected.pop_front(), reply) {
                (Some(Expected::Selection), Reply::Ok) => {
                    self.recorder.on_selected();
                    output.unsplit(self.unsent.split());
                }
                (Some(Expected::Selection), error @ Reply::Error(_)) => {
                    self.fail_all(|_| error.clone());
                    return false;
                }
                (Some(Expected::Handshake), _) | (Some(Expected::Status), Reply::Ok | Reply::Text(_)) => {}
                (Some(Expected::Status), error @ Reply::Error(_)) => _ = self.rejection.get_or_insert(error),
                (Some(Expected::Reply { .. }), reply) => {
                    let rejection = self.rejection.take();
                    assert!(
                        rejection.is_none() || matches!(reply, Reply::Error(_)),
                        "fitting answers: a request got {reply:?} after {rejection:?}"
                    );
                    self.finish(rejection.unwrap_or(reply));
                }
                (_, reply) => panic!("fitting answers: no request can have the reply {reply:?}"),
            }
        }
        self.is_ended |= self.terms.is_brief && self.expected.is_empty();
        !self.is_ended
    }

    fn on_end(&mut self, end: End) {
        if !self.is_ended && self.expected.is_empty() {
            self.recorder
                .on_idle_close(&Reply::error(Code::ClusterDown, CLOSED));
        }
        let is_unsent = matches!(self.expected.front(), Some(Expected::Selection));
        self.fail_all(|may_have_run| {
            let is_known = is_unsent || end == End::Orderly && !may_have_run;
            let code = if is_known {
                Code::ClusterDown
            } else {
                Code::UnknownResult
            };
            Reply::error(code, if end == End::Orderly { CLOSED } else { LOST })
        });
    }
}

/// Decodes a RESP2 reply if it is complete. Also returns the bytes that follow it.
pub fn decode(bytes: &[u8]) -> Option<(Reply, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n')?;
    let (line, mut rest) = (str::from_utf8(&bytes[1..end - 1]).unwrap(), &bytes[end + 1..]);
    let reply = match (bytes[0], line) {
        (b'+', "OK") => Reply::Ok,
        (b'+', text) => Reply::Text(text.to_owned().into()),
        (b'-', line) => {
            let (code, text) = line.split_once(' ').expect("a code and a text");
            match Code::ALL.into_iter().find(|known| known.as_str() == code) {
                Some(code) => Reply::error(code, text.to_owned()),
                None => Reply::error(Code::Err, line.to_owned()),
            }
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
