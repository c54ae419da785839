//! The functions that scripts can call.
//!
//! The instruction hook does not fire inside C functions. One of Lua's own functions is therefore exposed unchanged
//! only if its time is at most linear in the size of the heap. The others are guarded or replaced.

mod base;
mod bit;
mod functions;
mod json;
mod math;
mod msgpack;
mod os;
mod pattern;
mod redis;
mod sort;
mod string;
mod structs;
mod table;

use std::cell::Cell;
use std::rc::Rc;

pub(crate) use redis::REDIS_VERSION;

use super::runtime::{Compiler, Fallible, Interpreter, Module, run_internal};

/// The library state that a script can change.
pub(super) struct Libraries {
    pub(super) functions: functions::Functions,
    redis: Rc<redis::Session>,
    random: Rc<math::Random>,
    json: Rc<Cell<json::Settings>>,
}

impl Libraries {
    /// Installs the libraries as globals, and makes the compiler's environment a read-only view of them.
    pub(super) fn install(lua: &Interpreter, compiler: &Compiler) -> Fallible<Libraries> {
        let (redis, random, json) = (Rc::default(), Rc::default(), Rc::default());
        let globals = Module::globals(lua)?;
        let views = base::Views::new(lua)?;
        let helpers = globals.child("helpers")?;
        base::install(&globals, &helpers, compiler, &views)?;
        os::install(&globals.child("os")?)?;
        json::install(&globals.child("cjson")?, &json)?;
        string::install(&globals.child("string")?, &helpers)?;
        sort::install(&helpers)?;
        globals.define("unpack", table::unpack)?;
        table::install(&globals.child("table")?, &views)?;
        math::install(&globals.child("math")?, &random)?;
        bit::install(&globals.child("bit")?)?;
        msgpack::install(&globals.child("cmsgpack")?)?;
        structs::install(&globals.child("struct")?)?;
        redis::install(&globals.child("redis")?, &redis)?;
        let sealing = run_internal(
            lua,
            include_str!("sandbox.lua"),
            &[compiler.environment(), views.targets()],
        )?;
        Ok(Libraries {
            functions: functions::Functions::install(&globals, &sealing)?,
            redis,
            random,
            json,
        })
    }

    /// Prepares for the next script.
    pub(super) fn reset(&self, seed: u64) {
        self.redis.reset();
        self.random.reset(seed);
        self.json.take();
    }

    pub(super) fn is_resp3(&self) -> bool {
        self.redis.is_resp3()
    }
}
