//! Decides whether the data directory or Redis's files are current, and replaces the former with the latter.
//!
//! A load never deletes Redis's files or a data directory. It writes a snapshot and the record into a
//! staging directory, renames the old data directory, and then gives its name to the new one. After a kill before the
//! old one is renamed, the next start comes to the same decision and loads again. After a later kill, it takes the new
//! one, because a second load would find no users and settings to inherit.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use indicatif::HumanBytes;
use rustix::fs::{FlockOperation, flock};

use super::flags::Flags;
use super::volume::{self, Source, all_append_only, any_redis_file};
use super::{adopt, applied, load, restore, space, volatile};
use crate::cmd::transfer::tally::keys;
use crate::cmd::warn;
use crate::config::{Config, Persistence};
use crate::kv::Store;
use crate::node::write_snapshot;
use crate::raft::Index;
use crate::server::redis_files::{
    Current, Found, RESTORE_REMEDY, Reload, append_only_files, compare, ensure_same_instance, inheritance,
    is_configured_single, record_instance, record_load, replaced_directories, set_nosave, set_unsaved,
};
use crate::server::{Prepared, Startup};
use crate::storage::fs::{RealFs, durable_rename};
use crate::storage::volatile::mark_if_new;
use crate::storage::{
    blank, has_data_to_offer, has_node_data, is_in_use, lock_unused, mend_copy, remove_spares, seed,
    seed_header,
};

/// What the server does once its ports are bound.
pub(super) fn startup(flags: Flags, config: Config) -> Startup {
    Startup {
        has_data: is_used(&config.node.data_dir)
            || restore::pending(&config).exists()
            || !matches!(Source::find(&flags.persistence), Ok(None)),
        prepare: Box::new(move || {
            let state = run(&flags, &config)?.map(Box::new);
            report_replaced(&config.node.data_dir);
            if config.launch.is_volatile {
                mark_if_new(&config.node.data_dir)?;
            }
            let change = applied::change(&flags, &config.node.data_dir).filter(|_| is_single(&config));
            Ok(Prepared { state, change })
        }),
    }
}

pub(super) fn is_single(config: &Config) -> bool {
    is_configured_single(config)
}

/// False for the directory of a node that has only waited to be added.
fn is_used(data_dir: &Path) -> bool {
    has_data_to_offer(data_dir) || has_node_data(data_dir) && lock_unused(data_dir).is_err()
}

/// Returns the state of the data directory if it has loaded Redis's files.
fn run(flags: &Flags, config: &Config) -> Result<Option<Store>> {
    let data_dir = &config.node.data_dir;
    if staged(data_dir).exists() {
        let _lock = lock(&flags.persistence.dir)?;
        resume_install(data_dir)?;
    }
    volatile::discard_if_blank(&flags.persistence.dir, data_dir)?;
    ensure_same_instance(&flags.persistence, data_dir)?;
    let pending = restore::pending(config);
    if pending.exists() {
        let context = || {
            format!(
                "cannot restore {} (delete it to cancel the restore)",
                pending.display()
            )
        };
        return load_pending(&pending, flags, config)
            .map(Some)
            .with_context(context);
    }
    if config.cluster.join && !is_used(data_dir) {
        if let Ok(Some(source)) = Source::find(&flags.persistence) {
            warn(format_args!(
                "a node that waits to be added does not load {source}. To serve that data, start it without the \
                 RAFTLINE_CLUSTER__ variables, and then add the others"
            ));
        }
        return Ok(None);
    }
    // A node with data reads only the files that it saves.
    let saved = config.launch.persistence.as_ref();
    let persistence = saved.filter(|_| is_used(data_dir)).unwrap_or(&flags.persistence);
    let _lock = is_single(config).then(|| lock(&persistence.dir)).transpose()?;
    ensure_stopped(data_dir)?;
    mend_copy(data_dir)?;
    volatile::discard_if_corrupt(config)?;
    let found = Found::read(persistence);
    warn_of_single_file(persistence);
    let is_new = !is_used(data_dir);
    let replacement = match is_new {
        false => changed_source(&found, persistence, config)?,
        true => first_source(persistence, config)?.map(|source| (source, Reload::default())),
    };
    let Some((source, reload)) = replacement else {
        return keep_or_create(config).map(|()| None);
    };
    let store = stage(&source, &found, &reload.inherited, is_new, flags, config)?;
    install(&store, data_dir, reload.has_unsaved_writes)?;
    if found.ignores_dump() && (is_new || store.is_empty()) {
        warn(format_args!(
            "as in Redis, {} is not read beside append-only files, from which it differs. If it is a backup to \
             load, {RESTORE_REMEDY}",
            persistence.dbfilename
        ));
    }
    Ok(Some(store))
}

/// Prepares the data directory of a start that loads nothing.
fn keep_or_create(config: &Config) -> Result<()> {
    let data_dir = &config.node.data_dir;
    if !volatile::stores_nothing(config) {
        return set_nosave(data_dir, false);
    }
    // A directory without its mark would count as one that has data.
    let staging = staging(data_dir);
    remove(&staging)?;
    blank::mark(&staging)?;
    rename(&staging, data_dir)
}

/// Replaces all that the volume holds with the dump of `--restore`. Until the last step, the next start repeats this.
fn load_pending(dump: &Path, flags: &Flags, config: &Config) -> Result<Store> {
    let data_dir = &config.node.data_dir;
    let persistence = config.launch.persistence.as_ref().unwrap_or(&flags.persistence);
    ensure!(
        is_single(config),
        "only a single node loads it; start it without the RAFTLINE_CLUSTER__ variables, and then add the others"
    );
    let _lock = lock(&flags.persistence.dir)?;
    ensure_stopped(data_dir)?;
    let read = || {
        mend_copy(data_dir)
            .map_err(Into::into)
            .and_then(|()| inheritance(data_dir))
    };
    let inherited = is_used(data_dir).then(read).transpose().unwrap_or_else(|error| {
        warn(format_args!(
            "the users and settings in {} are not kept: {error:#}",
            data_dir.display()
        ));
        None
    });
    let (source, found) = (Source::dump(dump), Found::only(dump.into()));
    let store = stage(
        &source,
        &found,
        &inherited.unwrap_or_default(),
        true,
        flags,
        config,
    )?;
    // Otherwise, they move with the data directory.
    if persistence.dir != *data_dir {
        restore::move_files(persistence, &unused_name(data_dir, "replaced-files")?)?;
    }
    install(&store, data_dir, false)?;
    rename(dump, &persistence.dir.join(&persistence.dbfilename))?;
    Ok(store)
}

/// Redis 6 knows no manifest, and starts a file of its own beside one.
fn warn_of_single_file(persistence: &Persistence) {
    let single = persistence.dir.join(&persistence.appendfilename);
    if append_only_files(persistence).is_ok_and(|files| !files.contains(&single)) && single.exists() {
        warn(format_args!(
            "as in Redis 7, {} is not read beside a manifest; if Redis 6 has run here, its writes are in that file",
            single.display()
        ));
    }
}

pub(super) fn ensure_stopped(dir: &Path) -> Result<()> {
    ensure!(!is_in_use(dir), "another server is using {}", dir.display());
    Ok(())
}

pub(super) fn rename(from: &Path, to: &Path) -> Result<()> {
    durable_rename(&RealFs, from, to).with_context(|| format!("cannot rename {}", from.display()))
}

pub(super) fn remove(dir: &Path) -> Result<()> {
    match dir.exists() {
        true => fs::remove_dir_all(dir).with_context(|| format!("cannot remove {}", dir.display())),
        false => Ok(()),
    }
}

pub(super) fn lock(dir: &Path) -> Result<File> {
    let file = File::open(dir).with_context(|| format!("--dir: cannot open {}", dir.display()))?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).with_context(|| {
        format!(
            "cannot lock {}; another server may be starting there",
            dir.display()
        )
    })?;
    Ok(file)
}

/// What a node without data must load.
fn first_source(persistence: &Persistence, config: &Config) -> Result<Option<Source>> {
    let (source, data_dir) = (Source::find(persistence)?, &config.node.data_dir);
    if !source.as_ref().is_some_and(|source| source.is_append_only)
        && let Some(file) = all_append_only(persistence).next()
    {
        ensure!(!persistence.appendonly, unlisted(&file));
        let notice = format!("{} is read only with --appendonly yes", file.display());
        ensure!(
            source.is_some(),
            "{notice}; add that, or move the append-only files away to start empty"
        );
        warn(notice);
    }
    let Some(source) = source else {
        if let Some(file) = any_redis_file(&persistence.dir).or_else(|| any_redis_file(data_dir)) {
            warn(format_args!(
                "starting without keys, because no flag or directive names {}",
                file.display()
            ));
        }
        return Ok(None);
    };
    // Several nodes would found an empty cluster.
    ensure!(
        is_single(config),
        "only a single node loads {source}; start it without the RAFTLINE_CLUSTER__ variables, and then add the others"
    );
    let is_empty = !fs::read_dir(data_dir).is_ok_and(|mut entries| entries.next().is_some());
    let has_only_waited = has_node_data(data_dir) && !persistence.is_inside(data_dir)?;
    ensure!(
        is_empty || has_only_waited,
        "cannot load {source} into {}, which has other files; use a data directory that does not exist yet",
        data_dir.display()
    );
    Ok(Some(source))
}

fn unlisted(file: &Path) -> String {
    format!(
        "no manifest lists {}; restore the manifest, or move the append-only files away",
        file.display()
    )
}

/// What must replace the data directory, if anything.
fn changed_source(
    found: &Found,
    persistence: &Persistence,
    config: &Config,
) -> Result<Option<(Source, Reload)>> {
    let data_dir = &config.node.data_dir;
    // A save would overwrite Redis's commands. One that was interrupted leaves no commands, only a base.
    if persistence.appendonly
        && append_only_files(persistence).is_ok_and(|files| files.is_empty())
        && let Some(file) =
            all_append_only(persistence).find(|file| file.extension().is_some_and(|end| end == "aof"))
    {
        bail!(unlisted(&file));
    }
    let obstacle = match compare(found, persistence, data_dir, is_single(config))? {
        Current::Ours => return Ok(None),
        Current::Redis(reload) => return Ok(Some((Source::find(persistence)?.unwrap_or_default(), *reload))),
        Current::Neither {
            obstacle,
            nosave: None,
        } => obstacle,
        Current::Neither {
            obstacle,
            nosave: Some(mark),
        } => bail!(
            "SHUTDOWN NOSAVE has chosen Redis's files over raftline's data, but {obstacle}. To keep raftline's data, \
             delete {}. To load a dump, run `redis-server --restore FILE`, and start without the RAFTLINE_CLUSTER__ \
             variables",
            mark.display()
        ),
    };
    let names = [
        &persistence.dbfilename,
        &persistence.appenddirname,
        &persistence.appendfilename,
    ];
    let paths = names.into_iter().map(|name| persistence.dir.join(name));
    let paths = Vec::from_iter(
        paths
            .filter(|path| path.exists())
            .map(|path| path.display().to_string()),
    );
    bail!(
        "Redis's files have changed since raftline last read or wrote them, and {obstacle}. To keep raftline's data, \
         move {} away. To load Redis's data into a single node, move {} away, and start with the files in \
         --dir and without the RAFTLINE_CLUSTER__ variables. For a dump, `redis-server --restore FILE` does that, and \
         keeps the users and settings",
        paths.join(" and "),
        data_dir.display()
    )
}

fn staging(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("loading")
}

/// The name of the staging directory once it is complete.
fn staged(data_dir: &Path) -> PathBuf {
    data_dir.with_extension("loading-done")
}

/// Loads the files into the staging directory. `adopts` says whether the settings in them apply.
fn stage(
    source: &Source,
    found: &Found,
    inherited: &Store,
    adopts: bool,
    flags: &Flags,
    config: &Config,
) -> Result<Store> {
    let loaded = load::read(source, flags, config)?;
    let raised_bytes = load::check_limits(&loaded, found.is_stamped(), flags, config);
    let mut store = loaded.store.inherit(inherited);
    if adopts {
        adopt::adopt(&mut store, &loaded.properties, flags, config)?;
    }
    adopt::report(&store, &loaded.properties);
    let data_dir = config.node.data_dir.as_path();
    let staging = staging(data_dir);
    remove(&staging)?;
    let header = seed_header(Index(store.applied()));
    if volatile::stores_nothing(config) {
        // The node gets the state from its caller, and reads only the header.
        let _ = seed(&staging)?.begin(&header)?.commit()?;
        blank::mark(&staging)?;
    } else {
        let _ = write_snapshot(&seed(&staging)?, &header, &store.view(), || true)?;
    }
    record_instance(&flags.persistence, &staging)?;
    record_load(found, &store, &staging, is_used(data_dir).then_some(data_dir))?;
    applied::record_load(flags, &staging, &store, raised_bytes)?;
    Ok(store)
}

/// Makes the staging directory the data directory.
fn install(store: &Store, data_dir: &Path, has_unsaved_writes: bool) -> Result<()> {
    rename(&staging(data_dir), &staged(data_dir))?;
    if volume::list(data_dir).next().is_some() {
        let old = unused_name(data_dir, "replaced")?;
        ensure_stopped(data_dir)?;
        // This only saves space, and a restore also replaces a directory that has lost its log.
        let _ = remove_spares(&RealFs, data_dir);
        set_unsaved(data_dir, has_unsaved_writes)?;
        rename(data_dir, &old)?;
        // The operator may move it back.
        set_nosave(&old, false)?;
        warn(format_args!(
            "Redis's files replace raftline's data, which is now in {}",
            old.display()
        ));
    }
    rename(&staged(data_dir), data_dir)?;
    warn(format_args!("loaded {}", keys(store.len() as u64)));
    Ok(())
}

/// Completes an interrupted [`install`] that has renamed the old data directory, and otherwise cancels it.
fn resume_install(data_dir: &Path) -> Result<()> {
    if volume::list(data_dir).next().is_none() {
        return rename(&staged(data_dir), data_dir);
    }
    // A directory that is partly removed must not have the name of a complete one.
    remove(&staging(data_dir))?;
    rename(&staged(data_dir), &staging(data_dir))?;
    remove(&staging(data_dir))
}

fn unused_name(data_dir: &Path, kind: &str) -> Result<PathBuf> {
    let mut names = (1..u32::MAX).map(|number| data_dir.with_extension(format!("{kind}-{number}")));
    names
        .find(|name| !name.exists())
        .context("too many replaced directories")
}

/// Only the user may delete a replaced directory: after a restore of the wrong backup, it is the only copy of the data.
fn report_replaced(data_dir: &Path) -> Option<()> {
    let prefix = data_dir.with_extension("replaced-").display().to_string();
    let paths = replaced_directories(data_dir).into_iter();
    let size = HumanBytes(
        paths
            .map(|path| space::size_bytes(&path))
            .reduce(u64::saturating_add)?,
    );
    warn(format_args!(
        "older data takes {size} in {prefix}*; delete what you no longer need"
    ));
    Some(())
}
