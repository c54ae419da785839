//! Provides the compiled code of scripts and libraries. A process compiles each once, and its threads share the
//! bytecode.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use mlua::Function;

use super::{CHUNK_NAME, Engine, LIBRARY_CHUNK_NAME};
use crate::base::lock;
use crate::kv::{Error, Sha};
use crate::script::api::Budget;
use crate::script::cache::Cache;
use crate::script::flags::Flags;
use crate::script::header;
use crate::script::runtime::{Chunk, Fallible};

/// The bound until a node sets one.
const BYTECODE_MAX_BYTES: usize = 8 << 20;

type Bytecode = Arc<[u8]>;

static BYTECODE: Mutex<Cache<(Sha, Kind), Bytecode>> = Mutex::new(Cache::new(BYTECODE_MAX_BYTES));
static COMPILATIONS: AtomicU64 = AtomicU64::new(0);

/// How many scripts and libraries this process has compiled.
pub(crate) fn compilations() -> u64 {
    COMPILATIONS.load(Relaxed)
}

pub(in crate::script) fn limit_bytecode(max_bytes: usize) {
    lock(&BYTECODE).set_max_bytes(max_bytes);
}

pub(in crate::script) fn clear_bytecode() {
    lock(&BYTECODE).clear();
}

pub(in crate::script) fn bytecode_bytes() -> usize {
    lock(&BYTECODE).bytes()
}

/// A library has another header and other globals than a script with the same text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Script,
    Library,
}

impl Engine {
    /// The inner error describes invalid source. Only the host limits this work, and not the script's budget, so that
    /// the result of a script does not depend on the caches.
    pub(super) fn chunk(&mut self, sha: Sha, kind: Kind, source: &[u8]) -> Fallible<Result<Function, Error>> {
        if let Some(key) = self.chunks.get((sha, kind)) {
            return Ok(Ok(self.lua.registry_value(key)?));
        }
        let load = || {
            self.context
                .metered(&self.lua, Budget::default(), || self.load(sha, kind, source))
        };
        let Chunk { function, bytes } = match self.context.bridge().preparing(load)? {
            Ok(chunk) => chunk,
            Err(error) => return Ok(Err(error)),
        };
        if kind == Kind::Library {
            function.set_environment(self.libraries.functions.environment.clone())?;
        }
        self.chunks
            .insert((sha, kind), self.lua.create_registry_value(&function)?, bytes);
        self.lua.expire_registry_values();
        Ok(Ok(function))
    }

    fn load(&self, sha: Sha, kind: Kind, source: &[u8]) -> Fallible<Result<Chunk, Error>> {
        let bytecode = lock(&BYTECODE).get((sha, kind)).cloned();
        if let Some(bytecode) = bytecode
            && let Ok(chunk) = self.compiler.restore(&self.lua, &self.context, &bytecode)?
        {
            return Ok(Ok(chunk));
        }
        let (code, name, subject) = match kind {
            Kind::Script => match Flags::split(source) {
                Ok((_, code)) => (code, CHUNK_NAME, "script (new function)"),
                Err(error) => return Ok(Err(error)),
            },
            Kind::Library => (header::body(source), LIBRARY_CHUNK_NAME, "function"),
        };
        let compiled = self
            .compiler
            .compile(&self.lua, &self.context, code, name.as_bytes())?;
        if let Ok(chunk) = &compiled {
            COMPILATIONS.fetch_add(1, Relaxed);
            let bytecode: Arc<[u8]> = chunk.function.dump(false).into();
            let bytes = bytecode.len();
            lock(&BYTECODE).insert((sha, kind), bytecode, bytes);
        }
        Ok(compiled.map_err(|problem| Error::custom(format!("ERR Error compiling {subject}: {problem}"))))
    }
}
