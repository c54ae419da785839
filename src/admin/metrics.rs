//! The metrics page: what the node's status says, and the counters that other layers registered.
//!
//! Lower layers know nothing of this module: they count in plain atomics, and whoever wires them together
//! registers a function that reads them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

use crate::base::histogram::Distribution;
use crate::node::{Role, Stages, Status};

/// Put before every name.
const PREFIX: &str = "raftline";

/// Counters and gauges that are read whenever the page is asked for.
#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    Counter,
    Gauge,
}

struct Read<F> {
    name: &'static str,
    help: &'static str,
    kind: Kind,
    read: F,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MemberLabels {
    member: u64,
}

impl Metrics {
    /// No metrics but those of the status.
    pub fn new() -> Metrics {
        Metrics {
            registry: Registry::with_prefix(PREFIX),
        }
    }

    /// Adds a number that only grows; the page shows it as `raftline_{name}_total`.
    pub fn counter(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        let kind = Kind::Counter;
        self.registry.register_collector(Box::new(Read {
            name,
            help,
            kind,
            read,
        }));
    }

    /// Adds a number that goes up and down; the page shows it as `raftline_{name}`.
    pub fn gauge(
        &mut self,
        name: &'static str,
        help: &'static str,
        read: impl Fn() -> u64 + Send + Sync + 'static,
    ) {
        let kind = Kind::Gauge;
        self.registry.register_collector(Box::new(Read {
            name,
            help,
            kind,
            read,
        }));
    }

    /// Adds how long writes take; the page shows it as the histogram `raftline_write_stage_seconds`, by `stage`.
    pub fn stages(&mut self, stages: Arc<Stages>) {
        self.registry.register_collector(Box::new(OfStages(stages)));
    }

    /// The page, in the OpenMetrics text format, which Prometheus reads in its own dialect too.
    ///
    /// # Errors
    /// A metric could not be written.
    pub fn page(&self, status: &Status) -> Result<String, fmt::Error> {
        let mut page = String::new();
        text::encode_registry(&mut page, &of_status(status))?;
        text::encode_registry(&mut page, &self.registry)?;
        text::encode_eof(&mut page)?;
        Ok(page)
    }
}

/// A page in the text format 0.0.4, which names a counter as its sample is named, and knows no infos.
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

impl<F> fmt::Debug for Read<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Read")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

impl<F: Fn() -> u64 + Send + Sync + 'static> Collector for Read<F> {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let value = (self.read)();
        match self.kind {
            Kind::Counter => encode(&mut encoder, self.name, self.help, ConstCounter::new(value)),
            Kind::Gauge => encode(&mut encoder, self.name, self.help, ConstGauge::new(value)),
        }
    }
}

/// Reads the histograms of a node.
#[derive(Debug)]
struct OfStages(Arc<Stages>);

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StageLabels {
    stage: &'static str,
}

/// The powers of two between which nanoseconds are told apart here: from 1 µs to 17 s.
const STAGE_POWERS: RangeInclusive<u32> = 10..=34;

impl Collector for OfStages {
    fn encode(&self, mut encoder: DescriptorEncoder) -> Result<(), fmt::Error> {
        let (name, help) = ("write_stage", "Duration of each stage of a write");
        let unit = Some(&Unit::Seconds);
        let mut family = encoder.encode_descriptor(name, help, unit, MetricType::Histogram)?;
        for (stage, distribution) in self.0.read() {
            let labels = StageLabels { stage: stage.name() };
            let (sum, count) = (distribution.sum() as f64 / 1e9, distribution.count());
            let buckets = seconds(&distribution);
            family
                .encode_family(&labels)?
                .encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

/// For each bound in seconds, how many values lie between the one before and it.
fn seconds(distribution: &Distribution) -> Vec<(f64, u64)> {
    let mut below = 0;
    let mut between = |upto: u64| upto - std::mem::replace(&mut below, upto);
    let bounded = STAGE_POWERS.map(|power| {
        let bound = 1u64 << power;
        (bound as f64 / 1e9, between(distribution.at_most(bound - 1)))
    });
    let mut buckets: Vec<(f64, u64)> = bounded.collect();
    buckets.push((f64::INFINITY, between(distribution.count())));
    buckets
}

fn encode(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    metric: impl EncodeMetric,
) -> Result<(), fmt::Error> {
    let encoder = encoder.encode_descriptor(name, help, None, metric.metric_type())?;
    metric.encode(encoder)
}

/// What the status says, as metrics; the words are those of the paper and of `/status`.
fn of_status(status: &Status) -> Registry {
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
    of_members(&mut registry, status);
    registry
}

/// Name, help and value of each number of the status.
fn numbers(status: &Status) -> [(&'static str, &'static str, u64); 18] {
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
            "problems",
            "Number of current problems on this node or its cluster; see STATUS",
            status.problems.len() as u64,
        ),
    ]
}

/// What the leader knows of each member; nothing on the others.
fn of_members(registry: &mut Registry, status: &Status) {
    let match_index = Family::<MemberLabels, Gauge>::default();
    let next_index = Family::<MemberLabels, Gauge>::default();
    let inflight = Family::<MemberLabels, Gauge>::default();
    for member in &status.members {
        let Some(progress) = member.progress else {
            continue;
        };
        let labels = MemberLabels { member: member.id.0 };
        let clamp = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        match_index
            .get_or_create(&labels)
            .set(clamp(progress.match_index.0));
        next_index
            .get_or_create(&labels)
            .set(clamp(progress.next_index.0));
        inflight
            .get_or_create(&labels)
            .set(clamp(progress.inflight as u64));
    }
    let families = [
        (
            "member_match_index",
            "The highest index known to be on the member (leader only)",
            match_index,
        ),
        (
            "member_next_index",
            "The next index to send to the member (leader only)",
            next_index,
        ),
        (
            "member_inflight",
            "AppendEntries requests in flight to the member (leader only)",
            inflight,
        ),
    ];
    for (name, help, family) in families {
        registry.register(name, help, family);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::{Member, MemberProgress, Stage, Stamp};
    use crate::raft::{Index, NodeId, Term};

    #[test]
    fn plain_text_names_things_as_their_samples() {
        let open = "# HELP a_b Of b.\n# TYPE a_b counter\na_b_total 3\n# HELP n N.\n# TYPE n info\nn_info{x=\"1\"} 1\n\
                    # TYPE g gauge\ng 1\n# EOF\n";
        let plain = "# HELP a_b_total Of b.\n# TYPE a_b_total counter\na_b_total 3\n# HELP n_info N.\n\
                     # TYPE n_info gauge\nn_info{x=\"1\"} 1\n# TYPE g gauge\ng 1\n# EOF\n";
        assert_eq!(in_plain_text(open), plain);
    }

    #[test]
    fn the_page_has_status_members_and_what_was_registered() {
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
    fn buckets_hold_what_lies_between_their_bounds() {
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
