//! The functions that work directly on Lua's stack.
//!
//! mlua needs a handle for each value and has fewer than 8,000, but scripts pass all 7,999 results of `unpack` to
//! `redis.call`, after the command's name and key. The handles also cost more than copying the arguments.
//!
//! Lua calls a C function with 20 free stack slots, and raises errors with `longjmp`. The functions here therefore use
//! few slots unless they have reserved more, and hold nothing that needs to be dropped.
#![allow(unsafe_code)]

use std::ffi::c_int;
use std::ops::Range;
use std::rc::Rc;

use mlua::{Function, IntoLua, LightUserData, Lua, ffi};

use crate::kv::{Argv, Span, format_double};
use crate::script::runtime::{Call, Context, Fallible, Fault, Module, VALUE_STEPS};

/// Lua's limit on the stack of a C function, which holds its arguments and results.
pub(super) const RESULTS_MAX: usize = 8000;

/// Enough for most commands.
const COMMAND_BYTES: usize = 128;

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

enum Argument<'a> {
    String(&'a [u8]),
    Number(f64),
    Other,
}

/// The arguments of the running C function. Their reader must not use the interpreter.
struct Arguments<'a> {
    state: &'a *mut ffi::lua_State,
    indexes: Range<c_int>,
}

impl<'a> Iterator for Arguments<'a> {
    type Item = Argument<'a>;

    fn next(&mut self) -> Option<Argument<'a>> {
        let (state, index, mut length) = (*self.state, self.indexes.next()?, 0);
        // SAFETY: the index is on the stack, which keeps its string alive for `'a`. No call converts, allocates or
        // raises an error.
        Some(unsafe {
            match ffi::lua_type(state, index) {
                ffi::LUA_TSTRING => {
                    let start = ffi::lua_tolstring(state, index, &raw mut length);
                    Argument::String(std::slice::from_raw_parts(start.cast(), length))
                }
                ffi::LUA_TNUMBER => Argument::Number(ffi::lua_tonumber(state, index)),
                _ => Argument::Other,
            }
        })
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.indexes.size_hint()
    }
}

impl ExactSizeIterator for Arguments<'_> {}

fn command(context: &Context, args: Arguments<'_>) -> Fallible<Argv> {
    if args.len() == 0 {
        return Err(Fault::Reply(
            "ERR Please specify at least one argument for this redis lib call",
        ));
    }
    context.charge(args.len() * VALUE_STEPS)?;
    let mut text = Vec::with_capacity(COMMAND_BYTES);
    let mut ranges = Vec::with_capacity(args.len());
    for argument in args {
        let start = text.len();
        match argument {
            Argument::String(string) => text.extend_from_slice(string),
            // Adding zero turns -0 into 0, as in Redis.
            Argument::Number(number) => text.extend_from_slice(format_double(number + 0.0).as_bytes()),
            Argument::Other => {
                return Err(Fault::Reply(
                    "ERR Lua redis lib command arguments must be strings or integers",
                ));
            }
        }
        context.ensure_fits(text.len())?;
        context.charge_bytes(text.len() - start)?;
        ranges.push(Span::new(start..text.len()));
    }
    Ok(Argv {
        text: text.into(),
        ranges,
    })
}

/// Defines a function whose arguments are a command.
///
/// A C function reads them, and then calls an ordinary library function without arguments. A wrapper in Lua would erase
/// its caller's line number in a tail call.
pub(super) fn define_with_command<R: IntoLua>(
    module: &Module<'_>,
    name: &str,
    body: impl Fn(&Call<'_>, Fallible<Argv>) -> Fallible<R> + 'static,
) -> mlua::Result<()> {
    unsafe extern "C-unwind" fn dispatch(state: *mut ffi::lua_State) -> c_int {
        // SAFETY: Lua passes its own state. The second upvalue keeps alive the context that the first one points to.
        // Only `lua_call` can raise an error, and nothing needs to be dropped by then. One free slot is used.
        unsafe {
            let context = &*ffi::lua_touserdata(state, ffi::lua_upvalueindex(1)).cast::<Context>();
            let arguments = Arguments {
                state: &state,
                indexes: 1..ffi::lua_gettop(state) + 1,
            };
            context.command.set(Some(command(context, arguments)));
            ffi::lua_settop(state, 0);
            ffi::lua_pushvalue(state, ffi::lua_upvalueindex(2));
            ffi::lua_call(state, 0, 1);
            1
        }
    }
    module.define(name, move |call| {
        let command = call.context.command.take();
        body(call, command.ok_or_else(|| Fault::message("missing arguments"))?)
    })?;
    let context = LightUserData(Rc::as_ptr(module.context).cast_mut().cast());
    // SAFETY: the two upvalues are on the stack, and the closure replaces them.
    let function: Function = unsafe {
        module.lua.exec_raw((context, module.get(name)?), |state| {
            ffi::lua_pushcclosure(state, dispatch, 2)
        })
    }?;
    module.set(name, function)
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
