//! Formats the results as a table or as JSON.

use std::time::Duration;

use serde_json::json;

use super::record::{Latencies, Outcome};
use super::requests::Command;
use super::stages::StageTimes;
use super::{Pace, Plan};
use crate::base::units::{duration, size};

/// Describes the run in one line.
pub(super) fn headline(plan: &Plan) -> String {
    let servers: Vec<String> = plan.servers.iter().flatten().map(ToString::to_string).collect();
    let pace = match plan.pace {
        Pace::Closed(depth) => format!("closed loop, {depth} deep"),
        Pace::Open(rate) => format!("open loop, {rate} requests/s"),
    };
    let workload = &plan.workload;
    let name = match workload.command {
        Command::Set => format!("SET of {}", size(workload.value_bytes as u64)),
        Command::Incr => "INCR".into(),
        Command::Ping => "PING".into(),
    };
    let requests = match workload.reads_percent {
        0 => name,
        100 => "GET".into(),
        reads => format!("{reads} % GET, {} % {name}", 100 - reads),
    };
    format!(
        "{} connections to {}, {pace}: {requests}, {} keys; {} after {} of warm-up",
        plan.connections,
        servers.join(", "),
        workload.keys,
        duration(plan.duration),
        duration(plan.warmup)
    )
}

/// The human-readable table.
pub(super) fn text(plan: &Plan, outcome: &Outcome) -> String {
    let mut lines = vec![headline(plan), String::new()];
    lines.push(format!(
        "{:<8} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10}   latency in µs",
        "", "requests", "/s", "p50", "p90", "p99", "p99.9", "max"
    ));
    let (reads, writes) = (&outcome.reads, &outcome.writes);
    for (name, latencies) in [("reads", reads), ("writes", writes)] {
        if latencies.count() > 0 {
            lines.push(row(name, latencies, outcome));
        }
    }
    if reads.count() > 0 && writes.count() > 0 {
        lines.push(row("all", &outcome.all(), outcome));
    }
    if outcome.failed() > 0 {
        lines.push(row("errors", &outcome.rejected, outcome));
    }
    for (count, first) in outcome.errors.values() {
        lines.push(format!("{count} errors such as: {first}"));
    }
    if outcome.lost > 0 {
        lines.push(format!(
            "{} requests got no reply because their connection closed",
            outcome.lost
        ));
    }
    if outcome.pending_for > Duration::from_micros(outcome.all().max_us()) {
        lines.push(format!(
            "{} requests were still pending at the end, the oldest for {} ms",
            outcome.pending,
            outcome.pending_for.as_millis()
        ));
    }
    if outcome.is_interrupted {
        lines.push(format!(
            "interrupted after {:.1} s",
            outcome.elapsed.as_secs_f64()
        ));
    }
    lines.push(format!(
        "the load generator used {:.0} % of one core",
        outcome.cpu_percent()
    ));
    if let Some(stages) = &outcome.stages {
        lines.push(String::new());
        lines.push(stages.text(writes));
    }
    lines.join("\n")
}

fn row(name: &str, latencies: &Latencies, outcome: &Outcome) -> String {
    let rate = latencies.count() as f64 / outcome.elapsed.as_secs_f64();
    let [p50, p90, p99, p999] = [50.0, 90.0, 99.0, 99.9].map(|percent| latencies.percentile_us(percent));
    format!(
        "{name:<8} {:>10} {rate:>10.0} {p50:>10} {p90:>10} {p99:>10} {p999:>10} {:>10}",
        latencies.count(),
        latencies.max_us()
    )
}

/// One JSON object on one line. Latencies are in microseconds.
pub(super) fn json(plan: &Plan, outcome: &Outcome) -> String {
    let (depth, rate) = match plan.pace {
        Pace::Closed(depth) => (Some(depth), None),
        Pace::Open(rate) => (None, Some(rate)),
    };
    let errors: serde_json::Map<_, _> = outcome
        .errors
        .iter()
        .map(|(code, (count, first))| (code.clone(), json!({"count": count, "first": first})))
        .collect();
    let seconds: Vec<_> = outcome
        .seconds
        .iter()
        .map(|second| json!({"done": second.done, "p50": second.p50_us, "p99": second.p99_us, "max": second.max_us}))
        .collect();
    json!({
        "servers": plan.servers.iter().flatten().map(ToString::to_string).collect::<Vec<_>>(),
        "connections": plan.connections,
        "pipeline": depth,
        "target_rate": rate,
        "command": format!("{:?}", plan.workload.command).to_lowercase(),
        "reads_percent": plan.workload.reads_percent,
        "value_bytes": plan.workload.value_bytes,
        "keys": plan.workload.keys,
        "seconds_measured": outcome.elapsed.as_secs_f64(),
        "interrupted": outcome.is_interrupted,
        "rate": outcome.rate(),
        "done": outcome.done(),
        "failed": outcome.failed(),
        "lost": outcome.lost,
        "unanswered": outcome.pending,
        "unanswered_us": outcome.pending_for.as_micros() as u64,
        "errors": errors,
        "latency": latency(&outcome.all()),
        "read_latency": latency(&outcome.reads),
        "write_latency": latency(&outcome.writes),
        "error_latency": latency(&outcome.rejected),
        "cpu_percent": outcome.cpu_percent(),
        "seconds": seconds,
        "stages": outcome.stages.as_ref().map(StageTimes::json),
    })
    .to_string()
}

fn latency(latencies: &Latencies) -> serde_json::Value {
    if latencies.count() == 0 {
        return serde_json::Value::Null;
    }
    let at = |percent| latencies.percentile_us(percent);
    json!({
        "count": latencies.count(),
        "mean": latencies.mean_us(),
        "p50": at(50.0),
        "p90": at(90.0),
        "p99": at(99.0),
        "p99.9": at(99.9),
        "p99.99": at(99.99),
        "max": latencies.max_us(),
    })
}
