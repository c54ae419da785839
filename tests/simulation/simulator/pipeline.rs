//! Checks a pipeline that writes increasing values to one key and reads it in between.

use std::collections::BTreeMap;

use raftline::kv::{Code, Reply};

use crate::simulator::checker::Checker;

/// The results so far, by position.
#[derive(Debug, Default)]
pub struct Pipeline(BTreeMap<u64, Seen>);

#[derive(Debug)]
enum Seen {
    Written(u64),
    Rejected(u64),
    /// Later writes have values above `at_most`.
    Read {
        value: Option<u64>,
        at_most: u64,
    },
}

impl Pipeline {
    pub fn on_write(&mut self, position: u64, value: u64, reply: &Reply) {
        let seen = match reply {
            Reply::Ok => Seen::Written(value),
            Reply::Error(error) if error.code != Code::UnknownResult => Seen::Rejected(value),
            Reply::Error(_) => return,
            other => panic!("fitting answers: the write of {value} was answered {other:?}"),
        };
        self.0.insert(position, seen);
    }

    pub fn on_read(&mut self, position: u64, at_most: u64, reply: &Reply) {
        let reply = match reply {
            // The key and the value that `RANGE` has found, if any.
            Reply::List(pair) => pair.last().unwrap_or(&Reply::Nil),
            reply => reply,
        };
        let value = match reply {
            Reply::Value(value) => Some(String::from_utf8_lossy(value).parse().expect("a number")),
            Reply::Nil => None,
            Reply::Error(_) => return,
            other => panic!("fitting answers: a read was answered {other:?}"),
        };
        self.0.insert(position, Seen::Read { value, at_most });
    }

    pub fn check(&self, checker: &Checker) {
        // A write of an earlier pipeline that timed out may take effect at any time, so log indexes are compared.
        let (mut last_write, mut last_read) = (None, None);
        for (position, seen) in &self.0 {
            match *seen {
                Seen::Written(value) => {
                    assert!(
                        checker.times_written(value) == 1,
                        "each write is done once: {position} of {self:?}"
                    );
                    last_write = checker.index_of(value);
                }
                Seen::Rejected(value) => assert!(
                    checker.times_written(value) == 0,
                    "rejected writes have no effect: {position} of {self:?}"
                ),
                Seen::Read { value, at_most } => {
                    let index = value.and_then(|value| checker.index_of(value));
                    assert!(
                        index >= last_write,
                        "a read sees the writes before it: {position} of {self:?}"
                    );
                    assert!(
                        value <= Some(at_most),
                        "a read sees no write after it: {position} of {self:?}"
                    );
                    assert!(
                        index >= last_read,
                        "a connection's reads keep their order: {position} of {self:?}"
                    );
                    last_read = index;
                }
            }
        }
    }
}
