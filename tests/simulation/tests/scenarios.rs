//! Runs the scripts in `scenarios/`. `SCENARIO=name` selects one, and `TRACE=1` prints its events.

use std::env;

use super::seeds::few_or_all;
use crate::simulator::world::scenario;

#[test]
fn every_scenario_has_its_recorded_replies() {
    let (wanted, trace) = (
        env::var("SCENARIO").unwrap_or_default(),
        env::var_os("TRACE").is_some(),
    );
    let mut scripts = scenario::scripts();
    scripts.retain(|name, _| name.contains(&wanted));
    assert!(!scripts.is_empty(), "no scenario is named {wanted}");
    // A script must not depend on the random delays of packets and disks.
    let seeds = few_or_all(&[0], 0..3);
    let failure = |(name, script): (&String, &String)| {
        let problem = seeds
            .iter()
            .find_map(|seed| scenario::run(script, *seed, trace).err())?;
        Some(format!("{name}, {problem}"))
    };
    let failures = Vec::from_iter(scripts.iter().filter_map(failure));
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
        (
            "with nodes six",
            "line 1, `with nodes six`: found six, expected a number",
        ),
        ("kill 4", "line 1, `kill 4`: found 4, expected a node from 1 to 3"),
        ("elected 2", "line 1, `elected 2`: the leader is Some(1)"),
        (
            "connect a 2\ncall a INCR n -> $first\ncall a INCR n -> $first",
            "line 3, `call a INCR n -> $first`: found 2",
        ),
        ("explode 1", "line 1, `explode 1`: unknown command"),
    ];
    for (script, expected) in cases {
        let problem = scenario::run(script, 0, false).unwrap_err();
        assert!(problem.starts_with(expected), "{problem}");
    }
}
