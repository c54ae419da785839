//! Cluster clients on three shards with TLS and a password, while each shard's leader is killed.
//!
//! Each client runs rounds of commands, a transaction, a script and a blocked pop on every shard, and receives a
//! message from each. It prints its name after a complete round, starts again after an error, and exits on a wrong
//! reply. `shards.py` also fills the queues and publishes the messages.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::{env, fs, thread};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use support::cluster::{Cluster, Host, Shards};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::{require_tool, skip};
use support::wait::{SOON, wait_for, wait_until};

const CLIENTS: [&str; 7] = [
    "redis-py",
    "glide",
    "ioredis",
    "node-redis",
    "phpredis",
    "redis-rs",
    "bullmq",
];
const PASSWORD: &str = "root";
const USERS: &str = "[[auth.users]]\nname = 'default'\nkeys = ['*']\nchannels = ['*']\ncommands = ['+all']\n\
                     password_hash = '4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2'\n";

fn secured_shards(ca: &Path) -> Shards {
    let (ca_key, node_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    authority.distinguished_name.push(DnType::CommonName, "test CA");
    fs::write(ca, authority.self_signed(&ca_key).unwrap().pem()).unwrap();
    let mut node = CertificateParams::new([Host::reserve().address(0).ip().to_string()]).unwrap();
    node.use_authority_key_identifier_extension = true;
    let certificate = node
        .signed_by(&node_key, &Issuer::new(authority, ca_key))
        .unwrap();
    let (cert, key) = (ca.with_file_name("cert.pem"), ca.with_file_name("key.pem"));
    fs::write(&cert, certificate.pem()).unwrap();
    fs::write(&key, node_key.serialize_pem()).unwrap();
    Cluster::builder(3)
        .set("tls", &format!("client = {{ cert = {cert:?}, key = {key:?} }}"))
        .set(
            "tls",
            &format!("peer = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}"),
        )
        .users(USERS, &format!("AUTH {PASSWORD}"))
        .start_shards(3)
}

fn check_with_redis_cli(shards: &Shards, ca: &Path) {
    wait_until("redis-cli --cluster check", SOON, || {
        let output = Command::new("redis-cli")
            .args(["--tls", "--cacert", ca.to_str().unwrap(), "-a", PASSWORD])
            .args(["--cluster", "check", &shards[1].client_address(1).to_string()])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let is_complete = text.matches("2 additional replica(s)").count() == 3;
        (output.status.success() && is_complete)
            .then_some(())
            .ok_or(output)
    });
}

/// Waits for two rounds of each client, because the first may have begun earlier.
fn await_rounds(names: &mpsc::Receiver<String>, programs: &mut [KillOnDrop]) {
    names.try_iter().for_each(drop);
    let mut seen = Vec::new();
    for client in CLIENTS {
        wait_for(client, SOON, || {
            programs
                .iter_mut()
                .for_each(|program| assert_eq!(program.0.try_wait().unwrap(), None));
            seen.extend(names.try_iter());
            seen.iter().filter(|name| *name == client).nth(1).map(|_| ())
        });
    }
}

#[test]
fn cluster_clients_use_secured_shards_while_leaders_are_killed() {
    let has_tools = |_: &Installation| require_tool("php") && require_tool("redis-cli");
    let Some(installation) = Installation::find().filter(has_tools) else {
        return;
    };
    let Ok(clients) = env::var("RAFTLINE_CLIENTS") else {
        return skip("RAFTLINE_CLIENTS does not name the directory of the client libraries");
    };
    let directory = tempfile::tempdir().unwrap();
    let ca = directory.path().join("ca.pem");
    let mut shards = secured_shards(&ca);
    let nodes: Vec<String> = shards[0].addresses().iter().map(ToString::to_string).collect();
    let (sender, names) = mpsc::channel();
    let commands = [
        installation.command("shards.cjs"),
        installation.command("shards.py"),
        installation.command("shards.php"),
        Command::new(format!("{clients}/redis-rs/debug/shards")),
    ];
    let mut programs = commands.map(|mut command| {
        command
            .env("NODES", nodes.join(","))
            .env("CA", &ca)
            .env("PASSWORD", PASSWORD);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (lines, sender) = (
            BufReader::new(child.stdout.take().unwrap()).lines(),
            sender.clone(),
        );
        thread::spawn(move || lines.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        KillOnDrop(child)
    });
    await_rounds(&names, &mut programs);
    for shard in shards.iter_mut() {
        let leader = shard.leader();
        shard.kill_9(leader);
        await_rounds(&names, &mut programs);
        shard.restart(leader);
    }
    let bullmq = &mut programs[0].0;
    drop(bullmq.stdin.take());
    assert!(wait_for("all jobs of BullMQ", SOON, || bullmq.try_wait().unwrap()).success());
    drop(programs);
    check_with_redis_cli(&shards, &ca);
}
