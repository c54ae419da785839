//! A library of functions: its code, and what the code registered when the leader ran it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

pub(in crate::kv) use crate::base::limits::{FUNCTION_NAME_MAX_BYTES, LIBRARY_MAX_BYTES};
use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::types::value::string_digest;
use crate::kv::{Malformed, Sha};

/// The flags that a function may declare, in the order of their bits.
const FLAGS: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

/// One call of `redis.register_function`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FunctionInfo {
    pub(crate) name: Bytes,
    pub(crate) description: Option<Bytes>,
    pub(crate) flags: u32,
}

struct_field!(FunctionInfo: name, description, flags);

impl FunctionInfo {
    /// The bit of a flag, ignoring case.
    pub(crate) fn flag(name: &[u8]) -> Option<u32> {
        let at = FLAGS
            .iter()
            .position(|flag| name.eq_ignore_ascii_case(flag.as_bytes()))?;
        Some(1 << at)
    }

    pub(crate) fn is_read_only(&self) -> bool {
        self.flags & 1 != 0
    }

    pub(in crate::kv) fn flag_names(&self) -> impl Iterator<Item = &'static str> {
        let set = (0..).zip(FLAGS).filter(|(at, _)| (self.flags >> at) & 1u32 != 0);
        set.map(|(_, name): (u32, _)| name)
    }
}

/// It is encoded as one string, in the log and in snapshots: `name │ code │ count │ (name │ description │ flags) …`.
#[derive(Debug)]
pub(crate) struct Library {
    pub(crate) name: Bytes,
    pub(crate) code: Bytes,
    /// In the order of their registration.
    pub(crate) functions: Vec<FunctionInfo>,
    pub(in crate::kv) encoded: Bytes,
    sha: OnceLock<Sha>,
}

impl Library {
    /// Whether it has the characters of a library's or function's name.
    pub(crate) fn is_name(name: &[u8]) -> bool {
        !name.is_empty()
            && name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_')
    }

    /// The error says what is invalid.
    pub(crate) fn new(
        name: Bytes,
        code: Bytes,
        functions: Vec<FunctionInfo>,
    ) -> Result<Library, &'static str> {
        let mut encoded = Vec::new();
        name.encode(&mut encoded);
        code.encode(&mut encoded);
        functions.encode(&mut encoded);
        Library::from_encoded(&encoded)
    }

    /// Copies `encoded`, which may be a small part of its buffer.
    pub(in crate::kv) fn from_encoded(encoded: &[u8]) -> Result<Library, &'static str> {
        if encoded.len() > LIBRARY_MAX_BYTES {
            return Err("a library can have at most 2 MiB of code, names and descriptions");
        }
        let library = Library::read(Bytes::copy_from_slice(encoded)).map_err(|_| "invalid library")?;
        let names = || {
            library
                .functions
                .iter()
                .map(|function| &function.name)
                .chain([&library.name])
        };
        if library.functions.is_empty() {
            Err("No functions registered")
        } else if names().any(|name| name.len() > FUNCTION_NAME_MAX_BYTES) {
            Err("the name of a library or function can have at most 256 bytes")
        } else if !names().all(|name| Library::is_name(name)) {
            Err("invalid name of a library or function")
        } else {
            Ok(library)
        }
    }

    fn read(encoded: Bytes) -> Result<Library, Malformed> {
        let mut reader = Reader::new(encoded.clone());
        let library = Library {
            name: reader.field()?,
            code: reader.field()?,
            functions: reader.field()?,
            encoded,
            sha: OnceLock::new(),
        };
        reader.end().map(|()| library)
    }

    /// Its size, as the bounds count it.
    pub(crate) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    /// The digest of the code. Only a node that runs the library computes it.
    pub(crate) fn sha(&self) -> Sha {
        *self.sha.get_or_init(|| Sha::of(&self.code))
    }

    /// Its contribution to the state hash.
    pub(in crate::kv) fn weight(&self) -> u64 {
        string_digest(b"library", &self.encoded)
    }
}

impl Field for Arc<Library> {
    fn encode(&self, out: &mut Vec<u8>) {
        self.encoded.encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let library = Library::from_encoded(&reader.bytes()?);
        library.map(Arc::new).map_err(|problem| reader.malformed(problem))
    }

    fn size_hint(&self) -> usize {
        self.encoded.size_hint()
    }
}
