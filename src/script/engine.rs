//! One Lua interpreter, and the steps of an invocation.

mod chunks;
mod functions;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;

use super::api::{Budget, Host, Invocation, Outcome};
use super::cache::Cache;
use super::library::Libraries;
use super::runtime::{Call, Compiler, Fallible, Interpreter, Limit, Stored, Value, c_text, to_reply};
use crate::kv::{Error, Reply, Sha};
use chunks::Kind;
pub(crate) use chunks::compilations;
pub(super) use chunks::{bytecode_bytes, clear_bytecode, limit_bytecode};

const CHUNK_NAME: &str = "@user_script";
const LIBRARY_CHUNK_NAME: &str = "@user_function";
/// How many stack frames are searched for the line that failed.
const FRAMES_MAX: u8 = 16;
/// The heap that an idle engine may keep besides its cache. It may keep half of what a larger cache takes, so that
/// the cost of collections per script does not grow with the cache.
const IDLE_BYTES_MAX: usize = 1 << 20;
const ARGUMENTS_PER_POLL: usize = 64;
/// The slot of the error handler, while a script runs.
const HANDLER: usize = 1;

/// Its methods return `Err` when the script is aborted.
pub(super) struct Engine {
    compiler: Compiler,
    libraries: Libraries,
    chunks: RefCell<Cache<(Sha, Kind), Stored>>,
    /// The error handler, which sets `failed_line`.
    locate: Stored,
    failed_line: Rc<Cell<Option<usize>>>,
    lua: Interpreter,
}

impl Engine {
    pub(super) fn new(cache_bytes: usize) -> Fallible<Engine> {
        let lua = Interpreter::new()?;
        let compiler = Compiler::new(&lua)?;
        let libraries = Libraries::install(&lua, &compiler)?;
        let failed_line = Rc::new(Cell::new(None));
        let line = failed_line.clone();
        let locate = move |call: &mut Call<'_>| {
            line.set(current_line(call));
            call.push_copy(1)
        };
        Ok(Engine {
            compiler,
            libraries,
            chunks: RefCell::new(Cache::new(cache_bytes)),
            locate: lua.function(Box::new(locate), None)?,
            failed_line,
            lua,
        })
    }

    /// Runs `work` with the host connected, and with only the error handler on the stack.
    fn invoke<T>(
        &self,
        host: &mut dyn Host,
        work: impl FnOnce(&mut Call<'_>) -> Fallible<T>,
    ) -> Result<T, Error> {
        let context = self.lua.context();
        let result = context.bridge().lend(host, || {
            self.lua
                .with(|call| call.push_stored(&self.locate).and_then(|()| work(call)))
        });
        context.finish(result)
    }

    pub(super) fn check(
        &self,
        sha: Sha,
        source: &[u8],
        host: &mut dyn Host,
    ) -> Result<Result<(), Error>, Error> {
        self.invoke(host, |call| self.push_chunk(call, sha, Kind::Script, source))
    }

    pub(super) fn run(&self, invocation: &Invocation<'_>, host: &mut dyn Host) -> Result<Outcome, Error> {
        self.invoke(host, |call| {
            let pushed = match invocation.callee {
                Some(callee) => self.push_function_call(call, invocation, callee)?,
                None => self.push_chunk(call, invocation.sha, Kind::Script, invocation.source)?,
            };
            match pushed {
                Ok(()) => self.execute(call, invocation),
                Err(error) => Ok(Outcome::Rejected(error)),
            }
        })
    }

    /// Calls the function after the handler, with the values after it.
    fn call(call: &mut Call<'_>, budget: Budget) -> Fallible<bool> {
        let arguments = call.top().saturating_sub(HANDLER + 1);
        call.metered(budget, |call| call.call(arguments, 1, Some(HANDLER)))
    }

    fn execute(&self, call: &mut Call<'_>, invocation: &Invocation<'_>) -> Fallible<Outcome> {
        call.push_globals()?;
        let globals = call.top();
        for (name, strings) in [("KEYS", invocation.keys), ("ARGV", invocation.args)] {
            call.set_field(globals, name, |call| match invocation.callee {
                // A function gets them as parameters.
                Some(_) => call.push_nil(),
                None => push_sequence(call, strings),
            })?;
        }
        call.pop();
        self.libraries.reset(invocation.seed);
        Ok(if Engine::call(call, invocation.budget)? {
            Outcome::Returned(to_reply(call, self.libraries.is_resp3())?)
        } else {
            Outcome::Failed(self.error_reply(call, invocation)?)
        })
    }

    fn error_reply(&self, call: &mut Call<'_>, invocation: &Invocation<'_>) -> Fallible<Reply> {
        let message = error_message(call, invocation.budget)?;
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

    pub(super) fn limit_cache(&self, bytes: usize) {
        self.chunks.borrow_mut().set_max_bytes(bytes);
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.lua.context().heap.bytes()
    }

    /// Frees what a large script left behind. Returns `false` if only dropping the engine can do that.
    pub(super) fn release_memory(&self) -> bool {
        let cached = self.chunks.borrow().bytes();
        let is_small = || self.heap_bytes() <= cached + (cached / 2).max(IDLE_BYTES_MAX);
        let collect = |call: &mut Call<'_>| call.release_dropped().map(|()| call.collect_garbage());
        is_small() || (self.lua.with(collect).is_ok() && is_small())
    }
}

/// Strings with the same hash take quadratic time to create, so the host can interrupt this.
fn push_sequence(call: &mut Call<'_>, strings: &[Bytes]) -> Fallible<()> {
    let table = call.push_table(strings.len().min(ARGUMENTS_PER_POLL), 0)?;
    for (index, string) in strings.iter().enumerate() {
        if index > 0 && index.is_multiple_of(ARGUMENTS_PER_POLL) {
            call.context.bridge().poll()?;
        }
        call.push_bytes(string)?;
        call.set_element(table, index + 1)?;
    }
    Ok(())
}

/// Describes the error in the last slot.
fn error_message(call: &mut Call<'_>, budget: Budget) -> Fallible<String> {
    call.catch()?;
    let slot = call.top();
    let message = match call.last() {
        Value::Table => match call.push_field(slot, "err")?.text() {
            Some(text) => c_text(&text),
            None => "ERR unknown error".into(),
        },
        Value::String(text) => format!("ERR {}", c_text(text)),
        Value::Nil => "ERR nil".into(),
        Value::Null => "ERR null".into(),
        Value::Boolean(value) => format!("ERR {value}"),
        value @ Value::Number(number) => match value.integer() {
            Some(integer) => format!("ERR {integer}"),
            None => format!("ERR {number}"),
        },
        other => format!("ERR {}: {:#x}", other.type_name(), call.address(slot)?),
    };
    if message.len() > budget.reply_bytes {
        return Err(Limit::Reply.into());
    }
    Ok(message)
}

/// The line that the script's innermost function is executing.
fn current_line(call: &Call<'_>) -> Option<usize> {
    let mut locations = (1..=FRAMES_MAX).filter_map(|level| call.location(level));
    let location = locations.find(|at| matches!(&*at.source, CHUNK_NAME | LIBRARY_CHUNK_NAME));
    location.map(|at| at.line)
}
