//! Runs commands from a pipe or a file, one per line.

use std::io::{self, BufRead, Write};

use anyhow::anyhow;

use super::{Done, INPUT_MAX_BYTES, Shell, Stop, execute, input};
use crate::cmd::Failure;
use crate::cmd::file_kind::{FileKind, starts_resp_request};
use crate::cmd::remote::Reply;

/// Runs the script to its end. An error reply does not stop it, but makes it fail.
pub(super) fn run(mut shell: Shell, mut source: impl BufRead) -> Result<(), Failure> {
    if let Some(kind) = source.fill_buf().ok().and_then(FileKind::of) {
        return Err(Failure::Work(anyhow!(
            "{}\nNothing was executed.",
            wrong_kind(kind)
        )));
    }
    let (mut commands, mut failed) = (0_u64, 0_u64);
    for number in 1_u64.. {
        let stopped = |cause: String| {
            Failure::Work(anyhow!(
                "line {number}: {cause}\nThis line and those after it were not executed."
            ))
        };
        let line = input::read_line(&mut source, INPUT_MAX_BYTES);
        let Some(line) = line.map_err(|error| stopped(format!("cannot read standard input: {error}")))?
        else {
            break;
        };
        if starts_resp_request(&line) {
            return Err(stopped(wrong_kind(FileKind::Resp)));
        }
        let parsed = input::parse(&line);
        let is_last = matches!(parsed.as_deref(), Ok([arg]) if arg.eq_ignore_ascii_case(b"QUIT"));
        let result = match parsed {
            Ok(args) if args.is_empty() => continue,
            Ok(args) => shell
                .runtime
                .block_on(execute(&mut shell.caller, &args, shell.style, shell.reach)),
            Err(error) => reject(&mut shell, &line, error),
        };
        commands += 1;
        match result {
            Ok(Done::Success) => {}
            Ok(Done::Error(text)) => {
                writeln!(io::stderr(), "line {number}: {text}").ok();
                failed += 1;
            }
            Err(Stop::Unreachable(error)) => return Err(stopped(error.to_string())),
            Err(Stop::OutputClosed) => {
                return Err(Failure::Work(anyhow!(
                    "line {number}: standard output was closed; the remaining lines were not executed"
                )));
            }
            Err(stop) => return stop.result(),
        }
        if is_last {
            break;
        }
    }
    shell.finish()?;
    if failed > 0 {
        return Err(Failure::Work(anyhow!("{failed} of {commands} commands failed")));
    }
    Ok(())
}

fn wrong_kind(kind: FileKind) -> String {
    format!("expected one command per line, but {}", kind.describe())
}

/// Prints an error reply for a malformed line: programs expect one reply per command.
fn reject(shell: &mut Shell, line: &[u8], error: String) -> Result<Done, Stop> {
    shell.caller.not_executed(line);
    shell
        .style
        .reply(&Reply::error(error.clone()), false, &mut io::stdout().lock())?;
    Ok(Done::Error(error))
}
