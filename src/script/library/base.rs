//! The global functions that are replaced or guarded in Rust.

use mlua::{IntoLuaMulti, Lua, MultiValue, Table, Value};

use crate::base::escape::excerpt;
use crate::script::runtime::{Call, Compiler, Fallible, Fault, Module};

/// The cost of collecting the heap of an idle interpreter.
const COLLECT_STEPS: usize = 16_384;

/// The read-only views that `sandbox.lua` creates.
#[derive(Clone)]
pub(super) struct Views(Table);

impl Views {
    pub(super) fn new(lua: &Lua) -> mlua::Result<Views> {
        lua.create_table().map(Views)
    }

    /// Maps each view to the table that it shows.
    pub(super) fn targets(&self) -> &Table {
        &self.0
    }

    /// Returns the first argument, unless it is a view. Functions that bypass `__newindex` need this check.
    pub(super) fn writable<'a>(&self, call: &'a Call<'_>) -> Fallible<&'a Table> {
        let table = call.table(1)?;
        if self.0.raw_get(table)? {
            return Err(Fault::Value(
                call.new_string(b"Attempt to modify a readonly table")?,
            ));
        }
        Ok(table)
    }
}

/// Only `sandbox.lua` sees `helpers`.
pub(super) fn install(
    globals: &Module<'_>,
    helpers: &Module<'_>,
    compiler: &Compiler,
    views: &Views,
) -> mlua::Result<()> {
    helpers.set("setmetatable", globals.get("setmetatable")?)?;
    helpers.define("caught", |call| {
        call.context.caught(call.lua, call.value(1).clone())
    })?;
    for name in ["rawset", "setmetatable"] {
        let views = views.clone();
        globals.guard(name, move |call| views.writable(call).map(drop))?;
    }
    let compiler = compiler.clone();
    globals.define("loadstring", move |call| loadstring(call, &compiler))?;
    globals.define("collectgarbage", collectgarbage)
}

fn loadstring(call: &Call<'_>, compiler: &Compiler) -> Fallible<MultiValue> {
    let source = call.bytes(1)?;
    let name = call.bytes(if call.value(2).is_nil() { 1 } else { 2 })?;
    let compiled = compiler.compile(call.lua, call.context, &source, &name)?;
    Ok(compiled.map(|chunk| chunk.function).into_lua_multi(call.lua)?)
}

/// Ignores the options that tune the collector, because they would outlast the script.
fn collectgarbage(call: &Call<'_>) -> Fallible<Value> {
    match call.coerce_bytes(call.value(1))?.as_deref().unwrap_or(b"collect") {
        b"count" => Ok(Value::Number(call.lua.used_memory() as f64 / 1024.0)),
        b"stop" | b"restart" => Ok(Value::Integer(0)),
        b"setpause" | b"setstepmul" => Ok(Value::Integer(200)),
        option @ (b"collect" | b"step") => {
            call.context.charge(COLLECT_STEPS)?;
            call.context.collect(call.lua)?;
            Ok(if option == b"step" {
                Value::Boolean(true)
            } else {
                Value::Integer(0)
            })
        }
        option => Err(Fault::argument(
            1,
            format!("invalid option '{}'", excerpt(option, 64)),
        )),
    }
}
