//! Detects a state that has diverged from the other members', and rebuilds it.

mod divergence;
mod hashes;
mod rebuild;
mod verify;

pub(crate) use divergence::Divergence;
pub(crate) use rebuild::{Rebuilds, is_being_rebuilt};
pub(crate) use verify::{HASH_FORGOTTEN, Verifications};
