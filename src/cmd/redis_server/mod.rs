//! The binary under the name `redis-server` or `valkey-server`: one durable node with Redis's configuration.
//!
//! `flags` and `addresses` become ordinary settings, which `RAFTLINE_SECTION__KEY` variables extend. `prepare` takes
//! over the data that `volume` finds.

mod addresses;
mod flags;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod prepare;
mod process;
mod settings;
mod sources;
mod syntax;
mod users;
mod volume;

use std::ffi::OsString;

use anyhow::{Result, bail};

use self::flags::Flags;
use self::settings::{client_addresses, ineffective, settings};
pub(super) use self::volume::RedisFiles;
use super::{Failure, serve, tell, warn};
use crate::logging::Logging;
use crate::storage::has_node_data;

pub(super) fn run(name: &str, given: &[OsString]) -> Result<(), Failure> {
    match given.first().and_then(|first| first.to_str()) {
        Some("-v" | "--version") => return tell(concat!("raftline ", env!("CARGO_PKG_VERSION"))),
        Some("-h" | "--help") if given.len() == 1 => {
            return tell(format_args!(
                "Runs one raftline node with Redis's configuration.\nUsage: {name} [FILE] [--DIRECTIVE VALUE...]... [-]"
            ));
        }
        _ => {}
    }
    let read = process::arguments(given).and_then(|arguments| sources::read(&arguments));
    let (mut flags, arguments) = read.map_err(Failure::Usage)?;
    flags.persistence.is_valkey = name == "valkey-server";
    let mut notes = flags.notes.clone();
    let addresses = client_addresses(&flags, &mut notes).map_err(Failure::Usage)?;
    let settings = settings(&flags, addresses).map_err(Failure::Usage)?;
    if !given.is_empty() && process::needs_restart(&flags) {
        return Ok(process::restart(name, &arguments, &flags)?);
    }
    let _pid_file = process::settle(&flags);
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
        drop(_pid_file);
        return Ok(process::restart(name, &arguments, &flags)?);
    }
    notes.extend(ineffective(&flags, &settings));
    notes.iter().for_each(warn);
    serve::run_node(None, &settings, logging)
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
