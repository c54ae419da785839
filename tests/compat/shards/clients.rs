//! Runs the Cluster clients on three shards with TLS and a password, while a test does something to the shards.
//!
//! Each client runs rounds of commands, a transaction, a script and a blocked pop on every shard, and receives a
//! message from each. `shards.py` also fills the queues and publishes the messages. A client prints its name after a
//! complete round. After a failed command, it prints `NAME: error` to standard error and starts again. A lost
//! subscription is reported as `NAME subscription: error`, because it is not a failed command.
//!
//! A client exits on a wrong reply. That includes a counter that does not grow, which shows a lost write.
//!
//! One more client, `pausing`, is idle most of the time, and matters only to the tests that name it.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::{env, fs, thread};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use support::cluster::{Cluster, Host, Shards};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::{raftline, require_tool, skip};
use support::wait::{SOON, wait_for};
use tempfile::TempDir;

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
const RIGHTS: &str = "keys = ['*']\nchannels = ['*']\ncommands = ['+all']\n\
                      password_hash = '4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2'\n";
/// A hash tag of each shard.
const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

/// The installed clients, and the certificates of the shards.
pub struct Setup {
    installation: Installation,
    redis_rs: String,
    directory: TempDir,
}

impl Setup {
    /// Starts the shards. Returns `None`, and reports a skipped test, if a client is not installed.
    pub fn start() -> Option<(Setup, Shards)> {
        Setup::with_settings(&[])
    }

    /// Each setting is a section and a line of it.
    pub fn with_settings(settings: &[(&'static str, &str)]) -> Option<(Setup, Shards)> {
        let installation =
            Installation::find().filter(|_| require_tool("php") && require_tool("redis-cli"))?;
        let Ok(clients) = env::var("RAFTLINE_CLIENTS") else {
            skip("RAFTLINE_CLIENTS does not name the directory of the client libraries");
            return None;
        };
        let setup = Setup {
            installation,
            redis_rs: format!("{clients}/redis-rs/debug/shards"),
            directory: TempDir::new().unwrap(),
        };
        let shards = secured_shards(&setup.ca(), settings);
        Some((setup, shards))
    }

    fn ca(&self) -> PathBuf {
        self.directory.path().join("ca.pem")
    }

    /// `redis-cli` with the CA and the password.
    pub fn redis_cli(&self) -> Command {
        let mut command = Command::new("redis-cli");
        command
            .args(["--tls", "--cacert"])
            .arg(self.ca())
            .env("REDISCLI_AUTH", PASSWORD);
        command
    }

    /// `raftline` with the CA and the password.
    pub fn raftline(&self) -> Command {
        let mut command = Command::new(raftline());
        command
            .env("RAFTLINE_CA", self.ca())
            .env("RAFTLINE_PASSWORD", PASSWORD);
        command
    }

    /// Starts all clients with the addresses of this shard, and waits until they work.
    pub fn clients(&self, seeds: &Cluster) -> Clients<'_> {
        let nodes = Vec::from_iter(seeds.addresses().iter().map(ToString::to_string));
        let ((name_sender, names), (error_sender, errors)) = (mpsc::channel(), mpsc::channel());
        let commands = [
            self.installation.command("shards.cjs"),
            self.installation.command("shards.py"),
            self.installation.command("shards.php"),
            Command::new(&self.redis_rs),
        ];
        let programs = commands.map(|mut command| {
            command
                .env("NODES", nodes.join(","))
                .env("CA", self.ca())
                .env("PASSWORD", PASSWORD);
            command
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .stderr(Stdio::piped());
            let mut child = command.spawn().unwrap();
            forward(child.stdout.take().unwrap(), name_sender.clone());
            forward(child.stderr.take().unwrap(), error_sender.clone());
            KillOnDrop(child)
        });
        let mut clients = Clients {
            setup: self,
            programs,
            names,
            errors,
            rounds: BTreeMap::new(),
        };
        clients.await_rounds();
        clients
    }
}

/// The running clients.
pub struct Clients<'a> {
    setup: &'a Setup,
    programs: [KillOnDrop; 4],
    names: Receiver<String>,
    errors: Receiver<String>,
    /// The complete rounds of each client.
    rounds: BTreeMap<String, u64>,
}

impl Clients<'_> {
    /// Waits for two rounds of each client, because the first may have begun earlier.
    pub fn await_rounds(&mut self) {
        self.await_rounds_of(&CLIENTS);
    }

    pub fn await_rounds_of(&mut self, clients: &[&str]) {
        let before = Vec::from_iter(clients.iter().map(|client| self.rounds_of(client)));
        for (client, before) in clients.iter().zip(before) {
            wait_for(client, SOON, || {
                self.programs
                    .iter_mut()
                    .for_each(|program| assert_eq!(program.0.try_wait().unwrap(), None));
                (self.rounds_of(client) >= before + 2).then_some(())
            });
        }
    }

    fn rounds_of(&mut self, client: &str) -> u64 {
        for name in self.names.try_iter() {
            *self.rounds.entry(name).or_default() += 1;
        }
        self.rounds.get(client).copied().unwrap_or(0)
    }

    /// Checks that the busy Cluster clients and these `others` still work, and that none of their commands has failed.
    pub fn assert_no_error(&mut self, others: &[&str]) {
        self.await_rounds_of(&[&CLIENTS, others].concat());
        assert_eq!(self.failed_commands(others), [""; 0]);
    }

    /// The commands that have failed since the last call.
    fn failed_commands(&self, others: &[&str]) -> Vec<String> {
        let is_failure = |line: &String| {
            line.split_once(": ").is_some_and(|(name, _)| {
                name == "feeder" || CLIENTS.contains(&name) || others.contains(&name)
            })
        };
        self.errors
            .try_iter()
            .inspect(|line| println!("{line}"))
            .filter(is_failure)
            .collect()
    }

    /// Checks that no acknowledged write is lost: the clients still see their counters grow, every job of BullMQ runs,
    /// and each counter, as read through `node`, holds all complete rounds. Then stops the clients.
    pub fn finish(mut self, node: SocketAddr) {
        self.await_rounds();
        let bullmq = &mut self.programs[0].0;
        drop(bullmq.stdin.take());
        assert!(wait_for("all jobs of BullMQ", SOON, || bullmq.try_wait().unwrap()).success());
        for client in CLIENTS.into_iter().filter(|client| *client != "bullmq") {
            let rounds = self.rounds_of(client);
            for key in TAGS.map(|tag| format!("{tag}{client}:1")) {
                let mut command = self.setup.redis_cli();
                command.args(["-c", "-h", &node.ip().to_string(), "-p", &node.port().to_string()]);
                let count = String::from_utf8(command.args(["GET", &key]).output().unwrap().stdout).unwrap();
                let is_complete = count.trim().parse().is_ok_and(|count: u64| count >= rounds);
                assert!(is_complete, "{key} is {count:?} after {rounds} rounds");
            }
        }
    }
}

/// Shows the remaining errors, which may explain a failed test.
impl Drop for Clients<'_> {
    fn drop(&mut self) {
        self.failed_commands(&[]);
    }
}

fn forward(output: impl Read + Send + 'static, to: Sender<String>) {
    let mut lines = BufReader::new(output).lines().map_while(Result::ok);
    thread::spawn(move || lines.try_for_each(|line| to.send(line)));
}

fn secured_shards(ca: &Path, settings: &[(&'static str, &str)]) -> Shards {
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
    let user = format!("[[auth.users]]\nname = 'default'\n{RIGHTS}");
    let builder = settings
        .iter()
        .fold(Cluster::builder(3), |builder, (section, line)| {
            builder.set(section, line)
        });
    // On a busy machine, requests could time out, which is an error for a client.
    builder
        .alone()
        .set("tls", &format!("client = {{ cert = {cert:?}, key = {key:?} }}"))
        .set(
            "tls",
            &format!("peer = {{ cert = {cert:?}, key = {key:?}, ca = {ca:?} }}"),
        )
        .users(&user, &format!("AUTH {PASSWORD}"))
        .start_shards(3)
}
