//! Runs the scripts in `scenarios/`. `SCENARIO=name` selects one, and `TRACE=1` prints its events.

use std::path::Path;
use std::{env, fs};

use crate::simulator::world::scenario;

/// A script must not depend on the random delays of packets and disks.
const SEEDS: u64 = 3;

#[test]
fn every_scenario_has_its_recorded_replies() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/simulation/scenarios");
    let (wanted, trace) = (
        env::var("SCENARIO").unwrap_or_default(),
        env::var_os("TRACE").is_some(),
    );
    let mut paths = Vec::from_iter(fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()));
    paths.retain(|path| path.file_name().unwrap().to_string_lossy().contains(&wanted));
    assert!(!paths.is_empty(), "no scenario is named {wanted}");
    let failure = |path: &Path| {
        let script = fs::read_to_string(path).unwrap();
        let problem = (0..SEEDS).find_map(|seed| scenario::run(&script, seed, trace).err())?;
        Some(format!("{}, {problem}", path.display()))
    };
    let failures = Vec::from_iter(paths.iter().filter_map(|path| failure(path)));
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

#[test]
fn a_script_fails_at_its_first_wrong_line() {
    let cases = [
        (
            "connect a 2\ncall a INCR n -> 2",
            "line 2, `call a INCR n -> 2`: found 1",
        ),
        (
            "connect a 2\nsend a PING\nexpect a PONG",
            "line 3, `expect a PONG`: no reply",
        ),
        (
            "connect a 2\nsend a PING\npass 1ms\nwaiting a",
            "line 4, `waiting a`: found",
        ),
        ("pass 4", "line 1, `pass 4`: found 4, expected a time"),
        ("explode 1", "line 1, `explode 1`: unknown command"),
    ];
    for (script, expected) in cases {
        let problem = scenario::run(script, 0, false).unwrap_err();
        assert!(problem.starts_with(expected), "{problem}");
    }
}
