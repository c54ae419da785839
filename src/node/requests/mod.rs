//! Client requests in flight: routing, admission, reads and leadership transfers.

mod admission;
mod read_queue;
mod reads;
mod router;
mod transfers;
mod waiters;

pub use admission::{ReservedMemory, unavailable};
pub use read_queue::{Read, Wanted};
pub use reads::{Reads, together};
pub use router::{Router, not_leader};
pub use transfers::Transfers;
pub use waiters::Waiters;
