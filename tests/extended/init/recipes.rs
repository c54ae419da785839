//! The recipes for job libraries on a cluster from `raftline init`. Those of 0.1.6 have neither a login nor TLS.

use std::fs::File;
use std::io::Write;
use std::process::Stdio;

use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::require_tool;

use super::{CLI, Deployment};

#[test]
#[ignore = "slow"]
fn each_recipe_logs_in_with_tls_and_does_not_depend_on_the_first_node() {
    let Some(installation) = Installation::find().filter(|_| require_tool("ruby")) else {
        return;
    };
    let mut it = Deployment::initialized_as_in("docs/reference/clients.md");
    it.sh(
        0,
        &format!("{CLI} ACL SETUSER app on '>secret' '~*' '&*' +@all -@admin"),
    );
    let (addresses, directory) = (it.sh(0, "echo $N1,$N2,$N3"), it.directory.path().to_owned());
    let start = |script: &str, role| {
        let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/benches/compare/faults/scripts");
        let output = || {
            File::options()
                .create(true)
                .append(true)
                .open(directory.join(script))
                .unwrap()
        };
        let mut command = installation.command(&format!("{scripts}/{script}"));
        command
            .args([role, "recipe"])
            .env("RAFTLINE_CA", directory.join("prod/ca.pem"));
        command.envs([
            ("RAFTLINE_ADDR", &*addresses),
            ("RAFTLINE_USER", "app"),
            ("RAFTLINE_PASSWORD", "secret"),
        ]);
        KillOnDrop(
            command
                .stdin(Stdio::piped())
                .stdout(output())
                .stderr(output())
                .spawn()
                .unwrap(),
        )
    };
    let scripts = [
        "bullmq_jobs.cjs",
        "sidekiq_jobs.rb",
        "celery_jobs.py",
        "rq_jobs.py",
    ];
    let programs = scripts.map(|script| ["producer", "worker"].map(|role| start(script, role)));
    let run_job = |it: &Deployment, number| {
        for (script, [producer, _]) in scripts.iter().zip(&programs) {
            writeln!(producer.0.stdin.as_ref().unwrap(), "{number}").unwrap();
            it.wait_for(&format!("cat {script}"), &format!("ran {number}\n"));
        }
    };
    run_job(&it, 1);
    it.wait_for(&format!("{CLI} RAFT TRANSFER 1; {CLI} --addr $N1 ROLE"), "master");
    it.kill(1);
    it.wait_for(&format!("{CLI} SET served again"), "OK");
    run_job(&it, 2);
}
