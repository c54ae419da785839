//! Provides the compiled code of scripts and libraries. A process compiles each once, and its threads share the
//! bytecode.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use super::{CHUNK_NAME, Engine, LIBRARY_CHUNK_NAME};
use crate::base::lock;
use crate::kv::{Error, Sha};
use crate::script::api::Budget;
use crate::script::cache::Cache;
use crate::script::flags::Flags;
use crate::script::header;
use crate::script::runtime::{Call, Fallible};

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
    pub(super) fn push_chunk(
        &self,
        call: &mut Call<'_>,
        sha: Sha,
        kind: Kind,
        source: &[u8],
    ) -> Fallible<Result<(), Error>> {
        if let Some(function) = self.chunks.borrow_mut().get((sha, kind)) {
            return call.push_stored(function).map(Ok);
        }
        let bridge = call.context.bridge();
        let load = || call.metered(Budget::default(), |call| self.load(call, sha, kind, source));
        let bytes = match bridge.preparing(load)? {
            Ok(bytes) => bytes,
            Err(error) => return Ok(Err(error)),
        };
        let function = call.top();
        if kind == Kind::Library {
            call.push_stored(&self.libraries.functions.environment)?;
            call.set_environment(function)?;
        }
        call.push_copy(function)?;
        self.chunks.borrow_mut().insert((sha, kind), call.store()?, bytes);
        call.release_dropped().map(Ok)
    }

    fn load(
        &self,
        call: &mut Call<'_>,
        sha: Sha,
        kind: Kind,
        source: &[u8],
    ) -> Fallible<Result<usize, Error>> {
        let bytecode = lock(&BYTECODE).get((sha, kind)).cloned();
        if let Some(bytecode) = bytecode
            && let Ok(bytes) = self.compiler.restore(call, &bytecode)?
        {
            return Ok(Ok(bytes));
        }
        let (code, name, subject) = match kind {
            Kind::Script => match Flags::split(source) {
                Ok((_, code)) => (code, CHUNK_NAME, "script (new function)"),
                Err(error) => return Ok(Err(error)),
            },
            Kind::Library => (header::body(source), LIBRARY_CHUNK_NAME, "function"),
        };
        let compiled = self.compiler.compile(call, code, name.as_bytes())?;
        if compiled.is_ok() {
            COMPILATIONS.fetch_add(1, Relaxed);
            let bytecode: Arc<[u8]> = call.dump()?.into();
            let bytes = bytecode.len();
            lock(&BYTECODE).insert((sha, kind), bytecode, bytes);
        }
        Ok(compiled.map_err(|problem| Error::custom(format!("ERR Error compiling {subject}: {problem}"))))
    }
}
