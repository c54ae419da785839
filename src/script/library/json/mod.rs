//! The `cjson` library.
//!
//! A general JSON library does not fit: cjson passes arbitrary bytes through strings and accepts more forms of
//! numbers, and scripts depend on its exact output.

mod decode;
mod encode;
mod settings;

use std::cell::Cell;
use std::rc::Rc;

pub(super) use settings::Settings;

use crate::script::runtime::{Call, Fallible, Fault, Module, Stored, Value};

/// The cost of `cjson.new`.
const INSTANCE_STEPS: usize = 512;

/// The fields that `cjson.new` copies.
const FIELDS: [&str; 13] = [
    "_NAME",
    "_VERSION",
    "null",
    "encode_sparse_array",
    "encode_max_depth",
    "decode_max_depth",
    "encode_number_precision",
    "encode_keep_buffer",
    "decode_invalid_numbers",
    "encode_invalid_numbers",
    "decode",
    "encode",
    "new",
];

pub(super) fn install(module: &Module<'_>, shared: &Rc<Cell<Settings>>) -> Fallible<()> {
    module.set("_NAME", |call| call.push_bytes(b"cjson"))?;
    module.set("_VERSION", |call| call.push_bytes(b"2.1.0"))?;
    module.set("null", |call| call.push_null())?;
    settings::install(module, shared)?;

    let (for_decode, for_encode, template) = (shared.clone(), shared.clone(), module.table.clone());
    module.define("decode", move |call| {
        ensure_one_argument(call)?;
        let (settings, input) = (Settings::of(call, &for_decode)?, call.bytes(1)?);
        decode::decode(call, settings, &input)
    })?;
    module.define("encode", move |call| {
        ensure_one_argument(call)?;
        let settings = Settings::of(call, &for_encode)?;
        encode::encode(call, settings)
    })?;
    module.define("new", move |call| new_instance(call, &template))
}

/// Copies the library, and binds each function to a table with the new settings.
fn new_instance(call: &mut Call<'_>, template: &Stored) -> Fallible<()> {
    call.context.charge(INSTANCE_STEPS)?;
    let (instance, settings) = (call.push_table(0, 0)?, call.push_table(0, 0)?);
    Settings::default().write(call, settings)?;
    call.push_stored(template)?;
    let template = call.top();
    for name in FIELDS {
        call.set_field(instance, name, |call| {
            if call.push_field(template, name)? == Value::Function {
                call.push_copy(settings)?;
                call.bind(1)?;
            }
            Ok(())
        })?;
    }
    call.truncate(instance);
    Ok(())
}

fn ensure_one_argument(call: &Call<'_>) -> Fallible<()> {
    match call.count() {
        1 => Ok(()),
        _ => Err(Fault::argument(1, "expected 1 argument")),
    }
}
