//! The binary under the name `redis-server` or `valkey-server`: one durable node with Redis's command line.
//!
//! `flags` and `addresses` become ordinary settings, which `RAFTLINE_SECTION__KEY` variables extend. `prepare` takes
//! over the data that `volume` finds.

mod addresses;
mod flags;
mod prepare;
mod volume;

use std::env;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};

use self::flags::{Flags, SUPPORTED};
pub(super) use self::volume::RedisFiles;
use super::{Failure, PORT, serve, tell, warn};
use crate::client::sha256_hex;
use crate::config::Settings;
use crate::logging::Logging;
use crate::storage::{has_node_data, owner};

/// `no` turns protected mode off by default. The image sets it, because Redis's and Valkey's images are built so.
const PROTECTED_MODE_VARIABLE: &str = "RAFTLINE_PROTECTED_MODE";

/// See [`restart`].
const ARGUMENTS_VARIABLE: &str = "RAFTLINE_SERVER_ARGUMENTS";

/// Stands for no peer port.
const NO_PEERS: &str = "127.0.0.1:0";

pub(super) fn run(name: &str, arguments: &[OsString]) -> Result<(), Failure> {
    match arguments.first().and_then(|first| first.to_str()) {
        Some("-v" | "--version") => return tell(concat!("raftline ", env!("CARGO_PKG_VERSION"))),
        Some("-h" | "--help") if arguments.len() == 1 => {
            return tell(format_args!(
                "Runs one raftline node. Takes the flags {SUPPORTED}."
            ));
        }
        _ => {}
    }
    let flags = match env::var(ARGUMENTS_VARIABLE) {
        Ok(encoded) if arguments.is_empty() => decode(&encoded).and_then(|hidden| Flags::parse(&hidden)),
        _ => Flags::parse(arguments),
    };
    let flags = flags.map_err(Failure::Usage)?;
    if flags.password.is_some() && !arguments.is_empty() {
        return restart(name, arguments);
    }
    let mut notes = Vec::new();
    let addresses = client_addresses(&flags, &mut notes).map_err(Failure::Usage)?;
    let settings = settings(&flags, addresses).map_err(Failure::Usage)?;
    let logging = Logging::start(&settings.config.log).map_err(Failure::usage)?;
    let cluster = &settings.config.cluster;
    if cluster.join || settings.extensions.auto_join || cluster.members.len() > 1 {
        if !cluster.join && !has_node_data(&settings.config.node.data_dir) {
            reject_redis_data(&flags)?;
        }
        // The cluster has the data and the eviction settings.
        if !prepare::is_applied(&flags, &settings.config.node.data_dir) {
            notes.push(
                "--maxmemory and --maxmemory-policy have no effect in a cluster; use CONFIG SET".into(),
            );
        }
    } else if prepare::run(&flags, &settings)? {
        // A new process image starts without the private node's memory.
        drop(logging);
        return restart(name, arguments);
    }
    notes.extend(ineffective(&flags, &settings));
    notes.iter().for_each(warn);
    serve::run_node(None, &settings, logging)
}

/// Replaces this process with one that has the arguments in its environment, because every local user can read a
/// command line.
fn restart(name: &str, arguments: &[OsString]) -> Result<(), Failure> {
    let mut command = Command::new(env::current_exe()?);
    if !arguments.is_empty() {
        let encoded = arguments
            .iter()
            .map(|one| BASE64_STANDARD.encode(one.as_encoded_bytes()));
        command.env(ARGUMENTS_VARIABLE, Vec::from_iter(encoded).join(","));
    }
    Err(anyhow!(command.arg0(name).exec())
        .context("cannot restart")
        .into())
}

fn decode(encoded: &str) -> Result<Vec<OsString>> {
    let decode = |one| BASE64_STANDARD.decode(one).map(OsString::from_vec);
    let arguments: Result<_, _> = encoded.split(',').map(decode).collect();
    arguments.context(ARGUMENTS_VARIABLE)
}

/// Several nodes would found an empty cluster.
fn reject_redis_data(flags: &Flags) -> Result<()> {
    if let Some(file) = RedisFiles::find(Path::new(&flags.dir))?.any() {
        bail!(
            "only a single node loads {}; start it without the RAFTLINE_CLUSTER__ variables, and then add the others",
            file.display()
        );
    }
    Ok(())
}

fn client_addresses(flags: &Flags, notes: &mut Vec<String>) -> Result<Vec<SocketAddr>> {
    const PROTECTED: &str = "protected mode admits only local clients, because there is no password";
    const REMEDY: &str = "set --requirepass, or --protected-mode no";
    let addresses = addresses::resolve(&flags.bind, flags.port)?;
    if flags.password.is_some() || addresses.iter().all(|address| address.ip().is_loopback()) {
        return Ok(addresses);
    }
    let is_off_by_default = env::var_os(PROTECTED_MODE_VARIABLE).is_some_and(|value| value == "no");
    if !flags.protected_mode.unwrap_or(!is_off_by_default) {
        return Ok(addresses);
    }
    let local = addresses::loopback_only(&addresses);
    ensure!(
        !local.is_empty(),
        "--bind has no loopback address, and {PROTECTED}; {REMEDY}"
    );
    notes.push(format!("{PROTECTED}; to admit others, {REMEDY}"));
    Ok(local)
}

fn settings(flags: &Flags, addresses: Vec<SocketAddr>) -> Result<Settings> {
    let is_unset = |variable: &str| !env::vars_os().any(|(name, _)| name.eq_ignore_ascii_case(variable));
    ensure!(
        is_unset("RAFTLINE_LISTEN__CLIENT"),
        "RAFTLINE_LISTEN__CLIENT would override --bind, --port and protected mode; unset it"
    );
    // A subdirectory can be renamed into place, which a volume cannot.
    let data_dir = match owner(Path::new(&flags.dir)) {
        Some(_) => flags.dir.clone(),
        None => format!("{}/raftline", flags.dir),
    };
    let client = addresses.first().context("--bind: expected an address")?;
    // The member's addresses are stored, so they must not depend on a container's name or IP address.
    let mut text = format!(
        "node = {{ id = 1, data_dir = {} }}
         listen = {{ client = '{client}', peer = '{NO_PEERS}', allow_unauthenticated_clients = true }}
         cluster.members = [{{ id = 1, peer = '127.0.0.1:{}', client = '127.0.0.1:{}' }}]
         redis.mode = 'standalone'
         log.level = '{}'\n",
        toml::Value::from(data_dir),
        if flags.port == PORT + 1 { PORT } else { PORT + 1 },
        flags.port,
        flags.log_level,
    );
    if let Some(password) = &flags.password {
        ensure!(
            is_unset("RAFTLINE_AUTH__USERS"),
            "RAFTLINE_AUTH__USERS would override --requirepass; add users with RAFTLINE_AUTH__USERS_FILE"
        );
        let hash = sha256_hex(password);
        text += &format!(
            "auth.users = [{{ name = 'default', password_hash = '{hash}', keys = ['*'], commands = ['+all'] }}]"
        );
    }
    let mut settings = Settings::with_environment("flags", &text)?;
    settings.extensions.client_addresses = addresses;
    settings.extensions.rejects_peers = settings.config.listen.peer == NO_PEERS;
    Ok(settings)
}

/// One line for each kind of setting that does not do what it says.
fn ineffective(flags: &Flags, settings: &Settings) -> Vec<String> {
    let mut notes = Vec::new();
    if !flags.persistence.is_empty() {
        notes.push(format!(
            "no effect: {}. Every write goes to raftline's own log, and survives a restart",
            flags.persistence.join(", ")
        ));
    }
    if flags.policy != flags.effective_policy() {
        notes.push(
            "no effect: --maxmemory-policy. As in Redis, nothing is evicted without --maxmemory".into(),
        );
    }
    let addresses = &settings.extensions.client_addresses;
    if settings.config.users.is_none() && !addresses.iter().all(|address| address.ip().is_loopback()) {
        notes.push(
            "any client that can connect has full access. Set a password with --requirepass; variables such as \
             REDIS_PASSWORD and REDIS_ARGS set none"
                .into(),
        );
    }
    notes
}
