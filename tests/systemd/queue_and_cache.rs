//! Runs the manual's steps that set up a queue and a cache. The first machine is also the operator's, the application's
//! and the monitoring host.

use std::fs;

use support::scripts::Installation;
use support::tools::require_tool;

use crate::machine::Machine;
use crate::package::{copy, deploy, manual, three_machines};
use crate::source;

const PAGE: &str = "install";
const JOBS: usize = 2000;

/// Adds the jobs, and then gives the cache several times the servers' memory.
const OVERFILL: &str = r#"
const { Queue } = require("bullmq");
const cache = new (require("ioredis"))(`${process.env.REDIS_URL}/1`);
const queue = new Queue("mail", { connection: { url: process.env.REDIS_URL } });
(async () => {
  for (let to = 0; to < process.argv[2]; to++) await queue.add("welcome", { to });
  for (let page = 0; page < 4000; page++) {
    // A write that has waited too long for eviction gets BUSY.
    await cache.set(`page:${page}`, "x".repeat(100000)).catch(() => page--);
  }
  console.log(await cache.dbsize());
  process.exit();
})();
"#;

#[test]
#[ignore = "slow"]
fn every_job_survives_a_full_cache_and_the_loss_of_the_leader() {
    let has_tools = ["node", "prometheus"].into_iter().all(require_tool);
    let Some(installation) = Installation::find().filter(|_| has_tools) else {
        return;
    };
    let [_, install] = manual(PAGE, "Install the Debian package");
    let Some(machines) = three_machines(&install) else {
        return;
    };
    let own = &machines[0];
    let check = start_servers(&machines);
    let [create_user] = manual(PAGE, "Create a user");
    let printed = own.sh(&format!(". prod/admin.env; {create_user}"));
    let url = printed.strip_prefix("OK\n").expect(&printed);
    let [start_proxy] = manual(PAGE, "Start the proxy");
    own.sh(&format!("cd prod/proxy; {start_proxy}"));
    monitor(own);

    // The machines reach no package registry.
    copy(&installation.path("node_modules"), &own.path("root/node_modules"));
    fs::write(own.path("root/app.cjs"), block("js")).unwrap();
    fs::write(own.path("root/overfill.cjs"), OVERFILL).unwrap();
    let cached: usize = (own
        .sh(&format!("REDIS_URL={url} node overfill.cjs {JOBS}"))
        .parse())
    .unwrap();
    assert!((100..1500).contains(&cached), "{cached}");

    let leader =
        own.sh(". prod/admin.env; raftline cli INFO raft | sed -n 's/^raft_leader:\\([0-9]\\).*/\\1/p'");
    machines[leader.parse::<usize>().unwrap() - 1]
        .sh("systemctl mask --runtime raftline; systemctl kill -s KILL raftline; systemctl stop raftline");
    own.sh(&format!(
        "systemd-run -u app -E REDIS_URL={url} -p StandardOutput=file:/root/sent node /root/app.cjs"
    ));
    own.wait_for("sort -u sent | grep -c '^sent to '", &(JOBS + 1).to_string());
    own.wait_for(&format!("({check}) || true"), "tolerates no failure");
    own.wait_for("curl -sS 127.0.0.1:9090/api/v1/alerts", "RaftlineNodeDown");
}

/// The page's first block of this kind.
fn block(kind: &str) -> String {
    let page = fs::read_to_string(source(&format!("docs/operations/{PAGE}.md"))).unwrap();
    let (_, rest) = page.split_once(&format!("```{kind}\n")).unwrap();
    rest.split_once("\n```").unwrap().0.into()
}

/// Returns the commands that check the cluster.
fn start_servers(machines: &[Machine]) -> String {
    for machine in machines {
        // A small server fills sooner.
        machine.sh(r"cd /etc/systemd/system; mkdir raftline.service.d
            printf '[Service]\nEnvironment=RAFTLINE_LIMITS__MAX_RESIDENT_MEMORY=160MiB\n' > raftline.service.d/s.conf
            systemctl daemon-reload");
    }
    let [_, init, _, start, check] = manual(PAGE, "Create a cluster");
    machines[0].sh(&init);
    deploy(machines, "prod", &start);
    machines[0].wait_for(&check, &block("text"));
    machines[1].sh("systemctl is-active raftline-backup.timer; systemctl start raftline-backup");
    machines[1].sh("raftline inspect /var/lib/raftline-backups/*");
    check
}

fn monitor(machine: &Machine) {
    // What Debian's package creates outside /usr.
    machine.sh(
        "systemd-sysusers --inline 'u prometheus -'; mkdir -p /etc/prometheus /etc/default /var/lib/prometheus
        chown prometheus /var/lib/prometheus; echo ARGS= > /etc/default/prometheus",
    );
    let [configure] = manual(PAGE, "Set up alerts");
    machine.sh(&format!("cd prod; {configure}"));
    machine.wait_for("curl -sS '127.0.0.1:9090/api/v1/query?query=sum(up)'", r#","3"]"#);
}
