//! `raftline bench` on one server.

use std::process::Command;
use std::time::Duration;

use support::bench;
use support::tools::which;

use crate::{Load, Run, WARM_UP};

/// One load on one server.
pub fn run(address: &str, load: Load, duration: Duration) -> Run {
    let options = [
        ("--connections", load.connections.to_string()),
        ("--pipeline", load.depth.to_string()),
        ("--reads", if load.reads { "100" } else { "0" }.to_string()),
        ("--value-size", format!("{}B", load.value_bytes)),
        ("--keys", load.keys.to_string()),
        ("--warmup", format!("{}ms", WARM_UP.as_millis())),
        ("--duration", format!("{}ms", duration.as_millis())),
    ];
    let options = options.map(|(name, value)| format!("{name} {value}"));
    let arguments = options.join(" ");
    let json = bench::Load::start_with(program(load), address.parse().unwrap(), &arguments)
        .end()
        .0;
    assert_eq!((&json["failed"], &json["lost"]), (&0.into(), &0.into()), "{json}");
    let number = |value: &serde_json::Value| value.as_f64().unwrap();
    Run {
        rate: number(&json["rate"]),
        p50_us: number(&json["latency"]["p50"]),
        client_percent: number(&json["cpu_percent"]),
    }
}

/// With one connection, every wake-up is part of the measured latency, so the scheduling stays as it is.
fn program(load: Load) -> Command {
    let program = env!("CARGO_BIN_EXE_raftline");
    match load.connections {
        1 => Command::new(program),
        _ => batch_command(program),
    }
}

/// Runs a load generator under SCHED_BATCH, if `chrt` is installed. Real clients are on other machines; this one would
/// otherwise preempt the server after each reply.
pub fn batch_command(program: &str) -> Command {
    if which("chrt").is_none() {
        return Command::new(program);
    }
    let mut command = Command::new("chrt");
    command.args(["--batch", "0", program]);
    command
}
