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

pub use admission::{Admission, awaits_memory, capacity_error, disk_error, overload_error};
pub use blocked::{Blocked, Command as BlockedCommand, Registrar};
pub use errors::{never_sent, not_leader, not_master, read_stopped, unavailable, undecodable};
pub use read_queue::{Read, ReadKind};
pub use reads::{Reads, ScriptRead};
pub use router::Router;
pub use tracked::TrackedRequests;
pub use transfers::Transfers;
pub use writes::{
    Header, InboundStreams, OwnWrites, ParkedWrites, Proposal, Proposer, StreamRequest, StreamResponse,
    WriteKind,
};
