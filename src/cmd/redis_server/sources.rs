//! Reads the directives in Redis's order: the file with those that it includes, standard input, and the flags.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;

use super::flags::{Flags, Unknown};
use super::syntax::{CommandLine, Directive, each_line};
use crate::base::glob::Glob;
use crate::base::limits::CONFIGURATION_MAX_BYTES;
use crate::base::{text, units};

const DEPTH_MAX: usize = 16;

#[derive(Default)]
struct Reader {
    flags: Flags,
    /// What a relative `dir` starts from: the last `dir` of a file.
    base: PathBuf,
    bytes: u64,
    /// The directives so far, as flags.
    seen: Vec<OsString>,
    /// Whether a source cannot be read twice.
    has_pipe: bool,
}

/// Returns the configuration, and arguments from which another process gets the same one.
pub(super) fn read(arguments: &[OsString]) -> Result<(Flags, Vec<OsString>)> {
    let (line, mut reader) = (CommandLine::parse(arguments)?, Reader::default());
    if let Some(file) = &line.file {
        reader.include(Path::new(file), 1)?;
        reader.flags.file = Some(file.into());
    }
    if line.reads_input {
        reader.has_pipe = true;
        reader.take_all("standard input", io::stdin(), 1)?;
    }
    for flag in line.flags {
        let name = format!("--{}", flag.name);
        reader.take(flag, 0).context(name)?;
    }
    let databases = reader.flags.effective_databases();
    ensure!(
        u64::from(reader.flags.cache.unwrap_or_default().end()) <= databases,
        "cache-databases: expected numbers below {databases}, the value of databases"
    );
    if let Some(path) = reader.flags.locate(&reader.flags.users.file) {
        let name = path.display().to_string();
        let file = File::open(path).with_context(|| format!("aclfile: cannot read {name}"))?;
        // A restarted process would find a pipe empty, and admit every client.
        ensure!(
            file.metadata()?.is_file(),
            "aclfile: {name} is not a regular file"
        );
        let text = reader.read(&name, file)?;
        reader.flags.users.add_file(&name, &text)?;
    }
    // A script may delete its file as soon as the daemon is spawned.
    let is_transient = reader.has_pipe || reader.flags.process.daemonize;
    Ok((
        reader.flags,
        if is_transient {
            reader.seen
        } else {
            arguments.into()
        },
    ))
}

impl Reader {
    fn include(&mut self, pattern: &Path, depth: usize) -> Result<()> {
        ensure!(
            depth <= DEPTH_MAX,
            "more than {DEPTH_MAX} nested files; one may include itself"
        );
        for path in expand(&self.flags.persistence.dir, pattern)? {
            let name = path.display().to_string();
            // Docker creates a directory if the file to mount is missing. Redis then starts with its defaults.
            if path.is_dir() {
                self.flags
                    .notes
                    .push(format!("{name} is a directory, so it configures nothing"));
                continue;
            }
            self.has_pipe |= !path.is_file();
            let file = File::open(path).with_context(|| format!("cannot read {name}"))?;
            self.take_all(&name, file, depth)?;
        }
        Ok(())
    }

    fn read(&mut self, name: &str, source: impl Read) -> Result<Vec<u8>> {
        let text =
            text::read(source, CONFIGURATION_MAX_BYTES).with_context(|| format!("cannot read {name}"))?;
        self.bytes += text.len() as u64;
        ensure!(
            self.bytes <= CONFIGURATION_MAX_BYTES,
            "{name}: the configuration is larger than {}",
            units::size(CONFIGURATION_MAX_BYTES)
        );
        Ok(text)
    }

    fn take_all(&mut self, name: &str, source: impl Read, depth: usize) -> Result<()> {
        each_line(name, &self.read(name, source)?, |line| {
            let directive = Directive::parse(line)?;
            let name = directive.name.clone();
            self.take(directive, depth)
                .map_err(|error| match error.is::<Unknown>() {
                    // The line may be a password.
                    true => error,
                    false => error.context(name),
                })
        })
    }

    /// `depth` is 0 for a flag.
    fn take(&mut self, mut directive: Directive, depth: usize) -> Result<()> {
        match directive.name.as_str() {
            "include" => return self.include(OsStr::from_bytes(directive.one()?).as_ref(), depth + 1),
            "restore" if depth == 0 => {
                self.flags.restore = Some(OsStr::from_bytes(directive.one()?).into());
                return Ok(());
            }
            "dir" => {
                let dir = self.base.join(directive.text()?);
                directive.values = vec![Bytes::copy_from_slice(dir.as_os_str().as_bytes())];
                if depth > 0 {
                    self.base = dir;
                }
            }
            _ => {}
        }
        self.seen.push(directive.to_flag());
        self.flags.set(&directive)
    }
}

/// The existing paths that match, in order. A path without wildcards is returned even if it does not exist.
fn expand(dir: &Path, pattern: &Path) -> Result<Vec<PathBuf>> {
    let is_pattern = |text: &OsStr| text.as_bytes().iter().any(|byte| b"*?[".contains(byte));
    let mut paths = vec![dir.to_owned()];
    for part in pattern {
        if !is_pattern(part) {
            paths.iter_mut().for_each(|path| path.push(part));
            continue;
        }
        let part = part.to_string_lossy().replace("[!", "[^");
        let glob = Glob::new(part.as_bytes());
        for parent in std::mem::take(&mut paths) {
            let entries = match fs::read_dir(&parent) {
                Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    continue;
                }
                entries => entries.with_context(|| format!("cannot list {}", parent.display()))?,
            };
            for entry in entries {
                let name = entry?.file_name();
                if glob.matches(name.as_bytes()) && name.as_bytes().starts_with(b".") == part.starts_with('.')
                {
                    paths.push(parent.join(name));
                }
            }
        }
    }
    paths.retain(|path| !is_pattern(pattern.as_os_str()) || path.symlink_metadata().is_ok());
    paths.sort();
    Ok(paths)
}
