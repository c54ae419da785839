//! Support for tests, the simulator, fuzzers and benchmarks.

#[cfg(test)]
pub(super) mod fake;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(feature = "measuring")]
pub mod measuring;
#[cfg(test)]
mod transcripts;

/// Publishes `delivery at-least-once` on a node whose queue the test reads.
#[cfg(test)]
pub(super) fn deliver_at_least_once(node: &crate::node::Node) {
    use crate::kv::{FeatureLevel, Store};
    node.published()
        .update_settings(&Store::at_level(FeatureLevel::LATEST));
}
