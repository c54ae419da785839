//! Loads the configuration from a file and the environment.

use std::fs::File;
use std::path::Path;

use super::source::{Source, is_key_variable};
use super::{Config, ConfigError, check, read};
use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::text;

impl Config {
    /// Reads `path` and the `RAFTLINE_SECTION__KEY` variables of this process.
    ///
    /// # Errors
    /// The file cannot be read, or it or a variable is invalid.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        let error_of = |problem| ConfigError {
            problems: vec![format!("{}{problem}", path.display())],
        };
        let bytes = File::open(path).and_then(|file| text::read(file, CONFIGURATION_MAX_BYTES));
        let bytes = bytes.map_err(|error| error_of(format!(": cannot read the file: {error}")))?;
        let text = text::to_utf8(bytes).map_err(|error| error_of(format!(":{error}")))?;
        Config::with_environment(&path.display().to_string(), &text)
    }

    /// Reads the variables of this process alone. `alternative` names the arguments to give if there are none.
    pub(crate) fn from_environment(alternative: &str) -> Result<Config, ConfigError> {
        if std::env::vars_os().any(|(name, _)| name.to_str().is_some_and(is_key_variable)) {
            return Config::with_environment("environment", "");
        }
        let problem = format!("no configuration: give {alternative}, or set RAFTLINE_SECTION__KEY variables");
        Err(ConfigError {
            problems: vec![problem],
        })
    }

    /// Parses `text` and the variables of this process.
    pub(crate) fn with_environment(file: &str, text: &str) -> Result<Config, ConfigError> {
        Config::parse(file, text, variables())
    }

    /// This configuration, with the users that the files of `[auth]` hold now.
    pub(crate) fn with_current_users(&self) -> anyhow::Result<Config> {
        let (mut config, sources) = (self.clone(), &self.auth.sources);
        if !sources.files().is_empty() {
            config.auth.users = Some(sources.read(&mut config.value_warnings)?);
        }
        Ok(config)
    }

    /// Parses `text` and the `RAFTLINE_SECTION__KEY` variables in `environment`. `file` is the name used in errors.
    ///
    /// # Errors
    /// The text or a variable is invalid.
    pub fn parse(
        file: &str,
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Config, ConfigError> {
        let mut source = Source::new(file, text, environment)?;
        let mut config = read::config(&mut source);
        if let Some(config) = &mut config {
            read::confine_listeners(&source, config);
            check::config(&mut source, config);
        }
        let problems = source.into_problems();
        match config {
            Some(config) if problems.is_empty() => Ok(config),
            _ => Err(ConfigError { problems }),
        }
    }
}

/// The environment variables of this process.
fn variables() -> impl Iterator<Item = (String, String)> {
    std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_rejected() {
        let error = Config::load(Path::new("/dev/zero")).unwrap_err();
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
            let config = Config::parse("file", &text, []).unwrap();
            assert_eq!(config.cluster.delivery.unwrap().except.unwrap(), patterns);
            assert_eq!(config.value_warnings.len(), warnings, "{value}");
        }
    }
}
