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
    use crate::kv::{DeliveryMode, Reply, SetDelivery, Store, Write};
    let set = SetDelivery {
        mode: Some(DeliveryMode::AtLeastOnce),
        ..SetDelivery::default()
    };
    let mut store = Store::at_latest_level();
    assert_eq!(
        store.apply_write(store.applied() + 1, 0, &Write::new(set.into(), None)),
        Reply::Ok
    );
    node.published().update_settings(&store);
}
