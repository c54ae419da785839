//! `redis-server --restore`: states that a dump replaces whatever the volume holds.
//!
//! The command only checks the dump, and leaves it beside the data directory. The next start loads it, because only the
//! server has the directives that name Redis's files and override the dump's settings.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::flags::Flags;
use super::load;
use super::prepare::{ensure_stopped, lock, rename};
use super::volume::{Source, append_only_paths};
use crate::base::platform::is_open_for_writing;
use crate::cmd::file_kind::FileKind;
use crate::cmd::transfer::tally::keys;
use crate::cmd::warn;
use crate::config::{Config, Persistence};
use crate::storage::fs::{Fs, RealFs};

/// Where the dump waits for the next start.
pub(super) fn pending(config: &Config) -> PathBuf {
    let mut path = config.node.data_dir.components().as_path().as_os_str().to_owned();
    path.push(".restore");
    path.into()
}

/// Returns the message for the user. After an error, the volume is as it was.
pub(super) fn request(dump: &Path, flags: &Flags, config: &Config) -> Result<String> {
    let (data_dir, pending) = (&config.node.data_dir, std::path::absolute(pending(config))?);
    let _lock = lock(&flags.persistence.dir)?;
    ensure_stopped(data_dir).context("stop the node before a restore")?;
    ensure!(
        !flags.persistence.is_inside(data_dir).unwrap_or(false),
        "--dir is the data directory itself, which a restore must rename; restore into a new volume"
    );
    let temporary = pending.with_extension("restore.tmp");
    let loaded = copy(dump, &temporary)
        .and_then(|()| load::read(&Source::dump(&temporary), flags, config))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
        .with_context(|| format!("cannot restore {}", dump.display()))?;
    rename(&temporary, &pending)?;
    Ok(format!(
        "{} has {}; start the node to load it, or delete it to cancel the restore",
        pending.display(),
        keys(loaded.store.len() as u64)
    ))
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    let input: Box<dyn Read> = match from == Path::new("-") {
        true if io::stdin().is_terminal() => bail!("standard input is a terminal"),
        true => Box::new(io::stdin()),
        false => Box::new(File::open(from)?),
    };
    let mut input = BufReader::new(input);
    let head = input.fill_buf()?;
    ensure!(!head.is_empty(), "it is empty");
    if let Some(kind) = FileKind::of(head).filter(|kind| *kind != FileKind::Rdb) {
        bail!(kind.describe());
    }
    let mut file = File::create(to).with_context(|| format!("cannot write {}", to.display()))?;
    io::copy(&mut input, &mut file)?;
    Ok(file.sync_all()?)
}

/// Moves Redis's files into a new directory, on which Redis can start.
pub(super) fn move_files(persistence: &Persistence, target: &Path) -> Result<()> {
    let dir = &persistence.dir;
    let dump = Some(dir.join(&persistence.dbfilename)).filter(|path| path.exists());
    let files = Vec::from_iter(dump.into_iter().chain(append_only_paths(persistence)));
    if let Some(file) = files.iter().find(|file| is_open_for_writing(file)) {
        bail!("another program is writing to {}; stop it first", file.display());
    }
    for file in &files {
        let kept = target.join(file.strip_prefix(dir)?);
        fs::create_dir_all(kept.parent().unwrap_or(target))
            .and_then(|()| [target, dir].into_iter().try_for_each(|dir| RealFs.sync_dir(dir)))
            .with_context(|| format!("cannot write {}", target.display()))?;
        rename(file, &kept)?;
        RealFs.sync_dir(file.parent().unwrap_or(dir))?;
    }
    if !files.is_empty() {
        warn(format_args!(
            "Redis's earlier files are now in {}",
            target.display()
        ));
    }
    Ok(())
}
