//! Loads the complete configuration from a file and the environment.

use std::fs::File;
use std::path::Path;

use super::source::{Source, is_key_variable};
use super::{Config, ConfigError, Extensions, check, read};
use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::text;

/// The complete configuration of a node.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Settings {
    /// The core keys. This set is fixed.
    pub config: Config,
    /// All other keys.
    pub extensions: Extensions,
}

impl Settings {
    /// Reads `path` and the `RAFTLINE_SECTION__KEY` variables of this process.
    ///
    /// # Errors
    /// The file cannot be read, or it or a variable is invalid.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let error_of = |problem| ConfigError {
            problems: vec![format!("{}{problem}", path.display())],
        };
        let bytes = File::open(path).and_then(|file| text::read(file, CONFIGURATION_MAX_BYTES));
        let bytes = bytes.map_err(|error| error_of(format!(": cannot read the file: {error}")))?;
        let text = text::to_utf8(bytes).map_err(|error| error_of(format!(":{error}")))?;
        Settings::with_environment(&path.display().to_string(), &text)
    }

    /// Reads the variables of this process alone. `alternative` names the arguments to give if there are none.
    pub(crate) fn from_environment(alternative: &str) -> Result<Settings, ConfigError> {
        if std::env::vars_os().any(|(name, _)| name.to_str().is_some_and(is_key_variable)) {
            return Settings::with_environment("environment", "");
        }
        let problem = format!("no configuration: give {alternative}, or set RAFTLINE_SECTION__KEY variables");
        Err(ConfigError {
            problems: vec![problem],
        })
    }

    /// Parses `text` and the variables of this process.
    pub(crate) fn with_environment(file: &str, text: &str) -> Result<Settings, ConfigError> {
        Settings::parse(file, text, variables())
    }

    /// These settings, with the users that the files of `[auth]` hold now.
    pub(crate) fn with_current_users(&self) -> anyhow::Result<Settings> {
        let (mut settings, sources) = (self.clone(), &self.extensions.user_sources);
        if !sources.files().is_empty() {
            settings.config.users = Some(sources.read(&mut settings.extensions)?);
        }
        Ok(settings)
    }

    /// Parses `text` and the `RAFTLINE_SECTION__KEY` variables in `environment`. `file` is the name used in errors.
    ///
    /// # Errors
    /// The text or a variable is invalid.
    pub fn parse(
        file: &str,
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Settings, ConfigError> {
        let mut source = Source::new(file, text, environment)?;
        let mut extensions = Extensions::default();
        let mut config = read::config(&mut source, &mut extensions);
        if let Some(config) = &mut config {
            read::confine_listeners(&source, config, &extensions);
            check::config(&mut source, config, &extensions);
        }
        let problems = source.into_problems();
        match config {
            Some(config) if problems.is_empty() => Ok(Settings { config, extensions }),
            _ => Err(ConfigError { problems }),
        }
    }

    /// The sections and keys that differ in `newer` and take effect only after a restart.
    pub fn needs_restart(&self, newer: &Settings) -> Vec<&'static str> {
        let mut changed = self.config.needs_restart(&newer.config);
        changed.extend(self.extensions.needs_restart(&newer.extensions));
        changed
    }
}

/// The environment variables of this process.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
}

/// Gives the remaining keys their defaults.
impl From<Config> for Settings {
    fn from(config: Config) -> Settings {
        let extensions = Extensions {
            is_log_size_set: config.storage.snapshot_log_bytes != read::SNAPSHOT_LOG_BYTES,
            ..Extensions::default()
        };
        Settings { config, extensions }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        let error = Settings::load(Path::new("/dev/zero")).unwrap_err();
        assert!(error.to_string().contains("larger than 16MiB"), "{error}");
    }

    #[test]
    fn patterns_that_are_easily_misread_keep_their_meaning_and_get_a_warning() {
        for (value, patterns, warnings) in [
            ("'a*,b*'", "a*,b*", 1),
            ("['my queue']", "my queue", 1),
            ("'a b'", "a b", 0),
            ("['a,b', 'c']", "a,b c", 0),
        ] {
            let text = format!(
                "node = {{ id = 1, data_dir = '/nonexistent' }}
                 listen = {{ client = '127.0.0.1:1', peer = '127.0.0.1:2' }}
                 cluster = {{ join = true, delivery = 'at-least-once', delivery_except = {value} }}"
            );
            let extensions = Settings::parse("file", &text, []).unwrap().extensions;
            assert_eq!(extensions.delivery.unwrap().except.unwrap(), patterns);
            assert_eq!(extensions.warnings.len(), warnings, "{value}");
        }
    }
}
