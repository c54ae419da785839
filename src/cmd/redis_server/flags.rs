//! What the directives of `redis-server` say. Those that count only at startup or go through the log have a field here.
//! The table of CONFIG decides on all others.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;

use super::syntax::Directive;
use super::users::Users;
use crate::client::{
    DEFAULT_USER, Treatment, check_tls_list, parse_redis_size, parse_save_rules, redis_name, rename_command,
    treatment,
};
use crate::config::Persistence;
use crate::kv::{
    DATABASES_DEFAULT, DATABASES_MAX, DbSet, DeliveryMode, EventFilter, NODE_MAX_ENTRIES, Policy,
};
use crate::net::unix::SocketFile;
use crate::node::Renames;

/// The directives without effect that take several values.
const LISTS: &str = "client-output-buffer-limit oom-score-adj-values latency-tracking-info-percentiles rdma-bind \
                     cluster-slot-stats-enabled replicaof slaveof loadmodule io-threads-client-types \
                     aof-offload-write-timeout";

/// The directives of files and flags, with Redis's defaults. The last of a repeated one counts. An empty path is unset.
pub(super) struct Flags {
    pub port: u16,
    pub bind: Vec<String>,
    pub protected_mode: Option<bool>,
    pub socket: SocketFile,
    pub tls: TlsFlags,
    pub password: Option<Bytes>,
    pub users: Users,
    pub renames: Renames,
    pub persistence: Persistence,
    /// Whether `save` has replaced the default rules.
    has_save_rules: bool,
    pub max_memory_bytes: u64,
    /// This and the next two are `None` without a directive, which would override the value in a save.
    pub policy: Option<Policy>,
    pub databases: Option<u64>,
    pub cache: Option<DbSet>,
    pub node_entries: u64,
    pub events: EventFilter,
    pub delivery: Option<DeliveryMode>,
    pub delivery_except: Option<String>,
    pub log_level: &'static str,
    pub process: ProcessFlags,
    /// The settings of CONFIG SET that belong to this node.
    pub local: BTreeMap<String, i64>,
    /// The directives without effect, and their values.
    pub ignored: BTreeMap<String, String>,
    pub notes: Vec<String>,
    /// `--restore`, which is no directive.
    pub restore: Option<PathBuf>,
    /// The file on the command line.
    pub file: Option<PathBuf>,
}

#[derive(Default)]
pub(super) struct TlsFlags {
    pub port: u16,
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
    /// Whether clients need no certificate.
    pub admits_all: bool,
    pub replication: bool,
    pub cluster: bool,
}

#[derive(Default)]
pub(super) struct ProcessFlags {
    pub daemonize: bool,
    /// The value of `supervised`, unless it is `no`.
    pub supervisor: Option<&'static str>,
    pub pid_file: PathBuf,
    pub log_file: PathBuf,
    /// Whether a directive may hold a password.
    pub has_secret: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("unknown directive")]
pub(super) struct Unknown;

impl Default for Flags {
    fn default() -> Flags {
        Flags {
            port: 6379,
            bind: vec!["*".into(), "-::*".into()],
            protected_mode: None,
            socket: SocketFile::default(),
            tls: TlsFlags::default(),
            password: None,
            users: Users::default(),
            renames: Renames::default(),
            persistence: Persistence::default(),
            has_save_rules: false,
            max_memory_bytes: 0,
            policy: None,
            databases: None,
            cache: None,
            node_entries: NODE_MAX_ENTRIES.into(),
            events: EventFilter::default(),
            delivery: None,
            delivery_except: None,
            log_level: "notice",
            process: ProcessFlags::default(),
            local: BTreeMap::new(),
            ignored: BTreeMap::new(),
            notes: Vec::new(),
            restore: None,
            file: None,
        }
    }
}

impl Flags {
    /// Errors quote no value that could be a password.
    pub(super) fn set(&mut self, line: &Directive) -> Result<()> {
        let path = || line.text().map(PathBuf::from);
        let port = || {
            line.text()?
                .parse::<u16>()
                .ok()
                .context("expected a port from 0 to 65535")
        };
        self.process.has_secret |= ["pass", "auth", "user", "rename-command"]
            .iter()
            .any(|end| line.name.ends_with(end));
        match line.name.as_str() {
            "port" => self.port = port()?,
            "bind" => self.bind = line.joined().split_whitespace().map(String::from).collect(),
            "protected-mode" => self.protected_mode = Some(line.is_yes()?),
            "unixsocket" => self.socket.path = path()?,
            "unixsocketperm" => {
                let mode = SocketFile::parse_mode(line.text()?).context("expected 0 to 777")?;
                self.socket.mode = (mode != 0).then_some(mode);
            }
            "unixsocketgroup" => self.socket.group = group(line.text()?)?,
            "tls-port" => self.tls.port = port()?,
            "tls-cert-file" => self.tls.cert = path()?,
            "tls-key-file" => self.tls.key = path()?,
            "tls-ca-cert-file" => self.tls.ca = path()?,
            "tls-auth-clients" => self.tls.admits_all = line.choice(&["yes", "no", "optional"])? != "yes",
            "tls-replication" => self.tls.replication = line.is_yes()?,
            "tls-cluster" => self.tls.cluster = line.is_yes()?,
            "requirepass" => self.password = Some(line.one()?.clone()).filter(|text| !text.is_empty()),
            "user" => self.users.add(&line.values)?,
            "aclfile" => self.users.file = path()?,
            "acl-pubsub-default" => {
                self.users.have_all_channels =
                    line.choice(&["allchannels", "resetchannels"])? == "allchannels"
            }
            "rename-command" => match line.values.as_slice() {
                [old, new] => rename_command(&mut self.renames, old, new).map_err(|why| anyhow!(why))?,
                _ => bail!("expected a command, and its new name or \"\""),
            },
            "loglevel" => {
                self.log_level = line.choice(&["debug", "verbose", "notice", "warning", "nothing"])?
            }
            "logfile" => self.process.log_file = path()?,
            "pidfile" => self.process.pid_file = path()?,
            "daemonize" => self.process.daemonize = line.is_yes()?,
            "supervised" => {
                let choice = line.choice(&["no", "auto", "systemd", "upstart"])?;
                self.process.supervisor = (choice != "no").then_some(choice);
            }
            _ => self.set_for_data(line)?,
        }
        Ok(())
    }

    fn set_for_data(&mut self, line: &Directive) -> Result<()> {
        let file_name = || {
            let name = line.text()?;
            ensure!(
                Path::new(name).file_name() == Some(name.as_ref()),
                "expected a name without a directory"
            );
            ensure!(name != "raftline", "raftline's own directory has this name");
            Ok(name.to_owned())
        };
        match line.name.as_str() {
            "dir" => self.persistence.dir = line.text()?.into(),
            "dbfilename" => self.persistence.dbfilename = file_name()?,
            "appendonly" => self.persistence.appendonly = line.is_yes()?,
            "appenddirname" => self.persistence.appenddirname = file_name()?,
            "appendfilename" => self.persistence.appendfilename = file_name()?,
            "aof-load-truncated" => self.persistence.aof_load_truncated = line.is_yes()?,
            "rdbcompression" => self.persistence.rdbcompression = line.is_yes()?,
            "save" => self.add_save_rules(&line.joined())?,
            "maxmemory" => {
                self.max_memory_bytes =
                    parse_redis_size(line.text()?).context("expected a size such as 256mb or 2gb")?
            }
            "maxmemory-policy" => {
                let names = Policy::ALL.map(|(_, name)| name).join(", ");
                self.policy =
                    Some(Policy::parse(line.text()?).with_context(|| format!("expected one of {names}"))?);
            }
            "databases" => {
                self.databases = Some(self.nearest(line, DATABASES_DEFAULT.into(), DATABASES_MAX.into())?)
            }
            "cache-databases" => {
                self.cache = Some(DbSet::parse(&line.joined()).context("expected database numbers, or \"\"")?)
            }
            // 0 is no limit.
            "stream-node-max-entries" if line.text()? == "0" => self.node_entries = NODE_MAX_ENTRIES.into(),
            "stream-node-max-entries" => {
                self.node_entries = self.nearest(line, 1, NODE_MAX_ENTRIES.into())?
            }
            "notify-keyspace-events" => {
                self.events = EventFilter::parse(line.one()?).context("expected event classes such as KEA")?
            }
            "delivery" => {
                let mode = DeliveryMode::parse(line.text()?);
                self.delivery =
                    Some(mode.with_context(|| format!("expected one of {}", DeliveryMode::NAMES))?);
            }
            "delivery-except" => self.delivery_except = Some(line.joined()),
            _ => self.set_by_table(line)?,
        }
        Ok(())
    }

    fn nearest(&mut self, line: &Directive, least: u64, most: u64) -> Result<u64> {
        let wanted: u64 = line.text()?.parse().ok().context("expected a number")?;
        let number = wanted.clamp(least, most);
        if number != wanted {
            self.notes.push(format!(
                "{}: using {number}, the nearest possible value",
                line.name
            ));
        }
        Ok(number)
    }

    fn set_by_table(&mut self, line: &Directive) -> Result<()> {
        let name = match line.name.as_str() {
            "lua-time-limit" => "busy-reply-threshold",
            name => redis_name(name),
        };
        // The table has patterns, which must not match a value that lacks its space.
        ensure!(
            name.bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)),
            Unknown
        );
        let text = line.joined();
        match treatment(name, &text)
            .ok_or(Unknown)?
            .map_err(|why| anyhow!(why))?
        {
            Treatment::Local(number) => drop(self.local.insert(name.into(), number)),
            Treatment::NoEffect => drop(self.ignored.insert(name.into(), text.clone())),
        }
        if name == "busy-reply-threshold" {
            // CONFIG only reports it.
            self.ignored.insert(line.name.clone(), text);
        }
        // In `--hz $UNSET --requirepass secret`, the second flag would be ignored as a value of the first.
        if !LISTS.split_whitespace().any(|list| list == name)
            || line.values.iter().any(|value| value.starts_with(b"--"))
        {
            line.one()?;
        }
        Ok(())
    }

    fn add_save_rules(&mut self, text: &str) -> Result<()> {
        let rules = parse_save_rules(text).context("expected seconds and numbers of changes, or \"\"")?;
        if !std::mem::replace(&mut self.has_save_rules, true) || rules.is_empty() {
            self.persistence.save.clear();
        }
        self.persistence.save.extend(rules);
        Ok(())
    }

    /// Call it if the node uses TLS. Otherwise these directives protect nothing in Redis either.
    pub(super) fn check_tls_lists(&self) -> Result<()> {
        (self.ignored.iter())
            .try_for_each(|(name, text)| check_tls_list(name, text).map_err(|why| anyhow!("{name}: {why}")))
    }

    /// The policy in effect. Redis evicts nothing without a limit, whereas a node would when its memory is full.
    pub(super) fn effective_policy(&self) -> Policy {
        match self.max_memory_bytes {
            _ if self.cache.is_some_and(|cache| cache.end() > 0) => self.policy.unwrap_or(Policy::AllKeysLru),
            0 => Policy::NoEviction,
            _ => self.policy.unwrap_or(Policy::NoEviction),
        }
    }

    /// The policy that a directive names, unless that directive has no effect.
    pub(super) fn named_policy(&self) -> Option<Policy> {
        self.policy.filter(|policy| *policy == self.effective_policy())
    }

    pub(super) fn effective_databases(&self) -> u64 {
        self.databases.unwrap_or(DATABASES_DEFAULT.into())
    }

    /// Whether a client can do nothing before AUTH. As in Redis, a declared `default` overrides `requirepass`.
    pub(super) fn requires_login(&self) -> bool {
        match self.users.declared().unwrap_or_default().get(DEFAULT_USER) {
            Some(user) => !(user.is_enabled && user.accepts_any_password),
            None => self.password.is_some(),
        }
    }

    /// The file that a directive names, if it is set. Redis makes `dir` its working directory.
    pub(super) fn locate(&self, path: &Path) -> Option<PathBuf> {
        (!path.as_os_str().is_empty()).then(|| self.persistence.dir.join(path))
    }
}

/// The ID of a group, unless the name is empty.
fn group(name: &str) -> Result<Option<u32>> {
    if name.is_empty() {
        return Ok(None);
    }
    SocketFile::parse_group(name)
        .map(Some)
        .map_err(anyhow::Error::msg)
}
