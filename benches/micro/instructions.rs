//! How many instructions a request takes on each of the paths in `hot`, and whether that is within its bound, which is
//! in `instructions.txt` beside this file:
//!
//! ```sh
//! cargo bench --features measuring --bench instructions
//! ```
//!
//! valgrind (Debian's package) runs this program once for each path and counts. Other than a time, that number is the
//! same to a percent from run to run, however busy the machine is; so a bound can be close. It says nothing of waiting,
//! and little of memory. Instructions of the kernel are not in it.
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

/// Before the first counted one, so that buffers have grown and what is made once is there.
const ROUNDS_UNCOUNTED: u64 = 100;
const ROUNDS_COUNTED: u64 = 400;

/// Bounds are by this part, a twelfth, above what was counted.
const MARGIN: u64 = 12;

/// The C library copies and compares with what the processor offers. Without that the numbers are those of every
/// x86-64, or those of `conversation` would be apart by a tenth.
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

/// What valgrind runs.
fn run(name: &str) {
    let (_, make) = PATHS.iter().find(|path| path.0 == name).expect("a path of hot");
    let mut round = make();
    for _ in 0..ROUNDS_UNCOUNTED {
        round();
    }
    counted_rounds(&mut round);
}

/// valgrind counts while this function is being called, and knows it by its name.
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

/// A line of `instructions.txt`.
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
