//! Counts the instructions per request on each path in `hot`, and checks them against the bounds in `instructions.txt`:
//!
//! ```sh
//! cargo bench --features measuring --bench instructions
//! ```
//!
//! valgrind (Debian's package) runs this program once per path. Unlike a timing, the count is stable to 1% however busy
//! the machine is, so the bounds can be tight. It excludes waiting and kernel instructions, and says little about
//! memory.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

mod hot;

use std::collections::BTreeMap;
use std::process::{Command, ExitCode};

use hot::{BATCH, PATHS, Round};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BOUNDS: &str = include_str!("instructions.txt");

/// Warm-up rounds, which let buffers grow and one-time initialization finish.
const ROUNDS_UNCOUNTED: u64 = 100;
const ROUNDS_COUNTED: u64 = 400;

/// A bound is the measured count plus `count / MARGIN`.
const MARGIN: u64 = 12;

/// glibc selects its copy and compare routines by CPU feature. Disabling these features gives the same counts on every
/// x86-64; otherwise those of `conversation` would differ by 10%.
const OLDEST_PROCESSOR: &str =
    "glibc.cpu.hwcaps=-AVX2,-AVX512F,-AVX512VL,-ERMS,-FSRM,-AVX_Fast_Unaligned_Load";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().collect();
    match &arguments[1..] {
        [option, name] if option == "--run" => {
            run(name);
            ExitCode::SUCCESS
        }
        _ => check(),
    }
}

/// Runs one path under valgrind.
fn run(name: &str) {
    let (_, make) = PATHS.iter().find(|path| path.0 == name).expect("a path of hot");
    let mut round = make();
    for _ in 0..ROUNDS_UNCOUNTED {
        round();
    }
    counted_rounds(&mut round);
}

/// valgrind counts only inside this function, which it finds by name.
#[inline(never)]
fn counted_rounds(round: &mut Round) {
    for _ in 0..ROUNDS_COUNTED {
        round();
    }
}

fn check() -> ExitCode {
    let bounds: BTreeMap<&str, u64> = BOUNDS.lines().filter_map(bound).collect();
    let mut is_well = true;
    println!("{:14}{:>14}{:>8}", "instructions", "per request", "bound");
    for (name, _) in PATHS {
        let count = count(name);
        let bound = bounds.get(name).copied().unwrap_or_default();
        println!("{name:14}{count:>14}{bound:>8}");
        let next = count + count / MARGIN;
        if count > bound {
            is_well = false;
            eprintln!(
                "{name}: {count} instructions a request are more than {bound}, its bound. Find what has become dearer \
                 (callgrind_annotate shows it); if it is worth that, write `{name} {next}` into \
                 benches/micro/instructions.txt and say in the commit what it is worth."
            );
        } else if next < bound - bound / 20 {
            println!(
                "    now cheaper: write `{name} {next}` into benches/micro/instructions.txt to keep the gain"
            );
        }
    }
    if is_well {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Parses a line of `instructions.txt`.
fn bound(line: &str) -> Option<(&str, u64)> {
    if line.starts_with('#') {
        return None;
    }
    let (name, bound) = line.split_once(' ')?;
    Some((name, bound.trim().parse().ok()?))
}

/// Instructions per request.
fn count(name: &str) -> u64 {
    let program = std::env::current_exe().unwrap();
    let valgrind = Command::new("valgrind")
        .args([
            "--tool=callgrind",
            "--callgrind-out-file=/dev/null",
            "--toggle-collect=*counted_rounds*",
        ])
        .arg(program)
        .env("GLIBC_TUNABLES", OLDEST_PROCESSOR)
        .args(["--run", name])
        .output()
        .expect("valgrind must be installed");
    let said = String::from_utf8_lossy(&valgrind.stderr);
    let collected = said.lines().find_map(|line| line.split_once("Collected : "));
    let count: Option<u64> = collected.and_then(|(_, number)| number.trim().parse().ok());
    match count {
        Some(count) if valgrind.status.success() && count > 0 => count / (ROUNDS_COUNTED * BATCH),
        _ => panic!("valgrind did not count {name}:\n{said}"),
    }
}
