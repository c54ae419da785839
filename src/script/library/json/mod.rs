//! The `cjson` library.
//!
//! A general JSON library does not fit: cjson passes arbitrary bytes through strings and accepts more forms of
//! numbers, and scripts depend on its exact output.

mod decode;
mod encode;
mod settings;

use std::cell::Cell;
use std::rc::Rc;

use mlua::{Function, Value};

pub(super) use settings::Settings;

use crate::script::runtime::{Call, Fallible, Fault, Module};

/// The cost of `cjson.new`.
const INSTANCE_STEPS: usize = 2048;

/// `format` is Lua's own `string.format`.
pub(super) fn install(
    module: &Module<'_>,
    settings: &Rc<Cell<Settings>>,
    format: &Function,
) -> mlua::Result<()> {
    module.set("_NAME", "cjson")?;
    module.set("_VERSION", "2.1.0")?;
    module.set("null", Value::NULL)?;
    settings::install(module, settings)?;

    let current = settings.clone();
    module.define("decode", move |call| {
        sole_argument(call)?;
        decode::decode(call, current.get(), &call.bytes(1)?)
    })?;
    let (current, formatter) = (settings.clone(), format.clone());
    module.define("encode", move |call| {
        encode::encode(call, current.get(), &formatter, sole_argument(call)?)
    })?;
    let format = format.clone();
    module.define("new", move |call| {
        call.context.charge(INSTANCE_STEPS)?;
        let instance = call.lua.create_table()?;
        install(
            &Module::new(call.lua, call.context, instance.clone()),
            &Rc::default(),
            &format,
        )?;
        Ok(instance)
    })
}

fn sole_argument<'a>(call: &'a Call<'_>) -> Fallible<&'a Value> {
    match call.args.as_slice() {
        [value] => Ok(value),
        _ => Err(Fault::argument(1, "expected 1 argument")),
    }
}
