//! A client's request: a command or a transaction, with what its connection must be set to.

use std::fmt::Write;

use bytes::BytesMut;
use raftline::unstable::base::rng::Rng;
use raftline::unstable::node::{MembershipChange, ReadMode};

/// A command and its arguments.
pub type Arguments = Vec<String>;

pub fn arguments(arguments: &[&str]) -> Arguments {
    arguments.iter().map(ToString::to_string).collect()
}

pub fn words(line: &str) -> Arguments {
    line.split(' ').map(String::from).collect()
}

#[derive(Clone, Debug)]
pub struct Request {
    /// The commands between `MULTI` and `EXEC`, if it is a transaction.
    pub steps: Vec<Arguments>,
    /// The command whose reply is the request's.
    pub command: Arguments,
    /// `None` is either of the linearizable modes.
    pub mode: Option<ReadMode>,
    pub db: u16,
}

impl From<Arguments> for Request {
    fn from(command: Arguments) -> Request {
        Request {
            steps: Vec::new(),
            command,
            mode: None,
            db: 0,
        }
    }
}

impl From<&str> for Request {
    fn from(line: &str) -> Request {
        words(line).into()
    }
}

impl From<String> for Request {
    fn from(line: String) -> Request {
        words(&line).into()
    }
}

impl From<&MembershipChange> for Request {
    fn from(change: &MembershipChange) -> Request {
        Request::from(match change {
            MembershipChange::Add { id, addresses, voter } => {
                let role = if *voter { " VOTER" } else { "" };
                format!("RAFT ADD {id} {} {}{role}", addresses.peer, addresses.client)
            }
            MembershipChange::Promote(id) => format!("RAFT PROMOTE {id}"),
            MembershipChange::Remove(id) => format!("RAFT REMOVE {id}"),
        })
    }
}

impl Request {
    pub fn transaction(steps: impl IntoIterator<Item = Arguments>) -> Request {
        let steps = steps.into_iter().collect();
        Request {
            steps,
            .."EXEC".into()
        }
    }

    pub fn transfer(target: Option<u64>) -> Request {
        target.map_or("RAFT TRANSFER".into(), |id| format!("RAFT TRANSFER {id}").into())
    }

    pub fn in_database(self, db: u16) -> Request {
        Request { db, ..self }
    }

    pub fn in_mode(self, mode: ReadMode) -> Request {
        let mode = Some(mode);
        Request { mode, ..self }
    }

    /// Chooses one of the linearizable modes.
    pub fn in_any_mode(self, rng: &mut Rng) -> Request {
        self.in_mode(if rng.one_in(2) {
            ReadMode::Quorum
        } else {
            ReadMode::Lease
        })
    }

    /// Puts it under `ONCE` or `SEQ`.
    pub fn under(mut self, wrapper: &str) -> Request {
        self.command.splice(..0, words(wrapper));
        self
    }

    pub fn is_pop(&self) -> bool {
        self.command[0].contains("POP")
    }

    pub fn may_block(&self) -> bool {
        self.blocking_timeout_ms().is_some()
    }

    /// The timeout of a blocking command, which is 0 for none.
    pub fn blocking_timeout_ms(&self) -> Option<u64> {
        let seconds = match self.command[0].as_str() {
            "BLMPOP" | "BZMPOP" => self.command.get(1)?,
            "BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH" | "BZPOPMIN" | "BZPOPMAX" => self.command.last()?,
            _ => {
                return self
                    .command
                    .iter()
                    .skip_while(|word| *word != "BLOCK")
                    .nth(1)?
                    .parse()
                    .ok();
            }
        };
        Some((seconds.parse::<f64>().ok()? * 1000.0).ceil() as u64)
    }

    /// Whether it waits for a new voter or for the disk, beyond the request timeout.
    pub fn may_take_minutes(&self) -> bool {
        matches!(&self.command[..], [name, .., last]
            if name == "RAFT" && ["VOTER", "SNAPSHOT", "REBUILD"].contains(&last.as_str()))
    }
}

pub fn encode(command: &[impl AsRef<str>], out: &mut BytesMut) {
    write!(out, "*{}\r\n", command.len()).expect("it grows");
    for argument in command.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n{argument}\r\n", argument.len()).expect("it grows");
    }
}
