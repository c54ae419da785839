//! `export`, `import` and `undo`, against Valkey's `SAVE` and its start from that dump. The figures are for one key,
//! and raftline's add the tool's CPU time to the node's.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use support::process::process_stat;
use support::resp::{Connection, Reply};
use support::wait::{SOON, wait_until};

use super::Servers;
use super::report::Row;
use super::target::{Cost, Target};
use crate::processes::{Process, free_ports, wait_for_listener};
use crate::{Arguments, redis};

const FAMILY: &str = "tools";
const KEYS: u64 = 200_000;

/// The name of each kind of data, and the command that writes the key `i`.
const DATA: [(&str, &str); 2] = [
    ("strings", "redis.call('SET', 'key:' .. i, text(100))"),
    (
        "hashes",
        "for field = 1, 10 do redis.call('HSET', 'key:' .. i, 'field' .. field, text(10)) end",
    ),
];

/// Returns random hexadecimal digits.
const TEXT: &str = "local function text(len) local parts = {} \
    for at = 1, len / 5 do parts[at] = string.format('%05x', math.random(0, 1048575)) end \
    return table.concat(parts) end";

/// In their order.
const STEPS: [&str; 5] = [
    "import dump.rdb",
    "export keys.jsonl",
    "export --format rdb keys.rdb",
    "undo last --yes",
    "import keys.jsonl",
];

pub fn measure(arguments: &Arguments, is_chosen: impl Fn(String) -> bool) -> Vec<Row> {
    let mut rows = vec![];
    for (name, write) in DATA {
        let amount = format!("{KEYS} {name}");
        let is_chosen = |step: &str| is_chosen(format!("{amount} {FAMILY}: {step}"));
        if !STEPS.into_iter().any(is_chosen) {
            continue;
        }
        let rounds: Vec<_> = (0..arguments.rounds).map(|_| round(arguments, write)).collect();
        for (at, step) in STEPS.into_iter().enumerate().filter(|(_, step)| is_chosen(step)) {
            let costs: Vec<_> = rounds.iter().map(|round| round[at]).collect();
            rows.push(Row::new(FAMILY, step, amount.clone(), &costs));
        }
    }
    rows
}

fn round(arguments: &Arguments, write: &str) -> [[Cost; 2]; STEPS.len()] {
    let directory = tempfile::tempdir().unwrap();
    let (save, load) = save_and_load(directory.path(), write);
    let mut servers = Servers::start(arguments);
    STEPS.map(|step| {
        match step {
            "undo last --yes" => _ = servers.ours.call(&["FLUSHALL"]),
            "import keys.jsonl" => servers = Servers::start(arguments),
            _ => {}
        }
        let (node, mut tool) = (&servers.ours, Command::new(&arguments.program));
        tool.args(step.split(' '))
            .args(["--addr", &node.address.to_string()]);
        let before = node.settled_cpu_time() + ended_children_cpu_time();
        let output = tool.current_dir(directory.path()).output().unwrap();
        let ours = node.settled_cpu_time() + ended_children_cpu_time() - before;
        assert!(
            output.status.success() && has_all_keys(node),
            "{step}: {output:?}"
        );
        [ours, if step.starts_with("export") { save } else { load }].map(|time| Cost {
            cpu_us: time.as_secs_f64() * 1e6 / KEYS as f64,
            log_bytes: 0.0,
        })
    })
}

/// Leaves `dump.rdb` in the directory.
fn save_and_load(directory: &Path, write: &str) -> (Duration, Duration) {
    let (process, valkey) = start_valkey(directory);
    let script = format!("{TEXT} for i = 1, {KEYS} do {write} end");
    valkey.call(&["EVAL", &script, "0"]);
    let before = valkey.settled_cpu_time();
    valkey.call(&["SAVE"]);
    let save = valkey.settled_cpu_time() - before;
    drop(process);
    let (_process, valkey) = start_valkey(directory);
    wait_until("the dump's keys", SOON, || {
        has_all_keys(&valkey).then_some(()).ok_or("loading")
    });
    (save, valkey.settled_cpu_time())
}

/// It has no log, with which it would ignore the dump.
fn start_valkey(directory: &Path) -> (Process, Target) {
    let (port, mut server) = (free_ports(), Command::new(redis::program("server")));
    server.args([
        "--bind",
        "127.0.0.1",
        "--port",
        &port.to_string(),
        "--save",
        "",
        "--dir",
    ]);
    let process = Process(server.arg(directory).stdout(Stdio::null()).spawn().unwrap());
    wait_for_listener(port);
    let target = Target {
        is_raftline: false,
        address: ([127, 0, 0, 1], port).into(),
        pids: vec![process.0.id()],
    };
    (process, target)
}

fn has_all_keys(target: &Target) -> bool {
    let mut connection = Connection::tcp(target.address).unwrap();
    connection.send(b"*1\r\n$6\r\nDBSIZE\r\n").unwrap();
    matches!(connection.receive().unwrap(), Reply::Line(b':', count) if *count == *KEYS.to_string().as_bytes())
}

/// Of the processes for which this one has waited, in steps of 10 ms.
fn ended_children_cpu_time() -> Duration {
    let fields = process_stat(std::process::id()).unwrap();
    let ticks: u64 = fields[13..15]
        .iter()
        .map(|field| field.parse::<u64>().unwrap())
        .sum();
    Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32
}
