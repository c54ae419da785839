//! Throughput, latency and lag of the last minutes. Sampling sets no timer, and an idle node stores nothing.

use serde::{Deserialize, Serialize};

use super::ring::Ring;
use crate::base::histogram::Distribution;
use crate::node::api::{Stage, Stages};
use crate::node::context::Context;
use crate::raft::{Index, Ticks};

const INTERVAL_MS: u64 = 1000;
const SAMPLES_MAX: usize = 300;

/// The activity in the `span_ms` before `at_ms`. Only a leader has writes, latencies and lag.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Sample {
    at_ms: u64,
    span_ms: u64,
    reads: u64,
    writes: u64,
    commit: Option<Percentiles>,
    fsync: Option<Percentiles>,
    /// The committed entries that the slowest follower lacks.
    lag: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Percentiles {
    p50_us: u64,
    p99_us: u64,
}

impl Percentiles {
    fn of(nanoseconds: &Distribution) -> Option<Percentiles> {
        (nanoseconds.count() > 0).then(|| Percentiles {
            p50_us: nanoseconds.percentile(50.0) / 1000,
            p99_us: nanoseconds.percentile(99.0) / 1000,
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Sampler {
    samples: Ring<Sample, SAMPLES_MAX>,
    reads: u64,
    /// The time and the totals at the previous sample.
    at: Ticks,
    applied: u64,
    commit: Distribution,
    fsync: Distribution,
}

impl Sampler {
    pub(crate) fn samples(&self) -> &Ring<Sample, SAMPLES_MAX> {
        &self.samples
    }

    pub(crate) fn count_read(&mut self) {
        self.reads += 1;
    }

    pub(crate) fn sample_if_due(&mut self, cx: &Context, stages: &Stages) {
        let span_ms = cx.now.ticks.since(self.at);
        if span_ms < INTERVAL_MS {
            return;
        }
        self.at = cx.now.ticks;
        let (reads, lag) = (std::mem::take(&mut self.reads), lag(cx));
        let applied = std::mem::replace(&mut self.applied, cx.store.applied());
        if reads == 0 && lag == 0 && applied == self.applied {
            return;
        }
        let growth = |total: &mut Distribution, stage| {
            let earlier = std::mem::replace(total, stages.read_one(stage));
            total.since(&earlier)
        };
        let commit = growth(&mut self.commit, Stage::Commit);
        self.samples.push(Sample {
            at_ms: cx.now.wall_ms,
            span_ms,
            reads,
            writes: commit.count(),
            commit: Percentiles::of(&commit),
            fsync: Percentiles::of(&growth(&mut self.fsync, Stage::Fsync)),
            lag,
        });
    }
}

/// A follower that has acknowledged nothing to this leader lacks at least the entries from its next index on.
fn lag(cx: &Context) -> u64 {
    let others = cx.raft.membership().others(cx.raft.id());
    let followers = others.filter_map(|id| cx.raft.progress_of(id));
    let slowest = followers
        .map(|progress| match progress.match_index {
            Index(0) => progress.next_index.prev(),
            matched => matched,
        })
        .min();
    slowest.map_or(0, |index| cx.raft.commit_index().0.saturating_sub(index.0))
}
