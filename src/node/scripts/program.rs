//! Finds the code that a request runs: its own source, a cached script, or a function of a library.

use bytes::Bytes;

use crate::kv::{Error, ScriptRequest, Sha, Store, err};
use crate::script::{Callee, Flags};

pub(crate) struct Program {
    pub sha: Sha,
    pub source: Bytes,
    pub flags: Flags,
    /// The function to call, if the source is a library.
    pub callee: Option<Callee>,
}

impl Program {
    pub(crate) fn find(store: &Store, request: &ScriptRequest) -> Result<Program, Error> {
        if let Some(name) = &request.function {
            return Program::function(store, name).ok_or_else(|| err("Function not found"));
        }
        let source = request.source.as_ref().or_else(|| store.script(&request.id));
        let source = source.ok_or_else(|| Error::custom("NOSCRIPT No matching script. Please use EVAL."))?;
        Ok(Program {
            sha: request.id,
            flags: Flags::of(source)?,
            source: source.clone(),
            callee: None,
        })
    }

    fn function(store: &Store, name: &[u8]) -> Option<Program> {
        let (library, position) = store.function(name)?;
        let function = library.functions.get(position)?;
        Some(Program {
            sha: library.sha(),
            source: library.code.clone(),
            flags: Flags {
                has_shebang: true,
                no_writes: function.is_read_only(),
            },
            callee: Some(Callee {
                name: function.name.clone(),
                position,
            }),
        })
    }
}
