//! Passes each record to the [`Loader`] of the shard that owns its key.

use std::cell::LazyCell;

use anyhow::{Context, Result};

use super::library::Library;
use super::loader::{Loader, Policy};
use super::record::Record;
use super::server::Cluster;
use crate::base::slot::key_slot;

/// An unsharded cluster has one.
pub(super) struct Loaders(pub Vec<Loader>);

impl Loaders {
    pub(super) fn new(shards: Vec<Cluster>, policy: Policy) -> Result<Loaders> {
        let mut loaders = Loaders(Vec::new());
        for shard in shards {
            match Loader::new(shard, policy) {
                Ok(loader) => loaders.0.push(loader),
                Err(error) => {
                    loaders.close();
                    return Err(error);
                }
            }
        }
        Ok(loaders)
    }

    pub(super) fn owner(&mut self, key: &[u8]) -> Result<&mut Loader> {
        let slot = LazyCell::new(|| key_slot(key));
        let owns = |loader: &mut Loader| loader.cluster().slots().is_none_or(|slots| slots.contains(*slot));
        let owner = self
            .0
            .iter_mut()
            .find_map(|loader| owns(loader).then_some(loader));
        owner.with_context(|| format!("no shard owns slot {}", *slot))
    }

    pub(super) fn load(&mut self, record: Record) -> Result<()> {
        self.owner(&record.key)?.load(record)
    }

    pub(super) fn flush(&mut self) -> Result<()> {
        self.0.iter_mut().try_for_each(Loader::flush)
    }

    /// Loads them on every shard. Returns the lowest number that one has accepted.
    pub(super) fn load_libraries(&mut self, libraries: &[Library]) -> Result<usize> {
        let load = |count: usize, loader: &mut Loader| Ok(count.min(loader.load_libraries(libraries)?));
        self.0.iter_mut().try_fold(libraries.len(), load)
    }

    /// See [`Loader::close`].
    pub(super) fn close(self) -> u64 {
        self.0.into_iter().map(Loader::close).sum()
    }
}
