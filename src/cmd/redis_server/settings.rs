//! Turns Redis's directives into a node's settings.

use std::collections::BTreeMap;
use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, ensure};

use super::addresses;
use super::flags::Flags;
use super::prepare::is_single;
use crate::base::limits::PATTERNS_MAX_BYTES;
use crate::client::{DEFAULT_USER, Directives, PasswordPolicy, declare_user, sha256_hex};
use crate::cmd::PORT;
use crate::config::Config;
use crate::kv::{DeliveryMode, StoredUser};
use crate::net::unix::SocketFile;
use crate::net::{LOCAL, Tls, TlsFiles};
use crate::storage::owner;

/// `no` turns protected mode off by default. The image sets it, because Redis's and Valkey's images are built so.
const PROTECTED_MODE_VARIABLE: &str = "RAFTLINE_PROTECTED_MODE";

/// Stands for no peer port.
const NO_PEERS: &str = "127.0.0.1:0";

/// The addresses of `port`, followed by those of `tls-port`.
pub(super) fn client_addresses(flags: &Flags, notes: &mut Vec<String>) -> Result<Vec<SocketAddr>> {
    let ports = Vec::from_iter([flags.port, flags.tls.port].into_iter().filter(|port| *port != 0));
    if ports.is_empty() {
        ensure!(
            flags.locate(&flags.socket.path).is_some(),
            "port 0 needs tls-port or unixsocket"
        );
        return Ok(Vec::new());
    }
    ensure!(
        flags.port != flags.tls.port,
        "port and tls-port are the same; for TLS alone, set port 0"
    );
    let (mut hosts, mut addresses) = (client_hosts(flags, notes)?, Vec::new());
    for port in ports {
        hosts.iter_mut().for_each(|host| host.set_port(port));
        addresses.extend(&hosts);
    }
    Ok(addresses)
}

fn client_hosts(flags: &Flags, notes: &mut Vec<String>) -> Result<Vec<SocketAddr>> {
    const PROTECTED: &str = "protected mode admits only local clients, because there is no password";
    const REMEDY: &str = "set --requirepass, or --protected-mode no";
    let addresses = addresses::resolve(&flags.bind, 0)?;
    let is_local = addresses.iter().all(|address| address.ip().is_loopback());
    if is_local || flags.requires_login() || !is_protected(flags) {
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

pub(super) fn settings(flags: &Flags, addresses: Vec<SocketAddr>) -> Result<Config> {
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
    let client = addresses.first().unwrap_or(&LOCAL);
    // A member has a client port, even if it listens only on a Unix socket.
    let port = addresses.first().map_or(6379, SocketAddr::port);
    // The member's addresses are stored, so they must not depend on a container's name or IP address.
    let mut text = format!(
        "node = {{ id = 1, data_dir = {} }}
         listen = {{ client = '{client}', peer = '{NO_PEERS}', allow_unauthenticated_clients = true }}
         cluster.members = [{{ id = 1, peer = '127.0.0.1:{}', client = '127.0.0.1:{}' }}]
         redis.mode = 'standalone'
         log.level = '{}'\n",
        toml::Value::from(data_dir.display().to_string()),
        if port == PORT + 1 { PORT } else { PORT + 1 },
        port,
        match flags.log_level {
            "debug" => "debug",
            "warning" => "warn",
            "nothing" => "off",
            _ => "info",
        },
    );
    let users = declared_users(flags)?;
    text += &users_key(flags, &users)?;
    text += &delivery_keys(flags)?;
    if let Some(count) = flags.local.get("maxclients") {
        // The node reserves file descriptors for this key.
        text += &format!("limits.max_connections = {}\n", count.clamp(&1, &1_000_000));
    }
    let mut config = Config::with_environment("flags", &text)?;
    check_cache_variable(&config)?;
    apply_to_clients(flags, users, &mut config)?;
    if config.tls.client.is_some() || config.tls.peer.is_some() {
        flags.check_tls_lists()?;
    }
    // Nodes whose data directories are set by a variable can share `dir`, and must not load each other's saves.
    let mut persistence = flags.persistence.clone();
    if real_path(&config.node.data_dir) != real_path(&data_dir) {
        persistence.dir.clone_from(&config.node.data_dir);
    }
    let reported_dir = real_path(&persistence.dir).display().to_string();
    config.launch.directives.fixed.insert("dir", reported_dir);
    config.launch.client_addresses = addresses;
    config.launch.rejects_peers = config.listen.peer == NO_PEERS;
    let has_plain_peers = !config.launch.rejects_peers && config.tls.peer.is_none();
    ensure!(
        !has_plain_peers || !flags.tls.replication && !flags.tls.cluster,
        "tls-replication and tls-cluster do not encrypt the traffic between nodes; also set RAFTLINE_TLS__PEER"
    );
    config.launch.persistence = Some(persistence);
    config.launch.directives.password_policy = password_policy(flags, &config);
    Ok(config)
}

/// The leader applies that key in a write of its own, so a single node would evict by its old limit and policy.
fn check_cache_variable(config: &Config) -> Result<()> {
    ensure!(
        config.cluster.cache_databases.is_none() || !is_single(config),
        "RAFTLINE_CLUSTER__CACHE_DATABASES is only for a node that joins a cluster or lists its members; unset it \
         and use --cache-databases, or CONFIG SET if this node has peers"
    );
    Ok(())
}

fn password_policy(flags: &Flags, config: &Config) -> PasswordPolicy {
    let has_own_users =
        ["USERS", "USERS_FILE", "PASSWORD_FILE"].map(|key| !is_unset(&format!("RAFTLINE_AUTH__{key}")));
    let is_local = (config.launch.client_addresses.iter()).all(|address| address.ip().is_loopback());
    if !config.launch.rejects_peers {
        PasswordPolicy::Fixed(
            "it would hold neither on the other members nor on the peer port: give each node --requirepass, and \
             restart one at a time",
        )
    } else if has_own_users.contains(&true) {
        PasswordPolicy::Fixed(
            "a RAFTLINE_AUTH__ variable supplies the users: change it, or the file that it names",
        )
    } else if is_protected(flags) && !is_local {
        PasswordPolicy::Required
    } else {
        PasswordPolicy::Optional
    }
}

/// Unlike the other replicated settings, these have keys, and so also take effect in a cluster.
fn delivery_keys(flags: &Flags) -> Result<String> {
    if let Some(patterns) = &flags.delivery_except {
        ensure!(
            flags.delivery.is_some() || !is_unset("RAFTLINE_CLUSTER__DELIVERY"),
            "--delivery-except needs --delivery; add --delivery at-least-once"
        );
        ensure!(
            patterns.len() <= PATTERNS_MAX_BYTES,
            "--delivery-except can have at most {PATTERNS_MAX_BYTES} bytes"
        );
    }
    let keys = [
        ("delivery", flags.delivery.map(DeliveryMode::name)),
        ("delivery_except", flags.delivery_except.as_deref()),
    ];
    let line =
        |(key, text): (&str, Option<&str>)| Some(format!("cluster.{key} = {}\n", toml::Value::from(text?)));
    Ok(keys.into_iter().filter_map(line).collect())
}

/// The canonical form of a path whose last component need not exist yet.
fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.into());
    let by_parent = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(by_parent).unwrap_or(path)
}

pub(super) fn is_unset(variable: &str) -> bool {
    !env::vars_os().any(|(name, _)| name.eq_ignore_ascii_case(variable))
}

/// As in Redis, other users leave `default` open, unless something gives it a password.
fn declared_users(flags: &Flags) -> Result<BTreeMap<String, StoredUser>> {
    let mut users = flags.users.declared()?;
    let has_no_files = is_unset("RAFTLINE_AUTH__PASSWORD_FILE") && is_unset("RAFTLINE_AUTH__USERS_FILE");
    if !users.is_empty() && flags.password.is_none() && has_no_files {
        let open = declare_user(
            DEFAULT_USER,
            &["on", "nopass", "~*", "+@all"].map(Into::into),
            true,
        );
        users
            .entry(DEFAULT_USER.into())
            .or_insert(open.map_err(|why| anyhow!(why))?);
    }
    Ok(users)
}

/// The key `auth.users`. A declared user has only its name there, with a hash that no password has.
fn users_key(flags: &Flags, declared: &BTreeMap<String, StoredUser>) -> Result<String> {
    let entry = |name: &String| {
        format!(
            "{{ name = {}, password_hash = '{:064}' }}",
            toml::Value::from(&**name),
            0
        )
    };
    let mut entries = Vec::from_iter(declared.keys().map(entry));
    if let Some(password) = &flags.password
        && !declared.contains_key(DEFAULT_USER)
    {
        let hash = sha256_hex(password);
        entries.push(format!(
            "{{ name = 'default', password_hash = '{hash}', keys = ['*'], commands = ['+all'] }}"
        ));
    }
    if entries.is_empty() {
        return Ok(String::new());
    }
    ensure!(
        is_unset("RAFTLINE_AUTH__USERS"),
        "RAFTLINE_AUTH__USERS would override --requirepass and --user; add users with RAFTLINE_AUTH__USERS_FILE"
    );
    Ok(format!("auth.users = [{}]\n", entries.join(", ")))
}

/// Applies the directives about clients that the keys of a configuration cannot express.
fn apply_to_clients(flags: &Flags, users: BTreeMap<String, StoredUser>, config: &mut Config) -> Result<()> {
    for (name, user) in users {
        config.auth.declare(&name, &Arc::new(user));
    }
    if let Some(path) = flags.locate(&flags.socket.path) {
        config.listen.unix_socket = Some(SocketFile { path, ..flags.socket });
    }
    if flags.tls.port != 0 {
        let other = config.tls.client.replace(tls_files(flags)?);
        ensure!(
            other.is_none(),
            "tls-port would override RAFTLINE_TLS__CLIENT; remove one"
        );
        config.launch.plain_port = Some(flags.port);
    }
    config.launch.directives = Directives {
        fixed: reported(flags),
        initial: flags.local.clone(),
        file: flags.file.clone(),
        inert: flags.ignored.clone(),
        password_policy: PasswordPolicy::default(),
        renames: flags.renames.clone(),
    };
    Ok(())
}

fn tls_files(flags: &Flags) -> Result<TlsFiles> {
    let need = |path, name| {
        flags
            .locate(path)
            .with_context(|| format!("tls-port needs {name}"))
    };
    let ca = (!flags.tls.admits_all).then(|| need(&flags.tls.ca, "tls-ca-cert-file, or tls-auth-clients no"));
    let files = TlsFiles {
        cert: need(&flags.tls.cert, "tls-cert-file")?,
        key: need(&flags.tls.key, "tls-key-file")?,
        ca: ca.transpose()?,
    };
    Tls::load(&files)?;
    Ok(files)
}

/// What CONFIG GET shows of the directives that count only at startup.
fn reported(flags: &Flags) -> BTreeMap<&'static str, String> {
    let path = |path: &Path| path.display().to_string();
    let yes = |is_on: bool| String::from(if is_on { "yes" } else { "no" });
    let files = &flags.persistence;
    let channels = if flags.users.have_all_channels {
        "allchannels"
    } else {
        "resetchannels"
    };
    BTreeMap::from([
        ("acl-pubsub-default", channels.into()),
        ("aclfile", path(&flags.users.file)),
        ("aof-load-truncated", yes(files.aof_load_truncated)),
        ("appenddirname", files.appenddirname.clone()),
        ("appendfilename", files.appendfilename.clone()),
        ("bind", flags.bind.join(" ")),
        ("daemonize", yes(flags.process.daemonize)),
        ("dbfilename", files.dbfilename.clone()),
        ("logfile", path(&flags.process.log_file)),
        ("loglevel", flags.log_level.into()),
        ("pidfile", path(&flags.process.pid_file)),
        ("port", flags.port.to_string()),
        ("protected-mode", yes(is_protected(flags))),
        ("rdbcompression", yes(files.rdbcompression)),
        ("supervised", flags.process.supervisor.unwrap_or("no").into()),
        ("tls-auth-clients", yes(!flags.tls.admits_all)),
        ("tls-ca-cert-file", path(&flags.tls.ca)),
        ("tls-cert-file", path(&flags.tls.cert)),
        ("tls-cluster", yes(flags.tls.cluster)),
        ("tls-key-file", path(&flags.tls.key)),
        ("tls-port", flags.tls.port.to_string()),
        ("tls-replication", yes(flags.tls.replication)),
        ("unixsocket", path(&flags.socket.path)),
        (
            "unixsocketgroup",
            flags.socket.group.map_or_else(String::new, |id| id.to_string()),
        ),
        ("unixsocketperm", format!("{:o}", flags.socket.mode.unwrap_or(0))),
    ])
}

fn is_protected(flags: &Flags) -> bool {
    flags
        .protected_mode
        .unwrap_or_else(|| env::var_os(PROTECTED_MODE_VARIABLE).is_none_or(|value| value != "no"))
}

/// One line for each kind of setting that does not do what it says.
pub(super) fn ineffective(flags: &Flags, config: &Config) -> Vec<String> {
    let mut notes = Vec::new();
    if !flags.ignored.is_empty() {
        notes.push(format!(
            "no effect: {}",
            Vec::from_iter(flags.ignored.keys().cloned()).join(", ")
        ));
    }
    if flags.policy != flags.named_policy() {
        notes.push(
            "no effect: --maxmemory-policy. As in Redis, nothing is evicted without --maxmemory".into(),
        );
    }
    if let Some(saved) = &config.launch.persistence
        && saved.dir != flags.persistence.dir
    {
        notes.push(format!(
            "with RAFTLINE_NODE__DATA_DIR, only the first start reads --dir; saves go to {}",
            saved.dir.display()
        ));
    }
    let addresses = &config.launch.client_addresses;
    let is_declared = config.auth.declared().contains_key(DEFAULT_USER);
    if is_declared && flags.password.is_some() {
        notes.push("no effect: requirepass. As in Redis, the rules of the user default replace it".into());
    }
    if is_declared && !flags.requires_login() {
        notes.push(
            "any client that can connect has the rights of the user default, which has no password".into(),
        );
    }
    if config.auth.users.is_none() && !addresses.iter().all(|address| address.ip().is_loopback()) {
        notes.push(
            "any client that can connect has full access. Set a password with --requirepass; variables such as \
             REDIS_PASSWORD and REDIS_ARGS set none"
                .into(),
        );
    }
    notes
}
