//! `--stages`: the server-side duration of each stage of a write during the measurement.

use std::thread::{self, JoinHandle};

use anyhow::{Context, bail};
use serde_json::json;

use super::record::Latencies;
use super::socket::Server;
use crate::base::histogram::Distribution;
use crate::cmd::remote::request;
use crate::node::Stage;

/// One server's histograms, in the order of [`Stage::ALL`].
type Counted = [Distribution; Stage::ALL.len()];

/// The servers' readings from the start of a measurement.
pub(super) struct Watch {
    servers: Vec<Server>,
    /// Collected on a thread, so that the load does not wait. In the order of `servers`.
    begun: JoinHandle<Vec<anyhow::Result<Counted>>>,
}

/// The stage durations of the writes between two readings.
#[derive(Debug, Default)]
pub(super) struct StageTimes {
    /// The number of servers that contributed.
    servers: usize,
    /// In nanoseconds.
    counted: Counted,
}

impl Watch {
    /// Takes the first reading from each server.
    pub(super) fn begin(servers: &[Server]) -> Watch {
        let copy = servers.to_vec();
        Watch {
            servers: servers.to_vec(),
            begun: thread::spawn(move || read_all(&copy)),
        }
    }

    /// Takes the second reading. A server that failed either reading is left out.
    ///
    /// # Errors
    /// Every server failed.
    pub(super) fn end(self) -> anyhow::Result<StageTimes> {
        let Ok(begun) = self.begun.join() else {
            bail!("internal: the thread that collects stage timings panicked");
        };
        let (mut times, mut failed) = (StageTimes::default(), None);
        for (before, after) in begun.into_iter().zip(read_all(&self.servers)) {
            match before.and_then(|before| Ok((before, after?))) {
                Ok((before, after)) => times.add(&before, &after),
                Err(error) => failed = Some(error),
            }
        }
        match failed {
            Some(error) if times.servers == 0 => {
                Err(error.context("no server reports write stages; run without --stages"))
            }
            _ => Ok(times),
        }
    }
}

fn read_all(servers: &[Server]) -> Vec<anyhow::Result<Counted>> {
    let counted = |server: &Server| {
        let page = server.call(&request!["INFO", "stages"])?;
        parse_stages(&String::from_utf8_lossy(&page))
            .with_context(|| format!("cannot read INFO stages from {server}"))
    };
    servers.iter().map(counted).collect()
}

fn parse_stages(page: &str) -> anyhow::Result<Counted> {
    let mut counted = Counted::default();
    let names = Stage::ALL.into_iter().map(Stage::name);
    for (name, slot) in names.zip(&mut counted) {
        let name = format!("stage_{name}:");
        let line = page.lines().find_map(|line| line.strip_prefix(&name));
        let line = line.with_context(|| format!("missing field {name}"))?;
        *slot = line.parse().map_err(anyhow::Error::msg)?;
    }
    Ok(counted)
}

impl StageTimes {
    fn add(&mut self, before: &Counted, after: &Counted) {
        self.servers += 1;
        for ((sum, before), after) in self.counted.iter_mut().zip(before).zip(after) {
            sum.add(&after.since(before));
        }
    }

    fn rows(&self) -> impl Iterator<Item = (Stage, &Distribution)> {
        Stage::ALL.into_iter().zip(&self.counted)
    }

    fn admission(&self) -> &Distribution {
        let [.., admission] = &self.counted;
        admission
    }

    /// The name of each stage, and whether it is part of the commit. The admission is shown if any write has waited.
    fn named_rows(&self) -> Vec<(&'static str, bool, &Distribution)> {
        let mut rows = Vec::new();
        for (stage, times) in self.rows().filter(|(stage, _)| *stage != Stage::Admission) {
            if stage == Stage::Commit && self.admission().count() > 0 {
                rows.push((Stage::Admission.name(), false, self.admission()));
            }
            rows.push((stage.name(), stage.is_within_commit(), times));
        }
        rows
    }

    fn mean_us(&self, wanted: Stage) -> f64 {
        let of = self.rows().find(|(stage, _)| *stage == wanted);
        of.map_or(0.0, |(_, distribution)| distribution.mean() / 1000.0)
    }

    fn count(&self, wanted: Stage) -> u64 {
        let of = self.rows().find(|(stage, _)| *stage == wanted);
        of.map_or(0, |(_, distribution)| distribution.count())
    }

    /// The mean duration of a write on the server that received it, as the sum of the sequential stages. On a follower,
    /// `forward` includes the leader's `commit` and `apply`.
    fn total_us(&self) -> f64 {
        let forwarded = self.count(Stage::Forward) as f64 / self.count(Stage::Queue).max(1) as f64;
        let waited = us(self.admission().sum()) / self.count(Stage::Commit).max(1) as f64;
        let at_leader = waited + self.mean_us(Stage::Commit) + self.mean_us(Stage::Apply);
        let executed = self.mean_us(Stage::Forward) * forwarded + at_leader * (1.0 - forwarded).max(0.0);
        let around = [Stage::Decode, Stage::Queue, Stage::Reply].map(|stage| self.mean_us(stage));
        around.iter().sum::<f64>() + executed
    }

    /// The human-readable table. `seen` holds the write latencies that the client measured.
    pub(super) fn text(&self, seen: &Latencies) -> String {
        let mut lines = vec![format!(
            "{:<12} {:>10} {:>10} {:>10} {:>10} {:>10}   stages of a write at {} servers, in µs",
            "", "writes", "mean", "p50", "p90", "p99", self.servers
        )];
        for (name, is_within_commit, times) in self
            .named_rows()
            .into_iter()
            .filter(|(.., times)| times.count() > 0)
        {
            let indent = if is_within_commit { "  " } else { "" };
            let [p50, p90, p99] = [50.0, 90.0, 99.0].map(|percent| us(times.percentile(percent)));
            lines.push(format!(
                "{:<12} {:>10} {:>10.1} {p50:>10.1} {p90:>10.1} {p99:>10.1}",
                format!("{indent}{name}"),
                times.count(),
                times.mean() / 1000.0,
            ));
        }
        let whole = self.total_us();
        lines.push(format!(
            "{:<12} {:>10} {whole:>10.1}   total of the top-level stages",
            "together", ""
        ));
        lines.push(format!(
            "{:<12} {:>10} {:>10.1}   remainder of the {:.1} seen by the client: network, sockets, load generator",
            "outside",
            "",
            (seen.mean_us() - whole).max(0.0),
            seen.mean_us()
        ));
        lines.join("\n")
    }

    /// A JSON object with one field per stage. Times are in microseconds.
    pub(super) fn json(&self) -> serde_json::Value {
        let stages = self.named_rows().into_iter().map(|(name, _, times)| {
            let at = |percent| us(times.percentile(percent));
            let of = json!({
                "count": times.count(),
                "mean": times.mean() / 1000.0,
                "p50": at(50.0),
                "p90": at(90.0),
                "p99": at(99.0),
            });
            (name.to_owned(), of)
        });
        serde_json::Value::Object(stages.collect())
    }
}

fn us(nanoseconds: u64) -> f64 {
    nanoseconds as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(stages: &[(&str, &str)]) -> String {
        let counted = |stage: &str| {
            let given = stages.iter().find(|(name, _)| *name == stage);
            let distribution = given.map_or("count=0,sum=0", |(_, distribution)| distribution);
            format!("stage_{stage}:{distribution}\r\n")
        };
        let names = Stage::ALL.into_iter().map(Stage::name);
        let lines: String = names.map(counted).collect();
        format!("# Stages\r\n{lines}")
    }

    fn times(pages: &[(String, String)]) -> StageTimes {
        let mut times = StageTimes::default();
        for (before, after) in pages {
            times.add(&parse_stages(before).unwrap(), &parse_stages(after).unwrap());
        }
        times
    }

    #[test]
    fn the_table_shows_the_difference_between_two_samples() {
        let before = page(&[("fsync", "count=1,sum=9000000,le_9437183=1")]);
        let after = page(&[
            ("decode", "count=4,sum=8000,le_2047=4"),
            ("queue", "count=4,sum=40000,le_10239=4"),
            ("commit", "count=4,sum=800000,le_212991=4"),
            ("fsync", "count=5,sum=9400000,le_106495=4,le_9437183=1"),
            ("apply", "count=4,sum=12000,le_3071=4"),
            ("reply", "count=4,sum=60000,le_15359=4"),
        ]);
        let follower = (page(&[]), page(&[]));
        let times = times(&[(before, after), follower]);
        let mut seen = Latencies::default();
        seen.add(std::time::Duration::from_micros(300));
        let text = times.text(&seen);
        let lines: Vec<Vec<&str>> = text
            .lines()
            .map(|line| line.split_whitespace().collect())
            .collect();
        assert_eq!(lines[0][..5], ["writes", "mean", "p50", "p90", "p99"]);
        assert!(text.lines().next().unwrap().contains("at 2 servers"), "{text}");
        assert_eq!(lines[1], ["decode", "4", "2.0", "2.0", "2.0", "2.0"]);
        assert_eq!(lines[4], ["fsync", "4", "100.0", "106.5", "106.5", "106.5"]);
        assert!(text.contains("\n  fsync "), "within commit: {text}");
        // 2 + 10 + 200 + 3 + 15; the disk is within the 200.
        assert_eq!(lines[7][..2], ["together", "230.0"]);
        assert_eq!(lines[8][..2], ["outside", "70.0"]);
        assert_eq!(times.json()["fsync"]["count"], 4);
        assert_eq!(times.json()["replicate"]["count"], 0);
    }

    #[test]
    fn forwarded_writes_are_not_counted_twice() {
        let at_follower = page(&[
            ("decode", "count=2,sum=2000,le_1023=2"),
            ("queue", "count=2,sum=2000,le_1023=2"),
            ("forward", "count=2,sum=600000,le_311295=2"),
            ("reply", "count=2,sum=4000,le_2047=2"),
        ]);
        let at_leader = page(&[
            ("commit", "count=2,sum=400000,le_212991=2"),
            ("apply", "count=2,sum=20000,le_10239=2"),
        ]);
        let times = times(&[(page(&[]), at_follower), (page(&[]), at_leader)]);
        assert_eq!(times.total_us(), 1.0 + 1.0 + 300.0 + 2.0);
    }

    #[test]
    fn a_page_without_stages_is_rejected() {
        assert!(parse_stages("# Stages\r\nstage_decode:count=0,sum=0\r\n").is_err());
        assert!(parse_stages(&page(&[("queue", "count=x")])).is_err());
    }
}
