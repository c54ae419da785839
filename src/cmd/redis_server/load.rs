//! Reads Redis's files into a state, within the memory of the container.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use indicatif::HumanBytes;

use super::applied;
use super::flags::Flags;
use super::replay::Replay;
use super::volume::Source;
use crate::base::platform::{ResidentMemory, available_memory_bytes, unix_time};
use crate::cmd::warn;
use crate::config::Config;
use crate::kv::{FeatureLevel, Loader, MaxMemory, Policy, Store};
use crate::node::{Limit, MemoryState, index_at, max_memory_for};
use crate::server::redis_files::Properties;

/// Also the input between two measurements of the memory.
const BUFFER_BYTES: usize = 32 << 10;

pub(super) struct Loaded {
    /// The first state of a new cluster. Its revisions follow the clock, as after a restore, so that they exceed those
    /// of a data directory that it replaces.
    pub store: Store,
    pub properties: Properties,
    /// Whether Redis may have been evicting keys under the flags' `maxmemory`.
    may_have_evicted: bool,
    limit: Option<Limit>,
}

pub(super) fn read(source: &Source, flags: &Flags, config: &Config) -> Result<Loaded> {
    let pin = config.cluster.max_feature_level.map(FeatureLevel);
    let level = pin.map_or(FeatureLevel::LATEST, |pin| pin.min(FeatureLevel::LATEST));
    let now_ms = unix_time().as_millis() as u64;
    let mut replay = Replay::new(Loader::new(level, index_at(now_ms).max(1), now_ms));
    let limit = Limit::resolve(config.limits.max_resident_memory, available_memory_bytes());
    let mut meter = Meter::new(source, limit);
    warn(format_args!(
        "loading {source} ({})",
        HumanBytes(meter.total_bytes)
    ));
    let mut load = |path: &Path, is_last: bool| {
        let file = File::open(path)?;
        let size_bytes = file.metadata()?.len();
        let input = BufReader::with_capacity(BUFFER_BYTES, Metered(file, &mut meter));
        if !source.is_append_only {
            return replay.dump(input);
        }
        if let Some(offset) = replay.append_only(input)? {
            ensure!(
                is_last,
                "it is truncated after byte {offset}, and is not the last file"
            );
            ensure!(
                flags.persistence.aof_load_truncated,
                "it is truncated after byte {offset}; to do without the rest, set aof-load-truncated to yes"
            );
            let (path, rest) = (path.display(), size_bytes.saturating_sub(offset));
            warn(format_args!(
                "{path} is truncated; ignoring its last {rest} bytes, as Redis does"
            ));
        }
        Ok(())
    };
    for (path, number) in source.files.iter().zip(1..) {
        load(path, number == source.files.len())
            .with_context(|| format!("cannot load {}", path.display()))?;
    }
    for what in &replay.omitted {
        warn(format_args!("skipped {what}"));
    }
    let mut cluster_id = [0; 16];
    getrandom::fill(&mut cluster_id).context("cannot get random bytes")?;
    Ok(Loaded {
        may_have_evicted: replay.may_have_evicted(flags.max_memory_bytes),
        store: replay.loader.finish(cluster_id),
        properties: replay.properties,
        limit,
    })
}

/// Warns if a node with this state, `maxmemory` and policy will evict keys or reject writes. Returns the `maxmemory` to
/// set in place of the flag's: that of the node that saved the keys, or one that keeps all that Redis held.
/// `is_own` says whether raftline has written the files.
pub(super) fn check_limits(loaded: &Loaded, is_own: bool, flags: &Flags, config: &Config) -> Option<u64> {
    let (store, may_evict) = (&loaded.store, is_own || loaded.may_have_evicted);
    let configured = config.limits.max_memory.unwrap_or(0);
    let mut max = MaxMemory::set_at(store.level(), flags.max_memory_bytes, configured > 0).or(configured);
    let used_bytes = max.used_bytes(store);
    let earlier_bytes = match loaded.properties.raised() {
        Some(raised) => raised.replacing(flags.max_memory_bytes),
        // An export, or a save of release 0.1.6, lacks the value of the directory that it replaces.
        None if is_own && used_bytes > max.bytes => applied::raised_bytes(flags, &config.node.data_dir),
        None => None,
    };
    if let Some(bytes) = earlier_bytes {
        max.bytes = bytes;
        warn(format_args!(
            "maxmemory is raised to {}, as it was before with the same directive",
            HumanBytes(bytes)
        ));
    }
    let (needed_bytes, state, effect) = match flags.effective_policy() {
        Policy::NoEviction => (used_bytes, MemoryState::Full, "reject writes that add data"),
        _ => (
            max_memory_for(used_bytes),
            MemoryState::Tight,
            "evict keys as maxmemory-policy allows",
        ),
    };
    let needed_mib = (needed_bytes >> 20) + 1;
    let is_raised = !may_evict && state == MemoryState::Tight && used_bytes > max.bytes;
    let (used, given) = (HumanBytes(used_bytes), HumanBytes(max.bytes));
    if is_raised {
        warn(format_args!(
            "maxmemory is raised to {needed_mib}mb, because the keys that Redis held within {given} take {used} \
             here; give the directive that value, or run CONFIG SET maxmemory to have keys evicted"
        ));
    } else if (1..=needed_bytes).contains(&max.bytes) {
        warn(format_args!(
            "the node will {effect}: the data takes {used}, and maxmemory is {given}; it needs at least {needed_mib}mb"
        ));
    }
    if let Some(limit) = loaded.limit
        && let Ok(resident_bytes) = ResidentMemory::open().and_then(|mut memory| memory.bytes())
        && resident_bytes >= limit.start_of(state)
    {
        warn(format_args!(
            "the node may {effect}: it takes {}, and limits.max_resident_memory is {limit}; give it a container of {}",
            HumanBytes(resident_bytes),
            HumanBytes(Limit::container_for(resident_bytes))
        ));
    }
    is_raised.then_some(needed_mib << 20).or(earlier_bytes)
}

/// Ends a load before the kernel does.
struct Meter {
    /// `None` if there is no limit, or no way to measure.
    memory: Option<(ResidentMemory, Limit)>,
    /// The anonymous memory before the load.
    base_bytes: u64,
    read_bytes: u64,
    total_bytes: u64,
}

impl Meter {
    fn new(source: &Source, limit: Option<Limit>) -> Meter {
        // A higher limit than the container's allows for swap. Beyond a lower one, the node merely starts full.
        let limit = limit
            .zip(available_memory_bytes())
            .map(|(limit, bytes)| limit.max(Limit::within(bytes)));
        let mut resident = ResidentMemory::open().ok();
        let sizes = source
            .files
            .iter()
            .filter_map(|path| Some(path.metadata().ok()?.len()));
        Meter {
            base_bytes: resident
                .as_mut()
                .and_then(|memory| memory.anonymous_bytes().ok())
                .unwrap_or(0),
            memory: resident.zip(limit),
            read_bytes: 0,
            total_bytes: sizes.sum(),
        }
    }

    fn check(&mut self) -> io::Result<()> {
        let Some((resident, limit)) = &mut self.memory else {
            return Ok(());
        };
        let used_bytes = resident.anonymous_bytes()?;
        if limit.free_beside(used_bytes) >= 0 {
            return Ok(());
        }
        let part = self.read_bytes.max(1) as f64 / self.total_bytes.max(1) as f64;
        let needed_bytes =
            self.base_bytes + (used_bytes.saturating_sub(self.base_bytes) as f64 / part) as u64;
        Err(io::Error::other(format!(
            "the data does not fit into memory: the node takes {} after {:.0}% of it; give it a container of about {}",
            HumanBytes(used_bytes),
            100.0 * part,
            HumanBytes(Limit::container_for(needed_bytes))
        )))
    }
}

struct Metered<'a>(File, &'a mut Meter);

impl Read for Metered<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Metered(file, meter) = self;
        meter.check()?;
        file.read(buffer)
            .inspect(|bytes| meter.read_bytes += *bytes as u64)
    }
}
