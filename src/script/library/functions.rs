//! `redis.register_function`, and the environment of function libraries (`functions.lua`).

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;

use crate::kv::{FunctionInfo, Library};
use crate::script::header::INVALID_NAME;
use crate::script::runtime::{Call, Fallible, Fault, Module, Stored, VALUE_STEPS, Value, run_internal};

pub(in crate::script) struct Functions {
    /// The globals of a library's compiled code.
    pub(in crate::script) environment: Stored,
    /// See `functions.lua`.
    pub(in crate::script) run: Stored,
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
    pub(super) fn install(globals: &Module<'_>, sealing: &[Stored; 4]) -> Fallible<Functions> {
        let (helpers, registered) = (Module::empty(globals.lua)?, Rc::default());
        let shared = Rc::clone(&registered);
        helpers.define("register", move |call| register(call, &shared))?;
        helpers.define("callback_of", |call| parse(call).map(drop))?;
        helpers.define("upvalue", upvalue)?;
        let (register, callback_of) = (helpers.get("register")?, helpers.get("callback_of")?);
        let [record, restore] = run_internal(
            globals.lua,
            include_str!("checkpoint.lua"),
            &[&helpers.get("upvalue")?],
        )?;
        let inputs = [&globals.table, &register, &callback_of, &record, &restore];
        let inputs = Vec::from_iter(inputs.into_iter().chain(sealing));
        let [environment, run] = run_internal(globals.lua, include_str!("functions.lua"), &inputs)?;
        Ok(Functions {
            environment,
            run,
            registered,
        })
    }

    /// Returns and forgets the registered functions.
    pub(in crate::script) fn take_registered(&self) -> Vec<FunctionInfo> {
        self.registered.take().functions
    }
}

/// `upvalue(function, number)` returns `true` and that upvalue, or `false` if there is none. With a third argument, it
/// sets the upvalue instead. Scripts must not reach it.
fn upvalue(call: &mut Call<'_>) -> Fallible<()> {
    let Ok(number) = u8::try_from(call.integer(2)?) else {
        return call.push_boolean(false);
    };
    if call.count() == 3 {
        call.push_copy(3)?;
        return call.set_upvalue(1, number);
    }
    call.push_boolean(true)?;
    if !call.push_upvalue(1, number)? {
        call.pop();
        call.push_boolean(false)?;
    }
    Ok(())
}

fn register(call: &mut Call<'_>, registered: &RefCell<Registered>) -> Fallible<()> {
    let function = parse(call)?;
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

/// Pushes the callback.
fn parse(call: &mut Call<'_>) -> Fallible<FunctionInfo> {
    let function = match (call.count(), call.argument(1)) {
        (1, Value::Table) => parse_named(call)?,
        (1, _) => {
            return Err(Fault::Reply(
                "ERR calling redis.register_function with a single argument is only applicable to Lua table \
                 (representing named arguments).",
            ));
        }
        (2, _) => {
            let name = text(
                call,
                1,
                "ERR first argument to redis.register_function must be a string",
            )?;
            if call.argument(2) != Value::Function {
                return Err(Fault::Reply(
                    "ERR second argument to redis.register_function must be a function",
                ));
            }
            call.push_copy(2)?;
            FunctionInfo {
                name,
                ..FunctionInfo::default()
            }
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
    Ok(function)
}

fn parse_named(call: &mut Call<'_>) -> Fallible<FunctionInfo> {
    let (mut name, mut description, mut flags, mut callback_key) = (None, None, 0, None);
    // Traversing a table that was once large takes long even if it is now empty.
    call.tick()?;
    call.for_each(1, |call| {
        let (value, problem) = (
            call.top(),
            "ERR named argument key given to redis.register_function is not a string",
        );
        let key = text(call, value - 1, problem)?;
        match key.to_ascii_lowercase().as_slice() {
            b"function_name" => {
                let problem = "ERR function_name argument given to redis.register_function must be a string";
                name = Some(text(call, value, problem)?);
            }
            b"description" => {
                let problem = "ERR description argument given to redis.register_function must be a string";
                description = Some(text(call, value, problem)?);
            }
            b"callback" if call.last() == Value::Function => callback_key = Some(key),
            b"callback" => {
                return Err(Fault::Reply(
                    "ERR callback argument given to redis.register_function must be a function",
                ));
            }
            b"flags" => flags = parse_flags(call, value)?,
            _ => {
                return Err(Fault::Reply(
                    "ERR unknown argument given to redis.register_function",
                ));
            }
        }
        Ok(true)
    })?;
    let name = name.ok_or(Fault::Reply(
        "ERR redis.register_function must get a function name argument",
    ))?;
    let callback_key = callback_key.ok_or(Fault::Reply(
        "ERR redis.register_function must get a callback argument",
    ))?;
    call.push_bytes(&callback_key)?;
    call.get(1)?;
    Ok(FunctionInfo {
        name,
        description,
        flags,
    })
}

fn parse_flags(call: &mut Call<'_>, table: usize) -> Fallible<u32> {
    const UNKNOWN: &str = "ERR unknown flag given";
    if call.value(table) != Value::Table {
        return Err(Fault::Reply(
            "ERR flags argument to redis.register_function must be a table representing function flags",
        ));
    }
    let mut flags = 0;
    for index in 1.. {
        call.push_element(table, index)?;
        if call.last() == Value::Nil {
            break;
        }
        flags |= FunctionInfo::flag(&text(call, call.top(), UNKNOWN)?).ok_or(Fault::Reply(UNKNOWN))?;
        call.pop();
    }
    Ok(flags)
}

/// Copies a string or a number. `problem` is the error for other values.
fn text(call: &Call<'_>, slot: usize, problem: &'static str) -> Fallible<Bytes> {
    let bytes = call.value(slot).text().ok_or(Fault::Reply(problem))?;
    call.context.charge(VALUE_STEPS + bytes.len())?;
    Ok(Bytes::copy_from_slice(&bytes))
}
