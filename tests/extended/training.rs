//! The workload of the profile-guided build, which no other test runs.

use std::process::Command;

use support::cluster::Host;
use support::tools::raftline;

#[test]
#[ignore = "slow"]
fn the_training_workload_runs_without_an_error() {
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/training/run"))
        .arg(raftline())
        .arg(Host::reserve().address(0).to_string())
        .env("TRAINING_ROUNDS", "30")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}
