//! The properties of a save: those of its state, and a raised `maxmemory`.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

use bytes::Bytes;

use crate::kv::Store;
use crate::kv::rdb::{PROPERTY_PREFIX, USERS_PROPERTY, state_properties};
use crate::storage::REDIS_EVICTION_NAME;

const RAISED: &str = "raised-maxmemory";

/// A `maxmemory` that stands for a lower directive, which held the same keys in Redis.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Raised {
    pub directive_bytes: u64,
    pub bytes: u64,
}

impl Raised {
    /// Precedes it on an optional last line of the file [`REDIS_EVICTION_NAME`].
    pub(crate) const LABEL: &str = "raised ";

    pub(crate) fn read(data_dir: &Path) -> Option<Raised> {
        let text = fs::read_to_string(data_dir.join(REDIS_EVICTION_NAME)).ok()?;
        Raised::parse(text.split_once(Raised::LABEL)?.1)
    }

    fn parse(text: &str) -> Option<Raised> {
        let (directive, raised) = text.trim().split_once(' ')?;
        Some(Raised {
            directive_bytes: directive.parse().ok()?,
            bytes: raised.parse().ok()?,
        })
    }

    /// The limit in place of this directive.
    pub(crate) fn replacing(self, directive_bytes: u64) -> Option<u64> {
        let applies = self.directive_bytes == directive_bytes && (1..self.bytes).contains(&directive_bytes);
        applies.then_some(self.bytes)
    }
}

impl fmt::Display for Raised {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.directive_bytes, self.bytes)
    }
}

/// The properties for a save of this state.
pub(super) fn properties(store: &Store, data_dir: &Path) -> Vec<(String, Bytes)> {
    let raised = Raised::read(data_dir).map(|mut raised| {
        // CONFIG SET may have lowered it since.
        if let bytes @ 1.. = store.eviction().max_memory.bytes {
            raised.bytes = raised.bytes.min(bytes);
        }
        raised.to_string().into()
    });
    let mut all = state_properties(store);
    all.extend(raised.map(|value| (format!("{PROPERTY_PREFIX}{RAISED}"), value)));
    all
}

/// Those that a load has read. The values are not validated.
#[derive(Debug, Default)]
pub(crate) struct Properties(BTreeMap<&'static str, Bytes>);

impl Properties {
    /// Ignores a property that is not one of these.
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8]) {
        let mut names = Store::INHERITED.into_iter().chain([RAISED, USERS_PROPERTY]);
        if let Some(known) =
            names.find(|known| name.strip_prefix(PROPERTY_PREFIX.as_bytes()) == Some(known.as_bytes()))
        {
            self.0.insert(known, Bytes::copy_from_slice(value));
        }
    }

    /// `name` is one of [`Store::INHERITED`].
    pub(crate) fn setting(&self, name: &str) -> Option<&Bytes> {
        self.0.get(name)
    }

    pub(crate) fn raised(&self) -> Option<Raised> {
        Raised::parse(str::from_utf8(self.0.get(RAISED)?).ok()?)
    }

    /// The number of users that the node had stored, unless it had none.
    pub(crate) fn users(&self) -> Option<u64> {
        str::from_utf8(self.0.get(USERS_PROPERTY)?).ok()?.parse().ok()
    }
}
