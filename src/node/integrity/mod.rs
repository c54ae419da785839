//! Detects a state that has diverged from the other members', and rebuilds it.

pub(super) mod hashes;
pub(super) mod rebuild;
pub(super) mod verify;
