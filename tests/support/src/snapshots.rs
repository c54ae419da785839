//! Makes nodes take snapshots and compact their logs.

use crate::cluster::{Builder, Cluster};
use crate::workload::write_all;

/// The smallest log that the configuration allows.
pub fn small_log(nodes: u64) -> Builder {
    Cluster::builder(nodes)
        .set("storage", "snapshot_log_bytes = \"64KiB\"")
        .set("storage", "segment_size = \"64KiB\"")
}

/// Writes keys of some size, so that the log grows: `count` writes to fifty keys, by way of one node. On a busy machine
/// the leader may change meanwhile; what is refused then is written again.
pub fn churn(cluster: &Cluster, by: u64, count: usize, length: usize) {
    let mut client = cluster.client(by);
    let value = "v".repeat(length);
    let line = |n: usize| format!("SET churned:{} {value}{n}", n % 50);
    write_all(&mut client, (0..count).map(line));
}
