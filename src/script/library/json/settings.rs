//! The functions that configure `cjson`. Each sets the values that it is given, and returns the current ones.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::rc::Rc;

use crate::base::escape::excerpt;
use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Call, Fallible, Fault, Module, Value};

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

impl Settings {
    /// Those of the running function: an instance from `cjson.new` has a table of its own.
    #[inline]
    pub(super) fn of(call: &mut Call<'_>, shared: &Cell<Settings>) -> Fallible<Settings> {
        if call.bound(1)? == Value::Nil {
            return Ok(shared.get());
        }
        call.push_bound(1)?;
        let (table, mut settings) = (call.top(), Settings::default());
        let (integers, switches) = settings.fields();
        for index in 1..=integers.len() + switches.len() {
            call.push_element(table, index as i64)?;
        }
        let mut values = (table + 1..).map(|slot| call.value(slot));
        for (field, value) in integers.into_iter().zip(&mut values) {
            *field = value.integer().unwrap_or(*field);
        }
        for (field, value) in switches.into_iter().zip(values) {
            *field = value.is_true();
        }
        call.truncate(table - 1);
        Ok(settings)
    }

    fn save(self, call: &mut Call<'_>, shared: &Cell<Settings>) -> Fallible<()> {
        if call.bound(1)? == Value::Nil {
            shared.set(self);
            return Ok(());
        }
        call.push_bound(1)?;
        self.write(call, call.top()).map(|()| call.pop())
    }

    pub(super) fn write(mut self, call: &mut Call<'_>, table: usize) -> Fallible<()> {
        let ((integers, switches), mut indexes) = (self.fields(), 1..);
        for (field, index) in integers.into_iter().zip(&mut indexes) {
            call.push_number(*field as f64)?;
            call.set_element(table, index)?;
        }
        for (field, index) in switches.into_iter().zip(indexes) {
            call.push_boolean(*field)?;
            call.set_element(table, index)?;
        }
        Ok(())
    }

    fn fields(&mut self) -> ([&mut i64; 5], [&mut bool; 5]) {
        let Settings {
            sparse_ratio,
            sparse_safe,
            sparse_as_object,
            encode_depth,
            decode_depth,
            precision,
            encode_invalid,
            invalid_as_null,
            decode_invalid,
            keep_buffer,
        } = self;
        (
            [sparse_ratio, sparse_safe, encode_depth, decode_depth, precision],
            [
                sparse_as_object,
                encode_invalid,
                invalid_as_null,
                decode_invalid,
                keep_buffer,
            ],
        )
    }
}

pub(super) fn install(module: &Module<'_>, shared: &Rc<Cell<Settings>>) -> Fallible<()> {
    define(module, shared, "encode_sparse_array", |call, settings| {
        switch(call, &mut settings.sparse_as_object)?;
        integer(call, 2, 0..=INTEGER_MAX, &mut settings.sparse_ratio)?;
        integer(call, 3, 0..=INTEGER_MAX, &mut settings.sparse_safe)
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
        if call.argument(1) != Value::Nil {
            settings.invalid_as_null = call.argument(1) == Value::String(b"null");
        }
        if settings.invalid_as_null {
            return call.push_bytes(b"null");
        }
        switch(call, &mut settings.encode_invalid)
    })
}

fn define(
    module: &Module<'_>,
    shared: &Rc<Cell<Settings>>,
    name: &str,
    update: fn(&mut Call<'_>, &mut Settings) -> Fallible<()>,
) -> Fallible<()> {
    let shared = shared.clone();
    module.define(name, move |call| {
        let mut settings = Settings::of(call, &shared)?;
        update(call, &mut settings)?;
        settings.save(call, &shared)
    })
}

fn switch(call: &mut Call<'_>, setting: &mut bool) -> Fallible<()> {
    *setting = match call.argument(1) {
        Value::Nil => *setting,
        Value::Boolean(value) => value,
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
    call.push_boolean(*setting)
}

fn integer(
    call: &mut Call<'_>,
    number: usize,
    range: RangeInclusive<i64>,
    setting: &mut i64,
) -> Fallible<()> {
    *setting = call.integer_or(number, *setting)?;
    if !range.contains(setting) {
        return Err(Fault::argument(
            number,
            format!("expected integer between {} and {}", range.start(), range.end()),
        ));
    }
    call.push_number(*setting as f64)
}
