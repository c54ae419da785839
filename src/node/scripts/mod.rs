//! Runs scripts.
//!
//! A script runs against the state at the end of the leader's log (`speculation`), and its effects become the very next
//! entry (`evaluate`). By the Log Matching property, that entry can commit only after exactly the entries that the
//! script saw, so scripts need no validation and pipeline like other writes. The reply is part of the entry. A script
//! that changes nothing takes no entry, and its reply waits for a quorum like a read (`unlogged`).
//!
//! No Lua runs when an entry is applied: it is not deterministic, and a script that hangs would hang every node.
//!
//! The `scheduler` tries each script on the event loop, and moves it to a worker thread (`job`) if its `timer` expires.
//! The leader keeps the state that the worker leaves, and takes it in place of applying that entry.
//! A script that may not write runs on its client's own node instead (`local`).

mod calls;
mod evaluate;
mod job;
mod libraries;
mod local;
mod program;
mod report;
mod scan;
mod scheduler;
mod server;
mod speculation;
mod timer;
mod unlogged;

pub(crate) use evaluate::Services;
pub(crate) use job::script_reruns;
pub(crate) use local::LocalScripts;
pub(crate) use report::Report;
pub(crate) use scheduler::{Run, Scripts};
pub(crate) use server::{Request as ServerRequest, is_known_to_scripts};
pub(crate) use unlogged::{Caller, Held, Unlogged};

#[cfg(test)]
pub(crate) use evaluate::effects_of;
