//! The servers on three hosts: a raftline node on each, or a Valkey and its sentinel.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use clap::ValueEnum;
use rustix::process::{Pid, Signal, kill_process};
use support::datasets::Product;
use support::process::KillOnDrop;
use support::resp::{Connection, Reply};
use support::wait::{SOON, let_pass, wait_for, wait_until};

use super::network::{HOSTS, Network, address};
use crate::servers::encode;

const SERVICE: &str = "raftline";
const PORT: u16 = 7238;
const SENTINEL_PORT: u16 = 26379;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Server {
    /// raftline with `redis.mode = "sentinel"`, and otherwise its defaults
    Sentinel,
    /// raftline with its defaults, behind `raftline proxy`
    Proxy,
    /// Valkey with Sentinel
    Valkey,
}

/// A program on a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Data,
    Sentinel,
}

pub struct Hosts<'a> {
    server: Server,
    program: PathBuf,
    network: &'a Network,
    directory: &'a Path,
    running: Vec<(usize, Role, KillOnDrop)>,
}

impl<'a> Hosts<'a> {
    /// Starts the servers with their files in `directory`, and waits until they are healthy.
    pub fn start(server: Server, raftline: &Path, network: &'a Network, directory: &'a Path) -> Hosts<'a> {
        let program = match server {
            Server::Valkey => Product::Valkey.program().expect("Valkey is installed"),
            _ => raftline.canonicalize().expect("--program names a file"),
        };
        let mut hosts = Hosts {
            server,
            program,
            network,
            directory,
            running: Vec::new(),
        };
        for host in HOSTS {
            fs::create_dir(directory.join(host.to_string())).unwrap();
            for role in hosts.roles() {
                fs::write(hosts.file(host, *role, "conf"), hosts.config(host, *role)).unwrap();
            }
        }
        hosts.start_missing();
        hosts.await_health();
        hosts
    }

    /// What runs on each host.
    pub fn roles(&self) -> &'static [Role] {
        match self.server {
            Server::Valkey => &[Role::Data, Role::Sentinel],
            _ => &[Role::Data],
        }
    }

    /// The addresses that clients are given.
    pub fn sentinels(&self) -> [SocketAddr; 3] {
        let port = if self.server == Server::Valkey {
            SENTINEL_PORT
        } else {
            PORT
        };
        HOSTS.map(|host| (address(host), port).into())
    }

    /// Waits until the servers could survive another fault, and returns the host of the leader or primary.
    pub fn await_health(&self) -> usize {
        wait_until("healthy servers", 3 * SOON, || {
            self.healthy_leader()
                .inspect_err(|_| let_pass(Duration::from_millis(200)))
        })
    }

    /// A connection to the leader or primary.
    pub fn connect(&self) -> Connection {
        Connection::tcp((address(self.await_health()), PORT).into()).unwrap()
    }

    pub fn pid(&self, host: usize) -> u32 {
        self.running[self.position(host, Role::Data)].2.0.id()
    }

    pub fn signal(&self, host: usize, role: Role, signal: Signal) {
        let (.., process) = &self.running[self.position(host, role)];
        kill_process(Pid::from_child(&process.0), signal).unwrap();
    }

    /// Sends the signal, and waits for the process to exit.
    pub fn end(&mut self, host: usize, role: Role, signal: Signal) {
        self.signal(host, role, signal);
        let (.., mut process) = self.running.remove(self.position(host, role));
        wait_for("a server to exit", SOON, || process.0.try_wait().unwrap());
    }

    /// Does what an operator would before stopping a server. A raftline node transfers leadership by itself.
    pub fn prepare_stop(&self, host: usize) {
        let request = format!("SENTINEL FAILOVER {SERVICE} COORDINATED");
        while self.server == Server::Valkey && self.await_health() == host {
            call(self.sentinels()[0], &request);
            let_pass(Duration::from_secs(1));
        }
    }

    /// Starts each program that is not running, on the files that it left.
    pub fn start_missing(&mut self) {
        let roles = self.roles().iter();
        for (host, role) in roles.flat_map(|role| HOSTS.map(|host| (host, *role))) {
            if self
                .running
                .iter()
                .any(|process| (process.0, process.1) == (host, role))
            {
                continue;
            }
            let (mut command, config) = (
                self.network.command(host, &self.program),
                self.file(host, role, "conf"),
            );
            match (self.server, role) {
                (Server::Valkey, Role::Data) => command.arg(config),
                (Server::Valkey, Role::Sentinel) => command.arg(config).arg("--sentinel"),
                _ => command.args(["serve", "--config"]).arg(config),
            };
            let log = File::options()
                .create(true)
                .append(true)
                .open(self.file(host, role, "log"))
                .unwrap();
            // raftline would take variables such as RAFTLINE_COMPAT for settings.
            command.env_clear().env("PATH", std::env::var_os("PATH").unwrap());
            command.current_dir(self.directory.join(host.to_string()));
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone().unwrap())
                .stderr(log);
            self.running
                .push((host, role, KillOnDrop(command.spawn().unwrap())));
        }
    }

    fn position(&self, host: usize, role: Role) -> usize {
        let position = self
            .running
            .iter()
            .position(|process| (process.0, process.1) == (host, role));
        position.expect("the server runs")
    }

    fn file(&self, host: usize, role: Role, extension: &str) -> PathBuf {
        self.directory.join(format!("{host}/{role:?}.{extension}"))
    }

    fn config(&self, host: usize, role: Role) -> String {
        let (own, first) = (address(host), address(1));
        match (self.server, role) {
            (Server::Valkey, Role::Data) => {
                let primary = if host == 1 {
                    String::new()
                } else {
                    format!("replicaof {first} {PORT}\n")
                };
                format!(
                    "port {PORT}\nprotected-mode no\nsave \"\"\nappendonly yes\nappendfsync always\n\
                     repl-diskless-sync-delay 0\n{primary}"
                )
            }
            (Server::Valkey, Role::Sentinel) => format!(
                "port {SENTINEL_PORT}\nsentinel monitor {SERVICE} {first} {PORT} 2\n\
                 sentinel down-after-milliseconds {SERVICE} 5000\nsentinel failover-timeout {SERVICE} 10000\n"
            ),
            _ => {
                let member = |id| {
                    format!(
                        "{{ id = {id}, peer = \"{0}:7239\", client = \"{0}:{PORT}\" }}",
                        address(id)
                    )
                };
                let mode = if self.server == Server::Sentinel {
                    "[redis]\nmode = \"sentinel\"\n"
                } else {
                    ""
                };
                format!(
                    "[node]\nid = {host}\ndata_dir = \"data\"\n[listen]\nclient = \"{own}:{PORT}\"\n\
                     peer = \"{own}:7239\"\nallow_unauthenticated_clients = true\nallow_plaintext_peers = true\n\
                     [cluster]\nname = \"{SERVICE}\"\nmembers = [{}]\n{mode}",
                    HOSTS.map(member).join(", ")
                )
            }
        }
    }

    /// The error is the reply that shows what is missing.
    fn healthy_leader(&self) -> Result<usize, String> {
        if self.server != Server::Valkey {
            return self.healthy_raftline_leader();
        }
        let request = format!("SENTINEL GET-MASTER-ADDR-BY-NAME {SERVICE}");
        let reply = call(self.sentinels()[0], &request);
        let leader = HOSTS
            .into_iter()
            .find(|host| reply.contains(&address(*host).to_string()));
        let (leader, ip) = leader.map(|host| (host, address(host))).ok_or(reply)?;
        for (host, sentinel) in HOSTS.into_iter().zip(self.sentinels()) {
            expect(sentinel, &request, &ip.to_string())?;
            let role = if host == leader {
                "connected_slaves:2"
            } else {
                "master_link_status:up"
            };
            expect((address(host), PORT).into(), "INFO replication", role)?;
            expect(sentinel, "INFO sentinel", "sentinel_tilt:0")?;
            expect(
                sentinel,
                "INFO sentinel",
                &format!("status=ok,address={ip}:{PORT},slaves=2,sentinels=3"),
            )?;
            expect(
                sentinel,
                &format!("SENTINEL MASTER {SERVICE}"),
                "flags master link",
            )?;
        }
        Ok(leader)
    }

    fn healthy_raftline_leader(&self) -> Result<usize, String> {
        let node = |host| SocketAddr::from((address(host), PORT));
        let leads = |host: &usize| call(node(*host), "INFO raft").contains("raft_role:leader");
        let leader = HOSTS.into_iter().find(leads).ok_or("no leader")?;
        expect(node(leader), "SET healthy yes", "OK")?;
        for host in HOSTS {
            expect(node(host), "INFO raft", &format!("raft_leader:{leader}"))?;
            // Only a node that has caught up serves a read.
            expect(node(host), "GET healthy", "yes")?;
        }
        Ok(leader)
    }
}

fn expect(address: SocketAddr, request: &str, text: &str) -> Result<(), String> {
    let reply = call(address, request);
    if reply.contains(text) {
        Ok(())
    } else {
        Err(format!("{address}: {reply}"))
    }
}

/// The words of the reply to one request on a new connection, or why there is none.
fn call(address: SocketAddr, request: &str) -> String {
    let reply = Connection::tcp(address).and_then(|mut connection| {
        connection.send(encode(&Vec::from_iter(request.split(' '))).as_bytes())?;
        connection.receive()
    });
    reply.map_or_else(|error| error.to_string(), |reply| words(&reply))
}

/// The strings and numbers of a reply, separated by spaces.
pub fn words(reply: &Reply) -> String {
    match reply {
        Reply::Line(_, bytes) | Reply::Bulk(_, bytes) => String::from_utf8_lossy(bytes).into(),
        Reply::List(_, items) => Vec::from_iter(items.iter().map(words)).join(" "),
        Reply::Null(_) => String::new(),
    }
}
