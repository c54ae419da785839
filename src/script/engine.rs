//! One Lua interpreter, and the steps of an invocation.

mod chunks;
mod functions;

use std::cell::Cell;
use std::rc::Rc;

use bytes::Bytes;
use mlua::state::{GcIncParams, GcMode};
use mlua::{Function, Lua, LuaOptions, LuaString, RegistryKey, StdLib, Table, Value};

use super::api::{Budget, Host, Invocation, Outcome};
use super::cache::Cache;
use super::library::Libraries;
use super::runtime::{Compiler, Context, Fallible, Limit, c_text, to_reply};
use crate::kv::{Error, Reply, Sha};
use chunks::Kind;
pub(crate) use chunks::compilations;
pub(super) use chunks::{bytecode_bytes, clear_bytecode, limit_bytecode};

const CHUNK_NAME: &str = "@user_script";
const LIBRARY_CHUNK_NAME: &str = "@user_function";
/// How many stack frames are searched for the line that failed.
const FRAMES_MAX: usize = 16;
/// The heap that an idle engine may keep besides its cache. It may keep half of what a larger cache takes, so that
/// the cost of collections per script does not grow with the cache.
const IDLE_BYTES_MAX: usize = 1 << 20;
const ARGUMENTS_PER_POLL: usize = 64;
/// The size of the heap, in percent of its live data, at which a collection starts. Each marks all libraries and cached
/// scripts. The memory limit and [`IDLE_BYTES_MAX`] may start one earlier.
const GC_PAUSE_PERCENT: i32 = 400;

/// Its methods return `Err` when the script is aborted.
pub(super) struct Engine {
    context: Rc<Context>,
    compiler: Compiler,
    libraries: Libraries,
    /// Registry keys, because mlua has only about 8000 handles, which library calls need for their arguments.
    chunks: Cache<(Sha, Kind), RegistryKey>,
    /// The real globals. Scripts see a read-only view.
    globals: Table,
    /// `KEYS` and `ARGV`.
    input_names: [LuaString; 2],
    xpcall: Function,
    /// The error handler, which sets `failed_line`.
    locate: Function,
    failed_line: Rc<Cell<Option<usize>>>,
    lua: Lua,
}

impl Engine {
    pub(super) fn new(cache_bytes: usize) -> mlua::Result<Engine> {
        let lua = Lua::new_with(StdLib::STRING | StdLib::TABLE | StdLib::MATH, LuaOptions::new())?;
        lua.gc_set_mode(GcMode::Incremental(
            GcIncParams::default().pause(GC_PAUSE_PERCENT),
        ));
        let globals = lua.globals();
        let xpcall = globals.get("xpcall")?;
        let context = Rc::new(Context::new(&lua)?);
        let compiler = Compiler::new(&lua)?;
        let libraries = Libraries::install(&lua, &context, &compiler)?;
        let failed_line = Rc::new(Cell::new(None));
        let line = failed_line.clone();
        let locate = lua.create_function(move |lua, error: Value| {
            line.set(current_line(lua));
            Ok(error)
        })?;
        Ok(Engine {
            context,
            compiler,
            libraries,
            chunks: Cache::new(cache_bytes),
            globals,
            input_names: [lua.create_string("KEYS")?, lua.create_string("ARGV")?],
            xpcall,
            locate,
            failed_line,
            lua,
        })
    }

    pub(super) fn check(
        &mut self,
        sha: Sha,
        source: &[u8],
        host: &mut dyn Host,
    ) -> Result<Result<(), Error>, Error> {
        let context = self.context.clone();
        let result = context
            .bridge()
            .lend(host, || self.chunk(sha, Kind::Script, source));
        Ok(context.finish(result)?.map(drop))
    }

    pub(super) fn run(&mut self, invocation: &Invocation<'_>, host: &mut dyn Host) -> Result<Outcome, Error> {
        let context = self.context.clone();
        let result = context.bridge().lend(host, || {
            let function = match invocation.callee {
                Some(callee) => self.bound_function(invocation, callee)?,
                None => self.chunk(invocation.sha, Kind::Script, invocation.source)?,
            };
            match function {
                Ok(function) => self.execute(&function, invocation),
                Err(error) => Ok(Outcome::Rejected(error)),
            }
        });
        context.finish(result)
    }

    fn execute(&self, function: &Function, invocation: &Invocation<'_>) -> Fallible<Outcome> {
        for (name, strings) in self.input_names.iter().zip([invocation.keys, invocation.args]) {
            // A function gets them as parameters.
            let table = invocation.callee.is_none().then(|| self.sequence(strings));
            self.globals.raw_set(name, table.transpose()?)?;
        }
        self.libraries.reset(invocation.seed);
        let (returned, value): (bool, Value) = self.context.metered(&self.lua, invocation.budget, || {
            Ok(self.xpcall.call((function, &self.locate))?)
        })?;
        Ok(if returned {
            Outcome::Returned(to_reply(&self.context, value, self.libraries.is_resp3())?)
        } else {
            Outcome::Failed(self.error_reply(value, invocation)?)
        })
    }

    /// Lua hashes only some bytes of a long string, so creating many similar ones takes quadratic time.
    fn sequence(&self, strings: &[Bytes]) -> Fallible<Table> {
        let mut batches = strings.chunks(ARGUMENTS_PER_POLL);
        let first = batches.next().unwrap_or_default();
        let table = self.lua.create_sequence_from(first.iter().map(LuaString::wrap))?;
        for batch in batches {
            self.context.bridge().poll()?;
            for string in batch {
                table.raw_push(LuaString::wrap(string))?;
            }
        }
        Ok(table)
    }

    fn error_message(&self, error: Value, budget: Budget) -> Fallible<String> {
        let message = match self.context.caught(&self.lua, error)? {
            Value::Table(table) => match self.lua.coerce_string(table.raw_get("err")?)? {
                Some(text) => c_text(&text),
                None => "ERR unknown error".into(),
            },
            Value::String(text) => format!("ERR {}", c_text(&text)),
            other => format!("ERR {}", other.to_string()?),
        };
        if message.len() > budget.reply_bytes {
            return Err(Limit::Reply.into());
        }
        Ok(message)
    }

    fn error_reply(&self, error: Value, invocation: &Invocation<'_>) -> Fallible<Reply> {
        let message = self.error_message(error, invocation.budget)?;
        let (name, chunk) = match invocation.callee {
            Some(callee) => (callee.name.escape_ascii().to_string(), LIBRARY_CHUNK_NAME),
            None => (invocation.sha.to_string(), CHUNK_NAME),
        };
        let line = self
            .failed_line
            .take()
            .map(|line| format!(", on {chunk}:{line}."));
        let text = format!("{message} script: {name}{}", line.unwrap_or_default());
        Ok(Reply::Error(Error::custom(text)))
    }

    pub(super) fn limit_cache(&mut self, bytes: usize) {
        self.chunks.set_max_bytes(bytes);
        self.lua.expire_registry_values();
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Frees what a large script left behind. Returns `false` if only dropping the engine can do that.
    pub(super) fn release_memory(&self) -> bool {
        let cached = self.chunks.bytes();
        let is_small = || self.lua.used_memory() <= cached + (cached / 2).max(IDLE_BYTES_MAX);
        is_small() || (self.lua.gc_collect().is_ok() && is_small())
    }
}

/// The line that the script's innermost function is executing.
fn current_line(lua: &Lua) -> Option<usize> {
    (1..=FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| {
                matches!(
                    frame.source().source.as_deref(),
                    Some(CHUNK_NAME | LIBRARY_CHUNK_NAME)
                )
            })
        })?
    })
}
