//! The global functions that are replaced or guarded in Rust.

use crate::base::escape::excerpt;
use crate::script::runtime::{Call, Compiler, Fallible, Fault, Interpreter, Module, Stored, Value};

/// The cost of collecting the heap of an idle interpreter.
const COLLECT_STEPS: usize = 16_384;

/// The read-only views that `sandbox.lua` creates.
#[derive(Clone)]
pub(super) struct Views(Stored);

impl Views {
    pub(super) fn new(lua: &Interpreter) -> Fallible<Views> {
        Module::empty(lua).map(|module| Views(module.table))
    }

    /// Maps each view to the table that it shows.
    pub(super) fn targets(&self) -> &Stored {
        &self.0
    }

    /// Whether the first argument, a table, is a view. If so, the table that it shows ends up in the last slot.
    #[inline]
    fn push_target(&self, call: &mut Call<'_>) -> Fallible<bool> {
        if !call.has_metatable(1)? {
            return Ok(false);
        }
        call.push_stored(&self.0)?;
        let targets = call.top();
        call.push_copy(1)?;
        call.get(targets)?;
        call.replace(targets)?;
        let is_view = call.last().is_true();
        if !is_view {
            call.pop();
        }
        Ok(is_view)
    }

    /// Fails unless the first argument is a table and no view. Functions that bypass `__newindex` need this check.
    #[inline]
    pub(super) fn ensure_writable(&self, call: &mut Call<'_>) -> Fallible<()> {
        call.table(1)?;
        if self.push_target(call)? {
            return Err(Fault::Text("Attempt to modify a readonly table".into()));
        }
        Ok(())
    }

    /// The same as [`Views::push_target`], for the function with this name.
    #[inline]
    fn push_readable(&self, call: &mut Call<'_>, name: &str) -> Fallible<bool> {
        match call.argument(1) {
            Value::Table => self.push_target(call),
            _ => Err(call.expected_by(name, 1, "table")),
        }
    }

    /// Lets a raw read see through a view.
    #[inline]
    fn unwrap_first(&self, call: &mut Call<'_>, name: &str) -> Fallible<()> {
        if self.push_readable(call, name)? {
            call.replace(1)?;
        }
        Ok(())
    }
}

/// Only `sandbox.lua` sees `helpers`.
pub(super) fn install(
    globals: &Module<'_>,
    helpers: &Module<'_>,
    compiler: &Compiler,
    views: &Views,
) -> Fallible<()> {
    for name in ["next", "rawget", "setmetatable"] {
        let original = globals.get(name)?;
        helpers.set(name, |call| call.push_stored(&original))?;
    }
    helpers.define("caught", |call| call.push_copy(1).and_then(|()| call.catch()))?;
    helpers.define("is_native", |call| call.push_boolean(call.is_native(1)?))?;
    for name in ["rawset", "setmetatable"] {
        let views = views.clone();
        globals.guard(name, move |call| views.ensure_writable(call))?;
    }
    install_raw_reads(globals, views)?;
    let compiler = compiler.clone();
    globals.define("loadstring", move |call| loadstring(call, &compiler))?;
    globals.define("collectgarbage", collectgarbage)
}

fn install_raw_reads(globals: &Module<'_>, views: &Views) -> Fallible<()> {
    let (original_next, [for_rawget, for_next, for_pairs]) =
        (globals.get("next")?, [views; 3].map(Views::clone));
    globals.guard("rawget", move |call| {
        for_rawget.unwrap_first(call, "rawget")?;
        match call.count() {
            1 => Err(Fault::Text("bad argument #2 to 'rawget' (value expected)".into())),
            _ => Ok(()),
        }
    })?;
    globals.guard("next", move |call| for_next.unwrap_first(call, "next"))?;
    let next = globals.get("next")?;
    globals.define("pairs", move |call| {
        let is_view = for_pairs.push_readable(call, "pairs")?;
        call.truncate(0);
        call.push_stored(if is_view { &next } else { &original_next })?;
        call.push_copy(1)?;
        call.push_nil()
    })
}

fn loadstring(call: &mut Call<'_>, compiler: &Compiler) -> Fallible<()> {
    let source = call.bytes(1)?;
    let name = call.bytes(if call.argument(2) == Value::Nil { 1 } else { 2 })?;
    if let Err(problem) = compiler.compile(call, &source, &name)? {
        call.push_nil()?;
        call.push_bytes(problem.as_bytes())?;
    }
    Ok(())
}

/// Ignores the options that tune the collector, because they would outlast the script.
fn collectgarbage(call: &mut Call<'_>) -> Fallible<()> {
    match call.argument(1).text().as_deref().unwrap_or(b"collect") {
        b"count" => call.push_number(call.context.heap.bytes() as f64 / 1024.0),
        b"stop" | b"restart" => call.push_number(0.0),
        b"setpause" | b"setstepmul" => call.push_number(200.0),
        option @ (b"collect" | b"step") => {
            call.context.charge(COLLECT_STEPS)?;
            call.collect_garbage();
            call.context.on_collected()?;
            match option {
                b"step" => call.push_boolean(true),
                _ => call.push_number(0.0),
            }
        }
        option => Err(Fault::argument(
            1,
            format!("invalid option '{}'", excerpt(option, 64)),
        )),
    }
}
