//! Takes one application and its proxy through the procedures of `docs/operations`, and restarts neither.
//!
//! The test's directory stands for all machines. `prod/node-N` is also the node's `/etc/raftline`.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;

use raftline::kv::FeatureLevel;
use rustix::process::{Pid, Signal, kill_process};
use support::client::Reply;
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::sidecar::Sidecar;
use support::wait::{SOON, wait_for};

use super::manual::example;
use super::{CLI, Deployment};

type Procedure = fn(&mut Site);

struct Site {
    it: Deployment,
    /// The running nodes, with their positions in the deployment's processes.
    nodes: BTreeMap<u64, usize>,
    proxy: Sidecar,
    application: KillOnDrop,
    password: &'static str,
}

#[test]
#[ignore = "slow"]
fn an_application_sees_no_error_in_any_procedure_and_is_served_again_after_a_restore() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let mut site = Site::install(&installation);
    let procedures: [(&str, Procedure); 15] = [
        ("restart, and finish an upgrade", finish_an_upgrade),
        ("add and remove a node", add_and_remove_a_node),
        ("replace a machine", replace_a_machine),
        ("move a node", move_a_node),
        ("replace a node's data", replace_data),
        ("rebuild a node", rebuild_a_node),
        ("free a full disk", free_a_disk),
        ("survive deleted files", delete_files),
        ("recover from corruption", corrupt_a_node),
        ("renew the certificates", |site| {
            site.renew(1, "--extra-name kv.example.com")
        }),
        ("replace the CA", replace_the_ca),
        ("change users and reload", change_users),
        ("change the password", change_the_password),
        ("export, import and undo", move_data),
        ("snapshot and back up", back_up),
    ];
    assert_eq!(site.errors(), "[]");
    for (name, procedure) in procedures {
        println!("{name}");
        procedure(&mut site);
        site.await_health();
        assert_eq!(site.errors(), "[]", "{name}");
    }
    // The library reconnects by itself, which could hide a close.
    for reason in ["node", "cannot_resume", "no_leader", "stalled", "other_cluster"] {
        site.proxy
            .await_page("/metrics", &format!("closes_total{{reason=\"{reason}\"}} 0\n"));
    }

    restore(&mut site);
    let errors = site.errors();
    assert!(!errors.contains("no progress"), "{errors}");
    assert_eq!(site.errors(), "[]");
    let mut client = site.proxy.client();
    client.call(&format!("AUTH app {}", site.password)).unwrap();
    assert_eq!(
        client.call("MGET before before").unwrap().into_texts(),
        ["backup"; 2]
    );
    assert_eq!(client.call("EXISTS after").unwrap(), Reply::Integer(0));
    assert!(site.proxy.log().contains("now belong to another cluster"));
}

impl Site {
    /// The cluster holds the feature level of the previous release, as during an upgrade.
    fn install(installation: &Installation) -> Site {
        let mut it = Deployment::new();
        it.sh(0, "raftline init --dir prod $N1 $N2 $N3");
        it.sh(
            0,
            r"sed -i 's/^\[cluster]/&\nmax_feature_level = 8/' prod/node-*/raftline.toml",
        );
        it.start_all(&[1, 2, 3]);
        it.wait_for(&format!("{CLI} STATUS"), "feature level: 8");
        it.wait_for(
            &format!("{CLI} ACL SETUSER app on '>first' '~*' '&*' +@all -@admin +role"),
            "OK",
        );
        it.sh(0, "cp prod/proxy/proxy-ca.pem .");
        let ca = it.directory.path().join("proxy-ca.pem");
        let addresses = [1, 2, 3].map(|id| it.host.address(4 * id));
        let mut python = installation.command("operations.py");
        Site {
            nodes: (1..=3).zip(0..).collect(),
            proxy: Sidecar::start(&addresses, &["--ca", ca.to_str().unwrap()]).ready(),
            application: KillOnDrop(
                python
                    .stdin(Stdio::piped())
                    .stdout(Stdio::piped())
                    .spawn()
                    .unwrap(),
            ),
            password: "first",
            it,
        }
    }

    /// Waits for the application to make progress, and returns the list of its errors since the last call.
    fn errors(&mut self) -> String {
        let (process, mut line) = (&mut self.application.0, String::new());
        let url = format!("redis://app:{}@{}", self.password, self.proxy.address);
        writeln!(process.stdin.as_mut().unwrap(), "{url}").unwrap();
        BufReader::new(process.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        line.trim_end().into()
    }

    fn sh(&self, script: &str) -> String {
        self.it.sh(0, &format!(". prod/admin.env; {script}"))
    }

    /// Repeats a command until it succeeds, because the leader rejects one that comes too soon after another change.
    fn command(&self, arguments: &str) {
        self.it
            .wait_for(&format!("{CLI} {arguments} && echo succeeded"), "succeeded");
    }

    fn await_health(&self) {
        self.it
            .wait_for(". prod/admin.env; raftline status", "is healthy");
    }

    fn ids(&self) -> Vec<u64> {
        self.nodes.keys().copied().collect()
    }

    fn start(&mut self, id: u64) {
        self.nodes.insert(id, self.it.nodes.len());
        self.it.start(id);
    }

    fn signal(&self, id: u64, signal: Signal) {
        kill_process(Pid::from_child(&self.it.nodes[self.nodes[&id]]), signal).unwrap();
    }

    fn await_exit(&mut self, id: u64) {
        self.it.nodes[self.nodes.remove(&id).unwrap()].wait().unwrap();
    }

    fn stop(&mut self, id: u64, signal: Signal) {
        self.signal(id, signal);
        self.await_exit(id);
    }

    /// Moves the application to the node that a procedure concerns.
    fn lead(&mut self, id: u64) {
        self.await_health();
        self.command(&format!("RAFT TRANSFER {id}"));
        assert_eq!(self.errors(), "[]", "while node {id} leads");
    }

    fn restart_each(&mut self) {
        for id in self.ids() {
            self.lead(id);
            self.stop(id, Signal::TERM);
            self.start(id);
        }
    }

    fn reload_each(&self) {
        let reloads = || {
            self.sh("grep -c ' reloaded' log || true")
                .parse::<usize>()
                .unwrap()
        };
        let expected = reloads() + self.nodes.len();
        self.ids().into_iter().for_each(|id| self.signal(id, Signal::HUP));
        self.it.wait_for(
            &format!("[ $(grep -c ' reloaded' log) = {expected} ] && echo all"),
            "all",
        );
    }

    fn renew(&self, number: u32, options: &str) {
        self.sh(&format!("raftline init --dir prod --renew {options}"));
        for id in self.ids() {
            self.sh(&format!("cp prod/renewal-{number}/node-{id}/* prod/node-{id}"));
        }
        self.reload_each();
    }

    /// Installs `prod/ca.pem` on the nodes and for the proxy, which gets no signal.
    fn install_ca(&self) {
        let loads = || self.proxy.log().matches("loaded the changed TLS files").count();
        let before = loads();
        self.sh("for node in prod/node-*; do cp prod/ca.pem $node; done; cp prod/ca.pem proxy-ca.pem");
        self.reload_each();
        wait_for("the proxy's new CA", SOON, || (loads() > before).then_some(()));
    }
}

fn finish_an_upgrade(site: &mut Site) {
    site.sh("sed -i '/^max_feature_level/d' prod/node-*/raftline.toml");
    site.restart_each();
    let level = format!("feature level: {}", FeatureLevel::LATEST);
    site.it.wait_for(&format!("{CLI} STATUS"), &level);
}

fn add_and_remove_a_node(site: &mut Site) {
    site.sh(&example("docs/operations/membership.md", "raftline init").replace("10.0.0.", "$N"));
    site.start(4);
    site.command("RAFT ADD 4 $P4 $N4 VOTER");
    site.lead(4);
    site.command("RAFT REMOVE 4");
    site.stop(4, Signal::TERM);
    site.sh("raftline init --dir prod --forget 4; rm -r prod/node-4");
}

/// The proxy is never given the new address.
fn replace_a_machine(site: &mut Site) {
    site.lead(3);
    site.stop(3, Signal::KILL);
    let instructions = site.sh("raftline init --dir prod --replace 3 $N5; rm -r prod/node-3");
    site.start(5);
    site.command("PUBLISH leader elected");
    site.it.follow(&instructions);
    site.lead(5);
}

fn move_a_node(site: &mut Site) {
    site.stop(5, Signal::TERM);
    site.sh(r#"sed -i "s/:${N5#*:}\b/:${N6#*:}/g; s/:${P5#*:}\b/:${P6#*:}/g" prod/*.toml prod/*.env prod/*/*.toml"#);
    site.start(5);
    site.command("--addr $N1,$N2 RAFT ADD 5 $P6 $N6 VOTER");
    site.lead(5);
}

fn replace_data(site: &mut Site) {
    site.lead(2);
    site.stop(2, Signal::KILL);
    site.sh("rm -r data-2");
    site.start(2);
    site.lead(2);
}

fn rebuild_a_node(site: &mut Site) {
    site.command("RAFT VERIFY");
    site.command("--addr $N1 RAFT REBUILD");
    site.await_exit(1);
    site.start(1);
    site.lead(1);
}

/// No disk has a reserve of this size.
fn free_a_disk(site: &mut Site) {
    let file = "prod/node-2/raftline.toml";
    site.sh(&format!(
        r#"cp {file} saved; printf '\n[storage]\nmin_free_space = "1000TiB"\n' >>{file}"#
    ));
    site.stop(2, Signal::TERM);
    site.start(2);
    site.it
        .wait_for(". prod/admin.env; raftline status", "free on the disk");
    assert_eq!(site.errors(), "[]");
    site.sh(&format!("cp saved {file}"));
    site.stop(2, Signal::TERM);
    site.start(2);
}

fn delete_files(site: &mut Site) {
    site.lead(1);
    site.sh("rm -r data-1/log");
    site.it
        .wait_for(". prod/admin.env; raftline status", "has written its data again");
    assert_eq!(site.errors(), "[]");
    site.stop(1, Signal::TERM);
    site.start(1);
}

fn corrupt_a_node(site: &mut Site) {
    site.lead(2);
    site.stop(2, Signal::TERM);
    site.sh("for file in data-2/log/*; do truncate -s 10 $file; done");
    site.start(2);
    site.it.wait_for("ls data-2", "damaged");
    site.lead(2);
    site.sh("rm -r data-2/damaged");
}

fn replace_the_ca(site: &mut Site) {
    site.sh("raftline init --dir new any-host; cat new/ca.pem >>prod/ca.pem");
    site.install_ca();
    site.sh("cp new/ca.key prod/ca.key");
    site.renew(2, "");
    assert_eq!(site.errors(), "[]");
    site.sh("cp new/ca.pem prod/ca.pem");
    site.install_ca();
    site.restart_each();
}

fn change_users(site: &mut Site) {
    let tables = example("docs/operations/users.md", "[[auth.users]]").replace("\"app\"", "\"other\"");
    site.it.save("tables", &format!("\n{tables}\n"));
    site.sh("for file in prod/node-*/raftline.toml prod/users.toml; do cat tables >>$file; done");
    site.reload_each();
    site.proxy.signal(Signal::HUP);
    site.proxy.await_log("reloaded the TLS files");
    for command in [
        "ACL SETUSER shop on '>first' '~shop/*' +@read",
        "ACL SETUSER app -flushall",
        "ACL DELUSER shop",
    ] {
        site.command(command);
    }
}

fn change_the_password(site: &mut Site) {
    site.command("ACL SETUSER app '>second'");
    site.password = "second";
    assert_eq!(site.errors(), "[]");
    site.command("ACL SETUSER app '<first'");
    site.lead(if site.sh("raftline cli INFO raft").contains("raft_leader:1") {
        2
    } else {
        1
    });
}

fn move_data(site: &mut Site) {
    site.command("MSET docs/a 1 docs/b 2");
    site.sh("raftline export --prefix docs/ keys.jsonl; raftline import --overwrite keys.jsonl");
    site.command("DELPREFIX docs/");
    site.sh("raftline undo last --yes");
    assert_eq!(site.sh("raftline cli GET docs/b"), "2");
}

fn back_up(site: &mut Site) {
    site.command("SET before backup");
    for address in ["$N1", "$N2", "$N6"] {
        site.command(&format!("--addr {address} RAFT SNAPSHOT"));
    }
    site.sh("raftline backup monday.raftline");
    site.command("SET after backup");
}

fn restore(site: &mut Site) {
    let ids = site.ids();
    ids.iter().for_each(|id| site.stop(*id, Signal::TERM));
    for id in &ids {
        site.sh(&format!(
            "rm -r data-{id}; raftline restore monday.raftline --data-dir data-{id}"
        ));
    }
    ids.into_iter().for_each(|id| site.start(id));
    site.await_health();
}
