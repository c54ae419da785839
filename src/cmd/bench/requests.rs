//! The requests of a load, in RESP.

use std::collections::HashSet;

use bytes::BytesMut;
use clap::ValueEnum;

use crate::base::rng::Rng;
use crate::base::slot::{SlotRange, key_slot};
use crate::cmd::remote::encode_request;

/// The command for requests that are not reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Command {
    /// SET key value
    Set,
    /// INCR key
    Incr,
    /// PING, which measures only the round trip
    Ping,
}

/// The parameters of the generated requests.
#[derive(Clone, Debug)]
pub(super) struct Workload {
    pub(super) command: Command,
    pub(super) reads_percent: u8,
    pub(super) value_bytes: usize,
    /// How many keys there are.
    pub(super) keys: u64,
    pub(super) seed: u64,
    /// What precedes the number in the name of a key.
    pub(super) prefix: String,
    /// Whether the keys are deleted after the run.
    pub(super) is_temporary: bool,
}

impl Workload {
    pub(super) fn has_key_in(&self, slots: SlotRange) -> bool {
        (0..self.keys).any(|number| slots.contains(key_slot(self.key(number).as_bytes())))
    }

    pub(super) fn key(&self, number: u64) -> String {
        format!("{}{number:012}", self.prefix)
    }

    /// The key that a write changes in place of `key`.
    pub(super) fn target(&self, key: String, has_shards: bool) -> String {
        // The values that SET writes are not numbers, so INCR uses other keys. A hash tag keeps their slot.
        match self.command {
            Command::Incr if has_shards => format!("count:{{{key}}}"),
            Command::Incr => format!("count:{key}"),
            Command::Set | Command::Ping => key,
        }
    }
}

/// Generates requests.
#[derive(Debug)]
pub(super) struct Requests {
    workload: Workload,
    rng: Rng,
    pub(super) value: Vec<u8>,
    /// The numbers of the temporary keys that have been written.
    pub(super) written: HashSet<u64>,
}

impl Requests {
    pub(super) fn new(workload: &Workload) -> Requests {
        let mut rng = Rng::new(workload.seed);
        // Random letters and digits, so that a disk or a log cannot trivially compress the value.
        let letter = |_| {
            b"abcdefghijklmnopqrstuvwxyz012345"
                .get(rng.below(32) as usize)
                .copied()
        };
        let value = (0..workload.value_bytes).filter_map(letter).collect();
        Requests {
            workload: workload.clone(),
            rng,
            value,
            written: HashSet::new(),
        }
    }

    /// Appends the next request to `out`, and returns whether it is a read. The workload must have a key in `slots`.
    pub(super) fn put(&mut self, slots: Option<SlotRange>, out: &mut BytesMut) -> bool {
        let is_read = self.rng.below(100) < u64::from(self.workload.reads_percent);
        if !is_read && self.workload.command == Command::Ping {
            encode_request(&["PING"], out);
            return false;
        }
        let (number, key) = loop {
            let number = self.rng.below(self.workload.keys);
            let key = self.workload.key(number);
            if slots.is_none_or(|slots| slots.contains(key_slot(key.as_bytes()))) {
                break (number, key);
            }
        };
        if !is_read && self.workload.is_temporary {
            self.written.insert(number);
        }
        match self.workload.command {
            _ if is_read => encode_request(&["GET", &key], out),
            Command::Set => encode_request(&[b"SET".as_slice(), key.as_bytes(), &self.value], out),
            Command::Incr | Command::Ping => {
                encode_request(&["INCR", &self.workload.target(key, slots.is_some())], out)
            }
        }
        is_read
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(words: &[&[u8]]) -> BytesMut {
        let mut out = BytesMut::new();
        encode_request(words, &mut out);
        out
    }

    #[test]
    fn generated_requests_match_the_options() {
        let workload = Workload {
            command: Command::Set,
            reads_percent: 30,
            value_bytes: 3,
            keys: 5,
            seed: 7,
            prefix: "key:".into(),
            is_temporary: true,
        };
        let mut requests = Requests::new(&workload);
        let (mut reads, mut out) = (0, BytesMut::new());
        for _ in 0..1000 {
            out.clear();
            let is_read = requests.put(None, &mut out);
            reads += usize::from(is_read);
            let text = String::from_utf8_lossy(&out).into_owned();
            let head = if is_read {
                "*2\r\n$3\r\nGET\r\n"
            } else {
                "*3\r\n$3\r\nSET\r\n"
            };
            assert!(
                text.starts_with(&format!("{head}$16\r\nkey:00000000000")),
                "{text:?}"
            );
        }
        assert!((200..400).contains(&reads), "{reads}");
        assert_eq!(requests.written, HashSet::from_iter(0..5));
        assert_eq!(encode(&[b"PING", b""]), &b"*2\r\n$4\r\nPING\r\n$0\r\n\r\n"[..]);
        assert_eq!(encode(&[&[b'x'; 1234]])[..12], *b"*1\r\n$1234\r\nx");
    }
}
