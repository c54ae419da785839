//! The command line of `redis-server`.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;

use crate::base::escape::excerpt;
use crate::cmd::cli::input;
use crate::config::{Persistence, SaveRule};
use crate::kv::Policy;

pub(super) const SUPPORTED: &str = "--port, --bind, --dir, --requirepass, --maxmemory, --maxmemory-policy, \
                                    --loglevel, --protected-mode, --appendonly, --appendfsync and --save";

/// The flags, with Redis's defaults. The last of a repeated flag counts.
pub(super) struct Flags {
    pub port: u16,
    pub bind: Vec<String>,
    pub password: Option<Bytes>,
    pub max_memory_bytes: u64,
    pub policy: Policy,
    pub log_level: &'static str,
    pub protected_mode: Option<bool>,
    /// The flags about persistence that were given.
    pub ignored: Vec<String>,
    pub persistence: Persistence,
    /// Whether `--save` has replaced the default rules.
    has_save_rules: bool,
}

impl Flags {
    /// Errors quote no value that could be a password.
    pub(super) fn parse(arguments: &[OsString]) -> Result<Flags> {
        let mut flags = Flags {
            port: 6379,
            bind: vec!["*".into(), "-::*".into()],
            password: None,
            max_memory_bytes: 0,
            policy: Policy::NoEviction,
            log_level: "info",
            protected_mode: None,
            ignored: Vec::new(),
            persistence: Persistence::default(),
            has_save_rules: false,
        };
        for (name, values) in group(arguments)? {
            flags.set(&name, &values).with_context(|| name.clone())?;
        }
        Ok(flags)
    }

    fn set(&mut self, name: &str, values: &[Bytes]) -> Result<()> {
        let one = || match values {
            [value] => Ok(value),
            _ => Err(anyhow!("expected one value, found {}", values.len())),
        };
        let text = || -> Result<&str> { str::from_utf8(one()?).context("the value is not UTF-8") };
        let all = String::from_utf8_lossy(&values.join(&b' ')).into_owned();
        match name {
            "--port" => {
                let port = text()?.parse().ok().filter(|port| *port > 0);
                self.port = port.context("expected a port from 1 to 65535")?;
            }
            "--bind" => self.bind = all.split_whitespace().map(String::from).collect(),
            "--dir" => self.persistence.dir = text()?.into(),
            "--requirepass" => self.password = Some(one()?.clone()).filter(|password| !password.is_empty()),
            "--maxmemory" => {
                self.max_memory_bytes = size(text()?).context("expected a size such as 256mb or 2gb")?;
            }
            "--maxmemory-policy" => {
                let names = Policy::ALL.map(|(_, name)| name).join(", ");
                self.policy = Policy::parse(text()?).with_context(|| format!("expected one of {names}"))?;
            }
            "--loglevel" => {
                let level = choice(text()?, &["debug", "verbose", "notice", "warning", "nothing"])?;
                self.log_level = match level {
                    "debug" => "debug",
                    "warning" => "warn",
                    "nothing" => "off",
                    _ => "info",
                };
            }
            "--protected-mode" => self.protected_mode = Some(choice(text()?, &["yes", "no"])? == "yes"),
            "--appendonly" => self.persistence.appendonly = choice(text()?, &["yes", "no"])? == "yes",
            "--appendfsync" => drop(choice(text()?, &["always", "everysec", "no"])?),
            "--save" => self.add_save_rules(&all)?,
            _ => bail!("raftline does not support this flag; it takes {SUPPORTED}"),
        }
        let is_persistence = matches!(name, "--appendonly" | "--appendfsync" | "--save");
        if is_persistence && !self.ignored.iter().any(|known| known == name) {
            self.ignored.push(name.into());
        }
        Ok(())
    }

    fn add_save_rules(&mut self, text: &str) -> Result<()> {
        let numbers: Option<Vec<u64>> = text
            .split_whitespace()
            .map(|number| number.parse().ok())
            .collect();
        let numbers = numbers.context("expected seconds and numbers of changes, or \"\"")?;
        if !std::mem::replace(&mut self.has_save_rules, true) || numbers.is_empty() {
            self.persistence.save.clear();
        }
        let mut numbers = numbers.into_iter();
        while let Some(seconds) = numbers.next() {
            let changes = numbers.next().unwrap_or(1);
            self.persistence.save.push(SaveRule { seconds, changes });
        }
        Ok(())
    }

    /// The policy in effect. Redis evicts nothing without a limit, whereas a node would when its memory is full.
    pub(super) fn effective_policy(&self) -> Policy {
        match self.max_memory_bytes {
            0 => Policy::NoEviction,
            _ => self.policy,
        }
    }
}

/// Splits the arguments into flags with their values. As in Redis, one argument may hold a flag and its values, and a
/// flag's first value may start with `--`, except that of `--save`, which may have none.
fn group(arguments: &[OsString]) -> Result<Vec<(String, Vec<Bytes>)>> {
    let mut flags: Vec<(String, Vec<Bytes>)> = Vec::new();
    for argument in arguments {
        let argument = Bytes::from(argument.clone().into_vec());
        let name = argument.split(|byte| b" \t=".contains(byte)).next();
        let shown = excerpt(name.unwrap_or_default(), 200);
        let is_flag = argument.starts_with(b"--");
        match flags.last_mut() {
            Some((name, values)) if !is_flag || (values.is_empty() && takes_any_value(name)) => {
                values.push(argument);
            }
            _ if is_flag => {
                let mut words = input::parse(&argument).unwrap_or_default().into_iter();
                ensure!(
                    words.next().is_some_and(|word| !word.contains(&b'=')),
                    "{shown}: expected the flag and its value as separate arguments"
                );
                flags.push((shown.to_ascii_lowercase(), words.collect()));
            }
            _ => bail!(
                "{shown}: raftline reads no configuration file of Redis; give its settings as the flags {SUPPORTED}"
            ),
        }
    }
    Ok(flags)
}

fn takes_any_value(name: &str) -> bool {
    name != "--save"
}

fn choice(text: &str, choices: &[&'static str]) -> Result<&'static str> {
    let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
    found
        .copied()
        .with_context(|| format!("expected one of {}", choices.join(", ")))
}

/// Parses a size in Redis's units. They ignore case, so `MB` is 2²⁰ bytes, unlike in raftline's own settings.
fn size(text: &str) -> Option<u64> {
    let unit = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let factor: u64 = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 1,
        "k" => 1000,
        "kb" => 1 << 10,
        "m" => 1_000_000,
        "mb" => 1 << 20,
        "g" => 1_000_000_000,
        "gb" => 1 << 30,
        _ => return None,
    };
    text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(factor)
}
