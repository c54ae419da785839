//! Records when each request of every workload is sent, and when and how it ends. `world::bounds` judges the records.
//!
//! It holds only what a client can observe. A request is forgotten if its own client closes the connection.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use raftline::kv::{Error, Reply};

use crate::simulator::request::Request;

/// Clones refer to the same log.
#[derive(Clone, Default)]
pub struct RequestLog(Arc<Mutex<State>>);

/// Records the requests of one connection.
pub struct Recorder {
    log: RequestLog,
    connection: u64,
    node: u64,
}

#[derive(Default)]
struct State {
    now: u64,
    connections: u64,
    /// The requests without a reply, by connection. No queue is empty.
    pending: BTreeMap<u64, VecDeque<Record>>,
    ended: Vec<Record>,
}

#[derive(Clone)]
pub struct Record {
    pub node: u64,
    command: String,
    pub kind: Kind,
    /// Whether it may wait for ever on a healthy member.
    pub is_endless: bool,
    /// When it was sent, or when the last request before it on its connection succeeded, whichever is later.
    pub since: u64,
    /// When the request before it on its connection got any reply, or 0 if that was before it was sent.
    pub previous_reply_at: u64,
    pub ended_at: Option<u64>,
    pub error: Option<Error>,
}

/// The kinds of request for which the manual has different bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Single,
    /// Its connection has had another request in flight at the same time.
    Pipelined,
    /// With its own timeout, which is 0 for none.
    Blocking {
        timeout_ms: u64,
    },
    /// It may take minutes, or its client's own link is slow.
    Untimed,
}

impl RequestLog {
    pub fn set_time(&self, now: u64) {
        self.lock().now = now;
    }

    pub fn recorder(&self, node: u64) -> Recorder {
        let mut state = self.lock();
        state.connections += 1;
        Recorder {
            log: self.clone(),
            connection: state.connections,
            node,
        }
    }

    /// The oldest request without a reply on each connection.
    pub fn pending(&self) -> Vec<Record> {
        Vec::from_iter(self.lock().pending.values().map(|queue| queue[0].clone()))
    }

    /// The requests that have ended since the last call.
    pub fn take_ended(&self) -> Vec<Record> {
        std::mem::take(&mut self.lock().ended)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Recorder {
    pub fn on_send(&self, request: &Request, has_slow_link: bool) {
        let timeout_ms = request.blocking_timeout_ms();
        let kind = match timeout_ms {
            _ if has_slow_link || request.may_take_minutes() => Kind::Untimed,
            Some(timeout_ms) => Kind::Blocking { timeout_ms },
            None => Kind::Single,
        };
        self.push(&request.command[0], kind, timeout_ms == Some(0));
    }

    /// The client has held its requests back until now, for the reply to `SELECT`.
    pub fn on_selected(&self) {
        let state = &mut *self.log.lock();
        for record in state.pending.get_mut(&self.connection).into_iter().flatten() {
            record.since = state.now;
        }
    }

    /// Ends the oldest request.
    pub fn on_reply(&self, reply: &Reply) {
        let state = &mut *self.log.lock();
        let Some(queue) = state.pending.get_mut(&self.connection) else {
            return;
        };
        let mut record = queue.pop_front().expect("no queue is empty");
        record.ended_at = Some(state.now);
        if let Reply::Error(error) = reply {
            record.error = Some(error.clone());
        }
        match queue.front_mut() {
            Some(next) => {
                let is_progress = record.error.is_none() || record.kind == Kind::Untimed;
                next.since = next.since.max(if is_progress { state.now } else { record.since });
                next.previous_reply_at = state.now;
            }
            None => _ = state.pending.remove(&self.connection),
        }
        state.ended.push(record);
    }

    /// The node has closed the connection while no request was pending.
    pub fn on_idle_close(&self, error: &Reply) {
        self.push("an idle connection", Kind::Untimed, false);
        self.on_reply(error);
    }

    pub fn forget(&self) {
        self.log.lock().pending.remove(&self.connection);
    }

    fn push(&self, command: &str, kind: Kind, is_endless: bool) {
        let state = &mut *self.log.lock();
        let queue = state.pending.entry(self.connection).or_default();
        queue.push_back(Record {
            node: self.node,
            command: command.into(),
            kind,
            is_endless,
            since: state.now,
            previous_reply_at: 0,
            ended_at: None,
            error: None,
        });
        if let Some(previous) = queue.len().checked_sub(2) {
            for record in queue
                .range_mut(previous..)
                .filter(|record| record.kind == Kind::Single)
            {
                record.kind = Kind::Pipelined;
            }
        }
    }
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Record {
            node,
            command,
            kind,
            since,
            ..
        } = self;
        write!(f, "{command} ({kind:?}) on node {node} since {} ms", since / 1000)?;
        self.error
            .iter()
            .try_for_each(|error| write!(f, ", with {error}"))
    }
}

#[cfg(test)]
mod tests {
    use raftline::kv::Code;

    use super::*;

    #[test]
    fn only_a_success_restarts_the_time_of_the_next_request() {
        let log = RequestLog::default();
        let recorder = log.recorder(1);
        (0..3).for_each(|_| recorder.on_send(&"GET key".into(), false));
        for (now, reply, since) in [
            (5, Reply::Ok, 5),
            (9, Reply::error(Code::ClusterDown, "no leader"), 5),
        ] {
            log.set_time(now);
            recorder.on_reply(&reply);
            let next = &log.pending()[0];
            assert_eq!((next.since, next.previous_reply_at), (since, now));
        }
    }

    /// Such a link can even hold the reply to `SELECT`, so that the node has not received the request.
    #[test]
    fn a_wait_without_a_timeout_has_no_bound_on_a_slow_link() {
        let log = RequestLog::default();
        for has_slow_link in [false, true] {
            log.recorder(1).on_send(&"BRPOP jobs 0".into(), has_slow_link);
        }
        assert_eq!(
            Vec::from_iter(log.pending().iter().map(|one| (one.kind, one.is_endless))),
            [(Kind::Blocking { timeout_ms: 0 }, true), (Kind::Untimed, true)]
        );
    }
}
