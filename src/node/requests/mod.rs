//! Client requests in flight: routing, admission, reads and leadership transfers.

mod admission;
mod blocked;
mod errors;
mod held_reads;
mod inline_reads;
mod local_reads;
mod pending;
mod read_queue;
mod reads;
mod router;
mod tracked;
mod transfers;
mod writes;

pub(crate) use admission::{Admission, awaits_memory, capacity_error, disk_error, overload_error};
pub(crate) use blocked::{Blocked, Command as BlockedCommand, Registrar};
pub(crate) use errors::{never_sent, not_leader, not_master, read_stopped, unavailable, undecodable};
pub(crate) use read_queue::{Read, ReadKind};
pub(crate) use reads::{Reads, ScriptRead};
pub(crate) use router::Router;
pub(crate) use tracked::TrackedRequests;
pub(crate) use transfers::Transfers;
pub(crate) use writes::{
    Header, InboundStreams, OwnWrites, ParkedWrites, Proposal, Proposer, StreamRequest, StreamResponse,
    WriteKind,
};
