//! The functions that work directly on Lua's stack.
//!
//! mlua needs a handle for each value and has fewer than 8,000, but scripts pass all 7,999 results of `unpack` to
//! `redis.call`, after the command's name and key.
//!
//! Lua calls a C function with 20 free stack slots, and raises errors with `longjmp`. The functions here therefore use
//! few slots unless they have reserved more, and hold nothing that needs to be dropped.
#![allow(unsafe_code)]

use std::ffi::c_int;

use mlua::{Function, Lua, ffi};

/// Lua's limit on the stack of a C function, which holds its arguments and results.
pub(super) const RESULTS_MAX: usize = 8000;

/// More arguments than this are passed in a table.
const DIRECT_MAX: c_int = 4000;

/// Lua's `unpack`, without its overflow on extreme ranges (CVE-2025-46817).
pub(super) fn unpack(lua: &Lua) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn unpack(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua passes its own state. Index 1 is checked to be a table, and a slot is reserved for each result.
        unsafe {
            ffi::luaL_checktype(state, 1, ffi::LUA_TTABLE);
            let first = ffi::luaL_optnumber(state, 2, 1.0) as i64;
            let last = ffi::luaL_optnumber(state, 3, ffi::lua_objlen(state, 1) as f64) as i64;
            let count = (i128::from(last) - i128::from(first) + 1).clamp(0, c_int::MAX.into()) as c_int;
            if count as usize > RESULTS_MAX || ffi::lua_checkstack(state, count) == 0 {
                return ffi::luaL_error(state, c"too many results to unpack".as_ptr());
            }
            for index in first..=last {
                ffi::lua_pushnumber(state, index as f64);
                ffi::lua_rawget(state, 1);
            }
            count
        }
    }
    // SAFETY: the function follows Lua's calling convention.
    unsafe { lua.create_c_function(unpack) }
}

/// Returns a function that passes a few arguments to `direct`, and many to `packed`, as a table and their number.
/// Both return one value. A wrapper in Lua would erase its caller's line number in a tail call.
pub(super) fn variadic(lua: &Lua, direct: Function, packed: Function) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn dispatch(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua passes its own state, and the closure has two upvalues. At most one free slot is used.
        unsafe {
            let count = ffi::lua_gettop(state);
            let is_packed = count > DIRECT_MAX;
            if is_packed {
                ffi::lua_createtable(state, count, 0);
                ffi::lua_insert(state, 1);
                for index in (1..=count).rev() {
                    ffi::lua_rawseti_(state, 1, index);
                }
                ffi::lua_pushnumber(state, count.into());
            }
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(if is_packed { 2 } else { 1 }));
            ffi::lua_insert(state, 1);
            ffi::lua_call(state, ffi::lua_gettop(state) - 1, 1);
            1
        }
    }
    // SAFETY: the two functions are on the stack, and the closure replaces them.
    unsafe {
        lua.exec_raw((direct, packed), |state| {
            ffi::lua_pushcclosure(state, dispatch, 2)
        })
    }
}

/// `upvalue(function, number)` returns `true` and that upvalue of a Lua function, or nothing if there is none. With a
/// third argument, it sets the upvalue instead. Scripts must not reach it.
pub(super) fn upvalue(lua: &Lua) -> mlua::Result<Function> {
    unsafe extern "C-unwind" fn upvalue(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua passes its own state and checks the number. C functions are left alone. Two free slots are used.
        unsafe {
            ffi::luaL_checktype(state, 1, ffi::LUA_TFUNCTION);
            let number = ffi::luaL_checknumber(state, 2) as c_int;
            if ffi::lua_iscfunction(state, 1) != 0 {
                return 0;
            }
            if ffi::lua_gettop(state) == 3 {
                ffi::lua_setupvalue(state, 1, number);
                return 0;
            }
            ffi::lua_pushboolean(state, 1);
            if ffi::lua_getupvalue(state, 1, number).is_null() {
                0
            } else {
                2
            }
        }
    }
    // SAFETY: the function follows Lua's calling convention.
    unsafe { lua.create_c_function(upvalue) }
}
