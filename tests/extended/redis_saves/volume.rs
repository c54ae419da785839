//! A directory on which raftline and real servers take turns, with the same flags.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::Arc;

use rustix::process::{Pid, Signal, kill_process};
use support::client::{Client, Reply};
use support::cluster::Host;
use support::datasets::{Product, call, connect, show};
use support::files::copy;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};
use tempfile::{NamedTempFile, TempDir};

pub const APPEND_ONLY: &[&str] = &["--appendonly", "yes", "--appendfsync", "always"];
pub const BEHIND: &str = "Redis's files are behind";
const REDIS_FILES: [&str; 3] = ["dump.rdb", "appendonlydir", "appendonly.aof"];
pub const PRODUCTS: [Product; 5] = [
    Product::Redis62,
    Product::Redis70,
    Product::Redis7,
    Product::Redis8,
    Product::Valkey,
];

pub struct Volume {
    dir: Arc<TempDir>,
    host: Host,
    pub flags: &'static [&'static str],
    pub variables: Vec<(&'static str, String)>,
}

/// Killed on drop.
pub struct Server {
    pub process: KillOnDrop,
    pub client: Client,
    pub address: SocketAddr,
    log: NamedTempFile,
}

impl Volume {
    pub fn new(flags: &'static [&'static str]) -> Volume {
        Volume {
            dir: Arc::new(TempDir::new().unwrap()),
            host: Host::reserve(),
            flags,
            variables: vec![("RAFTLINE_STORAGE__SEGMENT_SIZE", "1MiB".into())],
        }
    }

    /// The same directory with another address, for a second server.
    pub fn alias(&self) -> Volume {
        Volume {
            dir: Arc::clone(&self.dir),
            ..Volume::new(self.flags)
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Sets the variables of a member, and returns the command that adds it.
    pub fn join(&mut self, id: usize) -> String {
        let [client, peer] = [0, 1].map(|number| self.host.address(number));
        self.variables.extend([
            ("RAFTLINE_CLUSTER__JOIN", "true".into()),
            ("RAFTLINE_NODE__ID", id.to_string()),
            ("RAFTLINE_LISTEN__PEER", peer.to_string()),
        ]);
        format!("RAFT ADD {id} {peer} {client}")
    }

    pub fn spawn(&self, program: &Path) -> (KillOnDrop, NamedTempFile) {
        let (address, log) = (self.host.address(0), NamedTempFile::new().unwrap());
        let output = || log.as_file().try_clone().unwrap();
        let mut command = Command::new(program);
        command
            .arg0("redis-server")
            .arg("--dir")
            .arg(self.dir.path())
            .args(self.flags);
        command.args([
            "--bind",
            &address.ip().to_string(),
            "--port",
            &address.port().to_string(),
        ]);
        command
            .envs(self.variables.clone())
            .stdout(output())
            .stderr(output());
        (KillOnDrop(command.spawn().unwrap()), log)
    }

    /// Waits until the process serves. `Err` has its output if it exits instead.
    pub fn connect(&self, (mut process, log): (KillOnDrop, NamedTempFile)) -> Result<Server, String> {
        let address = self.host.address(0);
        let client = wait_for("the server", SOON, || {
            if let Some(status) = process.0.try_wait().unwrap() {
                assert!(!status.success());
                return Some(Err(fs::read_to_string(&log).unwrap()));
            }
            let mut client = Client::connect(address, SOON).ok()?;
            client.call("DBSIZE").ok()?.code().is_none().then_some(Ok(client))
        })?;
        Ok(Server {
            process,
            client,
            address,
            log,
        })
    }

    #[track_caller]
    pub fn start(&self, program: &Path) -> Server {
        self.connect(self.spawn(program)).unwrap()
    }

    /// Copies a file or directory over that of this volume, as unpacking an archive does.
    pub fn copy_from(&self, other: &Volume, name: &str) {
        if other.path(name).exists() {
            copy(&other.path(name), &self.path(name));
        }
    }

    /// Replaces Redis's files.
    pub fn restore(&self, backup: &Volume) {
        for name in REDIS_FILES {
            let _ = fs::remove_file(self.path(name)).or_else(|_| fs::remove_dir_all(self.path(name)));
            self.copy_from(backup, name);
        }
    }

    /// Runs `redis-server --restore` as the image does, without the server's flags. `Err` has its message.
    pub fn request_restore(&self, dump: &Path) -> Result<(), String> {
        let mut command = Command::new(raftline());
        command
            .arg0("redis-server")
            .args(["--restore", "-"])
            .current_dir(self.dir.path());
        command
            .envs(self.variables.clone())
            .stdin(fs::File::open(dump).unwrap());
        let output = command.output().unwrap();
        let message = String::from_utf8(output.stderr).unwrap();
        output.status.success().then_some(()).ok_or(message)
    }

    /// A new volume with only Redis's files.
    pub fn backup(&self) -> Volume {
        let backup = Volume::new(self.flags);
        backup.restore(self);
        backup
    }

    /// The bytes of the files that Redis would load.
    pub fn redis_content(&self) -> Option<Vec<u8>> {
        let Ok(manifest) = fs::read_to_string(self.path("appendonlydir/appendonly.aof.manifest")) else {
            return ["appendonly.aof", "dump.rdb"]
                .iter()
                .find_map(|name| fs::read(self.path(name)).ok());
        };
        let names = manifest.lines().map(|line| line.split(' ').nth(1).unwrap());
        let bytes = names.flat_map(|name| fs::read(self.path("appendonlydir").join(name)).unwrap());
        Some(bytes.collect())
    }
}

impl Server {
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Reply {
        let reply = self.client.call(line).unwrap();
        assert_eq!(reply.code(), None, "{line}: {reply:?}");
        reply
    }

    /// That of the key `k`, which is empty if it is absent.
    pub fn value(&self) -> String {
        show(&call(
            &mut connect(self.address),
            &[b"GETRANGE", b"k", b"0", b"-1"],
        ))
    }

    pub fn setting(&mut self, name: &str) -> String {
        self.run(&format!("CONFIG GET {name}")).into_texts().remove(1)
    }

    pub fn wait_for_info(&self, line: &str) {
        let connection = &mut connect(self.address);
        wait_until(line, SOON, || {
            let info = show(&call(connection, &[b"INFO", b"persistence"]));
            info.contains(&format!("{line}\\r")).then_some(()).ok_or(info)
        });
    }

    pub fn wait_for_status(&self, text: &str, is_present: bool) {
        let connection = &mut connect(self.address);
        wait_until(text, SOON, || {
            let status = show(&call(connection, &[b"STATUS"])).replace("\\'", "'");
            (status.contains(text) == is_present).then_some(()).ok_or(status)
        });
    }

    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap()
    }

    pub fn wait_for_log(&self, text: &str) {
        wait_until(text, SOON, || {
            self.log().contains(text).then_some(()).ok_or_else(|| self.log())
        });
    }

    pub fn terminate(&mut self) -> ExitStatus {
        kill_process(Pid::from_child(&self.process.0), Signal::TERM).unwrap();
        self.wait()
    }

    pub fn wait(&mut self) -> ExitStatus {
        wait_for("the exit", SOON, || self.process.0.try_wait().unwrap())
    }

    pub fn stop(&mut self) {
        assert!(self.terminate().success(), "{}", self.log());
    }
}

#[track_caller]
pub fn assert_exits(volume: &Volume, reason: &str) {
    let output = volume
        .connect(volume.spawn(&raftline()))
        .err()
        .expect("the node serves");
    assert!(output.contains(reason), "{output}");
}
