//! The types that callers exchange with a node: requests, outcomes, status and latency metrics.

pub(super) mod request;
pub(super) mod stages;
pub(super) mod status;
pub(super) mod task;
pub(super) mod views;
