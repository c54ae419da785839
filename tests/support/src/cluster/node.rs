//! One `raftline serve` process and its files.

use std::fs::{File, OpenOptions};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::Host;
use super::memory::{Cgroup, MemoryCap};
use crate::environment::product_variables;
use crate::process::process_stat;
use crate::tools::raftline;

/// A limit on open files. A node can raise a soft one.
#[derive(Clone, Copy)]
pub(super) enum FileLimit {
    Soft(u64),
    Hard(u64),
}

pub(super) struct Node {
    pub id: u64,
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub admin: SocketAddr,
    pub program: PathBuf,
    pub config: PathBuf,
    pub log: PathBuf,
    pub process: Option<Child>,
    pub stopped: bool,
    pub cap: Option<MemoryCap>,
}

impl Node {
    pub fn new(id: u64, host: &Host, folder: &Path, cap_bytes: Option<u64>) -> Node {
        Node {
            id,
            client: host.address(id * 4 + 1),
            peer: host.address(id * 4 + 2),
            admin: host.address(id * 4 + 3),
            program: raftline(),
            config: folder.join(format!("node{id}.toml")),
            log: folder.join(format!("node{id}.log")),
            process: None,
            stopped: false,
            cap: cap_bytes.map(MemoryCap::new),
        }
    }

    pub fn cgroup(&self) -> Option<&Cgroup> {
        self.cap.as_ref()?.group.as_ref()
    }

    /// A child that has ended is a zombie until it is waited for.
    pub fn assert_runs(&self) {
        let was_killed = self.cgroup().is_some_and(Cgroup::has_oom_kill);
        assert!(
            !was_killed,
            "the kernel killed node {} at its memory cap",
            self.id
        );
        if let Some(process) = &self.process {
            let stat = process_stat(process.id());
            let state = stat.as_ref().and_then(|fields| fields.first());
            assert_ne!(
                state.map(String::as_str),
                Some("Z"),
                "node {} ended by itself",
                self.id
            );
        }
    }

    pub fn spawn(&mut self, files: Option<FileLimit>) {
        assert!(self.process.is_none(), "node {} runs already", self.id);
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log)
            .unwrap();
        let mut command = match files {
            None => Command::new(&self.program),
            Some(files) => limited(&self.program, files),
        };
        if let Some(group) = self.cgroup() {
            command = group.wrap(&command);
        }
        command.arg("serve").arg("--config").arg(&self.config);
        // A benchmark keeps the developer's environment, which must not override the configuration file.
        for key in product_variables() {
            command.env_remove(key);
        }
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        self.process = Some(command.spawn().expect("the binary starts"));
    }
}

/// Wraps a program in a shell that sets its limit on open files.
fn limited(program: &Path, limit: FileLimit) -> Command {
    let options = match limit {
        FileLimit::Soft(files) => format!("-S -n {files}"),
        FileLimit::Hard(files) => format!("-n {files}"),
    };
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &format!("ulimit {options}; exec \"$0\" \"$@\"")])
        .arg(program);
    shell
}
