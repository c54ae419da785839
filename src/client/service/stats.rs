//! Per-command statistics for INFO commandstats and LATENCY HISTOGRAM.
//!
//! Latency runs from parsing until the reply is ready. It includes forwarding to the leader and, for a write, commit.
//! A command that runs inside `EXEC`, a script, `ONCE` or `SEQ` is counted too, but only the outer request is timed.

use crate::base::counter::Counter;
use crate::client::commands;
use crate::kv::CommandInfo;
use crate::node::{CallCounts, CommandTable};

/// Buckets for up to 1, 2, 4, … µs. The last one has no upper bound.
pub(super) const BUCKETS: usize = 32;

#[derive(Debug)]
pub(crate) struct CommandStats {
    /// By [`commands::CommandId`].
    stats: Vec<Stat>,
}

#[derive(Debug, Default)]
pub(crate) struct Stat {
    micros: Counter,
    rejected: Counter,
    failed: Counter,
    /// The calls inside other requests.
    nested: Counter,
    /// Each other call is in one of them.
    buckets: [Counter; BUCKETS],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    Done,
    /// Executed, with an error.
    Failed,
    /// Not executed, because of invalid arguments or overload.
    Rejected,
}

impl CommandStats {
    pub(crate) fn new() -> CommandStats {
        let stats = commands::sorted().iter().map(|_| Stat::default());
        CommandStats {
            stats: stats.collect(),
        }
    }

    /// Counts a command. `micros` is `None` for one inside another request, which is not timed.
    #[inline]
    pub(crate) fn on_ended(&self, id: commands::CommandId, ending: Completion, micros: Option<u64>) {
        let Some(stat) = self.stats.get(id.index()) else {
            return;
        };
        match ending {
            Completion::Rejected => return stat.rejected.add(1),
            Completion::Failed => stat.failed.add(1),
            Completion::Done => {}
        }
        let Some(micros) = micros else {
            return stat.nested.add(1);
        };
        stat.micros.add(micros);
        if let Some(bucket) = stat.buckets.get(bucket_of(micros)) {
            bucket.add(1);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&'static commands::CommandSpec, &Stat)> {
        commands::sorted().iter().copied().zip(&self.stats)
    }

    /// The commands that were ever sent, sorted by lowercase name.
    pub(crate) fn seen(&self) -> impl Iterator<Item = (String, &Stat)> {
        self.all()
            .filter(|(_, stat)| stat.calls() + stat.rejected.load() > 0)
            .map(|(spec, stat)| (spec.name.to_ascii_lowercase(), stat))
    }

    pub(crate) fn reset(&self) {
        for stat in &self.stats {
            let counters = [&stat.micros, &stat.rejected, &stat.failed, &stat.nested];
            for counter in counters.into_iter().chain(&stat.buckets) {
                counter.reset();
            }
        }
    }
}

impl CommandTable for CommandStats {
    fn find(&self, name: &[u8]) -> Option<&'static CommandInfo> {
        commands::find_for_script(name)
    }

    fn count(&self, name: &str, calls: CallCounts) {
        if let Some(stat) = commands::lookup(name.as_bytes()).and_then(|id| self.stats.get(id.index())) {
            stat.nested.add(calls.executed);
            stat.failed.add(calls.failed);
            stat.rejected.add(calls.rejected);
        }
    }
}

impl Stat {
    /// The number of executions.
    pub(crate) fn calls(&self) -> u64 {
        self.timed_calls() + self.nested.load()
    }

    /// The number of executions in the histogram.
    pub(crate) fn timed_calls(&self) -> u64 {
        self.buckets().sum()
    }

    pub(super) fn buckets(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(Counter::load)
    }

    pub(super) fn micros(&self) -> u64 {
        self.micros.load()
    }

    /// Its line of INFO commandstats, without its name.
    pub(crate) fn line(&self) -> String {
        let (calls, micros) = (self.calls(), self.micros.load());
        format!(
            "calls={calls},usec={micros},usec_per_call={:.2},rejected_calls={},failed_calls={}",
            micros as f64 / calls.max(1) as f64,
            self.rejected.load(),
            self.failed.load()
        )
    }

    /// Pairs of an upper bound in microseconds and the cumulative count, for each nonempty bucket.
    pub(crate) fn histogram(&self) -> Vec<(u64, u64)> {
        let mut sum = 0;
        let mut histogram = Vec::new();
        for (power, bucket) in self.buckets.iter().enumerate() {
            let count = bucket.load();
            sum += count;
            if count > 0 {
                histogram.push((1 << power, sum));
            }
        }
        histogram
    }
}

/// Rounds up to a power of two.
fn bucket_of(micros: u64) -> usize {
    let power = u64::BITS - micros.saturating_sub(1).leading_zeros();
    (power as usize).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn histograms_are_cumulative() {
        for (micros, bound) in [(0, 1), (1, 1), (2, 2), (3, 4), (4, 4), (5, 8), (1000, 1024)] {
            assert_eq!(1 << bucket_of(micros), bound, "{micros}");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
        let stats = CommandStats::new();
        let id = commands::lookup(b"get").unwrap();
        for micros in [3, 1, 4, 700] {
            stats.on_ended(id, Completion::Done, Some(micros));
        }
        stats.on_ended(id, Completion::Failed, Some(4));
        stats.on_ended(id, Completion::Rejected, Some(4));
        let (name, stat) = stats.seen().next().unwrap();
        assert_eq!(name, "get");
        assert_eq!(stat.histogram(), [(1, 1), (4, 4), (1024, 5)]);
        assert_eq!(
            stat.line(),
            "calls=5,usec=712,usec_per_call=142.40,rejected_calls=1,failed_calls=1"
        );
        stats.reset();
        assert_eq!(stats.seen().count(), 0);
    }
}
