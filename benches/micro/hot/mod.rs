//! The paths that every request takes, each by itself, in memory or on files that are never synced: what `paths` times
//! and `instructions` counts. A round of each is a batch of requests, as they come when there are many clients.

mod client;
mod core;
mod disk;
mod state;

use bytes::Bytes;
use raftline::kv::{Command, Condition, SetAnswer, SetExpiry, encode_entry};

/// How many requests one round has.
pub const BATCH: u64 = 16;

/// What is written and read.
const VALUE_BYTES: usize = 128;

/// What does one round.
pub type Round = Box<dyn FnMut()>;

/// The name of a path, and what makes its round.
pub type Path = (&'static str, fn() -> Round);

/// All of them.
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

/// SETs of so many keys, as entries of the log.
fn entries(count: u64) -> Vec<Bytes> {
    let set = |number| Command::Set {
        key: key(number),
        value: value(),
        condition: Condition::Always,
        expiry: SetExpiry::Clear,
        answer: SetAnswer::Status,
    };
    (0..count).map(|number| encode_entry(1, &set(number))).collect()
}
