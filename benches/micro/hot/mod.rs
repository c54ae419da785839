//! The hot paths of a request, each in isolation, in memory or on unsynced files. `paths` times them and `instructions`
//! counts their instructions. A round processes one batch of requests, as under load from many clients.

mod client;
mod core;
mod disk;
mod state;

use bytes::Bytes;
use raftline::kv::{Command, Condition, LogEntry, SetAnswer, SetExpiry};

/// Requests per round.
pub const BATCH: u64 = 16;

/// The size of the values written and read.
const VALUE_BYTES: usize = 128;

/// Runs one round.
pub type Round = Box<dyn FnMut()>;

/// A path's name and the function that sets up its round.
pub type Path = (&'static str, fn() -> Round);

/// All benchmarked paths.
pub const PATHS: [Path; 8] = [
    ("decode-resp", client::decode_resp),
    ("decode-line", client::decode_line),
    ("encode-reply", client::encode_reply),
    ("conversation", client::conversation),
    ("frame", core::frame),
    ("commit", core::commit),
    ("log-append", disk::append),
    ("apply", state::apply),
];

fn value() -> Bytes {
    Bytes::from(vec![b'v'; VALUE_BYTES])
}

fn key(number: u64) -> Bytes {
    Bytes::from(format!("key:{number:012}"))
}

/// Encoded log entries that SET `count` distinct keys.
fn entries(count: u64) -> Vec<Bytes> {
    let set = |number| Command::Set {
        key: key(number),
        value: value(),
        condition: Condition::Always,
        expiry: SetExpiry::Clear,
        answer: SetAnswer::Status,
    };
    (0..count)
        .map(|number| LogEntry::Write(set(number).into()).encode(1))
        .collect()
}
