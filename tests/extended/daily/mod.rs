//! An operator's daily tools: `status`, `lock`, `export`, `import`, and the monitoring and sharding configurations.

mod affinity;
mod backups;
mod completeness;
mod databases;
pub mod dumps;
mod following;
mod hot_keys;
mod lock;
mod monitoring;
mod moving;
pub mod protection;
mod proxies;
mod sharding;
mod sizing;
mod slots;
mod status;
mod transfer;
mod undo;
mod undo_caches;
mod undo_conflicts;
mod undo_ids;

use std::fs;
use std::process::{Command, Stdio};

use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};

/// A shell script in the cluster's directory, whose `raftline` talks to one node.
fn shell(cluster: &Cluster, id: u64, script: &str) -> Command {
    let path = format!(
        "{}:{}",
        raftline().parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    let mut command = Command::new("sh");
    command
        .args(["-ec", &format!("exec 2>&1; {script}")])
        .current_dir(cluster.folder())
        .stdin(Stdio::null());
    command
        .env_clear()
        .env("PATH", path)
        .env("RAFTLINE_ADDR", cluster.client_address(id).to_string());
    command
}

/// Returns a script's exit code and output.
fn run(cluster: &Cluster, id: u64, script: &str) -> (i32, String) {
    let output = shell(cluster, id, script).output().unwrap();
    (
        output.status.code().unwrap(),
        String::from_utf8_lossy(&output.stdout).trim_end().into(),
    )
}

/// Runs a script against node 1, and checks its exit code and parts of its output.
#[track_caller]
fn expect(cluster: &Cluster, script: &str, code: i32, parts: &[&str]) {
    let (actual, text) = run(cluster, 1, script);
    assert!(
        actual == code && parts.iter().all(|part| text.contains(part)),
        "{script}: exit code {actual}\n{text}"
    );
}

fn spawn(cluster: &Cluster, id: u64, command: &str) -> KillOnDrop {
    KillOnDrop(
        shell(cluster, id, &format!("exec {command} >>output 2>&1"))
            .spawn()
            .unwrap(),
    )
}

/// Waits until the processes of [`spawn`] have printed this text `count` times.
fn wait_for_output(cluster: &Cluster, text: &str, count: usize) {
    wait_until(text, SOON, || {
        let output = fs::read_to_string(cluster.folder().join("output")).unwrap_or_default();
        (output.matches(text).count() >= count)
            .then_some(())
            .ok_or(output)
    });
}

fn exit_code(process: &mut KillOnDrop) -> Option<i32> {
    wait_for("the process to exit", SOON, || process.0.try_wait().unwrap()).code()
}
