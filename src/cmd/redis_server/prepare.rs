//! Loads Redis's data and applies the eviction flags before any client can connect.
//!
//! Both are writes to the log, so they need a running node. That node is private: it listens on a random loopback port,
//! with a random password. It loads `dump.rdb` into a staging directory, which gets the data directory's name only when
//! it is complete. So a data directory never holds a part of the file, and the file is never loaded into one.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::fs::{FlockOperation, flock};
use tokio::runtime::Runtime;

use super::flags::Flags;
use super::volume::RedisFiles;
use crate::client::{DEFAULT_USER, PasswordHash, Rule, User};
use crate::cmd::remote::{Caller, Reply, Request, request};
use crate::cmd::transfer::whole;
use crate::cmd::{runtime, warn};
use crate::config::Settings;
use crate::kv::{FeatureLevel, Policy};
use crate::server;
use crate::storage::fs::{Fs, RealFs, durable_rename};
use crate::storage::has_node_data;

/// In the data directory: the eviction flags that were applied last. It is absent until there are any, and empty while
/// they are being changed.
const APPLIED_NAME: &str = "redis-eviction";
/// How long the private node may take for a request, once it has read its data.
const REQUEST_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Brings the data directory in line with Redis's files and the flags. Returns whether that took a node.
pub(super) fn run(flags: &Flags, settings: &Settings) -> Result<bool> {
    let (dir, data_dir) = (&flags.persistence.dir, &settings.config.node.data_dir);
    let lock = File::open(dir).with_context(|| format!("--dir: cannot open {}", dir.display()))?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).with_context(|| {
        format!(
            "cannot lock {}; another server may be starting there",
            dir.display()
        )
    })?;
    let is_empty = match fs::read_dir(data_dir) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) if error.kind() == ErrorKind::NotFound => true,
        Err(error) => return Err(error).context(format!("cannot list {}", data_dir.display())),
    };
    let files = RedisFiles::find(dir);
    if !has_node_data(data_dir) {
        if let Some(dump) = files?.complete_dump()? {
            ensure!(
                is_empty,
                "cannot load {} into {}, which has other files; use a data directory that does not exist yet",
                dump.display(),
                data_dir.display()
            );
            let loaded = load(dump, flags, settings);
            loaded.with_context(|| format!("cannot load {}", dump.display()))?;
            return Ok(true);
        }
    } else if let Some(file) = files.as_ref().ok().and_then(RedisFiles::any) {
        warn(format_args!(
            "the data is in {}; {} is read only if that directory is missing",
            data_dir.display(),
            file.display()
        ));
    }
    if is_applied(flags, data_dir) {
        return Ok(false);
    }
    with_private_node(settings, data_dir, &|node| node.apply(flags, data_dir))
        .context("cannot apply --maxmemory and --maxmemory-policy")?;
    Ok(true)
}

fn eviction(max_memory_bytes: u64, policy: Policy) -> String {
    format!(
        "maxmemory {max_memory_bytes} maxmemory-policy {}\n",
        policy.name()
    )
}

/// Whether the eviction flags are those that this directory was last given.
pub(super) fn is_applied(flags: &Flags, data_dir: &Path) -> bool {
    let wanted = eviction(flags.max_memory_bytes, flags.effective_policy());
    match fs::read_to_string(data_dir.join(APPLIED_NAME)) {
        Ok(applied) => applied == wanted,
        Err(error) => error.kind() == ErrorKind::NotFound && wanted == eviction(0, Policy::NoEviction),
    }
}

fn load(dump: &Path, flags: &Flags, settings: &Settings) -> Result<()> {
    let data_dir = &settings.config.node.data_dir;
    let staging = data_dir.with_extension("loading");
    warn(format_args!(
        "loading {}; clients can connect afterwards",
        dump.display()
    ));
    let libraries = whole::check(dump)?;
    if staging.exists() {
        fs::remove_dir_all(&staging).with_context(|| format!("cannot remove {}", staging.display()))?;
    }
    with_private_node(settings, &staging, &|node| {
        node.import(dump)?;
        if libraries > 0 {
            let loaded = node.call(request!["FUNCTION", "LIST"])?;
            let is_complete = matches!(loaded, Reply::List(loaded) if loaded.len() == libraries);
            ensure!(is_complete, "a function library was skipped");
        }
        // Only now, so that the limit cannot fail the import.
        node.apply(flags, &staging)
    })?;
    durable_rename(&RealFs, &staging, data_dir)
        .with_context(|| format!("cannot rename {}", staging.display()))
}

/// A connection to the private node.
struct PrivateNode {
    runtime: Runtime,
    caller: Caller,
    address: SocketAddr,
    password: String,
}

fn with_private_node(
    settings: &Settings,
    data_dir: &Path,
    work: &(dyn Fn(&mut PrivateNode) -> Result<()> + Sync),
) -> Result<()> {
    let mut secret = [0; 24];
    getrandom::fill(&mut secret).context("cannot get random bytes")?;
    let password = BASE64_STANDARD.encode(secret);
    let mut settings = settings.clone();
    settings.config.node.data_dir = data_dir.into();
    settings.config.users = Some(vec![User {
        name: DEFAULT_USER.into(),
        password: PasswordHash::of(password.as_bytes()),
        keys: vec!["*".into()],
        commands: Rule::parse("+all").into_iter().collect(),
    }]);
    settings.extensions.user_limits.clear();
    server::run_private(&settings, &|address| {
        work(&mut PrivateNode::connect(address, password.clone())?)
    })
}

impl PrivateNode {
    /// Waits until the node has the latest feature level, below which an import would skip some types.
    fn connect(address: SocketAddr, password: String) -> Result<PrivateNode> {
        let (runtime, login) = (runtime()?, Some(request!["AUTH", password.clone()]));
        let connecting = Caller::connect(vec![address.to_string()], None, login, 0, REQUEST_LIMIT, false);
        let mut node = PrivateNode {
            caller: runtime.block_on(connecting)?,
            runtime,
            address,
            password,
        };
        node.call(request!["DBSIZE"])?;
        let (start, level) = (Instant::now(), format!("feature level: {}", FeatureLevel::LATEST));
        loop {
            let lines = node.call(request!["STATUS"])?.into_strings()?;
            if lines.iter().any(|line| line.starts_with(level.as_bytes())) {
                return Ok(node);
            }
            ensure!(
                start.elapsed() < REQUEST_LIMIT,
                "the node has not reached {level}"
            );
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn call(&mut self, request: Request) -> Result<Reply> {
        loop {
            let reply = self.runtime.block_on(self.caller.call(&request))?;
            if reply.code() != Some(b"LOADING") {
                return reply.into_result();
            }
        }
    }

    /// Runs `raftline import` as a process, which is how it takes a password.
    fn import(&self, dump: &Path) -> Result<()> {
        let mut command = Command::new(env::current_exe()?);
        for (name, _) in env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"RAFTLINE_"))
        {
            command.env_remove(name);
        }
        command.arg0("raftline").env("RAFTLINE_PASSWORD", &self.password);
        command.args([
            "import",
            "--format",
            "rdb",
            "--addr",
            &self.address.to_string(),
            "--",
        ]);
        match command.arg(dump).status().context("cannot run raftline import")? {
            status if status.success() => Ok(()),
            status => bail!("raftline import ended with {status}"),
        }
    }

    /// Sets the limit and the policy in one write, so that an old policy never evicts down to a new limit.
    fn apply(&mut self, flags: &Flags, data_dir: &Path) -> Result<()> {
        let settings = eviction(flags.max_memory_bytes, flags.effective_policy());
        let record = |text: &str| -> io::Result<()> {
            let mut file = File::create(data_dir.join(APPLIED_NAME))?;
            file.write_all(text.as_bytes())?;
            file.sync_all()?;
            RealFs.sync_dir(data_dir)
        };
        let context = || format!("cannot write {APPLIED_NAME} in {}", data_dir.display());
        record("").with_context(context)?;
        let mut request = request!["CONFIG", "SET"];
        request.extend(settings.split_whitespace().map(|word| word.to_owned().into()));
        self.call(request)?;
        record(&settings).with_context(context)
    }
}
