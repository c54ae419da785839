//! `raftline hash-password`: makes an Argon2id hash for `password_hash`.

use std::io::{self, IsTerminal, Read};

use anyhow::Context;
use clap::Args;
use rustix::termios::{LocalModes, OptionalActions, SpecialCodeIndex, tcgetattr, tcsetattr};

use super::{Failure, tell};
use crate::base::text;
use crate::client::PasswordHash;
use crate::config::{PASSWORD_FILE_MAX_BYTES, password_in};

/// Arguments of `raftline hash-password`.
#[derive(Debug, Args)]
#[command(after_help = "\
Asks for the password twice on a terminal. Otherwise reads it from standard input, without its line ending.

Example:
  raftline hash-password < password.txt")]
pub(super) struct Arguments {}

pub(super) fn run() -> Result<(), Failure> {
    let input = if io::stdin().is_terminal() {
        ask_twice()?
    } else {
        read_input()?
    };
    let password = password_in(&input).map_err(Failure::Usage)?;
    tell(PasswordHash::generate(password).context("cannot hash the password")?)
}

fn read_input() -> Result<Vec<u8>, Failure> {
    let input = text::read(io::stdin(), PASSWORD_FILE_MAX_BYTES);
    Ok(input.context("cannot read standard input")?)
}

fn ask_twice() -> Result<Vec<u8>, Failure> {
    let ask = |prompt| {
        let line = ask(prompt).context("cannot read from the terminal")?;
        line.ok_or(Failure::Interrupted)
    };
    let password = ask("Password: ")?;
    if password != ask("Repeat it: ")? {
        return Err(Failure::Work(anyhow::anyhow!("the passwords do not match")));
    }
    Ok(password)
}

/// Reads a line without echo. Ctrl-C returns `None` instead of raising a signal, so that the echo is restored.
fn ask(prompt: &str) -> io::Result<Option<Vec<u8>>> {
    let normal = tcgetattr(io::stdin())?;
    let (mut hidden, interrupt) = (normal.clone(), normal.special_codes[SpecialCodeIndex::VINTR]);
    hidden.local_modes.remove(LocalModes::ECHO | LocalModes::ISIG);
    hidden.special_codes[SpecialCodeIndex::VEOL] = interrupt;
    tcsetattr(io::stdin(), OptionalActions::Now, &hidden)?;
    eprint!("{prompt}");
    // A terminal delivers one line per read.
    let mut line = vec![0; 4096];
    let count = io::stdin().read(&mut line);
    tcsetattr(io::stdin(), OptionalActions::Now, &normal)?;
    eprintln!();
    line.truncate(count?);
    Ok((line.last() != Some(&interrupt)).then_some(line))
}
