//! The measurements of a run.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;

use super::stages::StageTimes;
use crate::cmd::remote::ReplyKind;

/// Latencies are recorded from 1 µs up to this, with three significant digits.
const LATENCY_MAX: Duration = Duration::from_secs(3600);

/// Latencies in microseconds.
#[derive(Clone, Debug)]
pub(super) struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Latencies {
        let bounds = Histogram::new_with_bounds(1, LATENCY_MAX.as_micros() as u64, 3);
        // The bounds are constant and valid.
        Latencies(bounds.unwrap_or_else(|error| unreachable!("{error}")))
    }
}

impl Latencies {
    pub(super) fn add(&mut self, latency: Duration) {
        self.0.saturating_record(latency.as_micros() as u64);
    }

    /// The latency at this percentile, in microseconds.
    pub(super) fn percentile_us(&self, percent: f64) -> u64 {
        self.0.value_at_percentile(percent)
    }

    pub(super) fn max_us(&self) -> u64 {
        self.0.max()
    }

    pub(super) fn mean_us(&self) -> f64 {
        self.0.mean()
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len()
    }
}

/// One second of a load, for the plot.
#[derive(Clone, Copy, Debug)]
pub(super) struct Second {
    /// The number of successful requests.
    pub(super) done: u64,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) max_us: u64,
}

/// Everything that was measured after the warm-up.
#[derive(Debug, Default)]
pub(super) struct Outcome {
    pub(super) reads: Latencies,
    pub(super) writes: Latencies,
    /// The latencies of error replies.
    pub(super) rejected: Latencies,
    /// The count and the first text of the errors, by code.
    pub(super) errors: BTreeMap<String, (u64, String)>,
    /// Requests whose connection closed before their reply.
    pub(super) lost: u64,
    /// The number of requests in flight at the end, and the age of the oldest.
    pub(super) pending: usize,
    pub(super) pending_for: Duration,
    /// The duration of the measurement.
    pub(super) elapsed: Duration,
    /// The user ended the run with Ctrl-C.
    pub(super) is_interrupted: bool,
    /// Processor time of this program in that time.
    pub(super) cpu: Duration,
    pub(super) seconds: Vec<Second>,
    /// The server-side timings, with `--stages`.
    pub(super) stages: Option<StageTimes>,
    second: Latencies,
}

impl Outcome {
    /// Records a reply.
    pub(super) fn add(&mut self, is_read: bool, latency: Duration, kind: ReplyKind) {
        match kind {
            ReplyKind::Success => {
                let latencies = if is_read {
                    &mut self.reads
                } else {
                    &mut self.writes
                };
                latencies.add(latency);
                self.second.add(latency);
            }
            ReplyKind::Error(text) => {
                self.rejected.add(latency);
                let code = text.split(' ').next().unwrap_or_default().to_owned();
                self.errors.entry(code).or_insert((0, text)).0 += 1;
            }
        }
    }

    /// Ends the current one-second sample.
    pub(super) fn end_second(&mut self) {
        self.seconds.push(Second {
            done: self.second.count(),
            p50_us: self.second.percentile_us(50.0),
            p99_us: self.second.percentile_us(99.0),
            max_us: self.second.max_us(),
        });
        self.second.0.reset();
    }

    /// Reads and writes together.
    pub(super) fn all(&self) -> Latencies {
        let mut all = self.reads.clone();
        all.0 += &self.writes.0;
        all
    }

    /// The number of successful requests.
    pub(super) fn done(&self) -> u64 {
        self.reads.count() + self.writes.count()
    }

    pub(super) fn failed(&self) -> u64 {
        self.rejected.count()
    }

    /// Successful requests per second.
    pub(super) fn rate(&self) -> f64 {
        self.done() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// This program's CPU usage, in percent of one core.
    pub(super) fn cpu_percent(&self) -> f64 {
        100.0 * self.cpu.as_secs_f64() / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }
}
