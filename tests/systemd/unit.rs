//! The unit's life cycle, its status line and its journal.

use std::collections::BTreeSet;
use std::fs;

use raftline::kv::FeatureLevel;

use crate::machine::{Machine, can_run};

const STATUS: &str = "systemctl show -p ActiveState,StatusText raftline";

/// The configuration of one of several nodes in one container. Node 1 is the unit's.
fn config(id: u16, nodes: u16) -> String {
    let addresses = |id| format!("client = '127.0.0.{id}:7238', peer = '127.0.0.{id}:7239'");
    let members: String = (1..=nodes)
        .map(|id| format!("{{ id = {id}, {} }},", addresses(id)))
        .collect();
    let directory = if id == 1 {
        "/var/lib/raftline".into()
    } else {
        format!("/root/{id}")
    };
    format!(
        "node = {{ id = {id}, data_dir = '{directory}' }}\nlisten = {{ {} }}\ncluster.members = [{members}]\n\
         storage = {{ segment_size = '1MiB', min_free_space = 0 }}\n",
        addresses(id)
    )
}

fn start_others(machine: &Machine) {
    for id in [2, 3] {
        fs::write(machine.path(&format!("root/{id}.toml")), config(id, 3)).unwrap();
        machine.sh(&format!(
            "systemd-run --collect -u node{id} raftline serve --config /root/{id}.toml"
        ));
    }
}

fn three_nodes() -> Machine {
    let machine = Machine::with_unit(&config(1, 3));
    machine.sh("systemctl start raftline");
    start_others(&machine);
    machine.wait_for("raftline cli SET hello world", "OK");
    machine
}

#[test]
fn the_unit_starts_serves_survives_a_kill_and_stops() {
    if !can_run() {
        return;
    }
    let machine = Machine::with_unit(&config(1, 1));
    assert_eq!(
        machine.sh("systemctl start raftline; raftline cli SET hello world"),
        "OK"
    );
    machine.wait_for(STATUS, "serving as node 1");
    assert_eq!(machine.show("User"), "raftline");

    machine.sh(&format!("kill -9 {}", machine.show("MainPID")));
    machine.wait_for(
        "systemctl show -p NRestarts raftline; systemctl is-active raftline",
        "NRestarts=1",
    );
    assert_eq!(machine.sh("raftline cli GET hello"), "world");

    machine.sh("systemctl reload raftline");
    machine.wait_for("journalctl -u raftline", "reloaded");
    machine.sh("systemctl stop raftline");
    assert_eq!(
        [machine.show("Result"), machine.show("ExecMainStatus")],
        ["success", "0"]
    );
    for part in [
        "status=9/KILL",
        "SIGTERM: shutting down",
        "stopped",
        "Stopped raftline",
    ] {
        machine.wait_for("journalctl -u raftline", part);
    }
}

#[test]
fn applications_and_tools_reach_the_unix_socket_of_the_sample() {
    if !can_run() {
        return;
    }
    let sample = fs::read_to_string(crate::source("config/raftline.toml")).unwrap();
    let path = sample
        .split("# unix_socket = \"")
        .nth(1)
        .unwrap()
        .split('"')
        .next()
        .unwrap();
    let listen = format!("listen = {{ unix_socket = '{path}', unix_socket_mode = '666', ");
    let machine = Machine::with_unit(&config(1, 1).replace("listen = { ", &listen));
    machine.sh("systemctl start raftline");
    let tool = |command| format!("setpriv --reuid nobody raftline {command} --addr {path}");
    assert_eq!(machine.sh(&(tool("cli") + " MSET a 1 b 2")), "OK");
    assert!(machine.sh(&tool("status")).contains("healthy"));
    assert!(machine.sh(&(tool("backup") + " /tmp/backup")).contains("2 keys"));
    machine.sh("raftline cli FLUSHALL");
    assert!(
        machine
            .sh(&(tool("undo") + " last --yes"))
            .contains("restored 2 keys")
    );
}

/// The labels of `STATUS`, the names of the metrics that are not zero, and the values of the limits among them.
fn facts(machine: &Machine) -> BTreeSet<String> {
    machine.wait_for(
        "raftline cli SET a 1; raftline cli STATUS",
        &format!("feature level: {}", FeatureLevel::LATEST),
    );
    let (status, metrics) = (
        machine.sh("raftline cli STATUS"),
        machine.sh("curl -sf 127.0.0.1:7240/metrics"),
    );
    let labels = status.lines().filter_map(|line| Some(line.split_once(':')?.0));
    let samples = metrics
        .lines()
        .filter(|line| !line.starts_with('#') && !line.contains('{'));
    let samples = samples.filter_map(|line| match line.split_once(' ')? {
        (name, _) if name.contains("limit") || name.contains("max") && !name.contains("seconds") => {
            Some(line)
        }
        (name, value) => {
            (!name.starts_with("process_") || name.contains("cpu") || value != "0").then_some(name)
        }
    });
    labels.chain(samples).map(String::from).collect()
}

#[test]
fn the_sandbox_hides_no_fact_from_the_node() {
    if !can_run() {
        return;
    }
    let machine =
        Machine::with_unit(&config(1, 1).replace("listen = { ", "listen = { admin = '127.0.0.1:7240', "));
    machine.sh("systemctl start raftline");
    let inside = facts(&machine);
    // As in the unit of 0.1.5, which users have copied.
    machine.sh(
        r"cd /etc/systemd/system; echo -e '[Service]\nProcSubset=pid' >>raftline.service
        systemctl daemon-reload; systemctl restart raftline",
    );
    let in_earlier_unit = facts(&machine);
    machine.sh("systemctl stop raftline
        systemd-run -p LimitNOFILE=65536 raftline serve --config /etc/raftline/raftline.toml");
    let outside = facts(&machine);
    let limits = Vec::from_iter(
        outside
            .iter()
            .filter(|fact| fact.contains("memory") && fact.contains("limit")),
    );
    assert!(limits.iter().any(|fact| !fact.ends_with(" 0")), "{limits:?}");
    for facts in [inside, in_earlier_unit] {
        assert_eq!(Vec::from_iter(facts.symmetric_difference(&outside)), [""; 0]);
    }
}

/// RAFT REBUILD ends the process, and the unit's Restart= brings the node back.
#[test]
#[ignore = "slow"]
fn a_unit_that_is_rebuilt_comes_back_by_itself() {
    if !can_run() {
        return;
    }
    let machine = three_nodes();
    machine.wait_for(
        "raftline cli RAFT TRANSFER 2 || true; raftline cli RAFT REBUILD",
        "OK",
    );
    machine.wait_for(
        "systemctl show -p NRestarts raftline; systemctl is-active raftline",
        "NRestarts=1",
    );
    machine.wait_for(STATUS, "serving as node 1");
    assert_eq!(
        machine.sh("raftline cli GET hello; raftline cli RAFT VERIFY"),
        "world\nOK"
    );
    for part in ["because of RAFT REBUILD", "resync from the other nodes"] {
        machine.wait_for("journalctl -u raftline", part);
    }
}

#[test]
#[ignore = "slow"]
fn the_status_follows_the_cluster_and_a_start_ends_without_a_quorum() {
    if !can_run() {
        return;
    }
    let machine = three_nodes();
    machine.sh("systemctl stop raftline; raftline cli --addr 127.0.0.2 --timeout 1m SET hello again");
    let read = machine.sh(r"systemctl start raftline; printf 'READ stale\nGET hello\n' | raftline cli");
    assert_eq!(
        read, "OK\nagain",
        "with a quorum, the start waits for the node to catch up"
    );

    machine.sh("systemctl stop node3");
    machine.wait_for(STATUS, "no connection to node 3");
    machine.wait_for(
        "journalctl -u raftline -p warning",
        "failed to connect; retrying peer=3",
    );
    assert!(!machine.sh("journalctl -u raftline -p warning").contains("INFO"));
    machine.sh("systemctl stop node2");
    machine.wait_for(STATUS, "no quorum");

    machine.sh("echo 'log.format = \"journald\"' >> /etc/raftline/raftline.toml");
    machine.sh("timeout 100 systemctl restart raftline; timeout 100 systemctl reload raftline");
    assert!(machine.show("StatusText").starts_with("no quorum"));
    machine.wait_for(
        "journalctl -p warning F_PEER=2",
        "failed to connect; retrying peer=2",
    );
    start_others(&machine);
    machine.wait_for(STATUS, "serving as node 1");
}

#[test]
#[ignore = "slow"]
fn a_data_directory_outside_the_sandbox_fails_once_and_names_the_remedy() {
    if !can_run() {
        return;
    }
    let machine = Machine::with_unit(&config(1, 1).replace("/var/lib/raftline", "/srv/kv"));
    machine.sh("install -d -o raftline /srv/kv");
    assert!(machine.try_sh("systemctl start raftline").is_err());
    assert_eq!(
        [machine.show("ActiveState"), machine.show("NRestarts")],
        ["failed", "0"]
    );
    machine.wait_for("journalctl -t raftline -p err", "ReadWritePaths=/srv/kv");
    machine.sh(r"cd /etc/systemd/system; mkdir raftline.service.d
        printf '[Service]\nReadWritePaths=/srv/kv\n' > raftline.service.d/override.conf
        systemctl daemon-reload; systemctl start raftline");
}

#[test]
fn the_proxys_unit_starts_before_the_node_and_hides_its_restart() {
    if !can_run() {
        return;
    }
    let (machine, unit) = (Machine::with_unit(&config(1, 1)), "raftline-proxy.service");
    fs::copy(
        crate::source(&format!("systemd/{unit}")),
        machine.path(&format!("etc/systemd/system/{unit}")),
    )
    .unwrap();
    let replies = machine.sh(
        "echo RAFTLINE_ADDR=127.0.0.1 >/etc/raftline/proxy.env; systemctl start raftline-proxy
        bash -c 'exec 3<>/dev/tcp/127.0.0.1/6379
            for n in 1 2; do systemctl restart raftline; systemctl reload raftline-proxy
                echo INCR n >&3; head -n 1 <&3; done'",
    );
    assert_eq!(Vec::from_iter(replies.split_whitespace()), [":1", ":2"]);
    machine.wait_for("journalctl -u raftline-proxy", "moving to the leader");
    assert_eq!(
        machine.sh("systemctl stop raftline-proxy; systemctl show -P Result raftline-proxy"),
        "success"
    );
}
