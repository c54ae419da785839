//! The directory of a `dev` cluster, which holds each node's configuration, data and log.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use anyhow::{Context, anyhow};

use super::super::Failure;
use super::Choices;
use super::nodes::Plan;
use crate::base::slot::SLOTS;
use crate::base::units;
use crate::config::Config;
use crate::storage::is_in_use;

/// `cluster.name`, which Sentinel clients ask for.
pub(super) const CLUSTER_NAME: &str = "dev";

/// `DIR/node-k/{raftline.toml,data,log}`. A temporary directory is removed on drop.
pub(super) struct Directory {
    path: PathBuf,
    is_temporary: bool,
}

impl Directory {
    /// Creates the directory or reuses an existing one, and writes the configuration files.
    pub(super) fn open(
        dir: Option<PathBuf>,
        plans: &[Plan],
        choices: &Choices,
    ) -> Result<Directory, Failure> {
        let directory = match dir {
            Some(path) => fs::create_dir_all(&path)
                .and_then(|()| fs::canonicalize(&path))
                .map(|path| Directory {
                    path,
                    is_temporary: false,
                })
                .with_context(|| format!("--dir {}", path.display())),
            None => temporary().context("cannot create a temporary directory"),
        }?;
        directory.check_same_cluster(plans, choices)?;
        for plan in plans {
            directory.write(plan, plans, choices)?;
        }
        Ok(directory)
    }

    /// The directory of one node.
    pub(super) fn node(&self, id: u16) -> PathBuf {
        self.path.join(format!("node-{id}"))
    }

    /// The configuration of one node.
    pub(super) fn config(&self, id: u16) -> PathBuf {
        self.node(id).join("raftline.toml")
    }

    /// The log of one node.
    pub(super) fn log(&self, id: u16) -> PathBuf {
        self.node(id).join("log")
    }

    /// A reused directory holds a membership, including addresses, which `dev` cannot change.
    fn check_same_cluster(&self, plans: &[Plan], choices: &Choices) -> Result<(), Failure> {
        let file = self.config(1);
        let Ok(text) = fs::read_to_string(&file) else {
            return Ok(());
        };
        let parse = |text: &str| {
            let config = Config::parse("raftline.toml", text, []).map_err(Failure::usage);
            config.map(|config| (config.cluster.members, config.shard.slots))
        };
        let found = parse(&text)?;
        let wanted = plans.first().map(|plan| parse(&self.text(plan, plans, choices)));
        if wanted.transpose()?.as_ref() == Some(&found) {
            return Ok(());
        }
        let (before, slots) = found;
        let shards = slots.map_or(String::new(), |slots| {
            format!("--shards {} ", SLOTS / (slots.last + 1))
        });
        let port = before.first().and_then(|member| member.client.rsplit_once(':'));
        Err(Failure::Usage(anyhow!(
            "--dir: {} holds another cluster: use {shards}--nodes {} --base-port {}, or another directory",
            self.path.display(),
            before.len(),
            port.map_or("7238", |(_, port)| port),
        )))
    }

    /// The data directory of a node that still runs, although all nodes that `dev` started have exited.
    fn data_in_use(&self) -> Option<PathBuf> {
        let nodes = fs::read_dir(&self.path).ok()?;
        let data = nodes.filter_map(|node| Some(node.ok()?.path().join("data")));
        data.into_iter().find(|data| is_in_use(data))
    }

    fn write(&self, plan: &Plan, plans: &[Plan], choices: &Choices) -> anyhow::Result<()> {
        let directory = self.node(plan.id);
        fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
        let file = self.config(plan.id);
        fs::write(&file, self.text(plan, plans, choices)).with_context(|| file.display().to_string())
    }

    /// One node's configuration.
    fn text(&self, plan: &Plan, plans: &[Plan], choices: &Choices) -> String {
        let data_dir = toml::Value::String(self.node(plan.id).join("data").to_string_lossy().into_owned());
        let members: String = plans
            .iter()
            .filter(|other| other.slots == plan.slots)
            .map(|plan| {
                let Plan { id, peer, client, .. } = plan;
                format!("  {{ id = {id}, peer = \"127.0.0.1:{peer}\", client = \"127.0.0.1:{client}\" }},\n")
            })
            .collect();
        let seeds: Vec<_> = plans
            .iter()
            .map(|plan| format!("127.0.0.1:{}", plan.peer))
            .collect();
        let shard = plan.slots.map_or(String::new(), |slots| {
            format!("[shard]\nslots = \"{slots}\"\nseeds = {seeds:?}\n\n")
        });
        let (bind, slow, read_mode) = (plan.bind, choices.slow, &choices.read_mode);
        let delivery =
            (choices.delivery.as_ref()).map_or(String::new(), |mode| format!("delivery = {mode:?}\n"));
        let redis = (choices.redis_mode.as_ref())
            .map_or(String::new(), |mode| format!("[redis]\nmode = {mode:?}\n\n"));
        let time = |ms: u64, factor: f64| units::duration(Duration::from_millis(ms).mul_f64(factor));
        format!(
            "# Written by `raftline dev` whenever it starts.\n\
             [node]\nid = {}\ndata_dir = {data_dir}\n\n\
             [listen]\nclient = \"{bind}:{}\"\npeer = \"127.0.0.1:{}\"\nadmin = \"{bind}:{}\"\n\
             allow_unauthenticated_clients = true\n\n\
             [cluster]\nname = \"{CLUSTER_NAME}\"\nmembers = [\n{members}]\n{delivery}\n{shard}{redis}\
             [raft]\nheartbeat_interval = \"{}\"\nelection_timeout = \"{}\"\ndisk_stall_timeout = \"{}\"\n\
             read_mode = \"{read_mode}\"\n\n\
             [limits]\nrequest_timeout = \"{}\"\n",
            plan.id,
            plan.client,
            plan.peer,
            plan.admin,
            time(50, slow),
            time(500, slow),
            time(2000, slow.max(1.0)),
            // Not a Raft timer, but a request must outlast an election.
            if slow > 1.0 {
                time(4000, slow)
            } else {
                "auto".into()
            },
        )
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        if !self.is_temporary {
            return;
        }
        let path = self.path.display();
        if let Some(data) = self.data_in_use() {
            super::say(format_args!(
                "{path} is kept: a node that was started separately still uses {}; stop it, then remove the \
                 directory",
                data.display()
            ));
        } else if let Err(error) = fs::remove_dir_all(&self.path) {
            super::say(format_args!("cannot remove {path}: {error}"));
        }
    }
}

impl fmt::Display for Directory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fate = match self.is_temporary {
            true => "temporary: removed on exit",
            false => "kept for the next run",
        };
        write!(
            f,
            "configurations, data and logs in {} ({fate})",
            self.path.display()
        )
    }
}

/// Creates a new directory that only this user can read.
fn temporary() -> io::Result<Directory> {
    let path = tempfile::Builder::new()
        .prefix("raftline-dev-")
        .permissions(Permissions::from_mode(0o700))
        .tempdir()?
        .keep();
    Ok(Directory {
        path,
        is_temporary: true,
    })
}
