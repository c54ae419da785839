//! Replaces nodes with the commands that `init` prints, and then restores a backup with the bundles that it leaves.

use support::wait::{SOON, wait_for};

use super::manual::example;
use super::{CLI, Deployment};

const STATUS: &str = ". prod/admin.env; raftline status";

impl Deployment {
    fn serving(hosts: &str, ids: &[u64]) -> Deployment {
        let mut it = Deployment::new();
        it.sh(0, &format!("raftline init --dir prod {hosts}"));
        it.start_all(ids);
        it.wait_for(&format!("{CLI} SET b kept"), "OK");
        it
    }

    /// Runs the two commands for this machine. The leader rejects a change while a member that it needs is slow
    /// or behind, or another change is in progress. An election loses the reply to an addition, which can be repeated.
    pub(super) fn follow(&self, instructions: &str) {
        let (_, steps) = instructions.split_once("on this machine:\n").unwrap();
        let steps = Vec::from_iter(steps.lines().take_while(|line| !line.is_empty()));
        assert_eq!(steps.len(), 3, "{instructions}");
        for step in &steps[1..] {
            let output = wait_for("responsive members", SOON, || {
                let output = self.sh(0, &format!("{}; {step} || true", steps[0]));
                let reasons = ["has not responded", "a majority is", "is in progress"];
                let is_early = reasons.iter().any(|reason| output.contains(reason));
                let is_unknown = output.starts_with("UNKNOWNRESULT") && step.contains("RAFT ADD");
                (!is_early && !is_unknown).then_some(output)
            });
            assert_eq!(output, "OK", "{step}");
        }
    }

    /// Stops all nodes, and starts these from a backup of the cluster or shard of node 1.
    fn restore(&mut self, ids: &[u64], flags: &str) {
        self.sh(
            0,
            &format!(". prod/admin.env; raftline backup --addr $N1 {flags} saved"),
        );
        self.kill_all();
        for id in ids {
            let restore = format!("rm -rf data-{id}; raftline restore saved --data-dir data-{id} {flags}");
            self.sh(0, &restore);
        }
        self.start_all(ids);
    }

    fn assert_restored(&self, new_address: &str) {
        self.wait_for(&format!("{CLI} --addr {new_address} GET b"), "kept");
        self.wait_for(STATUS, "is healthy");
    }
}

#[test]
fn a_lost_machine_is_replaced_and_the_bundles_restore_without_it() {
    let mut it = Deployment::serving("$N1 $N2 $N3", &[1, 2, 3]);
    it.wait_for(STATUS, "is healthy");
    it.kill(3);
    it.wait_for(&format!("{CLI} SET c 1"), "OK");
    it.sh(0, "echo '# an edit' >>prod/node-1/raftline.toml");

    let init = example(
        "docs/operations/membership.md",
        "raftline init --dir prod --replace",
    );
    let instructions = it.sh(0, &init.replace("10.0.0.", "$N"));
    it.start(4);
    // The printed `RAFT ADD` must also work after the node has joined by itself.
    it.wait_for(&format!("{CLI} --addr $N4 GET b"), "kept");
    it.follow(&instructions);
    it.wait_for(STATUS, "is healthy");
    it.sh(0, r#". prod/admin.env; [ "$RAFTLINE_ADDR" = "$N1,$N2,$N4" ]"#);
    it.sh(0, "grep -q 'an edit' prod/node-1/raftline.toml");

    it.restore(&[1, 2, 4], "");
    it.assert_restored("$N4");
}

#[test]
fn a_node_is_replaced_at_its_own_address() {
    let mut it = Deployment::serving("$N1 $N2 $N3", &[1, 2, 3]);
    it.wait_for(STATUS, "is healthy");
    it.kill(3);
    it.wait_for(&format!("{CLI} SET c 1"), "OK");
    let instructions = it.sh(0, "raftline init --dir prod --replace 3 $N3");
    it.start(4);
    it.follow(&instructions);
    it.assert_restored("$N3");
}

/// Shards of two nodes have no `cluster.auto_join`.
#[test]
fn a_running_node_of_a_shard_is_replaced_and_the_shard_is_restored() {
    let mut it = Deployment::serving("--shards 2 $N1 $N2 $N3 $N4", &[1, 2, 3, 4]);
    let other_shard = it.sh(0, "cat prod/node-3/raftline.toml");
    let instructions = it.sh(0, "raftline init --dir prod --replace 2 $N5");
    it.start(5);
    it.follow(&instructions);
    assert_eq!(it.sh(0, "cat prod/node-3/raftline.toml"), other_shard);
    it.wait_for(&format!("{CLI} --addr $N1 SET c 1"), "OK");

    it.restore(&[1, 5], "--slots 0-8191");
    it.start_all(&[3, 4]);
    it.wait_for(&format!("{CLI} --addr $N5 GET b"), "kept");
    it.wait_for(&format!("{CLI} SET a 1"), "OK");
}

#[test]
fn restored_nodes_with_different_lists_say_so() {
    let mut it = Deployment::serving("$N1 $N2 $N3", &[1, 2, 3]);
    it.sh(0, "raftline init --dir prod --add $N4");
    it.restore(&[1, 2, 4], "");
    for (node, rest) in [("$N4", "3, 4, and node 1"), ("$N1", "3, and node 4")] {
        let problem = format!("cluster.members differs between this node, which lists nodes 1, 2, {rest}");
        it.wait_for(&format!("{CLI} --addr {node} STATUS"), &problem);
    }
    it.wait_for(&format!("{CLI} RAFT ADD 4 $P4 $N4 VOTER"), "OK");
    it.wait_for(&format!("{CLI} RAFT REMOVE 3"), "OK");
    it.assert_restored("$N4");
}

#[test]
fn a_replacement_lists_no_node_alone_and_turns_join_off() {
    let it = Deployment::new();
    let init = |code, arguments: &str| it.sh(code, &format!("raftline init --dir prod {arguments}"));
    init(0, "a");
    assert!(init(1, "--replace 1 a").contains("overlaps"));
    assert!(init(1, "--replace 7 b").contains("no node 7"));
    assert!(init(2, "--replace 1 b c").contains("one host"));
    assert!(init(0, "--replace 1 b").contains("--addr 'a:7238' RAFT REMOVE 1"));
    it.sh(0, "grep -x 'join = true' prod/node-2/raftline.toml");

    init(0, "--add c d");
    assert!(init(1, "--replace 4 c").contains("overlaps"));
    init(0, "--replace 4 e");
    it.sh(0, "grep -x 'join = true' prod/node-5/raftline.toml");
    for id in [2, 3] {
        let file = format!("prod/node-{id}/raftline.toml");
        let listed = it.sh(0, &format!("grep -oE 'id = .,|join = true' {file}"));
        assert_eq!(listed, "id = 2,\nid = 3,\nid = 5,");
        it.sh(0, &format!("raftline check-config {file}"));
    }
}

#[test]
fn replacements_alone_cannot_found_a_cluster() {
    let it = Deployment::new();
    let init = |arguments: &str| it.sh(0, &format!("raftline init --dir prod {arguments}"));
    init("a b c");
    assert!(!init("--replace 1 d").contains("`join = true`"));
    assert!(!init("--replace 2 e").contains("`join = true`"));
    assert!(init("--replace 3 f").contains("`join = true`"));
    let joining = it.sh(0, "grep -lx 'join = true' prod/node-*/raftline.toml");
    assert_eq!(joining, "prod/node-6/raftline.toml");
}

#[test]
fn an_edited_list_of_addresses_is_updated_or_rejected() {
    let it = Deployment::new();
    it.sh(0, "raftline init --dir first $N1 $N2 $N3");
    let replace = |line: &str| {
        format!(
            "rm -rf prod; cp -r first prod; echo \"{line}\" >prod/admin.env; raftline init --dir prod --replace 3 $N4"
        )
    };
    for line in [
        "export RAFTLINE_ADDR='$N1,$N3' # it's kept",
        "  RAFTLINE_ADDR=$N3,$N1; : kept",
    ] {
        it.sh(0, &replace(line));
        it.sh(
            0,
            r#"grep -q 'kept$' prod/admin.env; . prod/admin.env; [ "$RAFTLINE_ADDR" = "$N1,$N4" ]"#,
        );
    }
    assert!(
        it.sh(1, &replace(r"export RAFTLINE_ADDR=\$HOSTS"))
            .contains("plain list")
    );
    it.sh(0, "[ ! -e prod/node-4 ]");
}

#[test]
fn the_proxy_and_prometheus_get_the_address_of_a_replacement() {
    let it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod --open-admin-port a.example b.example c.example",
    );
    let instructions = it.sh(0, "raftline init --dir prod --replace 3 d.example");
    for name in ["prod/proxy/proxy.env", "prod/prometheus.yml"] {
        let text = it.sh(0, &format!("cat {name}"));
        assert!(
            text.contains("d.example:") && !text.contains("c.example"),
            "{text}"
        );
        assert!(instructions.contains(name), "{instructions}");
    }
    assert!(instructions.contains("raftline-backup.timer"), "{instructions}");
}

#[test]
fn proxies_get_an_admin_port_and_a_scrape_job() {
    let it = Deployment::new();
    for (directory, arguments, admin) in [
        ("closed", "a.example", "127.0.0.1:7250"),
        ("open", "--open-admin-port a.example", "0.0.0.0:7250"),
        ("six", "--open-admin-port 2001:db8::1", "[::]:7250"),
    ] {
        it.sh(0, &format!("raftline init --dir {directory} {arguments}"));
        let text = it.sh(0, &format!("cat {directory}/proxy/proxy.env"));
        assert!(
            text.ends_with(&format!("\nRAFTLINE_PROXY_ADMIN={admin}")),
            "{text}"
        );
    }
    it.sh(
        0,
        "grep 'job_name: proxies-raftline-raftline' open/prometheus.yml",
    );
    if support::tools::require_tool("promtool") {
        it.sh(0, "promtool check config --syntax-only open/prometheus.yml");
    }
}

#[test]
fn later_runs_write_a_missing_proxy_bundle_and_update_its_ca() {
    let it = Deployment::new();
    it.sh(0, "raftline init --dir prod a.example b.example c.example");
    for (arguments, hosts) in [
        ("--renew", "a b c"),
        ("--add d.example", "a b c d"),
        ("--replace 3 e.example", "a b d e"),
    ] {
        it.sh(
            0,
            &format!("rm -r prod/proxy; raftline init --dir prod {arguments}"),
        );
        it.sh(0, "cmp prod/ca.pem prod/proxy/proxy-ca.pem");
        let addresses = Vec::from_iter(hosts.split(' ').map(|host| format!("{host}.example:7238")));
        it.sh(
            0,
            &format!(
                "grep -x RAFTLINE_ADDR={} prod/proxy/proxy.env",
                addresses.join(",")
            ),
        );
    }
    it.sh(
        0,
        "raftline init --dir new any-host; cat new/ca.pem >>prod/ca.pem",
    );
    it.sh(
        0,
        "echo OPTIONS=own >>prod/proxy/proxy.env; raftline init --dir prod --renew",
    );
    it.sh(
        0,
        "cmp prod/ca.pem prod/proxy/proxy-ca.pem; grep OPTIONS=own prod/proxy/proxy.env",
    );
}

#[test]
fn a_replacement_leaves_the_operators_own_prometheus_file_alone() {
    let it = Deployment::new();
    it.sh(0, "raftline init --dir prod a.example b.example c.example");
    it.sh(0, "echo own >prod/prometheus.yml && ln prod/prometheus.yml link");
    let instructions = it.sh(0, "raftline init --dir prod --replace 3 d.example");
    it.sh(0, "[ prod/prometheus.yml -ef link ]");
    assert!(!instructions.contains("prometheus"), "{instructions}");
}
