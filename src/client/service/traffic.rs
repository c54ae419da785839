//! The calls of each command and the latency of reads, summed from the per-command statistics when they are needed.

use std::cmp::Reverse;

use super::stats::{BUCKETS, CommandStats};
use crate::base::histogram::Distribution;
use crate::client::commands::{self, flag};
use crate::node::CommandCalls;

/// The totals at one moment, or the difference between two.
#[derive(Clone, Debug, Default)]
pub(crate) struct Traffic {
    /// In the order of [`commands::sorted`].
    calls: Vec<u64>,
    reads: Distribution,
}

impl Traffic {
    pub(super) fn of(stats: &CommandStats) -> Traffic {
        let (mut calls, mut buckets, mut micros) = (Vec::new(), [0; BUCKETS], 0);
        for (spec, stat) in stats.all() {
            calls.push(stat.calls());
            // A blocking read takes as long as its client asks it to.
            if spec.has(flag::READ) && !spec.has(flag::BLOCKING) {
                micros += stat.micros();
                for (sum, count) in buckets.iter_mut().zip(stat.buckets()) {
                    *sum += count;
                }
            }
        }
        let bounds = (0..BUCKETS).map(|power| 1 << power);
        let reads = Distribution::from_buckets(bounds.zip(buckets), micros);
        Traffic { calls, reads }
    }

    /// The latency of reads in microseconds. The bounds of its buckets are powers of two.
    pub(crate) fn reads(&self) -> &Distribution {
        &self.reads
    }

    /// What was added after `earlier`, or after a later `CONFIG RESETSTAT`.
    pub(crate) fn since(mut self, earlier: &Traffic) -> Traffic {
        let was_reset = self
            .calls
            .iter()
            .zip(&earlier.calls)
            .any(|(now, then)| now < then);
        if !was_reset {
            for (now, then) in self.calls.iter_mut().zip(&earlier.calls) {
                *now -= then;
            }
            self.reads = self.reads.since(&earlier.reads);
        }
        self
    }

    /// Up to `count` commands, the most frequent first.
    pub(crate) fn busiest(&self, count: usize) -> Vec<CommandCalls> {
        let all = commands::sorted().iter().zip(self.calls.iter().copied());
        let mut called: Vec<_> = all.filter(|(_, calls)| *calls > 0).collect();
        called.sort_by_key(|(_, calls)| Reverse(*calls));
        let busiest = called.into_iter().take(count).map(|(spec, calls)| CommandCalls {
            command: spec.name.to_ascii_lowercase(),
            calls,
        });
        busiest.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::service::stats::Completion;

    fn call(stats: &CommandStats, name: &str, times: usize, micros: u64) -> Traffic {
        for _ in 0..times {
            stats.on_ended(
                commands::lookup(name.as_bytes()).unwrap(),
                Completion::Done,
                Some(micros),
            );
        }
        Traffic::of(stats)
    }

    fn busiest(traffic: &Traffic) -> Vec<String> {
        let busiest = traffic.busiest(2).into_iter();
        busiest
            .map(|busy| format!("{} {}", busy.command, busy.calls))
            .collect()
    }

    #[test]
    fn read_latency_leaves_out_writes_and_blocking_reads() {
        let stats = CommandStats::new();
        call(&stats, "get", 2, 3);
        call(&stats, "set", 1, 5000);
        call(&stats, "xread", 1, 9_000_000);
        let traffic = call(&stats, "hgetall", 1, 100);
        assert_eq!(traffic.reads().to_string(), "count=3,sum=106,le_4=2,le_128=1");
    }

    #[test]
    fn a_difference_has_only_the_later_calls_and_survives_a_reset() {
        let stats = CommandStats::new();
        let earlier = call(&stats, "get", 100, 5000);
        assert!(Traffic::of(&stats).since(&earlier).busiest(2).is_empty());
        call(&stats, "del", 1, 1);
        call(&stats, "get", 2, 3);
        let recent = call(&stats, "set", 7, 1).since(&earlier);
        assert_eq!(busiest(&recent), ["set 7", "get 2"]);
        assert_eq!(recent.reads().percentile(99.0), 4);

        stats.reset();
        let recent = call(&stats, "get", 3, 5000).since(&earlier);
        assert_eq!(busiest(&recent), ["get 3"]);
        assert_eq!(recent.reads().count(), 3);
    }
}
