//! `raftline check-config`: validates a configuration file.

use std::path::PathBuf;

use clap::Args;

use super::{Failure, say};
use crate::config::{Exposure, Settings};
use crate::server::check_certificates;

/// Arguments of `raftline check-config`.
#[derive(Debug, Args)]
#[command(
    after_help = "RAFTLINE_SECTION__KEY environment variables override the file, as they do for serve."
)]
pub(super) struct Arguments {
    /// The configuration file
    file: PathBuf,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let settings = Settings::load(&arguments.file).map_err(Failure::usage)?;
    let config = &settings.config;
    let certificate_warnings = check_certificates(config).map_err(Failure::usage)?;
    say(format_args!(
        "{}: OK: {}",
        arguments.file.display(),
        config.summary()
    ));
    let exposed = Exposure::configured(config).warnings(&settings);
    for warning in config
        .warnings()
        .iter()
        .chain(&exposed)
        .chain(&certificate_warnings)
    {
        say(format_args!("warning: {warning}"));
    }
    Ok(())
}
