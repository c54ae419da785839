//! The binary under the name `redis-server` or `valkey-server`: one node with Redis's configuration.
//!
//! `sources` reads files and arguments into `flags`. These become ordinary `settings`, which `RAFTLINE_SECTION__KEY`
//! variables extend.
//!
//! `prepare` takes over the data that `volume` finds: `load` passes each file to `replay`, which builds the state,
//! and `adopt` adds the settings of a save. `restore` makes it load a given dump instead.

mod addresses;
mod adopt;
mod aof;
mod applied;
mod flags;
#[cfg(any(test, feature = "fuzzing"))]
pub(super) mod fuzzing;
mod load;
mod peers;
mod prepare;
mod process;
pub(super) mod replay;
mod restore;
mod settings;
mod sources;
mod space;
mod syntax;
mod users;
mod volatile;
mod volume;

use std::ffi::OsString;

use self::settings::{client_addresses, ineffective, settings};
pub(super) use self::volume::any_redis_file;
use super::{Failure, serve, tell, warn};
use crate::client::gained_rights;
use crate::logging::Logging;
use crate::script::REDIS_VERSION;

pub(super) fn run(name: &str, given: &[OsString]) -> Result<(), Failure> {
    match given.first().and_then(|first| first.to_str()) {
        Some("-v" | "--version") => {
            let build = concat!("raftline-", env!("CARGO_PKG_VERSION"));
            return tell(format_args!(
                "Redis server v={REDIS_VERSION} sha=00000000:0 malloc=mimalloc bits={} build={build}",
                usize::BITS
            ));
        }
        Some("-h" | "--help") if given.len() == 1 => {
            return tell(format_args!(
                "Runs one raftline node with Redis's configuration.\nUsage: {name} [FILE] [--DIRECTIVE VALUE...]... \
                 [-]\n\n\
                 With --restore DUMP, it checks that dump (- for standard input), copies it into the volume of a\n\
                 stopped node, and exits. The next start loads it, and keeps what it replaces."
            ));
        }
        _ => {}
    }
    let read = process::arguments(given).and_then(|arguments| sources::read(&arguments));
    let (mut flags, arguments) = read.map_err(Failure::Usage)?;
    flags.persistence.is_valkey = name == "valkey-server";
    let mut notes = flags.notes.clone();
    let addresses = client_addresses(&flags, &mut notes).map_err(Failure::Usage)?;
    let mut config = settings(&flags, addresses).map_err(Failure::Usage)?;
    if let Some(dump) = &flags.restore {
        return tell(restore::request(dump, &flags, &config)?);
    }
    if !given.is_empty() && process::needs_restart(&flags) {
        return Ok(process::restart(name, &arguments, &flags)?);
    }
    notes.extend(flags.users.declared()?.values().filter_map(gained_rights));
    peers::protect(&flags, &mut config);
    config.check_exposure().map_err(Failure::usage)?;
    volatile::found_again(&mut config);
    if flags.persistence.is_off() {
        notes.push(volatile::configure(&mut config));
    }
    notes.extend(space::fit(&mut config, &flags));
    let _pid_file = process::settle(name, &flags);
    let logging = Logging::start(&config.log).map_err(Failure::usage)?;
    if !prepare::is_single(&config) && !applied::is_applied(&flags, &config.node.data_dir) {
        notes.push(
            "no effect in a cluster: maxmemory, maxmemory-policy, databases, cache-databases, \
             notify-keyspace-events and stream-node-max-entries; use CONFIG SET"
                .into(),
        );
    }
    notes.extend(ineffective(&flags, &config));
    notes.iter().for_each(warn);
    let startup = prepare::startup(flags, config.clone());
    serve::run_node(None, &config, Some(startup), logging)
}
