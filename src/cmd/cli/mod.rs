//! `raftline cli`: sends commands to a cluster from the command line, a pipe or a prompt.
//!
//! `remote` talks to the nodes, and `feed` resumes change feeds. `print` formats replies; `prompt`, `syntax` and
//! `history` make up the interactive mode. `redis` is the binary under the name `redis-cli`.

mod all_shards;
mod feed;
mod history;
pub(super) mod input;
mod print;
mod prompt;
pub(super) mod redis;
mod script;
mod subscription;
mod syntax;

use std::ffi::OsString;
use std::io::{self, BufWriter, IsTerminal, Read, Write};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use anyhow::{Context, anyhow};
use bytes::Bytes;
use clap::Args;
use tokio::runtime::Runtime;

use super::remote::{Caller, REPLY_MAX_BYTES, Reply, Request, Unreachable, name};
use super::{DatabaseArgument, Failure, NodeArguments, positive_duration, runtime, warn};
use all_shards::Reach;
use feed::Ended;
use print::Style;

/// The maximum size of a line, and of standard input with `-x`.
const INPUT_MAX_BYTES: u64 = REPLY_MAX_BYTES as u64;

const TIMEOUT: Duration = Duration::from_secs(10);
/// A script is run, replicated and applied, and each may take the default `limits.max_execution_time`.
const SCRIPT_TIME: Duration = Duration::from_secs(90);

/// Arguments of `raftline cli`.
#[derive(Debug, Args)]
#[command(after_help = "\
Without COMMAND, reads one command per line from a prompt or standard input. Lines that start with # are comments.
Quoting follows the line protocol: \"…\" supports \\n \\r \\t \\\" \\\\ \\xHH, and '…' supports only \\'.
A failed line does not stop a script, but a line that cannot be sent aborts its transaction.
After a failed SELECT, commands on keys are not sent until a SELECT succeeds.
A change of users, functions or replicated settings goes to every shard.

Examples:
  raftline cli                                open a prompt with history, completion and hints
  raftline cli GET greeting                   run one command
  raftline cli -x SET motd < /etc/motd        read the last argument from standard input
  raftline cli --json RAFT MEMBERS            print the reply as JSON
  raftline cli --addr a:7238,b:7238 HELP SET  use the first node that responds
  raftline cli --user app GET app/a           authenticate with the password in RAFTLINE_PASSWORD
  raftline cli --all-shards DBSIZE            run a command without keys in each shard
  raftline cli < commands                     run a script

Exit codes: 0 success; 1 error reply, connection failure or unfinished transaction; 2 invalid arguments.")]
pub(super) struct Arguments {
    #[command(flatten)]
    nodes: NodeArguments,
    #[command(flatten)]
    database: DatabaseArgument,
    /// Time limit for each command, including retries [default: 10s; 100s for a running script or transaction]
    #[arg(long, value_name = "TIME", value_parser = positive_duration)]
    timeout: Option<Duration>,
    /// Print each reply as one line of JSON; invalid UTF-8 becomes {"base64":"…"}
    #[arg(long, conflicts_with_all = ["raw", "no_raw"])]
    json: bool,
    /// Print raw bytes without quotes [default when the output is not a terminal]
    #[arg(long, conflicts_with = "no_raw")]
    raw: bool,
    /// Print replies with their types, as on a terminal
    #[arg(long)]
    no_raw: bool,
    /// Read the command's last argument from standard input
    #[arg(short = 'x', requires = "command")]
    x: bool,
    /// Run the command once in each shard
    #[arg(long, requires = "command")]
    all_shards: bool,
    /// Change users, functions, settings or all keys only in the shard of the first address
    #[arg(long, conflicts_with = "all_shards")]
    one_shard: bool,
    /// The command and its arguments
    #[arg(value_name = "COMMAND", trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<OsString>,
}

/// How a command ended.
enum Done {
    /// With a reply that is not an error.
    Success,
    /// With this error reply, which was printed.
    Error(String),
}

/// Why no further command can be executed.
enum Stop {
    /// The reader closed standard output (`| head -1`), which is not a failure.
    OutputClosed,
    /// No node can be reached.
    Unreachable(anyhow::Error),
    /// The output or the input fails.
    Failed(anyhow::Error),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Stop {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Stop::OutputClosed,
            _ => Stop::Failed(anyhow!(error).context("cannot write to standard output")),
        }
    }
}

impl From<Unreachable> for Stop {
    fn from(error: Unreachable) -> Stop {
        Stop::Unreachable(error.into())
    }
}

impl Stop {
    /// Converts this to the result of a single command or a script.
    fn result(self) -> Result<(), Failure> {
        match self {
            Stop::OutputClosed => Ok(()),
            Stop::Unreachable(error) | Stop::Failed(error) => Err(Failure::Work(error)),
        }
    }
}

pub(super) fn run(arguments: Arguments) -> Result<(), Failure> {
    let args = command(&arguments)?;
    let (login, tls) = arguments.nodes.credentials("cli")?;
    let runtime = runtime()?;
    let is_terminal = io::stdout().is_terminal();
    let is_interactive = args.is_empty() && is_terminal && io::stdin().is_terminal();
    let style = match (arguments.json, arguments.raw, arguments.no_raw) {
        (true, _, _) => Style::Json,
        (_, true, _) => Style::Raw,
        (_, _, true) => Style::Terminal,
        _ if is_terminal => Style::Terminal,
        _ => Style::Raw,
    };
    let mut caller = runtime.block_on(Caller::connect(
        arguments.nodes.addr,
        tls,
        login,
        arguments.database.or_zero(),
        arguments.timeout.unwrap_or(TIMEOUT),
        is_interactive,
    ))?;
    caller.await_scripts(arguments.timeout.map_or(SCRIPT_TIME, |_| Duration::ZERO));
    if caller.affinity().slots().is_none() {
        runtime.block_on(caller.prefer_leader());
    }
    runtime.block_on(caller.follow_slots());
    let shell = Shell {
        runtime,
        caller,
        style,
        is_terminal,
        reach: if arguments.one_shard {
            Reach::OneShard
        } else {
            Reach::AllShards
        },
    };
    if is_interactive {
        prompt::run(shell)
    } else if args.is_empty() {
        script::run(shell, io::stdin().lock())
    } else if arguments.all_shards {
        all_shards::run(shell, &args)
    } else {
        shell.one(&args)
    }
}

/// The command given on the command line.
fn command(arguments: &Arguments) -> Result<Request, Failure> {
    let args = arguments.command.iter().cloned().map(OsString::into_vec);
    let mut args: Request = args.map(Bytes::from).collect();
    if let Some(option) = args.first().filter(|arg| arg.starts_with(b"-")) {
        return Err(unknown_option(option));
    }
    if arguments.x {
        args.push(read_argument()?);
    }
    Ok(args)
}

/// Reads the argument of `-x`.
fn read_argument() -> Result<Bytes, Failure> {
    let mut input = Vec::new();
    let read = io::stdin()
        .lock()
        .take(INPUT_MAX_BYTES + 1)
        .read_to_end(&mut input);
    read.context("cannot read standard input")?;
    if input.len() as u64 > INPUT_MAX_BYTES {
        let text = "standard input exceeds the maximum request size";
        return Err(Failure::Work(anyhow!(text)));
    }
    Ok(input.into())
}

/// Whether a command line that asks for help means `cli -h HOST`, as in redis-cli. A health check with it must fail.
pub(super) fn names_host(arguments: &[OsString]) -> bool {
    let mut rest = arguments
        .iter()
        .skip_while(|argument| !argument.as_encoded_bytes().starts_with(b"-h"));
    arguments.first().is_some_and(|first| first == "cli")
        && rest
            .next()
            .is_some_and(|flag| flag != "-h" || rest.next().is_some())
}

/// The error for an unknown option. For one of redis-cli, it names the equivalent.
pub(super) fn unknown_option(option: &[u8]) -> Failure {
    let advice = match option {
        [b'-', b'h' | b'p', ..] => "use --addr HOST:PORT, or see",
        b"-n" => "use --db N, or see",
        b"-u" => "use --addr HOST:PORT, --db N and --user NAME, or see",
        b"-a" => "set RAFTLINE_PASSWORD, or see",
        _ => "see",
    };
    let option = crate::base::escape::excerpt(option, 40);
    Failure::Usage(anyhow!(
        "cli: unknown option '{option}'; {advice} `raftline cli --help`"
    ))
}

/// The state needed to execute commands and print their replies.
struct Shell {
    runtime: Runtime,
    caller: Caller,
    style: Style,
    /// Whether standard output is a terminal.
    is_terminal: bool,
    reach: Reach,
}

impl Shell {
    /// Runs the single command given on the command line.
    fn one(mut self, args: &[Bytes]) -> Result<(), Failure> {
        match self
            .runtime
            .block_on(execute(&mut self.caller, args, self.style, self.reach))
        {
            Ok(Done::Success) => self.finish(),
            Ok(Done::Error(text)) if !self.is_terminal => Err(Failure::Work(anyhow!(text))),
            Ok(Done::Error(_)) => Err(Failure::Exit(1)),
            Err(stop) => stop.result(),
        }
    }

    /// Ends the session, which is a failure if a transaction is still open.
    fn finish(self) -> Result<(), Failure> {
        if self.caller.awaits_exec() {
            let text = "the input ended after MULTI without EXEC; the transaction was discarded";
            return Err(Failure::Work(anyhow!(text)));
        }
        Ok(())
    }
}

/// Executes one command and prints its reply or stream.
async fn execute(caller: &mut Caller, args: &[Bytes], style: Style, reach: Reach) -> Result<Done, Stop> {
    let mut is_complete = false;
    let mut out = BufWriter::new(io::stdout().lock());
    let reply = if feed::is_stream(args) && !caller.in_transaction() {
        if let Some(slots) = caller
            .home_slots()
            .filter(|slots| all_shards::is_partial(*slots, args))
        {
            warn(format_args!(
                "this feed covers only slots {slots}; start one in each shard"
            ));
        }
        let ended = match name(args) == b"FEED" {
            true => feed::run(caller, args, style, &mut out).await,
            false => subscription::run(caller, args, style, &mut out).await,
        };
        match ended {
            Ended::Rejected(reply) => reply,
            Ended::Unwritable(error) => return Err(error.into()),
            Ended::Unreachable(error, Some(again)) => return Err(lost_feed(caller, &error, &again)),
            Ended::Unreachable(error, None) => return Err(error.into()),
        }
    } else if style == Style::Terminal && is_plain_help(args) && !caller.in_transaction() {
        caller.call(&["HELP".into(), "GROUPS".into()]).await?
    } else {
        let reply;
        (reply, is_complete) = all_shards::call(caller, args, reach).await?;
        reply
    };
    style.reply(&reply, print::is_page(args), &mut out)?;
    out.flush()?;
    if let Some(slots) = caller.affinity().slots()
        && reply.code().is_none()
        && !is_complete
        && all_shards::is_partial(slots, args)
    {
        warn(format_args!(
            "this command covered only the shard with slots {slots}; --all-shards runs it in every shard"
        ));
    }
    Ok(match reply {
        Reply::Error(text) => Done::Error(String::from_utf8_lossy(&text).into_owned()),
        _ => Done::Success,
    })
}

/// `again` is the command that resumes the feed.
fn lost_feed(caller: &Caller, error: &Unreachable, again: &str) -> Stop {
    let place = match caller.database() {
        Some(0) | None => String::new(),
        Some(database) => format!(" in database {database}"),
    };
    Stop::Unreachable(anyhow!("{error}\nTo resume the feed{place}: {again}"))
}

fn is_plain_help(args: &[Bytes]) -> bool {
    matches!(args, [name] if name.eq_ignore_ascii_case(b"HELP"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cmd::address;

    #[test]
    fn addresses_have_a_port_by_default() {
        assert_eq!(address("db-1").unwrap(), "db-1:7238");
        assert_eq!(address("[::1]:9").unwrap(), "[::1]:9");
        assert_eq!(address("[::1]").unwrap(), "[::1]:7238");
        for wrong in ["", "a:", "a:0", "a b", "::1"] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_are_not_zero() {
        assert_eq!(positive_duration("1m").unwrap(), Duration::from_secs(60));
        assert_eq!(positive_duration("0.5s").unwrap(), Duration::from_millis(500));
        assert!(positive_duration("0").is_err() && positive_duration("10").is_err());
    }
}
