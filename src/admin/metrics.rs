//! The metrics page: values from the node's status, and the counters of other layers.
//!
//! Lower layers do not depend on this module. They count in plain atomics, and `server` registers functions that read
//! them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use super::process::ProcessCollector;
use crate::base::histogram::Distribution;
use crate::node::{MemberProgress, Role, Stages, Status};

/// The prefix of every metric name.
const PREFIX: &str = "raftline";

/// Counters and gauges that are read on each scrape.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    /// Metrics with standard names, which have no prefix.
    standard: Registry,
}

/// The name and help of a metric, and the function that builds it on each scrape.
struct Lazy<F>(&'static str, &'static str, F);

impl Metrics {
    /// Creates a registry that has only the status metrics.
    pub(crate) fn new() -> Metrics {
        Metrics {
            registry: Registry::with_prefix(PREFIX),
            standard: Registry::default(),
        }
    }

    /// Adds a counter, exposed as `raftline_{name}_total`.
    pub(crate) fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        self.registry
            .register_collector(Box::new(Lazy(name, help, move || ConstCounter::new(read()))));
    }

    /// Adds a gauge, exposed as `raftline_{name}`.
    pub(crate) fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        self.registry
            .register_collector(Box::new(Lazy(name, help, move || ConstGauge::new(read()))));
    }

    /// Adds a gauge with one label. `read` returns each value of the label with its number.
    pub(crate) fn gauges(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(String, u64)> + Send + Sync + 'static,
    ) {
        let build = move || {
            let family = Family::<[(&str, String); 1], Gauge>::default();
            for (value, number) in read() {
                family
                    .get_or_create(&[(label, value)])
                    .set(i64::try_from(number).unwrap_or(i64::MAX));
            }
            family
        };
        self.registry
            .register_collector(Box::new(Lazy(name, help, build)));
    }

    /// Like [`Metrics::gauges`], for a counter.
    pub(crate) fn counters(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(String, u64)> + Send + Sync + 'static,
    ) {
        let build = move || {
            let family = Family::<[(&str, String); 1], Counter>::default();
            for (value, count) in read() {
                family.get_or_create(&[(label, value)]).inc_by(count);
            }
            family
        };
        self.registry
            .register_collector(Box::new(Lazy(name, help, build)));
    }

    /// Adds a counter of seconds with one label. `read` returns each value of the label with its milliseconds.
    pub(crate) fn durations(
        &mut self,
        name: &'static str,
        help: &'static str,
        label: &'static str,
        read: impl Fn() -> Vec<(&'static str, u64)> + Send + Sync + 'static,
    ) {
        let build = move || {
            let family = Family::<[(&str, &str); 1], Counter<f64, AtomicU64>>::default();
            for (value, ms) in read() {
                family.get_or_create(&[(label, value)]).inc_by(ms as f64 / 1000.0);
            }
            family
        };
        self.registry
            .register_collector(Box::new(Lazy(name, help, build)));
    }

    /// Adds the write latencies, exposed as the histogram `raftline_write_stage_seconds` with the label `stage`.
    pub(crate) fn stages(&mut self, stages: Arc<Stages>) {
        self.registry.register_collector(Box::new(StageCollector(stages)));
    }

    /// Adds the histogram `raftline_read_seconds`. `read` returns microseconds, in buckets that end at powers of two.
    pub(crate) fn reads(&mut self, read: impl Fn() -> Distribution + Send + Sync + 'static) {
        self.registry.register_collector(Box::new(ReadCollector(read)));
    }

    /// Adds the `process_*` metrics that Prometheus's client libraries define.
    pub(crate) fn process(&mut self) {
        self.standard
            .register_collector(Box::new(ProcessCollector::default()));
    }

    /// Renders the page in the OpenMetrics text format, which Prometheus also accepts as its own format.
    ///
    /// # Errors
    /// A metric could not be written.
    pub(crate) fn page(&self, status: &Status) -> Result<String, fmt::Error> {
        let mut page = String::new();
        text::encode_registry(&mut page, &status_metrics(status))?;
        text::encode_registry(&mut page, &self.registry)?;
        text::encode_registry(&mut page, &self.standard)?;
        text::encode_eof(&mut page)?;
        Ok(page)
    }

    /// The page of a process that runs no node, in Prometheus's plain format.
    pub(crate) fn page_without_node(&self) -> Result<String, fmt::Error> {
        let mut page = String::new();
        text::encode_registry(&mut page, &self.registry)?;
        text::encode_registry(&mut page, &self.standard)?;
        Ok(in_plain_text(&page))
    }
}

/// Converts a page to the text format 0.0.4, which names a counter like its sample and has no info type.
pub(super) fn in_plain_text(page: &str) -> String {
    let kinds = page.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let kinds: BTreeMap<&str, &str> = kinds.filter_map(|line| line.split_once(' ')).collect();
    let mut plain = String::with_capacity(page.len());
    for line in page.lines() {
        let about = line.strip_prefix("# ").and_then(|line| line.split_once(' '));
        let named = about.and_then(|(what, rest)| Some((what, rest.split_once(' ')?)));
        match named.map(|(what, (name, rest))| (what, name, rest, kinds.get(name))) {
            Some((what, name, rest, Some(&"counter"))) => plain += &format!("# {what} {name}_total {rest}"),
            Some(("TYPE", name, _, Some(&"info"))) => plain += &format!("# TYPE {name}_info gauge"),
            Some((what, name, rest, Some(&"info"))) => plain += &format!("# {what} {name}_info {rest}"),
            _ => plain += line,
        }
        plain.push('\n');
    }
    plain
}

impl Default for Metrics {
    fn default() -> Metrics {
        Metrics::new()
    }
}

impl<F> fmt::Debug for Lazy<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl<M: EncodeMetric, F: Fn() -> M + Send + Sync + 'static> Collector for Lazy<F> {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let Lazy(name, help, build) = self;
        let metric = build();
        metric.encode(encoder.encode_descriptor(name, help, None, metric.metric_type())?)
    }
}

/// Reads the histograms of a node.
#[derive(Debug)]
struct StageCollector(Arc<Stages>);

/// The bucket bounds, as powers of two in nanoseconds: from 1 µs to 17 s.
const STAGE_POWERS: RangeInclusive<u32> = 10..=34;

impl Collector for StageCollector {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let (name, help) = ("write_stage", "Duration of each stage of a write");
        let unit = Some(&Unit::Seconds);
        let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Histogram)?;
        for (stage, distribution) in self.0.read() {
            let stage = stage.name();
            let labels = [("stage", stage)];
            let (sum, count) = (distribution.sum() as f64 / 1e9, distribution.count());
            let buckets = seconds(&distribution);
            family
                .encode_family(&labels)?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

struct ReadCollector<F>(F);

/// The bucket bounds, as powers of two in microseconds: from 1 µs to 17 s.
const READ_POWERS: RangeInclusive<u32> = 0..=24;

impl<F> fmt::Debug for ReadCollector<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ReadCollector")
    }
}

impl<F: Fn() -> Distribution + Send + Sync + 'static> Collector for ReadCollector<F> {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let help = "Duration of a read command, from parsing until its reply is ready";
        let micros = (self.0)();
        let bounds = READ_POWERS.map(|power| ((1u64 << power) as f64 / 1e6, 1 << power));
        let (sum, buckets) = (micros.sum() as f64 / 1e6, buckets(&micros, bounds));
        encoder
            .encode_descriptor("read", help, Some(&Unit::Seconds), MetricType::Histogram)?
            .encode_histogram::<NoLabelSet>(sum, micros.count(), &buckets, None)
    }
}

/// The buckets of a stage, from its nanoseconds.
fn seconds(distribution: &Distribution) -> Vec<(f64, u64)> {
    let bounds = STAGE_POWERS.map(|power| ((1u64 << power) as f64 / 1e9, (1 << power) - 1));
    buckets(distribution, bounds)
}

/// Returns each bucket's upper bound in seconds, and its non-cumulative count. `bounds` pairs the former with the
/// greatest value in the bucket.
fn buckets(distribution: &Distribution, bounds: impl Iterator<Item = (f64, u64)>) -> Vec<(f64, u64)> {
    let mut below = 0;
    let mut between = |upto: u64| upto - std::mem::replace(&mut below, upto);
    let bounded = bounds.map(|(seconds, greatest)| (seconds, between(distribution.at_most(greatest))));
    let mut buckets: Vec<(f64, u64)> = bounded.collect();
    buckets.push((f64::INFINITY, between(distribution.count())));
    buckets
}

/// Converts the status to metrics, named as in the Raft paper and `/status`.
fn status_metrics(status: &Status) -> Registry {
    let mut registry = Registry::with_prefix(PREFIX);
    let info = vec![
        ("cluster", status.cluster.clone()),
        ("node", status.node.to_string()),
        ("version", env!("CARGO_PKG_VERSION").to_string()),
    ];
    registry.register("node", "The identity of this node", Info::new(info));
    for (name, help, value) in numbers(status) {
        registry.register(name, help, ConstGauge::new(value));
    }
    register_members(&mut registry, status);
    registry
}

/// Name, help and value of each number of the status.
fn numbers(status: &Status) -> [(&'static str, &'static str, u64); 19] {
    [
        ("term", "The current term", status.term.0),
        (
            "is_leader",
            "1 if this node is the leader, otherwise 0",
            u64::from(status.role == Role::Leader),
        ),
        (
            "has_leader",
            "1 if this node knows a leader, otherwise 0",
            u64::from(status.leader.is_some()),
        ),
        (
            "leader",
            "The id of the leader, 0 while none is known",
            status.leader.map_or(0, |id| id.0),
        ),
        (
            "commit_index",
            "The highest index known to be committed",
            status.commit.0,
        ),
        (
            "last_applied",
            "The highest index applied to the state machine",
            status.applied.0,
        ),
        ("first_index", "The first index of the log", status.first_index.0),
        ("last_index", "The last index of the log", status.last_index.0),
        (
            "snapshot_index",
            "The last index of the newest snapshot, 0 without one",
            status.snapshot_index.0,
        ),
        ("keys", "Keys in the state machine", status.keys),
        (
            "bytes",
            "Bytes of keys and values in the state machine",
            status.bytes,
        ),
        ("expiring_keys", "Keys that have an expiry", status.expiring_keys),
        ("leases", "Active leases", status.leases),
        ("sessions", "Open SEQ sessions", status.sessions),
        ("once_tokens", "ONCE tokens with a cached reply", status.tokens),
        ("pending", "Requests waiting for a reply", status.pending),
        ("feeds", "Change feeds open on this node", status.feeds),
        (
            "ready",
            "1 if this node is ready, otherwise 0",
            u64::from(status.why_not_ready.is_none()),
        ),
        (
            "problems",
            "Number of current problems on this node or its cluster; see STATUS",
            status.problems.len() as u64,
        ),
    ]
}

/// Replication progress, which only the leader knows.
fn register_members(registry: &mut Registry, status: &Status) {
    let mut register = |name: &str, help: &str, read: fn(MemberProgress) -> u64| {
        let family = Family::<[(&str, u64); 1], Gauge>::default();
        for member in &status.members {
            if let Some(progress) = member.progress {
                let value = i64::try_from(read(progress)).unwrap_or(i64::MAX);
                family.get_or_create(&[("member", member.id.0)]).set(value);
            }
        }
        registry.register(name, format!("{help} (leader only)"), family);
    };
    let help = "The highest index known to be on the member";
    register("member_match_index", help, |progress| progress.match_index.0);
    let help = "The next index to send to the member";
    register("member_next_index", help, |progress| progress.next_index.0);
    let help = "AppendEntries requests in flight to the member";
    register("member_inflight", help, |progress| progress.inflight as u64);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Member, MemberProgress, Stage, Stamp};
    use crate::raft::{Index, NodeId, Term};

    #[test]
    fn plain_text_metadata_uses_the_sample_names() {
        let open = "# HELP a_b Of b.\n# TYPE a_b counter\na_b_total 3\n# HELP n N.\n# TYPE n info\nn_info{x=\"1\"} 1\n\
                    # TYPE g gauge\ng 1\n# EOF\n";
        let plain = "# HELP a_b_total Of b.\n# TYPE a_b_total counter\na_b_total 3\n# HELP n_info N.\n\
                     # TYPE n_info gauge\nn_info{x=\"1\"} 1\n# TYPE g gauge\ng 1\n# EOF\n";
        assert_eq!(in_plain_text(open), plain);
    }

    #[test]
    fn the_page_has_status_members_and_registered_metrics() {
        let status = Status {
            cluster: "c\"1".into(),
            node: NodeId(2),
            role: Role::Leader,
            term: Term(7),
            leader: Some(NodeId(2)),
            commit: Index(9),
            members: vec![Member {
                id: NodeId(3),
                progress: Some(MemberProgress {
                    match_index: Index(8),
                    next_index: Index(9),
                    inflight: 1,
                    silent_ms: 0,
                }),
                ..Member::default()
            }],
            ..Status::default()
        };
        let mut metrics = Metrics::new();
        metrics.counter("peer_connections", "Connections made", || 5);
        metrics.gauge("client_connections", "Connections open", || 6);
        let page = metrics.page(&status).unwrap();
        for line in [
            "# HELP raftline_term The current term",
            "# TYPE raftline_term gauge",
            "raftline_term 7",
            "raftline_is_leader 1",
            "raftline_commit_index 9",
            "raftline_member_match_index{member=\"3\"} 8",
            "# TYPE raftline_peer_connections counter",
            "raftline_peer_connections_total 5",
            "raftline_client_connections 6",
            "# EOF",
        ] {
            let found = page.lines().any(|l| l.trim_end_matches('.') == line);
            assert!(found, "no line {line:?} in:\n{page}");
        }
        assert!(page.contains("cluster=\"c\\\"1\""), "{page}");
    }

    #[test]
    fn stages_are_histograms_in_seconds() {
        let stages = Arc::new(Stages::default());
        let mut metrics = Metrics::new();
        metrics.stages(Arc::clone(&stages));
        let begun = Stamp::now();
        stages.record_n(Stage::Fsync, begun, begun, 3);
        stages.record_n(Stage::Reply, Stamp::default(), begun, 1);
        let page = metrics.page(&Status::default()).unwrap();
        for line in [
            "# TYPE raftline_write_stage_seconds histogram",
            "raftline_write_stage_seconds_bucket{le=\"0.000001024\",stage=\"fsync\"} 3",
            "raftline_write_stage_seconds_bucket{le=\"+Inf\",stage=\"fsync\"} 3",
            "raftline_write_stage_seconds_count{stage=\"fsync\"} 3",
            "raftline_write_stage_seconds_count{stage=\"reply\"} 0",
        ] {
            assert!(page.lines().any(|l| l == line), "no line {line:?} in:\n{page}");
        }
    }

    #[test]
    fn reads_are_a_histogram_in_seconds() {
        let mut metrics = Metrics::new();
        metrics.reads(|| "sum=250000,le_64=2,le_2147483648=1".parse().unwrap());
        let page = metrics.page(&Status::default()).unwrap();
        for line in [
            "raftline_read_seconds_bucket{le=\"0.000032\"} 0",
            "raftline_read_seconds_bucket{le=\"0.000064\"} 2",
            "raftline_read_seconds_bucket{le=\"+Inf\"} 3",
            "raftline_read_seconds_sum 0.25",
        ] {
            assert!(page.lines().any(|l| l == line), "no line {line:?} in:\n{page}");
        }
    }

    #[test]
    fn buckets_count_the_values_between_their_bounds() {
        let distribution = "le_1023=2,le_1151=1,le_2303=4,le_36000000000=1".parse().unwrap();
        let buckets = seconds(&distribution);
        let filled: Vec<_> = buckets.iter().filter(|(_, count)| *count > 0).collect();
        assert_eq!(
            filled,
            [
                &(1.024e-6, 2),
                &(2.048e-6, 1),
                &(4.096e-6, 4),
                &(f64::INFINITY, 1)
            ]
        );
    }
}
