//! The binary under the name `redis-cli` or `valkey-cli`, for health checks and scripts that were written for those.
//!
//! They depend on its conventions, which differ from those of `raftline cli`: one RESP2 connection, no retries, and the
//! exit code 0 after an error reply. For example, many compose files send `PING` without the server's password.

mod dump;
mod modes;

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal, Write};
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use tokio::runtime::Runtime;

use super::all_shards::Reach;
use super::print::{self, Style};
use super::{INPUT_MAX_BYTES, SCRIPT_TIME, Shell, TIMEOUT, input, prompt, read_argument};
use crate::base::address::split_address;
use crate::base::escape::excerpt;
use crate::cmd::remote::{Caller, Link, Reply, Request, name, request};
use crate::cmd::transfer::redis::{SYSTEM_CA, Url};
use crate::cmd::{Failure, runtime, tell};
use crate::net::{Stream, TlsClient, unix};

const SUPPORTED: &str = "-h, -p, -s, -a, -n, -u, -t, -c, -r, -i, -e, -x, --user, --pass, --raw, --no-raw, \
                         --no-auth-warning, --tls, --insecure, --cacert, --cert, --key, --scan, --pattern, --count, \
                         --hotkeys, --pipe, --rdb and --eval";

/// How often `-c` follows `MOVED` for one command.
const REDIRECTIONS_MAX: u32 = 5;

/// The options that replace the sending of commands.
enum Mode {
    Scan,
    HotKeys,
    Pipe,
    Rdb(PathBuf),
    Eval(PathBuf),
}

#[derive(Default)]
struct TlsOptions {
    is_on: bool,
    is_insecure: bool,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
}

impl TlsOptions {
    fn load(&self, host: &str) -> Result<TlsClient> {
        let identity = self.cert.as_deref().zip(self.key.as_deref());
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        match self.ca.as_deref() {
            _ if self.is_insecure => TlsClient::load_lenient(None, identity),
            // Redis's client checks no name, so a certificate rarely has the address that the health check uses.
            Some(ca) if is_local => TlsClient::load_lenient(Some(ca), identity),
            ca => Ok(TlsClient::load(ca.unwrap_or(SYSTEM_CA.as_ref()), identity)?),
        }
    }
}

struct Options {
    host: String,
    port: u16,
    socket: Option<PathBuf>,
    tls: Option<TlsClient>,
    tls_options: TlsOptions,
    user: Option<Bytes>,
    password: Option<Bytes>,
    database: u32,
    /// `-t`.
    connect_timeout: Duration,
    /// `-c`.
    follows_moved: bool,
    /// `-r`: how often the command is sent. A negative count has no end.
    repeats: i64,
    /// `-i`: the pause between two of them.
    interval: Duration,
    style: Style,
    /// `-e`.
    fails_on_error: bool,
    /// `-x`.
    reads_argument: bool,
    mode: Option<Mode>,
    /// The arguments of SCAN that `--pattern` and `--count` stand for.
    scan: Request,
    command: Request,
}

impl Options {
    fn parse(arguments: &[OsString]) -> Result<Options> {
        let mut options = Options {
            host: "127.0.0.1".into(),
            port: 6379,
            socket: None,
            tls: None,
            tls_options: TlsOptions::default(),
            user: None,
            password: password_variable().map(Bytes::from),
            database: 0,
            connect_timeout: TIMEOUT,
            follows_moved: false,
            repeats: 1,
            interval: Duration::ZERO,
            style: if io::stdout().is_terminal() {
                Style::Terminal
            } else {
                Style::Raw
            },
            fails_on_error: false,
            reads_argument: false,
            mode: None,
            scan: Vec::new(),
            command: Vec::new(),
        };
        let mut rest = arguments
            .iter()
            .map(|argument| Bytes::from(argument.clone().into_vec()))
            .peekable();
        while let Some(flag) = rest.next_if(|argument| argument.starts_with(b"-")) {
            let shown = excerpt(flag.split(|byte| *byte == b'=').next().unwrap_or_default(), 40);
            options.set(&flag, &mut rest).context(shown)?;
        }
        options.command = rest.collect();
        if options.tls_options.is_on {
            options.tls = Some(options.tls_options.load(&options.host)?);
        }
        Ok(options)
    }

    fn set(&mut self, flag: &[u8], rest: &mut dyn Iterator<Item = Bytes>) -> Result<()> {
        let mut value = || rest.next().context("expected a value");
        let text = |value: Bytes| String::from_utf8_lossy(&value).into_owned();
        let path = |value: Bytes| PathBuf::from(OsString::from_vec(value.into()));
        let seconds = |value: Bytes| {
            let time = text(value)
                .parse()
                .ok()
                .and_then(|time| Duration::try_from_secs_f64(time).ok());
            time.context("expected a number of seconds")
        };
        match flag {
            b"-h" => self.host = text(value()?),
            b"-p" => self.port = text(value()?).parse().ok().context("expected a port")?,
            b"-n" => {
                self.database = text(value()?)
                    .parse()
                    .ok()
                    .context("expected a database number")?
            }
            b"-t" => {
                self.connect_timeout = Some(seconds(value()?)?)
                    .filter(|time| !time.is_zero())
                    .unwrap_or(TIMEOUT)
            }
            b"-c" => self.follows_moved = true,
            b"-r" => self.repeats = text(value()?).parse().ok().context("expected a count")?,
            b"-i" => self.interval = seconds(value()?)?,
            b"-a" | b"--pass" => self.password = Some(value()?),
            b"--user" => self.user = Some(value()?),
            b"-u" => self.set_url(&text(value()?))?,
            b"-s" => self.socket = Some(path(value()?)),
            b"--tls" => self.tls_options.is_on = true,
            b"--insecure" => self.tls_options.is_insecure = true,
            b"--cacert" => self.tls_options.ca = Some(path(value()?)),
            b"--cert" => self.tls_options.cert = Some(path(value()?)),
            b"--key" => self.tls_options.key = Some(path(value()?)),
            b"-e" => self.fails_on_error = true,
            b"-x" => self.reads_argument = true,
            b"--raw" => self.style = Style::Raw,
            b"--no-raw" => self.style = Style::Terminal,
            b"--no-auth-warning" => {}
            b"--scan" => self.mode = Some(Mode::Scan),
            b"--hotkeys" => self.mode = Some(Mode::HotKeys),
            b"--pattern" => self.scan.extend(request!["MATCH", value()?]),
            b"--count" => self.scan.extend(request!["COUNT", value()?]),
            b"--pipe" => self.mode = Some(Mode::Pipe),
            b"--rdb" => self.mode = Some(Mode::Rdb(path(value()?))),
            b"--eval" => self.mode = Some(Mode::Eval(path(value()?))),
            _ => bail!("raftline does not support this option; it takes {SUPPORTED}"),
        }
        Ok(())
    }

    fn set_url(&mut self, text: &str) -> Result<()> {
        let url = match text.strip_prefix("valkey") {
            Some(rest) => Url::parse(&format!("redis{rest}"))?,
            None => Url::parse(text)?,
        };
        let (host, port) = split_address(url.address());
        (self.host, self.port) = (host.into(), port.parse()?);
        self.database = url.database().unwrap_or(self.database);
        self.tls_options.is_on |= url.tls;
        match url.login().as_deref() {
            Some([_, password]) => self.password = Some(password.clone()),
            Some([_, user, password]) => {
                (self.user, self.password) = (Some(user.clone()), Some(password.clone()))
            }
            _ => {}
        }
        Ok(())
    }

    fn address(&self) -> String {
        join_address(&self.host, self.port)
    }

    fn login(&self) -> Option<Request> {
        let words = [
            Some("AUTH".into()),
            self.user.clone(),
            Some(self.password.clone()?),
        ];
        Some(words.into_iter().flatten().collect())
    }
}

pub(in crate::cmd) fn password_variable() -> Option<Vec<u8>> {
    let names = ["VALKEYCLI_AUTH", "REDISCLI_AUTH"];
    names.into_iter().find_map(env::var_os).map(OsString::into_vec)
}

pub(in crate::cmd) fn run(arguments: &[OsString]) -> Result<(), Failure> {
    match arguments {
        [only] if only == "-v" || only == "--version" => {
            return tell(concat!("raftline ", env!("CARGO_PKG_VERSION")));
        }
        [only] if only == "--help" => {
            return tell(format_args!("Sends a command. Takes the options {SUPPORTED}."));
        }
        _ => {}
    }
    // Docker reserves the exit code 2 of a health check.
    let mut options = Options::parse(arguments)?;
    let runtime = runtime()?;
    match &options.mode {
        Some(Mode::Rdb(path)) => return Ok(dump::save(&runtime, &options, path)?),
        Some(Mode::Eval(path)) => options.command = modes::eval_request(path, &options.command)?,
        // The prompt needs a port. On a socket, the lines are sent as they are typed.
        None if options.socket.is_some() => {}
        None if options.command.is_empty() && io::stdin().is_terminal() && io::stdout().is_terminal() => {
            return open_prompt(runtime, &options);
        }
        _ => {}
    }
    if options.reads_argument {
        options.command.push(read_argument()?);
    }
    match runtime.block_on(converse(&options)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(Failure::Exit(1)),
        // As in `redis-cli INFO | grep -q loading:0`.
        Err(error) if error.is::<OutputClosed>() => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("standard output was closed")]
struct OutputClosed;

fn output(text: &[u8]) -> Result<()> {
    match io::stdout().write_all(text) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => bail!(OutputClosed),
        written => written.context("cannot write to standard output"),
    }
}

fn open_prompt(runtime: Runtime, options: &Options) -> Result<(), Failure> {
    let (addresses, login) = (vec![options.address()], options.login());
    let connecting = Caller::connect(
        addresses,
        options.tls.clone(),
        login,
        options.database,
        TIMEOUT,
        true,
    );
    let mut caller = runtime.block_on(connecting)?;
    caller.await_scripts(SCRIPT_TIME);
    prompt::run(Shell {
        runtime,
        caller,
        style: options.style,
        is_terminal: true,
        reach: Reach::OneShard,
    })
}

/// Connects, logs in and selects the database.
async fn open(options: &Options, address: &str) -> Result<Link> {
    let (address, link) = match &options.socket {
        Some(path) => (
            path.display().to_string(),
            unix::connect(path).await.map(Stream::Plain).map(Link::new),
        ),
        None => (
            address.to_owned(),
            Link::connect(address, options.tls.as_ref(), options.connect_timeout).await,
        ),
    };
    let mut link = link.with_context(|| format!("Could not connect to Redis at {address}"))?;
    if let Some(login) = options.login()
        && let Reply::Error(text) = link.call(&login, None).await?
    {
        writeln!(io::stderr(), "AUTH failed: {}", String::from_utf8_lossy(&text)).ok();
    }
    if options.database != 0 {
        let reply = link
            .call(&request!["SELECT", options.database.to_string()], None)
            .await?;
        // Redis's client would run the command in database 0. Without a login, it fails anyway.
        if reply.code() != Some(b"NOAUTH") {
            reply.into_result().context("SELECT failed")?;
        }
    }
    Ok(link)
}

/// Sends the command, or else each line of standard input. Returns `false` if `-e` has met an error reply.
async fn converse(options: &Options) -> Result<bool> {
    let mut link = open(options, &options.address()).await?;
    match options.mode {
        Some(Mode::Scan) => return modes::scan(&mut link, options).await.map(|()| true),
        Some(Mode::HotKeys) => return modes::hot_keys(&mut link, options).await.map(|()| true),
        Some(Mode::Pipe) => return modes::pipe(&mut link).await,
        _ if !options.command.is_empty() => return repeat(&mut link, options).await,
        _ => {}
    }
    while let Some(line) = input::read_line(&mut io::stdin().lock(), INPUT_MAX_BYTES)? {
        let command = input::parse(&line).map_err(|error| anyhow!(error))?;
        let result = match command.is_empty() {
            true => Ok(true),
            false => execute(&mut link, &command, options).await,
        };
        if !result.map_err(|error| anyhow!("{error:#}; the remaining lines were not executed"))? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn repeat(link: &mut Link, options: &Options) -> Result<bool> {
    for count in (0..).take_while(|count| *count != options.repeats) {
        if count > 0 && !options.interval.is_zero() {
            tokio::time::sleep(options.interval).await;
        }
        if !execute(link, &options.command, options).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The address in the error `MOVED slot host:port`, whose host has no brackets.
fn new_owner(reply: &Reply) -> Option<String> {
    let Reply::Error(text) = reply else { return None };
    let (_, address) = str::from_utf8(text)
        .ok()?
        .strip_prefix("MOVED ")?
        .split_once(' ')?;
    let (host, port) = address.rsplit_once(':')?;
    Some(join_address(host, port.parse().ok()?))
}

fn join_address(host: &str, port: u16) -> String {
    match host.contains(':') && !host.starts_with('[') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    }
}

/// Prints the reply, and the messages that follow a subscription.
async fn execute(link: &mut Link, command: &Request, options: &Options) -> Result<bool> {
    let is_stream = matches!(
        name(command).as_slice(),
        b"SUBSCRIBE" | b"PSUBSCRIBE" | b"SSUBSCRIBE" | b"MONITOR"
    );
    link.send(std::slice::from_ref(command)).await?;
    let mut reply = match link.receive(None).await {
        // A server that obeys exits without a reply.
        Err(error) if name(command) == b"SHUTDOWN" && error.kind() == io::ErrorKind::UnexpectedEof => {
            return Ok(true);
        }
        reply => reply?,
    };
    for _ in 0..REDIRECTIONS_MAX {
        let Some(address) = new_owner(&reply).filter(|_| options.follows_moved) else {
            break;
        };
        *link = open(options, &address).await?;
        reply = link.call(command, None).await?;
    }
    loop {
        let is_error = reply.code().is_some();
        if is_error && options.fails_on_error {
            options.style.reply(&reply, false, &mut io::stderr()).ok();
            return Ok(false);
        }
        let mut text = Vec::new();
        options.style.reply(&reply, print::is_page(command), &mut text)?;
        if is_error && options.style == Style::Raw {
            text.push(b'\n');
        }
        output(&text)?;
        if is_error || !is_stream {
            return Ok(true);
        }
        reply = link.receive(None).await?;
    }
}
