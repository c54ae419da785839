//! `raftline check-config`: validates a configuration.

use std::path::PathBuf;

use clap::Args;

use super::{Failure, say};
use crate::config::Config;
use crate::server::check_certificates;

/// Arguments of `raftline check-config`.
#[derive(Debug, Args)]
#[command(
    after_help = "RAFTLINE_SECTION__KEY environment variables override the file, as they do for serve."
)]
pub(super) struct Arguments {
    /// The configuration file; without it, the variables are the whole configuration
    file: Option<PathBuf>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (source, config) = match &arguments.file {
        Some(file) => (file.display().to_string(), Config::load(file)),
        None => ("environment".into(), Config::from_environment("a FILE")),
    };
    let config = config.map_err(Failure::usage)?;
    config.check_exposure().map_err(Failure::usage)?;
    let certificate_warnings = check_certificates(&config).map_err(Failure::usage)?;
    say(format_args!("{source}: OK: {}", config.summary()));
    for warning in config.warnings().iter().chain(&certificate_warnings) {
        say(format_args!("warning: {warning}"));
    }
    Ok(())
}
