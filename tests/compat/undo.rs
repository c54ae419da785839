//! Queue libraries keep running through a flush and its undo, and then run every job once.

use std::io::Write;
use std::process::{Command, Stdio};
use std::{env, fs};

use support::cluster::Cluster;
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::raftline;
use support::wait::{SOON, wait_until};
use support::workload::put;

use crate::upgraded;

#[derive(Clone, Copy, PartialEq)]
enum Queue {
    Waiting,
    Working,
    PausedBeforeFlush,
    PausedAfterFlush,
}

/// The application adds a job for each line of its input, and starts a worker on the line `work`. It logs `added N` and
/// `ran N` to the file `LOG`.
fn assert_every_job_runs_once(application: &str, backlog: usize, queue: Queue) {
    let Some(installation) = Installation::find() else {
        return;
    };
    let cluster = upgraded(Cluster::start(1));
    let log = cluster.folder().join("jobs");
    let mut command = installation.command_for(application, &cluster, &[1]);
    if matches!(queue, Queue::PausedBeforeFlush | Queue::PausedAfterFlush) {
        command.env("PAUSES", "1");
    }
    let process = KillOnDrop(command.env("LOG", &log).stdin(Stdio::piped()).spawn().unwrap());
    let tell = |line: &str| writeln!(process.0.stdin.as_ref().unwrap(), "{line}").unwrap();
    let await_log = |verb: &str, first: usize, last: usize| {
        wait_until(verb, SOON, || {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let mut jobs: Vec<usize> = text
                .lines()
                .filter_map(|line| line.strip_prefix(verb)?.parse().ok())
                .collect();
            jobs.sort_unstable();
            jobs.iter()
                .copied()
                .eq(first..=last)
                .then_some(())
                .ok_or(format!("{jobs:?}"))
        });
    };
    let add = |first: usize, last: usize| {
        (first..=last).for_each(|job| tell(&job.to_string()));
        await_log("added ", 1, last);
    };
    let call = |method: &str, count| {
        tell(method);
        await_log(&format!("{method} "), 1, count);
    };

    add(1, backlog);
    if queue == Queue::PausedBeforeFlush {
        call("pause", 1);
    }
    put(&mut cluster.client(1), "FLUSHDB");
    add(backlog + 1, backlog + 1);
    if queue == Queue::Working {
        tell("work");
        await_log("ran ", backlog + 1, backlog + 1);
    }
    let address = cluster.client_address(1).to_string();
    let said = shell(&format!("raftline undo last --yes --addr {address}"), 1);
    let completion = said.lines().last().unwrap_or_default();
    assert!(completion.contains(&address), "{said}");
    add(backlog + 2, backlog + 3);
    if queue == Queue::PausedBeforeFlush {
        assert!(shell(completion, 1).contains("pause it first"));
        call("pause", 2);
    } else if queue == Queue::PausedAfterFlush {
        call("pause", 1);
        assert!(shell(completion, 1).contains("resume it first"));
        call("resume", 1);
    }
    shell(completion, 0);
    add(backlog + 4, backlog + 4);
    if queue == Queue::PausedBeforeFlush {
        call("resume", 1);
    }
    if queue != Queue::Working {
        tell("work");
    }
    await_log("ran ", 1, backlog + 4);
    let said = shell(completion, 0);
    assert!(said.contains("would restore 0 keys"), "{said}");
}

fn shell(script: &str, code: i32) -> String {
    let path = format!(
        "{}:{}",
        raftline().parent().unwrap().display(),
        env::var("PATH").unwrap()
    );
    let mut shell = Command::new("sh");
    let output = shell
        .args(["-c", &format!("{script} 2>&1")])
        .env("PATH", path)
        .output()
        .unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(code), "{said}");
    said
}

#[test]
fn bullmq_with_newer_jobs_waiting() {
    assert_every_job_runs_once("undo_bullmq.cjs", 100, Queue::Waiting);
}

#[test]
fn bullmq_with_a_running_worker() {
    assert_every_job_runs_once("undo_bullmq.cjs", 100, Queue::Working);
}

#[test]
fn bullmq_with_more_newer_jobs_than_deleted_ones() {
    assert_every_job_runs_once("undo_bullmq.cjs", 2, Queue::Waiting);
}

#[test]
fn bullmq_with_a_paused_queue() {
    assert_every_job_runs_once("undo_bullmq.cjs", 5, Queue::PausedBeforeFlush);
    assert_every_job_runs_once("undo_bullmq.cjs", 5, Queue::PausedAfterFlush);
}

#[test]
fn rq_with_a_running_worker() {
    assert_every_job_runs_once("undo_rq.py", 30, Queue::Working);
}
