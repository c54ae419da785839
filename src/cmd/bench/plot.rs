//! Plots throughput and latency for each second of a run.

use std::path::Path;

use super::record::Second;
use crate::cmd::chart::{self, Chart, Scale};

const SIZE: (u32, u32) = (900, 620);

/// Writes the plot to a file.
pub(super) fn draw(file: &Path, title: &str, seconds: &[Second]) -> anyhow::Result<()> {
    let row = |of: fn(&Second) -> u64| seconds.iter().map(|second| of(second) as f64).collect();
    let throughput = Chart {
        places: &|second| second.to_string(),
        places_are: "",
        values: &|rate| ((rate * 10.0).round() / 10.0).to_string(),
        values_are: "successful requests per second",
        scale: Scale::Linear,
        rows: vec![("", row(|second| second.done))],
    };
    let latency = Chart {
        places_are: "seconds",
        values: &time,
        values_are: "latency",
        scale: Scale::Logarithmic,
        rows: vec![
            ("p50", row(|second| second.p50_us.max(1))),
            ("p99", row(|second| second.p99_us.max(1))),
            ("max", row(|second| second.max_us.max(1))),
        ],
        ..throughput
    };
    chart::draw(file, SIZE, title, |area| {
        let (above, below) = area.split_vertically(SIZE.1 / 2 - 20);
        throughput.lines(&above)?;
        latency.lines(&below)
    })
}

fn time(us: f64) -> String {
    if us < 1000.0 {
        format!("{us:.0} µs")
    } else if us < 1e6 {
        format!("{:.0} ms", us / 1e3)
    } else {
        format!("{:.1} s", us / 1e6)
    }
}
