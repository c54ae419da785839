//! Tests of the state machine as a whole.

pub(super) mod reference_model;
pub(super) mod scripts;
