//! Detects a state that has diverged from the other members', and rebuilds it.

mod divergence;
mod hashes;
mod rebuild;
mod verify;

pub use divergence::Divergence;
pub use rebuild::{Rebuilds, is_being_rebuilt};
pub use verify::{HASH_FORGOTTEN, Verifications};
