//! The read behind `MEMORY USAGE` and `OBJECT`.
//!
//! In a transaction at the base feature level it is logged as a `GET`, and the connection describes the string.

use super::prelude::*;
use crate::kv::ValueType;
use crate::kv::keyspace::value::Value;

/// The approximate overhead of a key: its map node, its record and two allocation headers.
const KEY_OVERHEAD_BYTES: usize = 112;
const COLLECTION_OVERHEAD_BYTES: usize = 160;

operations! {
    writes {}
    reads {
        180 => V2("MEMORY or OBJECT") Describe { key: Bytes, property: Property } in Scope::Key(key);
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Property {
    Memory,
    Encoding,
    References,
}

enum_field!(Property, "unknown property of a key"; 0 => Memory, 1 => Encoding, 2 => References);

impl Describe {
    pub(crate) fn to_read(&self) -> Read {
        Describe {
            key: self.key.clone(),
            ..*self
        }
        .into()
    }

    /// Converts the store's reply, or that of the `GET`, into the client's.
    pub(crate) fn finish(&self, reply: Reply) -> Reply {
        match reply {
            Reply::Value(string) => self.of(&Value::String(string)),
            Reply::List(mut description) => description.pop().unwrap_or(Reply::Nil),
            reply => reply,
        }
    }

    fn of(&self, value: &Value) -> Reply {
        // Tools expect Redis's names. A sorted set stores each member in two indexes.
        let (encoding, copies) = match value.kind() {
            ValueType::String => ("raw", 1),
            ValueType::Hash | ValueType::Set => ("hashtable", 1),
            ValueType::List => ("quicklist", 1),
            ValueType::SortedSet => ("skiplist", 2),
        };
        let header = value.collection().map_or(0, |_| COLLECTION_OVERHEAD_BYTES);
        match self.property {
            Property::Memory => {
                integer(KEY_OVERHEAD_BYTES + self.key.len() + header + copies * value.bytes())
            }
            Property::Encoding => Reply::Value(encoding.into()),
            Property::References => Reply::Integer(1),
        }
    }
}

impl ReadOp for Describe {
    fn execute(&self, store: &Store, _: &User, _: u64) -> Reply {
        Reply::List(
            store
                .get(&self.key)
                .map(|record| self.of(&record.value))
                .into_iter()
                .collect(),
        )
    }

    fn base_substitute(&self) -> Option<Query> {
        Some(Query::Get(self.key.clone()))
    }
}
