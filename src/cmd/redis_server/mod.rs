//! The binary under the name `redis-server` or `valkey-server`: one durable node with Redis's command line.
//!
//! `flags` and `addresses` become ordinary settings, which `RAFTLINE_SECTION__KEY` variables extend. `prepare` takes
//! over the data that `volume` finds.

mod addresses;
mod flags;
mod prepare;
mod settings;
mod volume;

use std::env;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::{Context, Result, anyhow, bail};
use base64::prelude::{BASE64_STANDARD, Engine};

use self::flags::{Flags, SUPPORTED};
use self::settings::{client_addresses, ineffective, settings};
pub(super) use self::volume::RedisFiles;
use super::{Failure, serve, tell, warn};
use crate::logging::Logging;
use crate::storage::has_node_data;

/// See [`restart`].
const ARGUMENTS_VARIABLE: &str = "RAFTLINE_SERVER_ARGUMENTS";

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
    if let Some(file) = RedisFiles::find(&flags.persistence.dir)?.any() {
        bail!(
            "only a single node loads {}; start it without the RAFTLINE_CLUSTER__ variables, and then add the others",
            file.display()
        );
    }
    Ok(())
}
