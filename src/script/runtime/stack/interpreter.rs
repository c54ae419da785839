//! Owns a Lua state, and has the functions by which Lua enters Rust: the allocator, the hook and library functions.

use std::alloc::{self, Layout};
use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_void};
use std::rc::Rc;

use mlua_sys as ffi;

use super::frame::{Call, Stored, Value, require};
use crate::script::api::Budget;
use crate::script::runtime::context::{Context, SANDBOX_NAME};
use crate::script::runtime::fault::{Fallible, Fault};

/// The size of the heap, in percent of its live data, at which a collection starts. Each marks all libraries and cached
/// scripts. The memory limit and the engine may start one earlier.
const GC_PAUSE_PERCENT: c_int = 400;
/// Lua stores nothing with a larger alignment than that of a double or a pointer.
const ALIGNMENT: usize = 8;
/// The cost of raising an error.
const ERROR_STEPS: usize = 256;
/// Lua creates these strings outside any protected call, where a failed allocation ends the process. The registry keeps
/// them, so that they need none.
const UNPROTECTED_MESSAGES: [&str; 2] = ["C stack overflow", "error in error handling"];

type Body = dyn Fn(&mut Call<'_>) -> Fallible<()>;

/// The first upvalue of a library function points to this.
struct Definition {
    context: Rc<Context>,
    body: Box<Body>,
    /// One of Lua's own functions, which then gets the arguments.
    original: Option<ffi::lua_CFunction>,
}

pub(crate) struct Interpreter {
    state: *mut ffi::lua_State,
    context: Rc<Context>,
    definitions: RefCell<Vec<Rc<Definition>>>,
    is_in_use: Cell<bool>,
}

impl Interpreter {
    /// Has Lua's own base, `coroutine`, `table`, `string` and `math` libraries.
    pub(crate) fn new() -> Fallible<Interpreter> {
        let context = Rc::new(Context::default());
        // SAFETY: the context outlives the state.
        let state = unsafe { ffi::lua_newstate(allocate, Rc::as_ptr(&context).cast_mut().cast()) };
        require(!state.is_null())?;
        let libraries: [ffi::lua_CFunction; 4] = [
            ffi::luaopen_base,
            ffi::luaopen_table,
            ffi::luaopen_string,
            ffi::luaopen_math,
        ];
        // SAFETY: these calls could fail only for lack of memory, and the heap has no limit yet.
        unsafe {
            for open in libraries {
                ffi::lua_pushcfunction(state, open);
                ffi::lua_call(state, 0, 0);
            }
            for message in UNPROTECTED_MESSAGES {
                ffi::lua_pushlstring_(state, message.as_ptr().cast(), message.len());
                ffi::luaL_ref(state, ffi::LUA_REGISTRYINDEX);
            }
            ffi::lua_gc(state, ffi::LUA_GCSETPAUSE, GC_PAUSE_PERCENT);
        }
        Ok(Interpreter {
            state,
            context,
            definitions: RefCell::default(),
            is_in_use: Cell::default(),
        })
    }

    pub(crate) fn context(&self) -> &Context {
        &self.context
    }

    /// Runs `work` with an empty stack.
    #[inline]
    pub(crate) fn with<T>(&self, work: impl FnOnce(&mut Call<'_>) -> Fallible<T>) -> Fallible<T> {
        require(!self.is_in_use.replace(true))?;
        // SAFETY: no function is running, and the flag keeps other users out.
        let mut call = unsafe { Call::new(self.state, &self.context) };
        let result = work(&mut call);
        call.truncate(0);
        self.is_in_use.set(false);
        result
    }

    /// Creates a function that lasts as long as the interpreter. If `body` succeeds, `original` runs in the same frame,
    /// and gives the results. That must be one of Lua's own functions without upvalues.
    pub(crate) fn function(&self, body: Box<Body>, original: Option<&Stored>) -> Fallible<Stored> {
        self.with(|call| {
            let original = original.map(|original| {
                call.push_stored(original)?;
                call.plain_c_function()
            });
            let definition = Rc::new(Definition {
                context: self.context.clone(),
                body,
                original: original.transpose()?.flatten(),
            });
            let pointer = Rc::as_ptr(&definition).cast_mut().cast();
            self.definitions.borrow_mut().push(definition);
            // SAFETY: a slot is free, and the definition outlives the state.
            call.push_with(|state| unsafe {
                ffi::lua_pushlightuserdata(state, pointer);
                ffi::lua_pushcclosure(state, enter, 1);
            })?;
            call.store()
        })
    }
}

impl Drop for Interpreter {
    fn drop(&mut self) {
        // SAFETY: nothing borrows the state any more.
        unsafe { ffi::lua_close(self.state) }
    }
}

impl<'a> Call<'a> {
    /// Runs `work` with a fresh budget.
    #[inline]
    pub(crate) fn metered<T>(
        &mut self,
        budget: Budget,
        work: impl FnOnce(&mut Self) -> Fallible<T>,
    ) -> Fallible<T> {
        self.context.start(budget);
        // SAFETY: `hook` follows Lua's convention. Setting it restarts its count, and coroutines inherit it.
        unsafe {
            ffi::lua_sethook(
                self.state,
                Some(hook),
                ffi::LUA_MASKCOUNT,
                budget.check_interval as c_int,
            )
        };
        let result = work(self);
        self.context.heap.set_limit(usize::MAX);
        result
    }

    /// Accounts for a few instructions of unknown cost.
    #[inline]
    pub(crate) fn tick(&self) -> Fallible<()> {
        self.context.tick(|| self.collect_garbage())
    }

    fn plain_c_function(&mut self) -> Fallible<Option<ffi::lua_CFunction>> {
        let index = self.index(self.top)?;
        let function = self.c_function(index);
        require(function.is_some() && !self.push_raw_upvalue(index, 1)?)?;
        Ok(function)
    }

    fn c_function(&self, index: c_int) -> Option<ffi::lua_CFunction> {
        // SAFETY: the callers have checked the index.
        unsafe { ffi::lua_tocfunction(self.state, index) }
    }

    fn is_library_function(&self, index: c_int) -> bool {
        let is_entry = |function| std::ptr::fn_addr_eq(function, enter as ffi::lua_CFunction);
        self.c_function(index).is_some_and(is_entry)
    }

    fn push_raw_upvalue(&mut self, index: c_int, number: c_int) -> Fallible<bool> {
        self.reserve(1)?;
        // SAFETY: the callers have checked the index, Lua checks the number, and a slot is free.
        let exists = !unsafe { ffi::lua_getupvalue(self.state, index, number) }.is_null();
        self.top += usize::from(exists);
        Ok(exists)
    }

    /// Replaces a library function and the `count` values after it with a copy that has these as its upvalues.
    pub(crate) fn bind(&mut self, count: u8) -> Fallible<()> {
        self.require_operands(usize::from(count) + 1)?;
        let function = self.top - usize::from(count);
        let index = self.index(function)?;
        require(count < u8::MAX && self.is_library_function(index) && self.push_raw_upvalue(index, 1)?)?;
        // SAFETY: the definition takes the function's slot, and the closure replaces it and the values.
        unsafe {
            ffi::lua_replace(self.state, index);
            ffi::lua_pushcclosure(self.state, enter, c_int::from(count) + 1);
        }
        self.top = function;
        self.context.heap.check()
    }

    /// The pseudo-index of an upvalue from [`Call::bind`].
    fn bound_index(&self, number: u8) -> Fallible<c_int> {
        require(number > 0 && self.is_function)?;
        Ok(ffi::lua_upvalueindex(c_int::from(number) + 1))
    }

    /// An upvalue of the running function, or nil.
    #[inline]
    pub(crate) fn bound(&self, number: u8) -> Fallible<Value<'a>> {
        // SAFETY: Lua checks the number. The function is on the stack, and only its numbers are ever replaced.
        Ok(unsafe { self.read(self.bound_index(number)?) })
    }

    pub(crate) fn push_bound(&mut self, number: u8) -> Fallible<()> {
        let index = self.bound_index(number)?;
        // SAFETY: Lua checks the number, and a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushvalue(state, index) })
    }

    /// Changes an upvalue of the running function that is a number.
    pub(crate) fn set_bound(&mut self, number: u8, value: f64) -> Fallible<()> {
        let index = self.bound_index(number)?;
        require(matches!(self.bound(number)?, Value::Number(_)))?;
        self.push_number(value)?;
        // SAFETY: the upvalue exists, and is not borrowed.
        unsafe { ffi::lua_replace(self.state, index) };
        self.top -= 1;
        Ok(())
    }

    /// Lua's number for an upvalue of a Lua function, or for one from [`Call::bind`]. Other C functions have none.
    fn upvalue_number(&self, function: usize, number: u8) -> Fallible<Option<c_int>> {
        let index = self.index_of(function, ffi::LUA_TFUNCTION)?;
        require(number > 0)?;
        Ok(match self.is_native(function)? {
            true => self.is_library_function(index).then_some(c_int::from(number) + 1),
            false => Some(number.into()),
        })
    }

    /// Pushes an upvalue of a function, and returns whether there is one.
    pub(crate) fn push_upvalue(&mut self, function: usize, number: u8) -> Fallible<bool> {
        let number = self.upvalue_number(function, number)?;
        number.map_or(Ok(false), |number| {
            self.push_raw_upvalue(function as c_int, number)
        })
    }

    /// Pops the last value into an upvalue of a function. Those of a library function are constant, except numbers.
    pub(crate) fn set_upvalue(&mut self, function: usize, number: u8) -> Fallible<()> {
        self.require_operands(1)?;
        let top = self.top;
        let is_variable = !self.is_native(function)?
            || self.push_upvalue(function, number)? && matches!(self.last(), Value::Number(_));
        self.truncate(top);
        if is_variable && let Some(number) = self.upvalue_number(function, number)? {
            // SAFETY: the slot holds a function, Lua checks the number, and the upvalue is not borrowed.
            unsafe { ffi::lua_setupvalue(self.state, function as c_int, number) };
        }
        self.truncate(top - 1);
        Ok(())
    }

    /// Pushes the error that scripts see, formatted as Lua's own libraries would.
    fn push_error(&mut self, fault: Fault) -> Fallible<()> {
        if !matches!(fault, Fault::Raised) {
            self.truncate(0);
        }
        let text = match fault {
            Fault::Abort(_) => return Err(fault),
            Fault::Raised => return self.require_operands(1),
            Fault::Text(text) => return self.push_bytes(text.as_bytes()),
            Fault::Reply(text) => {
                let table = self.push_table(0, 1)?;
                self.push_bytes(b"err")?;
                self.push_bytes(text.as_bytes())?;
                return self.set(table);
            }
            Fault::Message(text) => text,
            Fault::Argument(number, problem) => {
                let (name, is_method) = self.name();
                let (name, number) = (
                    name.as_deref().unwrap_or("?"),
                    number.saturating_sub(is_method.into()),
                );
                format!("bad argument #{number} to '{name}' ({problem})")
            }
        };
        match self.location(1).filter(|at| at.short_source != SANDBOX_NAME) {
            Some(at) => self.push_bytes(format!("{}:{}: {text}", at.short_source, at.line).as_bytes()),
            None => self.push_bytes(text.as_bytes()),
        }
    }

    /// Leaves the value to raise in the last slot.
    #[cold]
    fn fail(&mut self, fault: Fault) {
        if let Err(fault) = self
            .push_error(fault)
            .and_then(|()| self.context.charge(ERROR_STEPS))
        {
            self.context.abort(fault);
            self.truncate(0);
            // The slots after the arguments are free, so this succeeds.
            _ = self.push_nil();
        }
    }
}

#[inline(never)]
unsafe extern "C-unwind" fn enter(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes the running thread, with free slots. The first upvalue points to the definition. Only the last
    // two calls can raise an error, and nothing needs to be dropped by then.
    unsafe {
        let definition = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Definition>();
        let results = definition.context.heap.enforcing(false, || {
            let mut call = Call::new(state, &definition.context);
            call.is_function = true;
            let result = (definition.body)(&mut call);
            result
                .map_err(|fault| call.fail(fault))
                .map(|()| call.top - call.arguments)
        });
        match (results, definition.original) {
            (Ok(results), None) => results as c_int,
            (Ok(_), Some(original)) => original(state),
            (Err(()), _) => ffi::lua_error(state),
        }
    }
}

unsafe extern "C-unwind" fn hook(state: *mut ffi::lua_State, _: *mut ffi::lua_Debug) {
    // SAFETY: Lua passes the running thread, with free slots. The allocator's data is the context. Nothing needs to be
    // dropped when the error is raised.
    unsafe {
        let mut context = std::ptr::null_mut();
        ffi::lua_getallocf(state, &raw mut context);
        let context = &*context.cast::<Context>();
        let collect = || {
            _ = context
                .heap
                .enforcing(false, || ffi::lua_gc(state, ffi::LUA_GCCOLLECT, 0))
        };
        let is_aborted = context
            .tick(collect)
            .map_err(|fault| context.abort(fault))
            .is_err();
        if is_aborted {
            ffi::lua_pushnil(state);
            ffi::lua_error(state);
        }
    }
}

unsafe extern "C" fn allocate(
    context: *mut c_void,
    block: *mut c_void,
    old: usize,
    new: usize,
) -> *mut c_void {
    // SAFETY: Lua passes the context, and either null and 0 or a block from this function and its size.
    unsafe {
        let Ok(layout) = Layout::from_size_align(new, ALIGNMENT) else {
            return std::ptr::null_mut();
        };
        if !(*context.cast::<Context>()).heap.resize(old, new) {
            return std::ptr::null_mut();
        }
        let old_layout = Layout::from_size_align_unchecked(old, ALIGNMENT);
        let resized = match (block.is_null(), new) {
            (true, 0) => return block,
            (false, 0) => {
                alloc::dealloc(block.cast(), old_layout);
                return std::ptr::null_mut();
            }
            (true, _) => alloc::alloc(layout),
            (false, _) => alloc::realloc(block.cast(), old_layout, new),
        };
        if resized.is_null() {
            alloc::handle_alloc_error(layout);
        }
        resized.cast()
    }
}
