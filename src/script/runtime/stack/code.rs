//! Loads, calls and inspects functions.

use std::ffi::{CStr, c_char, c_int, c_void};

use mlua_sys as ffi;

use super::frame::{Call, require};
use crate::script::runtime::fault::Fallible;

/// The line that a Lua function is executing.
pub(crate) struct Location {
    /// The name of its chunk, and that name as messages show it.
    pub source: String,
    pub short_source: String,
    pub line: usize,
}

impl Call<'_> {
    /// Replaces a function and the `arguments` after it with its `results`, or with its error. Returns whether it
    /// succeeded. `handler` is the slot of a function that gets the error first.
    #[inline]
    pub(crate) fn call(
        &mut self,
        arguments: usize,
        results: usize,
        handler: Option<usize>,
    ) -> Fallible<bool> {
        self.require_operands(arguments + 1)?;
        self.require_no_traversal()?;
        self.reserve(results)?;
        let (function, handler) = (self.top - arguments, handler.unwrap_or(0));
        require(handler < function)?;
        // SAFETY: the slots exist, and there are enough for the results.
        let call =
            || unsafe { ffi::lua_pcall(self.state, arguments as c_int, results as c_int, handler as c_int) };
        let succeeded = self.context.heap.enforcing(true, call) == ffi::LUA_OK;
        self.top = function - 1 + if succeeded { results } else { 1 };
        Ok(succeeded)
    }

    /// Pushes the function that the fragments make up, or an error message. Returns whether it is the function.
    ///
    /// Lua trusts bytecode, so that must be from [`Call::dump`].
    pub(in crate::script::runtime) fn load<'c, I: Iterator<Item = &'c [u8]>>(
        &mut self,
        fragments: I,
        name: &CStr,
    ) -> Fallible<bool> {
        unsafe extern "C-unwind" fn read<'c, I: Iterator<Item = &'c [u8]>>(
            _: *mut ffi::lua_State,
            fragments: *mut c_void,
            length: *mut usize,
        ) -> *const c_char {
            // SAFETY: Lua passes the iterator from below, and a place for the length. An empty fragment is the end.
            unsafe {
                let fragment = (*fragments.cast::<std::iter::Fuse<I>>())
                    .next()
                    .unwrap_or_default();
                *length = fragment.len();
                fragment.as_ptr().cast()
            }
        }
        let (mut fragments, mut status, heap) = (fragments.fuse(), ffi::LUA_OK, &self.context.heap);
        // SAFETY: a slot is free, and the call is protected. Lua 5.1 does not anchor all of the parser's strings
        // (CVE-2025-49844), so nothing may be collected meanwhile.
        self.push_with(|state| unsafe {
            ffi::lua_gc(state, ffi::LUA_GCSTOP, 0);
            let input = (&raw mut fragments).cast();
            status = heap.enforcing(true, || ffi::lua_load(state, read::<I>, input, name.as_ptr()));
            ffi::lua_gc(state, ffi::LUA_GCRESTART, 0);
        })?;
        Ok(status == ffi::LUA_OK)
    }

    /// The bytecode of the function in the last slot.
    pub(crate) fn dump(&self) -> Fallible<Vec<u8>> {
        unsafe extern "C-unwind" fn write(
            _: *mut ffi::lua_State,
            start: *const c_void,
            length: usize,
            out: *mut c_void,
        ) -> c_int {
            if length > 0 {
                // SAFETY: Lua passes the vector from below, and `length` initialized bytes.
                unsafe {
                    (*out.cast::<Vec<u8>>())
                        .extend_from_slice(std::slice::from_raw_parts(start.cast(), length))
                };
            }
            0
        }
        self.index_of(self.top, ffi::LUA_TFUNCTION)?;
        let mut out = Vec::new();
        // SAFETY: the last slot holds a function.
        require(unsafe { ffi::lua_dump_(self.state, write, (&raw mut out).cast()) } == 0)?;
        Ok(out)
    }

    /// Pops a table, which becomes the globals of this function.
    pub(crate) fn set_environment(&mut self, function: usize) -> Fallible<()> {
        let index = self.index_of(function, ffi::LUA_TFUNCTION)?;
        self.index_of(self.top, ffi::LUA_TTABLE)?;
        self.require_operands(1)?;
        // SAFETY: the slots hold a function and a table.
        unsafe { ffi::lua_setfenv(self.state, index) };
        self.top -= 1;
        Ok(())
    }

    /// Whether a function is written in C or Rust, so that no hook fires in it.
    pub(crate) fn is_native(&self, function: usize) -> Fallible<bool> {
        // SAFETY: the slot exists.
        Ok(unsafe { ffi::lua_iscfunction(self.state, self.index(function)?) } != 0)
    }

    /// Frees all garbage.
    pub(in crate::script) fn collect_garbage(&self) {
        // SAFETY: a collection neither changes a slot nor moves a string.
        unsafe { ffi::lua_gc(self.state, ffi::LUA_GCCOLLECT, 0) };
    }

    fn inspect(&self, level: c_int, what: &CStr) -> Option<ffi::lua_Debug> {
        // SAFETY: all fields are integers or pointers. The callers' options push nothing.
        unsafe {
            let mut info: ffi::lua_Debug = std::mem::zeroed();
            let is_found = ffi::lua_getstack(self.state, level, &raw mut info) != 0
                && ffi::lua_getinfo(self.state, what.as_ptr(), &raw mut info) != 0;
            is_found.then_some(info)
        }
    }

    /// Level 1 is the caller of this function.
    pub(crate) fn location(&self, level: u8) -> Option<Location> {
        let info = self.inspect(level.into(), c"Sl")?;
        let line = usize::try_from(info.currentline).ok()?;
        // SAFETY: the option `S` has set both to C strings.
        let (source, short_source) = unsafe { (text(info.source)?, text(info.short_src.as_ptr())?) };
        Some(Location {
            source,
            short_source,
            line,
        })
    }

    /// The name by which this function was called, and whether it was called as a method.
    pub(super) fn name(&self) -> (Option<String>, bool) {
        self.inspect(0, c"n").map_or((None, false), |info| {
            // SAFETY: the option `n` has set both to C strings or to null.
            unsafe {
                (
                    text(info.name),
                    text(info.namewhat).is_some_and(|kind| kind == "method"),
                )
            }
        })
    }
}

/// # Safety
///
/// `start` must be null or a C string.
unsafe fn text(start: *const c_char) -> Option<String> {
    // SAFETY: see above.
    (!start.is_null()).then(|| unsafe { CStr::from_ptr(start) }.to_string_lossy().into_owned())
}
