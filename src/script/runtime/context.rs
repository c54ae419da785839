//! The state of the running script: its remaining budget and the error in flight.
//!
//! mlua raises the error of a Rust function as opaque userdata, but scripts expect a string or a table. The value
//! therefore waits here, and every function that catches errors passes them through [`Context::caught`]. That is also
//! what makes an abort uncatchable: once a reason is recorded, `caught` fails too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Function, HookTriggers, IntoLuaMulti, Lua, MultiValue, Value, VmState};

use super::bridge::Bridge;
use super::fault::{Fallible, Fault, Limit};
use crate::base::limits::CALLBACK_DEPTH_MAX;
use crate::kv::{Argv, Error};
use crate::script::api::Budget;

/// The chunk name of `sandbox.lua`.
pub(crate) const SANDBOX_NAME: &str = "[sandbox]";
/// The cost of passing one value between Lua and Rust.
pub(crate) const VALUE_STEPS: usize = 16;
/// The cost of raising an error, for which mlua builds a traceback.
const ERROR_STEPS: usize = 2048;
const BYTES_PER_STEP: usize = 8;
/// The host is polled after this much work.
const POLL_STEPS: usize = 8192;
/// An instruction's worst-case time grows with the heap, so a larger heap brings the next poll forward.
const HEAP_BYTES_PER_POLL_STEP: usize = 4096;

/// The most heap that a value takes for each byte that it is decoded from. One byte can be a table with one slot.
const HEAP_BYTES_PER_INPUT_BYTE: usize = 128;

pub(crate) struct Context {
    bridge: Bridge,
    pcall: Function,
    budget: Cell<Budget>,
    steps_left: Cell<u64>,
    steps_to_poll: Cell<usize>,
    is_poll_overdue: Cell<bool>,
    heap_limit: Cell<usize>,
    collect_at: Cell<usize>,
    callback_depth: Cell<usize>,
    /// The total length of the strings that library functions are building.
    pub(super) buffered_bytes: Cell<usize>,
    /// The arguments of `redis.call`, from when they are read until the command runs.
    pub(in crate::script) command: Cell<Option<Fallible<Argv>>>,
    raised: Cell<Option<Value>>,
    abort: RefCell<Option<Error>>,
}

impl Context {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Context> {
        Ok(Context {
            bridge: Bridge::default(),
            pcall: lua.globals().get("pcall")?,
            budget: Cell::default(),
            steps_left: Cell::default(),
            steps_to_poll: Cell::default(),
            is_poll_overdue: Cell::default(),
            heap_limit: Cell::default(),
            collect_at: Cell::default(),
            callback_depth: Cell::default(),
            buffered_bytes: Cell::default(),
            command: Cell::default(),
            raised: Cell::default(),
            abort: RefCell::default(),
        })
    }

    pub(crate) fn bridge(&self) -> &Bridge {
        &self.bridge
    }

    pub(crate) fn budget(&self) -> Budget {
        self.budget.get()
    }

    /// Runs `work` with a fresh budget.
    pub(crate) fn metered<T>(
        self: &Rc<Self>,
        lua: &Lua,
        budget: Budget,
        work: impl FnOnce() -> Fallible<T>,
    ) -> Fallible<T> {
        self.budget.set(budget);
        self.steps_left.set(budget.steps);
        self.steps_to_poll.set(POLL_STEPS);
        self.is_poll_overdue.set(false);
        self.heap_limit
            .set(lua.used_memory().saturating_add(budget.memory_bytes));
        self.schedule_collection(lua);
        // Setting the hook restarts its instruction count. Coroutines inherit it.
        let context = self.clone();
        lua.set_global_hook(
            HookTriggers::new().every_nth_instruction(budget.check_interval),
            move |lua, _| {
                context.on_hook(lua).map_err(|fault| context.raise(lua, fault))?;
                Ok(VmState::Continue)
            },
        )?;
        lua.set_memory_limit(self.heap_limit.get())?;
        let result = work();
        // mlua creates values faster without a limit.
        lua.set_memory_limit(0)?;
        result
    }

    /// Runs `build`, which creates values from an input of this size and calls no Lua code.
    ///
    /// Under a memory limit, mlua makes a protected call for each value, which allocates two closures. The limit is
    /// therefore lifted if the values are certain to fit.
    #[inline]
    pub(crate) fn building<T>(
        &self,
        lua: &Lua,
        input_bytes: usize,
        build: impl FnOnce() -> Fallible<T>,
    ) -> Fallible<T> {
        self.building_within(lua, input_bytes.saturating_mul(HEAP_BYTES_PER_INPUT_BYTE), build)
    }

    /// The same for values that take at most this much of the heap.
    #[inline]
    pub(crate) fn building_within<T>(
        &self,
        lua: &Lua,
        heap_bytes: usize,
        build: impl FnOnce() -> Fallible<T>,
    ) -> Fallible<T> {
        if heap_bytes >= self.heap_limit.get().saturating_sub(lua.used_memory()) {
            return build();
        }
        let limit = lua.set_memory_limit(0)?;
        let result = build();
        lua.set_memory_limit(limit)?;
        result
    }

    /// Ends an invocation. Returns the first reason to abort, if there was one.
    pub(crate) fn finish<T>(&self, result: Fallible<T>) -> Result<T, Error> {
        self.command.take();
        self.raised.take();
        if let Some(error) = self.abort.take() {
            return Err(error);
        }
        result.map_err(|fault| match fault {
            Fault::Abort(error) => error,
            other => Error::custom(format!("ERR unhandled script error: {other:?}")),
        })
    }

    #[inline]
    pub(crate) fn charge(&self, steps: usize) -> Fallible<()> {
        let left = self
            .steps_left
            .get()
            .checked_sub(steps as u64)
            .ok_or(Limit::Steps)?;
        self.steps_left.set(left);
        self.approach_poll(steps)
    }

    pub(crate) fn charge_bytes(&self, bytes: usize) -> Fallible<()> {
        self.charge(1 + bytes / BYTES_PER_STEP)
    }

    /// Checks the size of data that is about to be built outside the Lua heap.
    pub(crate) fn ensure_fits(&self, bytes: usize) -> Fallible<()> {
        if bytes.saturating_add(self.buffered_bytes.get()) > self.budget().buffer_bytes {
            return Err(Limit::Memory.into());
        }
        Ok(())
    }

    #[inline]
    fn approach_poll(&self, steps: usize) -> Fallible<()> {
        let left = self.steps_to_poll.get().checked_sub(steps);
        self.steps_to_poll.set(left.unwrap_or(POLL_STEPS));
        if left.is_none() {
            self.bridge.poll()?;
            self.is_poll_overdue.set(false);
        }
        Ok(())
    }

    /// Between a long `unpack` and the call that takes its results, Lua's stack is too full to collect garbage. The
    /// check is then postponed, but only once.
    #[inline]
    fn on_hook(&self, lua: &Lua) -> Fallible<()> {
        match self.tick(lua) {
            Err(Fault::Abort(error))
                if error == Limit::Values.error() && !self.is_poll_overdue.replace(true) =>
            {
                self.steps_to_poll.set(0);
                Ok(())
            }
            result => result,
        }
    }

    /// Accounts for a few instructions of unknown cost.
    #[inline]
    pub(crate) fn tick(&self, lua: &Lua) -> Fallible<()> {
        let heap = lua.used_memory();
        if heap > self.collect_at.get() {
            self.collect(lua)?;
        }
        let instructions = self.budget().check_interval as usize;
        self.charge(instructions)?;
        self.approach_poll(heap / HEAP_BYTES_PER_POLL_STEP * instructions)
    }

    pub(crate) fn collect(&self, lua: &Lua) -> Fallible<()> {
        lua.gc_collect()?;
        self.schedule_collection(lua);
        self.bridge.poll()
    }

    /// Lua 5.1 does not collect garbage when an allocation fails, so the engine does it well before the limit.
    fn schedule_collection(&self, lua: &Lua) {
        let heap = lua.used_memory();
        let headroom = self.heap_limit.get().saturating_sub(heap);
        self.collect_at
            .set(heap + (headroom / 3).max(self.budget().memory_bytes / 8));
    }

    /// Calls a function. Unlike [`Function::call`], this preserves the value of an error.
    pub(crate) fn call(
        &self,
        lua: &Lua,
        function: &Function,
        args: impl IntoLuaMulti,
    ) -> Fallible<MultiValue> {
        let depth = self.callback_depth.get();
        if depth == CALLBACK_DEPTH_MAX {
            return Err(Limit::Nesting.into());
        }
        self.callback_depth.set(depth + 1);
        let result = self.pcall.call((function, args));
        self.callback_depth.set(depth);
        let (returned, mut values): (bool, MultiValue) = result?;
        if returned {
            return Ok(values);
        }
        Err(Fault::Value(
            self.caught(lua, values.pop_front().unwrap_or(Value::Nil))?,
        ))
    }

    /// Records a fault, and returns the placeholder that the failing function must raise.
    #[cold]
    pub(crate) fn raise(&self, lua: &Lua, fault: Fault) -> mlua::Error {
        match error_value(lua, fault).and_then(|value| self.charge(ERROR_STEPS).map(|()| value)) {
            Ok(value) => self.raised.set(Some(value)),
            Err(Fault::Abort(error)) => _ = self.abort.borrow_mut().get_or_insert(error),
            Err(other) => return self.raise(lua, other),
        }
        mlua::Error::runtime("script error")
    }

    /// Returns the value that a script sees for an error, or fails if the script must not catch it.
    pub(crate) fn caught(&self, lua: &Lua, error: Value) -> Fallible<Value> {
        if let Some(error) = &*self.abort.borrow() {
            return Err(Fault::Abort(error.clone()));
        }
        let message = match &error {
            Value::Error(cause) => return self.raised.take().ok_or_else(|| (**cause).clone().into()),
            Value::String(message) => message.as_bytes(),
            _ => return Ok(error),
        };
        if let Some(limit) = Limit::reported_by(&message) {
            return Err(limit.into());
        }
        // A position inside the sandbox would mean nothing to the script's author.
        let in_sandbox = message.strip_prefix(SANDBOX_NAME.as_bytes());
        match in_sandbox.and_then(|rest| rest.splitn(2, |&byte| byte == b' ').nth(1)) {
            Some(text) => Ok(Value::String(lua.create_string(text)?)),
            None => Ok(error),
        }
    }
}

/// Formats a fault of the running library function as Lua's own libraries would.
fn error_value(lua: &Lua, fault: Fault) -> Fallible<Value> {
    let text = match fault {
        Fault::Abort(_) => return Err(fault),
        Fault::Value(value) => return Ok(value),
        Fault::Reply(text) => return Ok(Value::Table(lua.create_table_from([("err", text)])?)),
        Fault::Message(text) => text,
        Fault::Argument(number, problem) => {
            let described = lua.inspect_stack(0, |frame| {
                let names = frame.names();
                let name = names.name.as_deref().unwrap_or("?");
                let number = number.saturating_sub(usize::from(names.name_what == Some("method")));
                format!("bad argument #{number} to '{name}' ({problem})")
            });
            described.unwrap_or(problem)
        }
    };
    let position = lua.inspect_stack(1, |frame| {
        let source = frame.source().short_src.filter(|source| source != SANDBOX_NAME)?;
        Some(format!("{source}:{}: ", frame.current_line()?))
    });
    Ok(Value::String(
        lua.create_string(position.flatten().unwrap_or_default() + &text)?,
    ))
}
