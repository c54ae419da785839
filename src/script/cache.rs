//! The bounded cache of compiled scripts.

use std::collections::{BTreeMap, VecDeque};

use mlua::{Function, Lua, RegistryKey};

use crate::kv::Sha;

const SCRIPTS_MAX: usize = 1024;
const CACHE_BYTES_MAX: usize = 8 << 20;

/// Evicts the oldest script first.
#[derive(Default)]
pub(super) struct Cache {
    /// Registry keys, because mlua has only about 8000 handles, which library calls need for their arguments.
    functions: BTreeMap<Sha, RegistryKey>,
    sizes: VecDeque<(Sha, usize)>,
    bytes: usize,
}

impl Cache {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, lua: &Lua, sha: Sha) -> mlua::Result<Option<Function>> {
        self.functions
            .get(&sha)
            .map(|key| lua.registry_value(key))
            .transpose()
    }

    pub(super) fn insert(
        &mut self,
        lua: &Lua,
        sha: Sha,
        function: &Function,
        bytes: usize,
    ) -> mlua::Result<()> {
        self.functions.insert(sha, lua.create_registry_value(function)?);
        self.sizes.push_back((sha, bytes));
        self.bytes += bytes;
        while (self.sizes.len() > SCRIPTS_MAX || self.bytes > CACHE_BYTES_MAX)
            && let Some((oldest, bytes)) = self.sizes.pop_front()
        {
            self.functions.remove(&oldest);
            self.bytes -= bytes;
        }
        lua.expire_registry_values();
        Ok(())
    }
}
