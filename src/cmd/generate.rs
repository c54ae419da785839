//! `raftline completions` and `raftline man`: files generated from the definition of the command line.

use std::fs;
use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Command};
use clap_complete::Shell;

use super::{Failure, tell};

/// Arguments of `raftline completions`.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  source <(raftline completions bash)")]
pub(super) struct Completions {
    /// The shell that will load the script
    shell: Shell,
}

/// Arguments of `raftline man`.
#[derive(Debug, Args)]
pub(super) struct Man {
    /// The directory for the pages, such as /usr/local/share/man/man1
    dir: PathBuf,
}

pub(super) fn completions(arguments: &Completions, mut command: Command) -> Result<(), Failure> {
    // The generator panics if a write fails, as it does on a closed pipe.
    let mut script = Vec::new();
    clap_complete::generate(arguments.shell, &mut command, "raftline", &mut script);
    tell(String::from_utf8_lossy(&script).trim_end())
}

pub(super) fn man(Man { dir }: &Man, command: Command) -> Result<(), Failure> {
    fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(command, dir))
        .with_context(|| format!("cannot write man pages to {}", dir.display()))
        .map_err(Failure::Work)
}
