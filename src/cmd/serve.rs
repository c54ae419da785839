//! `raftline serve`: one node in the foreground.

use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail};
use clap::{ArgGroup, Args, value_parser};
use rustix::process::{Pid, getppid};

use super::redis_server::any_redis_file;
use super::{Failure, PORT};
use crate::base::address::is_unspecified;
use crate::base::platform;
use crate::config::{Config, ConfigError, LogFormat};
use crate::logging::{Logging, print_error};
use crate::node::NodeError;
use crate::server::{self, ServerError, Startup};
use crate::storage::{OpenError, has_node_data, is_contradicted, owner};
use crate::systemd::Systemd;

/// Arguments of `raftline serve`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without --config and --data-dir, RAFTLINE_SECTION__KEY environment variables are the whole configuration.

Signals:
  SIGTERM, SIGINT   transfer leadership, finish in-flight requests, sync and exit (a second SIGINT exits at once)
  SIGHUP            reload the log level, users and TLS files

Examples:
  raftline serve --data-dir data                          run a single node on 127.0.0.1:7238
  raftline serve --data-dir data2 --port 7248 --join 2    run another node, which waits for RAFT ADD
  RAFTLINE_LOG__LEVEL=debug raftline serve --config /etc/raftline/raftline.toml")]
#[command(group = ArgGroup::new("source"))]
pub(super) struct Arguments {
    /// The configuration file; RAFTLINE_SECTION__KEY environment variables override it
    #[arg(long, value_name = "FILE", group = "source")]
    config: Option<PathBuf>,
    /// Run on loopback without a configuration file, and keep the data in this directory
    #[arg(long, value_name = "DIR", group = "source")]
    data_dir: Option<String>,
    /// With --data-dir: the client port; the peer port is the next one
    #[arg(long, default_value_t = PORT, conflicts_with = "config", requires = "data_dir")]
    #[arg(value_parser = value_parser!(u16).range(1..65535))]
    port: u16,
    /// With --data-dir: wait to be added to a cluster under this node ID
    #[arg(long, value_name = "ID", conflicts_with = "config", requires = "data_dir")]
    join: Option<NonZeroU64>,
    /// Exit when the parent process with this PID exits (used by dev)
    #[arg(long, hide = true, value_name = "PID")]
    exit_with_parent: Option<i32>,
}

/// Runs a node. `raftline dev` sets `faults_from_stdin`, and writes simulated network faults to standard input.
pub(super) fn run(arguments: &Arguments, faults_from_stdin: bool) -> Result<(), Failure> {
    if let Some(parent) = arguments.exit_with_parent {
        exit_with_parent(parent)?;
    }
    let file = arguments.config.as_deref();
    let config = match (file, &arguments.data_dir) {
        (Some(file), _) => Config::load(file),
        (None, Some(directory)) => without_file(arguments, directory),
        (None, None) => Config::from_environment("--config FILE or --data-dir DIR"),
    };
    let mut config = config.map_err(Failure::usage)?;
    config.check_exposure().map_err(Failure::usage)?;
    config.launch.faults_from_stdin = faults_from_stdin;
    let logging = Logging::start(&config.log).map_err(Failure::usage)?;
    mention_redis_data(&config.node.data_dir);
    run_node(file, &config, None, logging)
}

/// Warns if a new node is about to start empty beside Redis's files.
fn mention_redis_data(data_dir: &Path) {
    if !has_node_data(data_dir)
        && let Some(file) = any_redis_file(data_dir)
    {
        tracing::warn!(
            "this node starts without the keys in {}; after a SAVE in Redis, load them with `raftline import {}`",
            file.display(),
            data_dir.join("dump.rdb").display()
        );
    }
}

/// Runs a node until it stops, and reports why it failed.
pub(super) fn run_node(
    file: Option<&Path>,
    config: &Config,
    startup: Option<Startup>,
    logging: Logging,
) -> Result<(), Failure> {
    // `redis-server` has consumed its standard input and hidden its arguments.
    let can_restart = startup.is_none();
    let (code, text) = match server::run(file, config, startup, &logging) {
        Ok(()) => return Ok(()),
        Err(ServerError::Interrupted) => return Err(Failure::Interrupted),
        Err(ServerError::Node(NodeError::Rebuild))
            if can_restart && is_contradicted(&config.node.data_dir) =>
        {
            tracing::warn!("restarting, to keep the contradicted log and resync from the other nodes");
            drop(logging);
            return Err(restart().into());
        }
        Err(error) => describe(error, config),
    };
    if config.log.format != LogFormat::Text && tracing::enabled!(tracing::Level::ERROR) {
        tracing::error!("{text}");
    } else {
        // Flushes the log, so that the error comes last.
        drop(logging);
        print_error(&format!("raftline: {text}"));
    }
    Err(Failure::Exit(code))
}

/// Replaces this process, so that a node reports lost writes even if no supervisor restarts it. Returns only an error.
fn restart() -> anyhow::Error {
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).arg0(name).args(arguments).exec(),
        Err(error) => error,
    };
    anyhow::Error::new(error).context("cannot restart this node; start it again")
}

/// The configuration for `--data-dir`. Environment variables override it as they would a file.
fn without_file(arguments: &Arguments, directory: &str) -> Result<Config, ConfigError> {
    let id = arguments.join.map(NonZeroU64::get);
    let id = id.or_else(|| Some(owner(Path::new(directory))?.0)).unwrap_or(1);
    let base = format!(
        "node.data_dir = {}\nlisten.client = '127.0.0.1:{}'\nlisten.peer = '127.0.0.1:{}'",
        toml::Value::from(directory),
        arguments.port,
        arguments.port + 1
    );
    if arguments.join.is_none() && is_shared_configuration() {
        return Config::with_environment("--data-dir", &base);
    }
    let base = format!("node.id = {id}\n{base}");
    let parse = |cluster: &str| Config::with_environment("--data-dir", &format!("{base}\ncluster.{cluster}"));
    let joining = parse("join = true")?;
    // A member list from the environment means the same as in a file, on every start.
    if arguments.join.is_none() && !joining.cluster.members.is_empty() {
        return parse("join = false");
    }
    // A node that was started with --join must not found a cluster if it restarts before it is added.
    if arguments.join.is_some() || id != 1 {
        return Ok(joining);
    }
    let advertised = |address: &str| match address.rsplit_once(':') {
        Some((_, port)) if is_unspecified(address) => format!("127.0.0.1:{port}"),
        _ => address.into(),
    };
    let (id, listen) = (joining.node.id, &joining.listen);
    let (peer, client) = (advertised(&listen.peer), advertised(&listen.client));
    parse(&format!(
        "members = [{{ id = {id}, peer = '{peer}', client = '{client}' }}]"
    ))
}

/// Whether the variables are of the kind that all nodes share, so that the node ID must not default to 1.
fn is_shared_configuration() -> bool {
    let variable = |name: &str| std::env::var(name).unwrap_or_default();
    let members = variable("RAFTLINE_CLUSTER__MEMBERS");
    let lists_hosts = members.contains(char::is_alphanumeric) && !members.contains('{');
    lists_hosts
        || variable("RAFTLINE_CLUSTER__AUTO_JOIN") == "true"
        || !variable("RAFTLINE_NODE__NAME").is_empty()
}

/// The exit code and the message for a fatal error. The systemd unit does not restart a node that exits with 2.
fn describe(error: ServerError, config: &Config) -> (u8, String) {
    let data_dir = &config.node.data_dir;
    let permanent = if Systemd::from_environment().is_present() {
        2
    } else {
        1
    };
    let directory = data_dir.display();
    let (code, hint) = match &error {
        ServerError::Tls(_) | ServerError::Node(NodeError::Open(OpenError::WrongNode { .. })) => (2, None),
        ServerError::Node(NodeError::Open(OpenError::Disk(disk))) => match disk.error.kind() {
            ErrorKind::ReadOnlyFilesystem => (
                permanent,
                Some(format!(
                    "under systemd, add ReadWritePaths={directory} with `systemctl edit raftline`; in a container, \
                     mount a volume there"
                )),
            ),
            ErrorKind::PermissionDenied => (
                permanent,
                Some(format!(
                    "the node's user must own {directory}, and the systemd unit hides /home and /root"
                )),
            ),
            ErrorKind::NotADirectory | ErrorKind::AlreadyExists => (permanent, None),
            _ => (1, None),
        },
        ServerError::Node(
            NodeError::Open(OpenError::Format { .. } | OpenError::Senseless(_) | OpenError::Damage(_))
            | NodeError::Unreadable(_),
        ) => (permanent, None),
        ServerError::Listen { error, .. } if error.error.kind() == ErrorKind::PermissionDenied => {
            (permanent, None)
        }
        _ => (1, None),
    };
    let needs_last_save = match &error {
        // The last save loses more than a log without its end does.
        ServerError::Node(NodeError::Open(OpenError::Damage(damage))) => !damage.is_lost_tail(),
        _ => false,
    };
    let hint = hint.map_or(String::new(), |hint| format!("; {hint}"));
    let text = format!("{:#}{hint}", anyhow::Error::new(error));
    if needs_last_save && config.launch.persistence.is_some() {
        let remedy = server::redis_files::archive_remedy(data_dir);
        return (code, format!("cannot open {directory}. {remedy}. {text}"));
    }
    (code, text)
}

/// Has this process killed when its parent exits, so that no node is left behind even after `kill -9`.
fn exit_with_parent(parent: i32) -> anyhow::Result<()> {
    platform::exit_with_parent().context("cannot watch the parent process")?;
    // The parent may have ended before the line above.
    if getppid().map(Pid::as_raw_pid) != Some(parent) {
        bail!("parent process {parent} has exited");
    }
    Ok(())
}
