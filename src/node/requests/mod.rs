//! Client requests in flight: routing, admission, reads and leadership transfers.

pub(super) mod read_queue;
pub(super) mod router;
pub(super) mod waiters;
