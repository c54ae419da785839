//! What differs at the feature levels below the floor, where a node only replicates and applies.
//!
//! Old entries are replayed at a restart and by the tools, and must apply exactly as they did. Nothing here may change
//! its behaviour.
//!
//! Every layer of the state machine asks this module, so it uses none of them. The old effects that need the state are
//! in `commands::legacy`: the offers of level 4, the reservations of level 5 and the logged `SCAN`.

pub(super) mod rules;
pub(super) mod sizes;
