//! The arguments of a request. `kv` defines the type, because it parses its own commands.

pub(crate) use crate::kv::Words;
