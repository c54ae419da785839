//! The subcommands. Exit codes: 0 success, 1 the operation failed, 2 invalid command line or configuration.

mod backup;
mod bench;
pub mod chart;
mod check_config;
mod cli;
mod dev;
mod file_kind;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod generate;
mod hash_password;
mod init;
mod inspect;
mod lock;
mod offline;
mod progress;
mod proxy;
mod ready;
mod redis_server;
mod remote;
mod restore;
mod retention;
mod rewind;
mod serve;
mod shell;
mod split;
mod status;
mod survivor;
mod transfer;
mod undo;

use std::ffi::OsString;
use std::fmt;
use std::io::{self, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use clap::{Args, CommandFactory, Parser, Subcommand};
use futures::future::select_ok;
use tokio::runtime::Runtime;

use crate::base::address::{is_address, is_socket_path};
use crate::base::units::{DURATION_SYNTAX, parse_duration};
use crate::base::words::plain_error;
use crate::config::read_password;
use crate::net::TlsClient;
use crate::node::SnapshotError;
use crate::storage::OpenError;
use remote::{Caller, Request, request};

/// A Redis-compatible key-value store, replicated with Raft.
#[derive(Debug, Parser)]
#[command(version, arg_required_else_help = true, help_template = help_template(), after_help = EXAMPLES)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

/// The headings of `--help`, and their subcommands.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Run", &["dev", "serve", "proxy"]),
    ("Use", &["cli", "lock", "bench"]),
    (
        "Set up",
        &["init", "check-config", "hash-password", "completions", "man"],
    ),
    ("Monitor", &["status", "ready"]),
    ("Back up and recover", &["backup", "restore", "undo", "inspect"]),
    ("Move data", &["import", "export", "split"]),
];

/// Lists the subcommands by group, because clap has only one heading for them.
fn help_template() -> String {
    let all = Command::augment_subcommands(clap::Command::new("raftline"));
    let styles = all.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut text = String::from("{about-with-newline}\n{usage-heading} {usage}\n\n");
    for (heading, names) in GROUPS {
        text += &format!("{header}{heading}:{header:#}\n");
        for command in names.iter().filter_map(|name| all.find_subcommand(name)) {
            let (name, about) = (
                command.get_name(),
                command.get_about().cloned().unwrap_or_default(),
            );
            text += &format!("  {literal}{name:<15}{literal:#}{about}\n");
        }
        text += "\n";
    }
    text + &format!("{header}Options:{header:#}\n{{options}}{{after-help}}")
}

const EXAMPLES: &str = "\
Examples:
  raftline dev                                            run three nodes on this machine
  raftline serve --data-dir data                          run one durable node on this machine
  raftline init --dir prod HOST1 HOST2 HOST3              prepare a cluster with TLS and passwords
  raftline serve --config /etc/raftline/raftline.toml     run one node of a cluster
  raftline cli SET greeting hello                         send a command; omit it to get a prompt
  raftline status                                         show the health of all members
  raftline bench                                          measure throughput and latency
  raftline backup monday.raftline                         back up a running cluster
  raftline undo                                           list recent bulk deletions, to get their keys back
  raftline check-config /etc/raftline/raftline.toml       validate a configuration file

Exit codes: 0 success; 1 failure; 2 invalid arguments or configuration.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Run one node in the foreground until SIGTERM or SIGINT
    Serve(serve::Arguments),
    /// Run a local cluster for development
    Dev(dev::Arguments),
    /// Run one node of a dev cluster (used by dev)
    #[command(hide = true)]
    DevNode(serve::Arguments),
    /// Hide failovers from the applications on this machine
    Proxy(proxy::Arguments),
    /// Send commands to a cluster from the command line, a script or a prompt
    Cli(cli::Arguments),
    /// Show the health of a cluster and its members
    Status(status::Arguments),
    /// Check whether one node is ready to serve requests
    Ready(ready::Arguments),
    /// Run a command while holding a lock
    Lock(lock::Arguments),
    /// Copy a cluster's keys to JSON Lines, an RDB file or Redis
    Export(transfer::export::Arguments),
    /// Load keys from an export, Redis, etcd or Consul
    Import(transfer::import::Arguments),
    /// Measure the throughput and latency of a cluster or a Redis server
    Bench(Box<bench::Arguments>),
    /// Validate a configuration file
    CheckConfig(check_config::Arguments),
    /// Verify and summarize a backup or the data directory of a stopped node
    Inspect(inspect::Arguments),
    /// Back up a running cluster to a file
    Backup(backup::Arguments),
    /// Create a new cluster from a backup
    Restore(restore::Arguments),
    /// List recent bulk deletions such as FLUSHALL, and restore their keys
    Undo(undo::Arguments),
    /// Move the keys of a shard to two or more new shards
    Split(split::Arguments),
    /// Generate the configuration, certificates and passwords of a cluster
    Init(init::Arguments),
    /// Hash a password for the configuration file
    HashPassword(hash_password::Arguments),
    /// Print a shell completion script
    Completions(generate::Completions),
    /// Write the man pages to a directory
    Man(generate::Man),
}

/// The default client port.
const PORT: u16 = 7238;

/// Parses a client address, adding the default port if it has none.
fn address(text: &str) -> Result<String, String> {
    let with_port = format!("{text}:{PORT}");
    [text, &with_port]
        .into_iter()
        .find(|text| is_address(text, 1))
        .map(str::to_string)
        .ok_or_else(|| "expected a comma-separated list of HOST:PORT".into())
}

fn address_or_path(text: &str) -> Result<String, String> {
    match is_socket_path(text) {
        true => Ok(text.into()),
        false => address(text),
    }
}

fn duration(text: &str) -> Result<Duration, String> {
    parse_duration(text).ok_or_else(|| format!("expected {DURATION_SYNTAX}"))
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("expected a duration above 0".into()),
        time => Ok(time),
    }
}

/// Why a subcommand failed, by exit code.
#[derive(Debug)]
enum Failure {
    /// 1: the operation failed.
    Work(anyhow::Error),
    /// 2: the command line or the configuration is invalid.
    Usage(anyhow::Error),
    /// This exit code; any error has been reported.
    Exit(u8),
    /// 130: interrupted by Ctrl-C.
    Interrupted,
}

impl Failure {
    fn usage(error: impl Into<anyhow::Error>) -> Failure {
        Failure::Usage(error.into())
    }

    /// Adds context to a failed operation.
    fn context(self, context: &'static str) -> Failure {
        match self {
            Failure::Work(error) => Failure::Work(error.context(context)),
            other => other,
        }
    }
}

impl<E: Into<anyhow::Error>> From<E> for Failure {
    fn from(error: E) -> Failure {
        Failure::Work(error.into())
    }
}

/// Runs the subcommand that the command line names. Under the name of Redis's or Valkey's server or client, the binary
/// takes that program's command line instead.
pub fn run() -> ExitCode {
    crate::base::platform::exit_on_signals_as_init();
    let mut arguments = std::env::args_os();
    let (program, arguments) = (arguments.next().unwrap_or_default(), Vec::from_iter(arguments));
    exit_code(
        match Path::new(&program).file_name().and_then(|name| name.to_str()) {
            Some(name @ ("redis-server" | "valkey-server")) => redis_server::run(name, &arguments),
            Some("redis-cli" | "valkey-cli") => cli::redis::run(&arguments),
            _ => run_subcommand(&arguments),
        },
    )
}

fn run_subcommand(arguments: &[OsString]) -> Result<(), Failure> {
    let parsed = match Arguments::try_parse() {
        Ok(parsed) => parsed,
        Err(error) if !error.use_stderr() && cli::names_host(arguments) => {
            return Err(cli::unknown_option(b"-h"));
        }
        Err(error) => error.exit(),
    };
    match parsed.command {
        Command::Serve(arguments) => serve::run(&arguments, false),
        Command::DevNode(arguments) => serve::run(&arguments, true),
        Command::Dev(arguments) => dev::run(arguments),
        Command::Proxy(arguments) => proxy::run(&arguments),
        Command::Cli(arguments) => cli::run(arguments),
        Command::Status(arguments) => status::run(&arguments),
        Command::Ready(arguments) => ready::run(&arguments),
        Command::Lock(arguments) => lock::run(&arguments),
        Command::Export(arguments) => transfer::export::run(&arguments),
        Command::Import(arguments) => transfer::import::run(&arguments),
        Command::Bench(arguments) => bench::run(*arguments),
        Command::CheckConfig(arguments) => check_config::run(&arguments),
        Command::Inspect(arguments) => inspect::run(&arguments),
        Command::Backup(arguments) => backup::run(arguments),
        Command::Restore(arguments) => restore::run(&arguments),
        Command::Undo(arguments) => undo::run(&arguments),
        Command::Split(arguments) => split::run(&arguments),
        Command::Init(arguments) => init::run(&arguments),
        Command::HashPassword(_) => hash_password::run(),
        Command::Completions(arguments) => generate::completions(&arguments, Arguments::command()),
        Command::Man(arguments) => generate::man(&arguments, Arguments::command()),
    }
}

/// Reports a failure.
fn exit_code(result: Result<(), Failure>) -> ExitCode {
    let (code, error) = match result {
        Ok(()) => return ExitCode::SUCCESS,
        Err(Failure::Work(error)) => (1, error),
        Err(Failure::Usage(error)) => (2, error),
        Err(Failure::Exit(code)) => return ExitCode::from(code),
        Err(Failure::Interrupted) => return ExitCode::from(130),
    };
    crate::logging::print_error(&format!("raftline: {error:#}"));
    ExitCode::from(code)
}

/// The nodes that a tool talks to, as whom, and how.
#[derive(Debug, Args)]
struct NodeArguments {
    /// Cluster nodes, tried in order; the default port is 7238, and a path names a Unix socket
    #[arg(
        long,
        env = "RAFTLINE_ADDR",
        value_name = "HOST:PORT,…",
        value_delimiter = ',',
        default_value = "127.0.0.1:7238",
        value_parser = address_or_path
    )]
    addr: Vec<String>,
    /// User to authenticate as, with the password from RAFTLINE_PASSWORD or RAFTLINE_PASSWORD_FILE
    /// [default: RAFTLINE_USER, or "default"]
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Use TLS, and verify nodes against these CA certificates (PEM)
    #[arg(long, value_name = "FILE", env = "RAFTLINE_CA")]
    ca: Option<PathBuf>,
    /// Client certificate, for nodes that require one (PEM)
    #[arg(long, value_name = "FILE", env = "RAFTLINE_CERT", requires_all = ["ca", "key"])]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM)
    #[arg(long, value_name = "FILE", env = "RAFTLINE_KEY", requires = "cert")]
    key: Option<PathBuf>,
}

impl NodeArguments {
    /// Returns the AUTH request, if there is a password, and the TLS configuration; `None` means plain TCP.
    fn credentials(&self, tool: &str) -> Result<(Option<Request>, Option<TlsClient>), Failure> {
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let tls = self.ca.as_deref().map(|ca| TlsClient::load(ca, identity));
        let tls = tls.transpose().map_err(Failure::usage)?;
        let login = login(tool, self.user.clone(), || self.redis_password(tls.as_ref()))?;
        Ok((login, tls))
    }

    /// The password of `redis-cli`, if the first node that replies requires one. The variable may be meant for another
    /// server, and a node without users rejects AUTH.
    fn redis_password(&self, tls: Option<&TlsClient>) -> Option<Vec<u8>> {
        const LIMIT: Duration = Duration::from_secs(5);
        let password = cli::redis::password_variable().filter(|_| !self.addr.is_empty())?;
        let ping = |address: String| async move {
            let mut link = remote::Link::connect(&address, tls, LIMIT).await?;
            link.call(&request!["PING"], Some(LIMIT)).await
        };
        let first = || {
            runtime()?
                .block_on(select_ok(self.addr.iter().cloned().map(ping).map(Box::pin)))
                .map(|(reply, _)| reply)
        };
        // The caller may be inside a runtime.
        let reply = std::thread::scope(|scope| scope.spawn(first).join()).ok()?.ok()?;
        (reply.code() == Some(b"NOAUTH")).then_some(password)
    }

    /// Connects to a database with failover. `limit` bounds each request, including its retries.
    async fn connect(&self, tool: &str, database: u32, limit: Duration) -> Result<Caller, Failure> {
        let (login, tls) = self.credentials(tool)?;
        Ok(Caller::connect(self.addr.clone(), tls, login, database, limit, false).await?)
    }
}

/// The database of a tool that reads or writes keys.
#[derive(Debug, Args)]
struct DatabaseArgument {
    /// Database number [default: 0]
    #[arg(long, value_name = "N", env = "RAFTLINE_DB")]
    db: Option<u32>,
}

impl DatabaseArgument {
    fn or_zero(&self) -> u32 {
        self.db.unwrap_or(0)
    }
}

/// Builds the single-threaded runtime of a subcommand.
fn runtime() -> io::Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_all().build()
}

/// Returns the AUTH request, if there is a password. The password comes from the environment, because every local user
/// can read command lines.
fn login(
    tool: &str,
    user: Option<String>,
    fallback: impl FnOnce() -> Option<Vec<u8>>,
) -> Result<Option<Request>, Failure> {
    // The file may be a pipe, which can be read only once.
    static PASSWORD: LazyLock<anyhow::Result<Option<Vec<u8>>>> = LazyLock::new(password);
    let password = PASSWORD
        .as_ref()
        .map_err(|error| Failure::Usage(anyhow!("{error:#}")))?;
    let Some(password) = password.clone().or_else(fallback) else {
        if user.is_some() {
            return Err(Failure::Usage(anyhow!(
                "{tool}: --user requires a password in the environment: set RAFTLINE_PASSWORD or RAFTLINE_PASSWORD_FILE"
            )));
        }
        return Ok(None);
    };
    let user = user.or_else(|| {
        std::env::var("RAFTLINE_USER")
            .ok()
            .filter(|user| !user.is_empty())
    });
    let user = user.unwrap_or_else(|| "default".into());
    Ok(Some(request!["AUTH", user, password]))
}

/// The password that the environment gives. An empty variable counts as unset.
fn password() -> anyhow::Result<Option<Vec<u8>>> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (variable("RAFTLINE_PASSWORD"), variable("RAFTLINE_PASSWORD_FILE")) {
        (Some(_), Some(_)) => {
            bail!("RAFTLINE_PASSWORD and RAFTLINE_PASSWORD_FILE are both set; unset one of them")
        }
        (None, Some(path)) => read_password(path.as_ref())
            .map(Some)
            .context("RAFTLINE_PASSWORD_FILE"),
        (password, None) => Ok(password.map(OsStringExt::into_vec)),
    }
}

/// Prints a subcommand's result. A closed pipe (`| head -1`) is not a failure.
fn tell(result: impl fmt::Display) -> Result<(), Failure> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{result}").and_then(|()| out.flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            let error = anyhow::Error::new(error).context("cannot write to standard output");
            Err(Failure::Work(error))
        }
        _ => Ok(()),
    }
}

/// Prints an informational line, ignoring write errors.
fn say(line: impl fmt::Display) {
    tell(line).ok();
}

/// Prints a line to standard error.
fn warn(line: impl fmt::Display) {
    writeln!(io::stderr(), "raftline: {}", plain_error(&line.to_string())).ok();
}

/// Describes an error in a backup. The default text for corruption is meant for a node's own files, where it has
/// further consequences.
fn backup_error(error: SnapshotError) -> anyhow::Error {
    match error {
        SnapshotError::Open(OpenError::Damage(damage)) => {
            anyhow!("{damage}; the file is corrupt or is not a raftline backup")
        }
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_help_mentions_redis_first_and_lists_each_subcommand_once() {
        let (all, help) = (
            Arguments::command(),
            Arguments::command().render_help().to_string(),
        );
        assert!(help.lines().next().unwrap().contains("Redis"), "{help}");
        for command in all.get_subcommands() {
            let rows = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(rows, usize::from(!command.is_hide_set()), "{help}");
        }
    }
}
