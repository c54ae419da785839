//! Admission: whether the leader appends a client's write, holds it back or rejects it.

mod copies;
mod memory;

pub use copies::CopiesInFlight;
pub use memory::{ReservedMemory, needs_full_followers, unavailable};
