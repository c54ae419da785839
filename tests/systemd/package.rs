//! Follows the manual on three machines: installs the package, sets up a secured cluster, renews its certificates under
//! load, and restores the timer's backup. The commands are read from the manual itself.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use support::tools::{raftline, require_tool};
use support::wait::wait_for;
use support::workload::meanwhile;

use crate::machine::{Machine, can_run};
use crate::{SOON, source};

#[test]
#[ignore = "slow"]
fn the_manual_leads_from_the_package_to_a_secured_cluster_and_back() {
    let [_, install] = manual("install", "Install the Debian package");
    let Some(machines) = three_machines(&install) else {
        return;
    };

    let [init, _, start, _, check] = manual("install", "Create a cluster");
    machines[0].sh(&init);
    deploy(&machines, "prod", &start);
    machines[0].wait_for(&check, "is healthy");
    for id in 2..=3 {
        machines[0].wait_for(
            &format!(". prod/admin.env; raftline cli --addr 10.0.0.{id} STATUS"),
            "all is well",
        );
    }
    let denied = |command| machines[0].try_sh(command).unwrap_err();
    assert!(denied("raftline cli --ca prod/ca.pem GET a").contains("NOAUTH"));
    assert!(denied("raftline cli GET a").contains("requires TLS"));

    let writes = renew_under_load(&machines);
    back_up_and_restore(&machines);
    machines[0].wait_for(&check, "is healthy");
    assert_eq!(
        machines[0].sh(". prod/admin.env; raftline cli GET writes"),
        writes.to_string()
    );

    let last = &machines[2];
    last.sh("dpkg --purge raftline; test ! -e /usr/bin/raftline");
    assert_eq!(last.show("ActiveState"), "inactive");
    run(Command::new(raftline())
        .arg("inspect")
        .arg(last.path("var/lib/raftline")));
}

/// Connected machines on which `script` has installed the package. `None` if the test is skipped.
pub fn three_machines(script: &str) -> Option<[Machine; 3]> {
    let tools = ["cargo-deb", "dpkg-shlibdeps", "ip", "curl"];
    (can_run() && tools.into_iter().all(require_tool)).then(|| {
        let machines = [(); 3].map(|()| Machine::boot());
        connect(&machines);
        install(&machines, script);
        machines
    })
}

/// The first shell blocks under a heading of an operations page.
pub fn manual<const N: usize>(page: &str, heading: &str) -> [String; N] {
    let text = fs::read_to_string(source(&format!("docs/operations/{page}.md"))).unwrap();
    let (_, rest) = text.split_once(&format!("# {heading}\n")).expect(heading);
    let mut blocks = rest.split("\n##").next().unwrap().split("```sh\n").skip(1);
    [(); N].map(|()| blocks.next().expect(heading).split("```").next().unwrap().into())
}

fn run(command: &mut Command) -> Vec<u8> {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    output.stdout
}

pub fn copy(from: &Path, to: &Path) {
    run(Command::new("cp").arg("-rT").args([from, to]));
}

/// Joins the containers' private networks with a bridge in the first, and gives them the manual's addresses.
fn connect(machines: &[Machine]) {
    machines[0].sh("ip link add name lan type bridge");
    for (id, machine) in (1..).zip(machines) {
        if id > 1 {
            let link = format!("ip link add name to{id} up master lan type veth peer name lan netns");
            let mut nsenter = Command::new("nsenter");
            nsenter.args(["--net", "--target", &machines[0].pid().unwrap()]);
            run(nsenter.args(link.split(' ')).arg(machine.pid().unwrap()));
        }
        machine.sh(&format!(
            "ip address add 10.0.0.{id}/24 dev lan; ip link set lan up"
        ));
    }
}

fn install(machines: &[Machine], script: &str) {
    let built = tempfile::tempdir().unwrap();
    let mut build = Command::new(source("packaging/build-deb"));
    build
        .env("RAFTLINE_BINARY", raftline())
        .env("CARGO_TARGET_DIR", built.path());
    run(build.args(["--fast", "--compress-type", "gzip", "--compress-system"]));
    // The containers have the host's /usr, and thus its packages.
    let status = run(Command::new("dpkg-query").args(["--status", "libc6", "libgcc-s1", "systemd"]));
    for machine in machines {
        copy(&built.path().join("debian"), &machine.path("root"));
        machine.sh("mkdir -p /var/lib/dpkg/{info,updates}");
        fs::write(machine.path("var/lib/dpkg/status"), &status).unwrap();
        machine.sh(script);
        machine.sh("test ! -e /var/lib/raftline; raftline check-config /etc/raftline/raftline.toml");
    }
    machines[0].sh("zgrep -q renew /usr/share/man/man1/raftline-init.1.gz
        . /usr/share/bash-completion/completions/raftline; complete -p raftline");
}

/// Copies each node's directory from the first machine to its own, and runs `script` in the copy.
pub fn deploy(machines: &[Machine], directory: &str, script: &str) {
    for (id, machine) in (1..).zip(machines) {
        copy(
            &machines[0].path(&format!("root/{directory}/node-{id}")),
            &machine.path("root/copy"),
        );
        machine.sh(&format!("cd copy; {script} rm -r /root/copy"));
    }
}

/// Returns the number of writes. Each one opens a new connection, and any failure fails the test.
fn renew_under_load(machines: &[Machine]) -> usize {
    let writes = AtomicUsize::new(0);
    let write = |at: usize| {
        machines[0].sh(&format!(
            ". prod/admin.env; raftline cli --addr 10.0.0.{} INCR writes",
            at + 1
        ));
        writes.fetch_add(1, Relaxed);
    };
    let more_writes = || {
        let target = writes.load(Relaxed) + 12;
        wait_for("more writes", SOON, || {
            (writes.load(Relaxed) >= target).then_some(())
        });
    };
    let expiries = |machine: &Machine| machine.sh("curl -sS 127.0.0.1:7240/metrics | grep ^raftline_tls");
    let old: String = machines.iter().map(expiries).collect();
    // Unlike the CLI, bench keeps its connections open and never retries.
    machines[0].sh(
        "systemd-run -u load -p KillSignal=SIGINT -p StandardOutput=file:/root/load.json \
         sh -c '. /root/prod/admin.env; exec raftline bench -c 6 --rate 200 --warmup 0 -d 1h --json'",
    );
    machines[0].wait_for(". prod/admin.env; test $(raftline cli DBSIZE) -gt 200", "");
    meanwhile(machines.len(), write, || {
        more_writes();
        let [renew, reload] = manual("tls", "Renew certificates");
        machines[0].sh(&renew);
        deploy(machines, "prod/renewal-1", &reload);
        for machine in machines {
            let is_renewed = || expiries(machine).lines().all(|line| !old.contains(line));
            wait_for("the new certificates", SOON, || is_renewed().then_some(()));
        }
        more_writes();
    });
    let load: serde_json::Value = machines[0]
        .sh("systemctl stop load; cat load.json")
        .parse()
        .unwrap();
    assert!(
        load["done"] != 0 && load["failed"] == 0 && load["lost"] == 0,
        "{load}"
    );
    writes.into_inner()
}

fn back_up_and_restore(machines: &[Machine]) {
    let [enable] = manual("backup", "Schedule backups");
    let source = &machines[1];
    source.sh(
        r"echo KEEP=1 >> /etc/raftline/backup.env; systemctl start raftline-backup; ls /var/lib/raftline-backups > old
        cd /etc/systemd/system; mkdir raftline-backup.timer.d
        printf '[Timer]\nOnActiveSec=1ms\nAccuracySec=1ms\nRandomizedDelaySec=0\n' > raftline-backup.timer.d/now.conf",
    );
    source.sh(&enable);
    source.wait_for(
        "cd /var/lib/raftline-backups; test ! -e $(cat /root/old); cp ./* /root/taken",
        "",
    );
    machines[0].sh(". prod/admin.env; raftline cli FLUSHALL");

    let [stop, restore, start] = manual("backup", "Restore a backup");
    for machine in machines {
        copy(&source.path("root/taken"), &machine.path("root/monday.raftline"));
    }
    for step in [stop, restore, start] {
        for machine in machines {
            machine.sh(&step);
        }
    }
}
