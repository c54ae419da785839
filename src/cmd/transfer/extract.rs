//! Holds what `raftline undo` has chosen from a rebuilt state, and writes it to one cluster or shard.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::time::Duration;

use anyhow::{Context, Result};

use super::file::temporary;
use super::loader::{Loader, Policy};
use super::record::Record;
use super::server::{Cluster, Server};
use super::spool::{self, BUFFER_BYTES, CANNOT_USE};
use super::{backup, tally};
use crate::base::slot::SlotRange;
use crate::cmd::remote::{Caller, Request, request};
use crate::cmd::{progress, runtime};
use crate::kv::{ValueType, View};

/// Passes every key to `sink`.
pub(in crate::cmd) fn read_state(state: &View, sink: &mut dyn FnMut(Record) -> Result<()>) -> Result<()> {
    let mut chunks = state.chunks();
    backup::read(|| Ok(chunks.next()), sink).map(drop)
}

/// The commands that add a chunk to a key that may exist.
pub(in crate::cmd) struct Merge {
    pub chunk: Record,
    pub commands: Vec<Request>,
}

pub(in crate::cmd) struct Extract {
    /// Whole keys: strings and hashes, and then the other types. They are written in this order, so that
    /// a worker finds the job of each ID that it pops.
    files: [BufWriter<File>; 2],
    keys: u64,
    /// See [`Loader::mark_batches`].
    marker: Option<String>,
    pub merges: Vec<Merge>,
    /// The rest depends on the result of these merges. If there are any, only they are written.
    pub id_counters: Vec<Merge>,
}

fn holds_jobs(record: &Record) -> bool {
    matches!(record.kind, ValueType::String | ValueType::Hash)
}

impl Extract {
    pub(in crate::cmd) fn new(marker: Option<String>) -> Result<Extract> {
        Ok(Extract {
            files: [temporary()?, temporary()?].map(|file| BufWriter::with_capacity(BUFFER_BYTES, file)),
            keys: 0,
            marker,
            merges: Vec::new(),
            id_counters: Vec::new(),
        })
    }

    pub(in crate::cmd) fn add(&mut self, chunk: &Record) -> Result<()> {
        self.keys += u64::from(!chunk.more);
        let [first, second] = &mut self.files;
        spool::write(chunk, if holds_jobs(chunk) { first } else { second })
    }

    /// Must follow the last [`Extract::add`].
    pub(in crate::cmd) fn finish(&mut self) -> Result<()> {
        self.files
            .iter_mut()
            .try_for_each(Write::flush)
            .context(CANNOT_USE)
    }

    /// The chunks of the whole keys.
    #[cfg(test)]
    pub(in crate::cmd) fn records(&self) -> Result<Vec<Record>> {
        let mut records = Vec::new();
        for file in &self.files {
            spool::read(file.get_ref(), &mut |record| {
                records.push(record);
                Ok(())
            })?;
        }
        Ok(records)
    }

    fn load(&self, loader: &mut Loader, dry_run: bool) -> Result<()> {
        let merge = |loader: &mut Loader, merge: &Merge| loader.merge(&merge.chunk, &merge.commands);
        self.id_counters.iter().try_for_each(|one| merge(loader, one))?;
        if !dry_run && !self.id_counters.is_empty() {
            return loader.flush();
        }
        let bar = progress::bar(if dry_run { "comparing" } else { "restoring" }, self.keys);
        for (file, is_first) in self.files.iter().map(BufWriter::get_ref).zip([true, false]) {
            spool::read(file, &mut |record| {
                bar.inc(u64::from(!record.more));
                loader.load(record)
            })?;
            let mut merges = self
                .merges
                .iter()
                .filter(|one| holds_jobs(&one.chunk) == is_first);
            merges.try_for_each(|one| merge(loader, one))?;
            loader.flush()?;
        }
        Ok(())
    }
}

/// Where extracts go, and how. Both methods report the keys that they skip, and return the number of the others.
pub(in crate::cmd) struct Destination<'a> {
    pub caller: &'a Caller,
    pub slots: Option<SlotRange>,
    pub overwrite: bool,
    pub leased_ttl: Option<Duration>,
}

impl Destination<'_> {
    /// Writes nothing. Fails unless all keys can be written without evicting more than `evictable_bytes`.
    pub(in crate::cmd) fn check<'e>(
        &self,
        mut extracts: impl Iterator<Item = &'e Extract>,
        evictable_bytes: u64,
    ) -> Result<u64> {
        let mut loader = self.loader(true)?;
        for request in [request!["INFO", "memory"], request!["EXISTS", "key"]] {
            let reply = loader.cluster().read(request)?;
            if reply.code() == Some(b"NOPERM") {
                reply.into_result()?;
            }
        }
        let loaded = extracts.try_for_each(|extract| extract.load(&mut loader, true));
        loader.allow_eviction(evictable_bytes);
        let checked = loaded
            .and_then(|()| loader.check_no_eviction())
            .and_then(|()| loader.check_obstacles());
        let count = loader.close();
        checked.map(|()| count)
    }

    /// Also returns whether it has skipped a key because that exists.
    pub(in crate::cmd) fn write(&self, extract: &Extract) -> Result<(u64, bool)> {
        let mut loader = self.loader(false)?;
        if let Some(marker) = &extract.marker {
            loader.mark_batches(marker);
        }
        let result = extract.load(&mut loader, false);
        let (has_conflicts, count) = (loader.has_conflicts(), loader.close());
        result.with_context(|| format!("wrote {}", tally::keys(count)))?;
        Ok((count, has_conflicts))
    }

    fn loader(&self, dry_run: bool) -> Result<Loader> {
        let policy = Policy {
            overwrite: self.overwrite,
            compares: false,
            dry_run,
            leased_ttl: self.leased_ttl,
        };
        let runtime = runtime()?;
        let caller = runtime.block_on(self.caller.connect_again())?;
        Loader::new(Cluster::new(caller, runtime, self.slots), policy)
    }
}
