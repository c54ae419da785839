//! Reads and builds the values on the stack. No method runs a metamethod.

use std::cell::RefCell;
use std::ffi::c_int;
use std::rc::Rc;

use mlua_sys as ffi;

use crate::kv::err;
use crate::script::runtime::context::Context;
use crate::script::runtime::fault::{Fallible, Fault, Limit};

/// The free slots with which Lua starts a C function.
const FREE_SLOTS: usize = ffi::LUA_MINSTACK as usize;
/// The size of an array element in Lua.
pub(crate) const ELEMENT_BYTES: usize = 16;

/// What a slot holds. Tables and functions are used through their slots.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Nil,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    /// `cjson.null`, the only userdata.
    Null,
    Table,
    Function,
    Thread,
}

/// Keeps a value alive outside the stack.
#[derive(Clone)]
pub(crate) struct Stored(Rc<RegistryKey>);

struct RegistryKey {
    index: c_int,
    dropped: Rc<RefCell<Vec<c_int>>>,
}

impl Drop for RegistryKey {
    fn drop(&mut self) {
        self.dropped.borrow_mut().push(self.index);
    }
}

/// The stack of one call of a library function, or of the engine. Slots are numbered from 1, and start with the
/// arguments. What a function leaves above them are its results.
pub(crate) struct Call<'a> {
    pub context: &'a Context,
    /// The running thread.
    pub(super) state: *mut ffi::lua_State,
    /// Whether this is the frame of a library function.
    pub(super) is_function: bool,
    pub(super) arguments: usize,
    /// Equals `lua_gettop`.
    pub(super) top: usize,
    /// The slots that cannot be popped: the arguments, whose strings are borrowed for `'a`, and those of traversals.
    floor: usize,
    capacity: usize,
}

impl<'a> Call<'a> {
    /// # Safety
    ///
    /// `state` must be the running thread of the interpreter that has this context, with [`FREE_SLOTS`] free slots.
    /// Nothing else may use its current frame during `'a`, and the heap's limit must not be enforced.
    #[inline]
    pub(super) unsafe fn new(state: *mut ffi::lua_State, context: &'a Context) -> Call<'a> {
        // SAFETY: the caller guarantees that the state is valid.
        let top = unsafe { ffi::lua_gettop(state) } as usize;
        Call {
            context,
            state,
            is_function: false,
            arguments: top,
            top,
            floor: top,
            capacity: top + FREE_SLOTS,
        }
    }

    /// The number of arguments.
    pub(crate) fn count(&self) -> usize {
        self.arguments
    }

    /// The last slot.
    pub(crate) fn top(&self) -> usize {
        self.top
    }

    /// Nil if the argument is absent.
    #[inline]
    pub(crate) fn argument(&self, number: usize) -> Value<'a> {
        match (1..=self.arguments).contains(&number) {
            // SAFETY: the slot exists, and an argument that is a string is never popped or replaced.
            true => unsafe { self.read(number as c_int) },
            false => Value::Nil,
        }
    }

    /// Nil if there is no such slot.
    #[inline]
    pub(crate) fn value(&self, slot: usize) -> Value<'_> {
        match (1..=self.top).contains(&slot) {
            // SAFETY: the slot exists, and cannot change while `self` is borrowed.
            true => unsafe { self.read(slot as c_int) },
            false => Value::Nil,
        }
    }

    #[inline]
    pub(crate) fn last(&self) -> Value<'_> {
        self.value(self.top)
    }

    /// # Safety
    ///
    /// The index must be valid, and keep its string alive for `'v`.
    #[inline]
    pub(super) unsafe fn read<'v>(&self, index: c_int) -> Value<'v> {
        // SAFETY: see above. Each value is read as its own type, so nothing is converted.
        unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TSTRING => {
                    let mut length = 0;
                    let start = ffi::lua_tolstring(self.state, index, &raw mut length);
                    Value::String(std::slice::from_raw_parts(start.cast(), length))
                }
                ffi::LUA_TNUMBER => Value::Number(ffi::lua_tonumber(self.state, index)),
                ffi::LUA_TBOOLEAN => Value::Boolean(ffi::lua_toboolean(self.state, index) != 0),
                ffi::LUA_TTABLE => Value::Table,
                ffi::LUA_TFUNCTION => Value::Function,
                ffi::LUA_TTHREAD => Value::Thread,
                ffi::LUA_TLIGHTUSERDATA => Value::Null,
                _ => Value::Nil,
            }
        }
    }

    /// The value of a numeric string.
    pub(crate) fn parse_number(&self, slot: usize) -> Fallible<Option<f64>> {
        let (index, mut is_number) = (self.index_of(slot, ffi::LUA_TSTRING)?, 0);
        // SAFETY: the slot exists, and is not changed.
        let number = unsafe { ffi::lua_tonumberx(self.state, index, &raw mut is_number) };
        Ok((is_number != 0).then_some(number))
    }

    /// What `tostring` shows of a function or thread.
    pub(crate) fn address(&self, slot: usize) -> Fallible<usize> {
        // SAFETY: the slot exists.
        Ok(unsafe { ffi::lua_topointer(self.state, self.index(slot)?) }.addr())
    }

    #[inline]
    pub(super) fn index(&self, slot: usize) -> Fallible<c_int> {
        require((1..=self.top).contains(&slot))?;
        Ok(slot as c_int)
    }

    #[inline]
    pub(super) fn index_of(&self, slot: usize, kind: c_int) -> Fallible<c_int> {
        let index = self.index(slot)?;
        // SAFETY: the slot exists.
        require(unsafe { ffi::lua_type(self.state, index) } == kind)?;
        Ok(index)
    }

    /// Checks that this many values may be popped.
    #[inline]
    pub(super) fn require_operands(&self, count: usize) -> Fallible<()> {
        require(self.top - self.floor >= count)
    }

    /// A traversal raises an error if its table changes.
    #[inline]
    pub(super) fn require_no_traversal(&self) -> Fallible<()> {
        require(self.floor == self.arguments)
    }

    /// Makes space for this many more values. Pushing does so too, but for one at a time.
    #[inline]
    pub(crate) fn reserve(&mut self, slots: usize) -> Fallible<()> {
        if self.top + slots > self.capacity {
            // SAFETY: the call returns 0 instead of raising an error.
            if unsafe { ffi::lua_checkstack(self.state, slots.try_into().unwrap_or(c_int::MAX)) } == 0 {
                return Err(Limit::Values.into());
            }
            self.capacity = self.top + slots;
        }
        Ok(())
    }

    /// Counts the value that `push` adds to the stack, and gives it a free slot.
    #[inline]
    pub(super) fn push_with(&mut self, push: impl FnOnce(*mut ffi::lua_State)) -> Fallible<()> {
        self.reserve(1)?;
        push(self.state);
        self.top += 1;
        Ok(())
    }

    #[inline]
    pub(crate) fn push_nil(&mut self) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushnil(state) })
    }

    #[inline]
    pub(crate) fn push_boolean(&mut self, value: bool) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushboolean(state, value.into()) })
    }

    #[inline]
    pub(crate) fn push_number(&mut self, number: f64) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushnumber(state, number) })
    }

    pub(crate) fn push_null(&mut self) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushlightuserdata(state, std::ptr::null_mut()) })
    }

    /// Pushes the real globals.
    pub(crate) fn push_globals(&mut self) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_pushvalue(state, ffi::LUA_GLOBALSINDEX) })
    }

    #[inline]
    pub(crate) fn push_copy(&mut self, slot: usize) -> Fallible<()> {
        let index = self.index(slot)?;
        // SAFETY: the slot exists, and another is free.
        self.push_with(|state| unsafe { ffi::lua_pushvalue(state, index) })
    }

    /// Charges no steps.
    #[inline]
    pub(crate) fn push_bytes(&mut self, bytes: &[u8]) -> Fallible<()> {
        if bytes.len() > self.context.heap.headroom() {
            // It needs no memory if Lua has an equal string.
            return self.push_bytes_protected(bytes);
        }
        // SAFETY: a slot is free, and Lua copies the bytes.
        self.push_with(|state| unsafe { ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len()) })?;
        self.context.heap.check()
    }

    #[cold]
    fn push_bytes_protected(&mut self, bytes: &[u8]) -> Fallible<()> {
        unsafe extern "C-unwind" fn push(state: *mut ffi::lua_State) -> c_int {
            // SAFETY: the argument points to the caller's `bytes`.
            unsafe {
                let bytes = *ffi::lua_touserdata(state, 1).cast::<&[u8]>();
                ffi::lua_pushlstring_(state, bytes.as_ptr().cast(), bytes.len());
            }
            1
        }
        let argument = (&raw const bytes).cast_mut().cast();
        // SAFETY: a slot is free, and `push` gets the argument that it expects.
        unsafe {
            self.push_with(|state| ffi::lua_pushlightuserdata(state, argument))?;
            self.allocate_protected(push, 1, 1)
        }
    }

    /// Replaces the last values with the results of a function that can fail only for lack of memory or stack.
    ///
    /// # Safety
    ///
    /// The last values must be the arguments that the function expects, and no fewer than its results.
    unsafe fn allocate_protected(
        &mut self,
        function: ffi::lua_CFunction,
        arguments: c_int,
        results: c_int,
    ) -> Fallible<()> {
        self.reserve(3)?;
        // SAFETY: see above. The registry has the function under its address, and the call leaves its results or one
        // error.
        let status = unsafe {
            // A closure for each call would fill the heap that is short of memory.
            let key = function as *mut std::ffi::c_void;
            ffi::lua_pushlightuserdata(self.state, key);
            if ffi::lua_rawget(self.state, ffi::LUA_REGISTRYINDEX) == ffi::LUA_TNIL {
                ffi::lua_pop(self.state, 1);
                ffi::lua_pushcfunction(self.state, function);
                ffi::lua_pushlightuserdata(self.state, key);
                ffi::lua_pushvalue(self.state, -2);
                ffi::lua_rawset(self.state, ffi::LUA_REGISTRYINDEX);
            }
            ffi::lua_insert(self.state, -arguments - 1);
            let status =
                (self.context.heap).enforcing(true, || ffi::lua_pcall(self.state, arguments, results, 0));
            self.top = ffi::lua_gettop(self.state) as usize;
            status
        };
        match (status, self.last()) {
            (ffi::LUA_OK, _) => Ok(()),
            (_, Value::String(message)) => Err(Limit::reported_by(message).unwrap_or(Limit::Memory).into()),
            _ => Err(Limit::Memory.into()),
        }
    }

    /// Pushes a table with space for this many array elements and other fields, and returns its slot.
    #[inline]
    pub(crate) fn push_table(&mut self, elements: usize, fields: u8) -> Fallible<usize> {
        let fits = elements <= self.context.heap.headroom() / ELEMENT_BYTES;
        let Some(elements) = c_int::try_from(elements).ok().filter(|_| fits) else {
            return Err(Limit::Memory.into());
        };
        // SAFETY: a slot is free, and neither size overflows.
        self.push_with(|state| unsafe { ffi::lua_createtable(state, elements, fields.into()) })?;
        self.context.heap.check().map(|()| self.top)
    }

    /// Pops the values after this slot, except for arguments.
    #[inline]
    pub(crate) fn truncate(&mut self, top: usize) {
        self.top = top.min(self.top).max(self.floor);
        // SAFETY: the stack only shrinks.
        unsafe { ffi::lua_settop(self.state, self.top as c_int) }
    }

    #[inline]
    pub(crate) fn pop(&mut self) {
        self.truncate(self.top.saturating_sub(1));
    }

    /// Pops the last value into this slot, which must not be an argument that is a string.
    pub(crate) fn replace(&mut self, slot: usize) -> Fallible<()> {
        let index = self.index(slot)?;
        self.require_operands(1)?;
        self.require_no_traversal()?;
        require(!matches!(self.argument(slot), Value::String(_)))?;
        // SAFETY: both slots exist, and neither is borrowed.
        unsafe { ffi::lua_replace(self.state, index) };
        self.top -= 1;
        Ok(())
    }

    #[inline]
    pub(crate) fn length(&self, table: usize) -> Fallible<usize> {
        // SAFETY: the slot holds a table.
        Ok(unsafe { ffi::lua_objlen(self.state, self.index_of(table, ffi::LUA_TTABLE)?) })
    }

    #[inline]
    pub(crate) fn has_metatable(&mut self, slot: usize) -> Fallible<bool> {
        let index = self.index(slot)?;
        self.reserve(1)?;
        // SAFETY: the slot exists, and another is free.
        let has_one = unsafe { ffi::lua_getmetatable(self.state, index) } != 0;
        if has_one {
            self.truncate(self.top);
        }
        Ok(has_one)
    }

    /// Replaces the last value with what the table has for that key.
    #[inline]
    pub(crate) fn get(&mut self, table: usize) -> Fallible<()> {
        let index = self.index_of(table, ffi::LUA_TTABLE)?;
        self.require_operands(1)?;
        // SAFETY: the slot holds a table, and the key may be replaced.
        unsafe { ffi::lua_rawget_(self.state, index) };
        Ok(())
    }

    #[inline]
    pub(crate) fn push_element(&mut self, table: usize, position: i64) -> Fallible<()> {
        let Ok(position @ 1..) = c_int::try_from(position) else {
            return self.push_number(position as f64).and_then(|()| self.get(table));
        };
        let index = self.index_of(table, ffi::LUA_TTABLE)?;
        // SAFETY: the slot holds a table, and another is free.
        self.push_with(|state| unsafe { ffi::lua_rawgeti_(state, index, position) })
    }

    /// Pops a key and the value after it into the table.
    #[inline]
    pub(crate) fn set(&mut self, table: usize) -> Fallible<()> {
        unsafe extern "C-unwind" fn set(state: *mut ffi::lua_State) -> c_int {
            // SAFETY: the arguments are a key, a value and a table.
            unsafe {
                ffi::lua_insert(state, 1);
                ffi::lua_rawset(state, 1);
            }
            0
        }
        let index = self.index_of(table, ffi::LUA_TTABLE)?;
        self.require_operands(2)?;
        self.require_no_traversal()?;
        match self.value(self.top - 1) {
            Value::Nil => return Err(Fault::message("table index is nil")),
            Value::Number(key) if key.is_nan() => return Err(Fault::message("table index is NaN")),
            _ => {}
        }
        if self.context.heap.is_large() {
            self.push_copy(table)?;
            // SAFETY: these are the arguments that `set` expects.
            return unsafe { self.allocate_protected(set, 3, 0) };
        }
        // SAFETY: the slot holds a table, the key is valid, and no table in this heap is large enough to overflow.
        unsafe { ffi::lua_rawset(self.state, index) };
        self.top -= 2;
        self.context.heap.check()
    }

    /// Pops the last value into the table.
    #[inline]
    pub(crate) fn set_element(&mut self, table: usize, position: usize) -> Fallible<()> {
        let index = self.index_of(table, ffi::LUA_TTABLE)?;
        self.require_operands(1)?;
        self.require_no_traversal()?;
        let Some(position) = c_int::try_from(position)
            .ok()
            .filter(|_| !self.context.heap.is_large())
        else {
            self.push_number(position as f64)?;
            // SAFETY: the two values may be moved.
            unsafe { ffi::lua_insert(self.state, -2) };
            return self.set(table);
        };
        // SAFETY: as in `set`.
        unsafe { ffi::lua_rawseti_(self.state, index, position) };
        self.top -= 1;
        self.context.heap.check()
    }

    /// Calls `visit` with each key and its value in the last two slots, until it returns `false`. It cannot change a
    /// table or call a function.
    #[inline]
    pub(crate) fn for_each(
        &mut self,
        table: usize,
        mut visit: impl FnMut(&mut Call<'a>) -> Fallible<bool>,
    ) -> Fallible<()> {
        let (index, top, floor) = (self.index_of(table, ffi::LUA_TTABLE)?, self.top, self.floor);
        self.reserve(2)?;
        self.push_nil()?;
        self.floor = top + 2;
        let mut result = Ok(true);
        // SAFETY: the slot holds a table, and the last one a key of it. The floor protects both.
        while matches!(result, Ok(true)) && unsafe { ffi::lua_next(self.state, index) } != 0 {
            self.top = top + 2;
            result = visit(self);
            // SAFETY: the stack only shrinks.
            unsafe { ffi::lua_settop(self.state, top as c_int + 1) };
        }
        self.floor = floor;
        self.truncate(top);
        result.map(drop)
    }

    /// Pops the last value.
    pub(crate) fn store(&mut self) -> Fallible<Stored> {
        self.require_operands(1)?;
        self.reserve(1)?;
        // SAFETY: the value may be popped, and the call needs one more slot.
        let index = unsafe { ffi::luaL_ref(self.state, ffi::LUA_REGISTRYINDEX) };
        self.top -= 1;
        let dropped = self.context.dropped.clone();
        Ok(Stored(Rc::new(RegistryKey { index, dropped })))
    }

    #[inline]
    pub(crate) fn push_stored(&mut self, stored: &Stored) -> Fallible<()> {
        // SAFETY: a slot is free.
        self.push_with(|state| unsafe { ffi::lua_rawgeti_(state, ffi::LUA_REGISTRYINDEX, stored.0.index) })
    }

    /// Lets the collector free the values of each [`Stored`] that was dropped.
    pub(crate) fn release_dropped(&mut self) -> Fallible<()> {
        self.reserve(1)?;
        for index in self.context.dropped.take() {
            // SAFETY: a slot is free, and `store` has returned the index.
            unsafe { ffi::luaL_unref(self.state, ffi::LUA_REGISTRYINDEX, index) };
        }
        Ok(())
    }
}

/// Only a bug in a library function fails this.
#[inline]
pub(super) fn require(condition: bool) -> Fallible<()> {
    #[cold]
    fn misuse() -> Fault {
        Fault::Abort(err(
            "the Lua interpreter failed (invalid use of its stack); nothing was written",
        ))
    }
    if condition { Ok(()) } else { Err(misuse()) }
}
