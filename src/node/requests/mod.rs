//! Client requests in flight: routing, admission, reads and leadership transfers.

mod admission;
mod read_queue;
mod reads;
mod router;
mod transfers;
mod waiters;

pub use admission::{ReservedMemory, unavailable};
pub use read_queue::{Read, ReadKind};
pub use reads::{Reads, lookup_batches};
pub use router::{Router, not_leader};
pub use transfers::Transfers;
pub use waiters::Waiters;
