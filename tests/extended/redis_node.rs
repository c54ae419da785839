//! What the name `redis-server` changes in a node: its syncs, the sizes of its files, and its peer port.

mod blank;
pub mod peers;
mod space;
pub mod volatile;

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use support::client::Client;
use support::cluster::{Cgroup, Host};
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for};
use tempfile::TempDir;

/// `--save` without a value means `--save ""`.
const NO_PERSISTENCE: &str = "--save --appendonly no";

/// A volume, and the server that runs on it.
pub struct Server {
    process: Option<KillOnDrop>,
    program: PathBuf,
    flags: String,
    variables: Vec<(&'static str, String)>,
    cgroup: Option<Cgroup>,
    host: Host,
    directory: TempDir,
}

impl Server {
    fn new(flags: &str) -> Server {
        let server = Server {
            process: None,
            program: raftline(),
            flags: flags.into(),
            variables: Vec::new(),
            cgroup: None,
            host: Host::reserve(),
            directory: TempDir::new().unwrap(),
        };
        fs::create_dir(server.path("")).unwrap();
        server
    }

    /// A path in the volume.
    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join("data").join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    fn wait_for_log(&self, text: &str) {
        wait_for(text, SOON, || self.log().contains(text).then_some(()));
    }

    fn kill(&mut self) {
        self.process = None;
    }

    /// Kills the previous process, if there is one.
    fn spawn(&mut self) -> &mut KillOnDrop {
        self.kill();
        let (address, mut command) = (self.host.address(0), Command::new(&self.program));
        let flags = format!("--bind {} --port {} {}", address.ip(), address.port(), self.flags);
        command.arg0("redis-server").args(flags.split_whitespace());
        if let Some(cgroup) = &self.cgroup {
            // A shell passes no other name than the program's.
            let link = self.directory.path().join("redis-server");
            let _ = std::os::unix::fs::symlink(&self.program, &link);
            command = cgroup.wrap(Command::new(link).args(flags.split_whitespace()));
        }
        command.current_dir(self.path("")).envs(self.variables.clone());
        command
            .stdout(Stdio::null())
            .stderr(File::create(self.directory.path().join("log")).unwrap());
        self.process.insert(KillOnDrop(command.spawn().unwrap()))
    }

    /// Waits until the server serves reads.
    fn client(&self) -> Client {
        wait_for("the server", SOON, || {
            let mut client = Client::connect(self.host.address(0), SOON).ok()?;
            client.call("AUTH secret").ok()?;
            client.call("GET k").ok()?.code().is_none().then_some(client)
        })
    }

    fn start(&mut self) -> Client {
        self.spawn();
        self.client()
    }

    /// Sets the variables with which the manual grows a cluster.
    fn allow_peers(&mut self, id: usize) {
        self.variables.extend([
            ("RAFTLINE_CLUSTER__JOIN", "true".into()),
            ("RAFTLINE_LISTEN__PEER", self.host.address(1).to_string()),
            ("RAFTLINE_NODE__ID", id.to_string()),
        ]);
    }

    fn addition(&self, id: usize) -> String {
        format!("RAFT ADD {id} {} {}", self.host.address(1), self.host.address(0))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

fn syncs(client: &mut Client) -> bool {
    client.call("CONFIG GET storage.fsync").unwrap().into_texts()[1] == "true"
}
