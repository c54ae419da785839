//! Turns Redis's directives into a node's settings.

use std::env;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use super::addresses;
use super::flags::Flags;
use crate::client::sha256_hex;
use crate::cmd::PORT;
use crate::config::Settings;
use crate::storage::owner;

/// `no` turns protected mode off by default. The image sets it, because Redis's and Valkey's images are built so.
const PROTECTED_MODE_VARIABLE: &str = "RAFTLINE_PROTECTED_MODE";

/// Stands for no peer port.
const NO_PEERS: &str = "127.0.0.1:0";

pub(super) fn client_addresses(flags: &Flags, notes: &mut Vec<String>) -> Result<Vec<SocketAddr>> {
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

pub(super) fn settings(flags: &Flags, addresses: Vec<SocketAddr>) -> Result<Settings> {
    let is_unset = |variable: &str| !env::vars_os().any(|(name, _)| name.eq_ignore_ascii_case(variable));
    ensure!(
        is_unset("RAFTLINE_LISTEN__CLIENT"),
        "RAFTLINE_LISTEN__CLIENT would override --bind, --port and protected mode; unset it"
    );
    // A subdirectory can be renamed into place, which a volume cannot.
    let dir = &flags.persistence.dir;
    let data_dir = match owner(dir) {
        Some(_) => dir.clone(),
        None => dir.join("raftline"),
    };
    let client = addresses.first().context("--bind: expected an address")?;
    // The member's addresses are stored, so they must not depend on a container's name or IP address.
    let mut text = format!(
        "node = {{ id = 1, data_dir = {} }}
         listen = {{ client = '{client}', peer = '{NO_PEERS}', allow_unauthenticated_clients = true }}
         cluster.members = [{{ id = 1, peer = '127.0.0.1:{}', client = '127.0.0.1:{}' }}]
         redis.mode = 'standalone'
         log.level = '{}'\n",
        toml::Value::from(data_dir.display().to_string()),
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
    settings.extensions.persistence = Some(flags.persistence.clone());
    Ok(settings)
}

/// One line for each kind of setting that does not do what it says.
pub(super) fn ineffective(flags: &Flags, settings: &Settings) -> Vec<String> {
    let mut notes = Vec::new();
    if !flags.ignored.is_empty() {
        notes.push(format!(
            "no effect: {}. Every write goes to raftline's own log, and survives a restart",
            flags.ignored.join(", ")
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
