//! Runs Lua scripts in a sandbox that provides the environment of Redis 7 (see `docs/reference/scripting.md`).
//!
//! Each thread keeps one interpreter. It is only a cache: a script cannot change what later scripts see, so callers
//! own no engine state. The caller's [`Host`] executes commands and watches the clock.
//!
//! A node bounds the compiled code of its event loop, and the bytecode that all threads share. Other threads run only
//! slow scripts, so they keep little, and load the rest from the bytecode.

mod api;
mod cache;
mod engine;
mod flags;
mod header;
mod library;
mod runtime;

use std::cell::Cell;

pub(crate) use api::{Budget, Callee, Host, Invocation, Outcome};
pub(crate) use engine::compilations;
pub(crate) use flags::Flags;
pub(crate) use header::library_name;
pub(crate) use library::REDIS_VERSION;

use crate::kv::{Error, FunctionInfo, Sha};
use engine::Engine;
use runtime::{Fault, Limit};

thread_local! {
    static ENGINE: Cell<Option<Box<Engine>>> = const { Cell::new(None) };
    /// The compiled code that this thread's interpreter keeps.
    static CACHE_BYTES: Cell<usize> = const { Cell::new(512 << 10) };
}

/// Runs a script, compiling it first unless it is cached.
pub(crate) fn run(invocation: Invocation<'_>, host: &mut dyn Host) -> Outcome {
    with_engine(|engine| engine.run(&invocation, host)).unwrap_or_else(Outcome::Aborted)
}

/// Checks that a script compiles. Uses `host` only for interrupts.
pub(crate) fn check(sha: Sha, source: &[u8], host: &mut dyn Host) -> Result<(), Error> {
    with_engine(|engine| engine.check(sha, source, host))?
}

/// Runs the top level of a library, and returns the functions that it registers. The inner error says why the library
/// is invalid, and the outer one that it exceeded a limit. Uses `host` only for interrupts.
pub(crate) fn register(
    code: &[u8],
    budget: Budget,
    host: &mut dyn Host,
) -> Result<Result<Vec<FunctionInfo>, Error>, Error> {
    with_engine(|engine| engine.register(code, budget, host))
}

/// Bounds [`code_bytes`]. Half is for this thread's compiled code, and a quarter each for its garbage and the bytecode.
pub(crate) fn limit_code(bytes: usize) {
    engine::limit_bytecode(bytes / 4);
    CACHE_BYTES.set(bytes / 2);
    if let Some(engine) = ENGINE.take() {
        engine.limit_cache(bytes / 2);
        ENGINE.set(engine.release_memory().then_some(engine));
    }
}

/// Drops the bytecode and this thread's interpreter.
pub(crate) fn flush_code() {
    engine::clear_bytecode();
    ENGINE.set(None);
}

/// The memory of the bytecode and of this thread's interpreter.
pub(crate) fn code_bytes() -> usize {
    let own = ENGINE.take();
    let heap_bytes = own.as_ref().map_or(0, |engine| engine.heap_bytes());
    ENGINE.set(own);
    heap_bytes + engine::bytecode_bytes()
}

fn with_engine<T>(work: impl FnOnce(&Engine) -> Result<T, Error>) -> Result<T, Error> {
    let engine = match ENGINE.take() {
        Some(engine) => engine,
        None => Box::new(Engine::new(CACHE_BYTES.get()).map_err(Fault::into_error)?),
    };
    let result = work(&engine);
    if engine.release_memory() {
        ENGINE.set(Some(engine));
    }
    result
}

/// Whether a script was aborted for the size of its heap or of its reply.
pub(crate) fn is_size_limit(error: &Error) -> bool {
    *error == Limit::Memory.error() || *error == Limit::Reply.error()
}

#[cfg(test)]
mod tests;
