//! Runs the Python, JavaScript, PHP and Ruby files of `tests/compat/` and of the benchmarks.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::cluster::Cluster;
use crate::process::KillOnDrop;
use crate::tools::skip;
use crate::wait::{SOON, wait_for};

/// The directory that `install.sh` has filled.
pub struct Installation(PathBuf);

/// A running client program.
pub struct Script {
    name: &'static str,
    process: KillOnDrop,
}

impl Installation {
    /// Returns `None`, and reports a skipped test, without `RAFTLINE_COMPAT`.
    pub fn find() -> Option<Installation> {
        let directory = env::var_os("RAFTLINE_COMPAT");
        if directory.is_none() {
            skip("RAFTLINE_COMPAT does not name a directory that tests/compat/install.sh has filled");
        }
        Some(Installation(directory?.into()))
    }

    /// The path of an installed file.
    pub fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// The command that runs a script with the installed libraries. A relative name is in `tests/compat/`.
    pub fn command(&self, name: &str) -> Command {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../compat").join(name);
        let mut command = Command::new(match name.rsplit('.').next() {
            Some("py") => self.path("venv/bin/python"),
            Some("php") => "php".into(),
            Some("rb") => "ruby".into(),
            _ => "node".into(),
        });
        let path = format!("{}/traefik/bin:{}", self.0.display(), env::var("PATH").unwrap());
        command
            .arg(script)
            .env("PATH", path)
            .env("NODE_PATH", self.path("node_modules"))
            .env("PYTHONDONTWRITEBYTECODE", "1");
        command
    }

    /// Like [`command`](Self::command), with these nodes' addresses in `NODES` and the cluster's name in `SERVICE`.
    pub fn command_for(&self, name: &str, cluster: &Cluster, ids: &[u64]) -> Command {
        let nodes: Vec<String> = ids
            .iter()
            .map(|id| cluster.client_address(*id).to_string())
            .collect();
        let mut command = self.command(name);
        command
            .env("NODES", nodes.join(","))
            .env("SERVICE", service_name(cluster));
        command
    }

    /// Starts a script with the addresses of these nodes.
    pub fn start(&self, name: &'static str, cluster: &Cluster, ids: &[u64]) -> Script {
        let child = self.command_for(name, cluster, ids).stdin(Stdio::piped()).spawn();
        Script {
            name,
            process: KillOnDrop(child.unwrap()),
        }
    }
}

impl Script {
    /// Panics if the program has exited.
    pub fn assert_runs(&mut self) {
        assert_eq!(self.process.0.try_wait().unwrap(), None, "{}", self.name);
    }

    /// Closes its input and waits for it to succeed.
    pub fn finish(mut self) {
        drop(self.process.0.stdin.take());
        let status = wait_for(self.name, 3 * SOON, || self.process.0.try_wait().unwrap());
        assert!(status.success(), "{}: {status}", self.name);
    }
}

fn service_name(cluster: &Cluster) -> String {
    let page = cluster.page(1);
    page.split(' ')
        .skip_while(|word| *word != "cluster")
        .nth(1)
        .unwrap()
        .into()
}
