//! `raftline check-config`: validates a configuration.

use std::path::PathBuf;

use clap::Args;

use super::{Failure, say};
use crate::config::Settings;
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
    let (source, settings) = match &arguments.file {
        Some(file) => (file.display().to_string(), Settings::load(file)),
        None => ("environment".into(), Settings::from_environment("a FILE")),
    };
    let settings = settings.map_err(Failure::usage)?;
    settings.check_exposure().map_err(Failure::usage)?;
    let config = &settings.config;
    let certificate_warnings = check_certificates(config).map_err(Failure::usage)?;
    say(format_args!("{source}: OK: {}", config.summary()));
    for warning in config
        .warnings()
        .iter()
        .chain(&settings.extensions.warnings)
        .chain(&certificate_warnings)
    {
        say(format_args!("warning: {warning}"));
    }
    Ok(())
}
