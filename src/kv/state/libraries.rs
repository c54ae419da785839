//! The loaded libraries. They are replicated like the script cache, but never evicted.

use std::sync::Arc;

use imbl::OrdMap;

use super::library::Library;
use crate::base::limits::FUNCTIONS_MAX;
pub(in crate::kv) use crate::base::limits::LIBRARIES_MAX_BYTES;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::{Field, enum_field};
use crate::kv::keyspace::key::Key;
use crate::kv::{Code, Error, Store};

/// What becomes of the loaded libraries when others are added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadPolicy {
    /// All stay.
    Append,
    /// Those with the same names are deleted.
    Replace,
    /// All are deleted.
    Flush,
}

enum_field!(LoadPolicy, "unknown policy for loading libraries"; 0 => Append, 1 => Replace, 2 => Flush);

/// A clone shares its memory.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Libraries {
    by_name: OrdMap<Key, Arc<Library>>,
    /// By its lowercase name, each function's library and its position there.
    functions: OrdMap<Key, (Arc<Library>, usize)>,
    bytes: usize,
    /// The wrapping sum of their weights.
    sum: u64,
}

impl Libraries {
    /// In the order of their names.
    pub(in crate::kv) fn iter(&self) -> impl ExactSizeIterator<Item = &Library> + Send {
        self.by_name.values().map(|library| &**library)
    }

    pub(in crate::kv) fn function_count(&self) -> usize {
        self.functions.len()
    }

    pub(in crate::kv) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::kv) fn sum(&self) -> u64 {
        self.sum
    }

    /// Returns the result of adding all of `new`. A function's name is unique among all libraries, ignoring case.
    pub(in crate::kv) fn with(&self, new: &[Arc<Library>], policy: LoadPolicy) -> Result<Libraries, Error> {
        let mut result = match policy {
            LoadPolicy::Flush => Libraries::default(),
            LoadPolicy::Append | LoadPolicy::Replace => self.clone(),
        };
        for library in new {
            if policy == LoadPolicy::Replace {
                result.remove(&library.name);
            } else if result.contains(&library.name) {
                return Err(exists("Library", &library.name));
            }
        }
        new.iter().try_for_each(|library| result.add(library))?;
        Ok(result)
    }

    fn contains(&self, name: &[u8]) -> bool {
        self.by_name.contains_key(&Key::new(name))
    }

    /// After an error, `self` must be discarded.
    fn add(&mut self, library: &Arc<Library>) -> Result<(), Error> {
        self.bytes += library.bytes();
        check_library_capacity(self.bytes, self.functions.len() + library.functions.len())?;
        if self
            .by_name
            .insert(Key::new(&library.name), library.clone())
            .is_some()
        {
            return Err(exists("Library", &library.name));
        }
        for (position, function) in library.functions.iter().enumerate() {
            if self
                .functions
                .insert(folded(&function.name), (library.clone(), position))
                .is_some()
            {
                return Err(exists("Function", &function.name));
            }
        }
        self.sum = self.sum.wrapping_add(library.weight());
        Ok(())
    }

    /// Returns whether the library was loaded.
    pub(in crate::kv) fn remove(&mut self, name: &[u8]) -> bool {
        let Some(library) = self.by_name.remove(&Key::new(name)) else {
            return false;
        };
        for function in &library.functions {
            self.functions.remove(&folded(&function.name));
        }
        self.bytes -= library.bytes();
        self.sum = self.sum.wrapping_sub(library.weight());
        true
    }
}

/// Fails if all libraries together cannot have this size and this many functions.
pub(crate) fn check_library_capacity(bytes: usize, functions: usize) -> Result<(), Error> {
    if bytes <= LIBRARIES_MAX_BYTES && functions <= FUNCTIONS_MAX {
        return Ok(());
    }
    let text = format!(
        "all libraries together can have at most {FUNCTIONS_MAX} functions and {LIBRARIES_MAX_BYTES} bytes"
    );
    Err(Error::new(Code::Err, text))
}

fn folded(name: &[u8]) -> Key {
    Key::new(&name.to_ascii_lowercase())
}

fn exists(kind: &str, name: &[u8]) -> Error {
    Error::new(
        Code::Err,
        format!("{kind} {} already exists", name.escape_ascii()),
    )
}

impl Store {
    pub(crate) fn libraries(&self) -> impl Iterator<Item = &Library> {
        self.libraries.iter()
    }

    pub(crate) fn has_library(&self, name: &[u8]) -> bool {
        self.libraries.contains(name)
    }

    /// Looks up a function, ignoring case. Returns its library and its position there.
    pub(crate) fn function(&self, name: &[u8]) -> Option<(&Library, usize)> {
        let (library, position) = self.libraries.functions.get(&folded(name))?;
        Some((library, *position))
    }

    /// Adds all of the libraries, or none.
    pub(in crate::kv) fn add_libraries(
        &mut self,
        new: &[Arc<Library>],
        policy: LoadPolicy,
    ) -> Result<(), Error> {
        self.libraries = Arc::new(self.libraries.with(new, policy)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{FeatureLevel, FunctionInfo, Restore};

    fn library(
        name: &str,
        code_bytes: usize,
        functions: impl IntoIterator<Item = impl ToString>,
    ) -> Arc<Library> {
        let functions = functions.into_iter().map(|name| FunctionInfo {
            name: name.to_string().into(),
            description: Some("about".into()),
            flags: 1,
        });
        let code = vec![b' '; code_bytes].into();
        Arc::new(Library::new(name.to_owned().into(), code, functions.collect()).unwrap())
    }

    fn restored(store: &Store) -> Option<Store> {
        let mut restore = Restore::new();
        store
            .view()
            .chunks_of(16)
            .try_for_each(|chunk| restore.push(chunk))
            .ok()?;
        restore.finish().ok()
    }

    #[test]
    fn snapshots_and_the_hash_cover_libraries() {
        let mut store = Store::at_latest_level();
        let empty = store.hash();
        let new = [library("b", 100, ["g", "F"]), library("a", 0, ["h"])];
        store.add_libraries(&new, LoadPolicy::Append).unwrap();
        assert_ne!(store.hash(), empty);
        assert_eq!(store.view().recompute_hash(), store.hash());
        let again = restored(&store).unwrap();
        let (found, position) = again.function(b"f").unwrap();
        assert_eq!(
            (&found.functions, &found.code, position),
            (&new[0].functions, &new[0].code, 1)
        );

        let mut lower = store.clone();
        lower.settings.level = FeatureLevel::V2;
        assert!(restored(&lower).is_none());

        assert!(
            [b"a", b"b"]
                .iter()
                .all(|name| Arc::make_mut(&mut store.libraries).remove(*name))
        );
        assert_eq!((store.hash(), store.libraries.bytes), (empty, 0));
    }

    #[test]
    fn replaced_libraries_may_exchange_functions_and_a_collision_changes_nothing() {
        let mut store = Store::at_latest_level();
        for (first, second) in [("f", "g"), ("g", "f")] {
            let new = [library("a", 0, [first]), library("b", 0, [second])];
            store.add_libraries(&new, LoadPolicy::Replace).unwrap();
        }
        let hash = store.hash();
        let new = [library("a", 9, ["x"]), library("c", 0, ["F"])];
        let error = store.add_libraries(&new, LoadPolicy::Replace).unwrap_err();
        assert_eq!(error.text, "Function F already exists");
        assert_eq!(store.hash(), hash);
        assert!(store.function(b"g").is_some() && store.function(b"x").is_none());
    }

    #[test]
    fn the_capacity_is_bounded() {
        let large: Vec<_> = (0..16).map(|n| library(&n.to_string(), 1 << 20, [n])).collect();
        let many = [library("a", 0, 0..FUNCTIONS_MAX), library("b", 0, ["f"])];
        for new in [&large[..], &many] {
            let (last, others) = new.split_last().unwrap();
            let full = Libraries::default().with(others, LoadPolicy::Append).unwrap();
            let error = full
                .with(std::slice::from_ref(last), LoadPolicy::Append)
                .unwrap_err();
            assert!(error.text.contains("at most"), "{error}");
        }
    }

    /// These bytes are stored in logs and snapshots, and must never change.
    #[test]
    fn golden() {
        let library = library("a", 1, ["f"]);
        assert_eq!(library.encoded, &b"\x01a\x01 \x01\x01f\x01\x05about\x01"[..]);
        let is_valid = |length| Library::from_encoded(&library.encoded[..length]).is_ok();
        assert!(!(0..library.encoded.len()).any(is_valid));
    }
}
