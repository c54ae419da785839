//! Runs scripts on the leader.
//!
//! A script runs against the state at the end of the leader's log (`speculation`), and its effects become the very next
//! entry (`evaluate`). By the Log Matching property, that entry can commit only after exactly the entries that the
//! script saw, so scripts need no validation and pipeline like other writes. The reply is part of the entry even if the
//! script only reads, so a client never sees a result that rests on uncommitted entries or on a deposed leader.
//!
//! The `scheduler` tries each script on the event loop, and moves it to a worker thread if its `timer` expires.

mod calls;
mod evaluate;
mod scan;
mod scheduler;
mod speculation;
mod timer;

pub use scheduler::{Scripts, Verdict};

#[cfg(test)]
pub use evaluate::effects_of;
