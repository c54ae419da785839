//! `redis.register_function`, and the environment of function libraries (`functions.lua`).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use mlua::{Function, Lua, MultiValue, Table, Value};

use super::stack;
use crate::kv::{FunctionInfo, Library};
use crate::script::header::INVALID_NAME;
use crate::script::runtime::{Call, Context, Fallible, Fault, Module, SANDBOX_NAME, VALUE_STEPS};

pub(in crate::script) struct Functions {
    /// The globals of a library's compiled code.
    pub(in crate::script) environment: Table,
    /// See `functions.lua`.
    pub(in crate::script) bind: Function,
    registered: Rc<RefCell<Registered>>,
}

/// What the library that is being loaded has registered.
#[derive(Default)]
struct Registered {
    functions: Vec<FunctionInfo>,
    lowercase_names: BTreeSet<Vec<u8>>,
    bytes: usize,
}

impl Functions {
    /// `sealing` is what `sandbox.lua` returns.
    pub(super) fn install(lua: &Lua, context: &Rc<Context>, sealing: MultiValue) -> mlua::Result<Functions> {
        let (helpers, registered) = (Module::new(lua, context, lua.create_table()?), Rc::default());
        let shared = Rc::clone(&registered);
        helpers.define("register", move |call| register(call, &shared))?;
        helpers.define("callback_of", |call| parse(call).map(|(_, callback)| callback))?;
        let (register, callback_of) = (helpers.get("register")?, helpers.get("callback_of")?);
        let load = |source: &'static str| lua.load(source).set_name(format!("={SANDBOX_NAME}"));
        let (record, restore): (Function, Function) =
            load(include_str!("checkpoint.lua")).call(stack::upvalue(lua)?)?;
        let inputs = (lua.globals(), register, callback_of, record, restore, sealing);
        let (environment, bind) = load(include_str!("functions.lua")).call(inputs)?;
        Ok(Functions {
            environment,
            bind,
            registered,
        })
    }

    /// Returns and forgets the registered functions.
    pub(in crate::script) fn take_registered(&self) -> Vec<FunctionInfo> {
        self.registered.take().functions
    }
}

fn register(call: &Call<'_>, registered: &RefCell<Registered>) -> Fallible<()> {
    let (function, _) = parse(call)?;
    let mut registered = registered.borrow_mut();
    let description_bytes = function.description.as_ref().map_or(0, Bytes::len);
    registered.bytes += size_of::<FunctionInfo>() + 2 * function.name.len() + description_bytes;
    call.context.ensure_fits(registered.bytes)?;
    if !registered
        .lowercase_names
        .insert(function.name.to_ascii_lowercase())
    {
        return Err(Fault::Reply("ERR Function already exists in the library"));
    }
    registered.functions.push(function);
    Ok(())
}

fn parse(call: &Call<'_>) -> Fallible<(FunctionInfo, Function)> {
    let (function, callback) = match call.args.as_slice() {
        [Value::Table(table)] => parse_named(call, table)?,
        [_] => {
            return Err(Fault::Reply(
                "ERR calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        [name, callback] => {
            let name = text(
                call,
                name,
                "ERR first argument to redis.register_function must be a string",
            )?;
            let problem = "ERR second argument to redis.register_function must be a function";
            let callback = callback.as_function().cloned().ok_or(Fault::Reply(problem))?;
            (
                FunctionInfo {
                    name,
                    ..FunctionInfo::default()
                },
                callback,
            )
        }
        _ => {
            return Err(Fault::Reply(
                "ERR wrong number of arguments to redis.register_function",
            ));
        }
    };
    if !Library::is_name(&function.name) {
        return Err(Fault::Reply(INVALID_NAME));
    }
    Ok((function, callback))
}

fn parse_named(call: &Call<'_>, table: &Table) -> Fallible<(FunctionInfo, Function)> {
    let (mut name, mut description, mut flags, mut callback) = (None, None, 0, None);
    // Traversing a table that was once large takes long even if it is now empty.
    call.context.tick(call.lua)?;
    for entry in table.pairs::<Value, Value>() {
        let (key, value) = entry?;
        let key = text(
            call,
            &key,
            "ERR named argument key given to redis.register_function is not a string",
        )?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                let problem = "ERR function_name argument given to redis.register_function must be a string";
                name = Some(text(call, &value, problem)?);
            }
            b"description" => {
                let problem = "ERR description argument given to redis.register_function must be a string";
                description = Some(text(call, &value, problem)?);
            }
            b"callback" => {
                let problem = "ERR callback argument given to redis.register_function must be a function";
                callback = Some(value.as_function().cloned().ok_or(Fault::Reply(problem))?);
            }
            b"flags" => flags = parse_flags(call, &value)?,
            _ => {
                return Err(Fault::Reply(
                    "ERR unknown argument given to redis.register_function",
                ));
            }
        }
    }
    let name = name.ok_or(Fault::Reply(
        "ERR redis.register_function must get a function name argument",
    ))?;
    let callback = callback.ok_or(Fault::Reply(
        "ERR redis.register_function must get a callback argument",
    ))?;
    Ok((
        FunctionInfo {
            name,
            description,
            flags,
        },
        callback,
    ))
}

fn parse_flags(call: &Call<'_>, value: &Value) -> Fallible<u32> {
    const UNKNOWN: &str = "ERR unknown flag given";
    let table = value.as_table().ok_or(Fault::Reply(
        "ERR flags argument to redis.register_function must be a table representing function flags",
    ))?;
    table.sequence_values::<Value>().try_fold(0, |flags, name| {
        let flag = FunctionInfo::flag(&text(call, &name?, UNKNOWN)?);
        Ok(flags | flag.ok_or(Fault::Reply(UNKNOWN))?)
    })
}

/// Copies a string or a number. `problem` is the error for other values.
fn text(call: &Call<'_>, value: &Value, problem: &'static str) -> Fallible<Bytes> {
    let bytes = call.coerce_bytes(value)?.ok_or(Fault::Reply(problem))?;
    call.context.charge(VALUE_STEPS + bytes.len())?;
    Ok(Bytes::copy_from_slice(&bytes))
}
