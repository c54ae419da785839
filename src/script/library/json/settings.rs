//! The functions that configure `cjson`. Each sets the values that it is given, and returns the current ones.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use mlua::{IntoLuaMulti, Value};

use crate::base::escape::excerpt;
use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Call, Fallible, Fault, Module};

const INTEGER_MAX: i64 = i32::MAX as i64;

#[derive(Clone, Copy)]
pub(crate) struct Settings {
    /// An array is too sparse if its length exceeds both `sparse_safe` and `sparse_ratio` times its element count.
    pub sparse_ratio: i64,
    pub sparse_safe: i64,
    pub sparse_as_object: bool,
    pub encode_depth: i64,
    pub decode_depth: i64,
    pub precision: i64,
    /// Whether NaN and the infinities may be encoded.
    pub encode_invalid: bool,
    pub invalid_as_null: bool,
    pub decode_invalid: bool,
    /// Has no effect.
    pub keep_buffer: bool,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            sparse_ratio: 2,
            sparse_safe: 10,
            sparse_as_object: false,
            encode_depth: RECURSION_MAX as i64,
            decode_depth: RECURSION_MAX as i64,
            precision: 14,
            encode_invalid: false,
            invalid_as_null: false,
            decode_invalid: true,
            keep_buffer: true,
        }
    }
}

pub(super) fn install(module: &Module<'_>, shared: &Rc<Cell<Settings>>) -> mlua::Result<()> {
    define(module, shared, "encode_sparse_array", |call, settings| {
        Ok((
            switch(call, &mut settings.sparse_as_object)?,
            integer(call, 2, 0..=INTEGER_MAX, &mut settings.sparse_ratio)?,
            integer(call, 3, 0..=INTEGER_MAX, &mut settings.sparse_safe)?,
        ))
    })?;
    define(module, shared, "encode_max_depth", |call, settings| {
        integer(call, 1, 1..=INTEGER_MAX, &mut settings.encode_depth)
    })?;
    define(module, shared, "decode_max_depth", |call, settings| {
        integer(call, 1, 1..=INTEGER_MAX, &mut settings.decode_depth)
    })?;
    define(module, shared, "encode_number_precision", |call, settings| {
        integer(call, 1, 1..=14, &mut settings.precision)
    })?;
    define(module, shared, "encode_keep_buffer", |call, settings| {
        switch(call, &mut settings.keep_buffer)
    })?;
    define(module, shared, "decode_invalid_numbers", |call, settings| {
        switch(call, &mut settings.decode_invalid)
    })?;
    define(module, shared, "encode_invalid_numbers", |call, settings| {
        if !call.value(1).is_nil() {
            settings.invalid_as_null = call.value(1).as_string().is_some_and(|option| *option == "null");
        }
        if settings.invalid_as_null {
            return call.new_string(b"null");
        }
        switch(call, &mut settings.encode_invalid).map(Value::Boolean)
    })
}

fn define<R: IntoLuaMulti + 'static>(
    module: &Module<'_>,
    shared: &Rc<Cell<Settings>>,
    name: &str,
    update: fn(&Call<'_>, &mut Settings) -> Fallible<R>,
) -> mlua::Result<()> {
    let shared = shared.clone();
    module.define(name, move |call| {
        let mut settings = shared.get();
        let result = update(call, &mut settings)?;
        shared.set(settings);
        Ok(result)
    })
}

fn switch(call: &Call<'_>, setting: &mut bool) -> Fallible<bool> {
    *setting = match call.value(1) {
        Value::Nil => *setting,
        Value::Boolean(value) => *value,
        _ => match &*call.bytes(1)? {
            b"on" => true,
            b"off" => false,
            option => {
                return Err(Fault::argument(
                    1,
                    format!("invalid option '{}'", excerpt(option, 64)),
                ));
            }
        },
    };
    Ok(*setting)
}

fn integer(call: &Call<'_>, number: usize, range: RangeInclusive<i64>, setting: &mut i64) -> Fallible<i64> {
    *setting = call.integer_or(number, *setting)?;
    if !range.contains(setting) {
        return Err(Fault::argument(
            number,
            format!("expected integer between {} and {}", range.start(), range.end()),
        ));
    }
    Ok(*setting)
}
