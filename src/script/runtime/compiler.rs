//! Compiles Lua source within a budget.
//!
//! Lua's compiler takes quadratic time on chains of `and`, `or`, `elseif` and `break`, and runs no hooks. It
//! therefore gets its input in small fragments, between which the host can interrupt it.

use mlua::{Function, Lua, LuaString, Table};

use super::call::{c_string, c_text};
use super::context::Context;
use super::fault::{Fallible, Limit};

const FRAGMENT_BYTES: usize = 256;
const STEPS_PER_BYTE: usize = 16;
/// More than Lua shows in a message.
const NAME_BYTES_MAX: usize = 256;
const BYTECODE_MARK: u8 = 0x1b;

pub(crate) struct Chunk {
    pub function: Function,
    /// An upper bound on the memory that the function keeps.
    pub bytes: usize,
}

#[derive(Clone)]
pub(crate) struct Compiler {
    load: Function,
    setfenv: Function,
    environment: Table,
}

impl Compiler {
    pub(crate) fn new(lua: &Lua) -> mlua::Result<Compiler> {
        let globals = lua.globals();
        Ok(Compiler {
            load: globals.get("load")?,
            setfenv: globals.get("setfenv")?,
            environment: lua.create_table()?,
        })
    }

    /// The table that compiled code sees as its globals.
    pub(crate) fn environment(&self) -> &Table {
        &self.environment
    }

    /// The inner error describes invalid source.
    pub(crate) fn compile(
        &self,
        lua: &Lua,
        context: &Context,
        source: &[u8],
        name: &[u8],
    ) -> Fallible<Result<Chunk, String>> {
        if source.first() == Some(&BYTECODE_MARK) {
            return Ok(Err("bytecode is not allowed".into()));
        }
        self.read(lua, context, source, name, STEPS_PER_BYTE)
    }

    /// Loads the dump of a function that this process has compiled. Other bytecode could corrupt the interpreter.
    pub(crate) fn restore(
        &self,
        lua: &Lua,
        context: &Context,
        bytecode: &[u8],
    ) -> Fallible<Result<Chunk, String>> {
        self.read(lua, context, bytecode, b"", 1)
    }

    fn read(
        &self,
        lua: &Lua,
        context: &Context,
        code: &[u8],
        name: &[u8],
        steps_per_byte: usize,
    ) -> Fallible<Result<Chunk, String>> {
        let name = lua.create_string(c_string(name.get(..NAME_BYTES_MAX).unwrap_or(name)))?;
        let mut fragments = code.chunks(FRAGMENT_BYTES);
        // Lua 5.1 does not anchor all of the parser's strings (CVE-2025-49844), so nothing may be collected now.
        lua.gc_stop();
        let heap = lua.used_memory();
        let loaded = lua.scope(|scope| {
            let reader = scope.create_function_mut(|lua, ()| {
                let fragment = fragments.next().unwrap_or_default();
                context
                    .charge(fragment.len() * steps_per_byte)
                    .map_err(|fault| context.raise(lua, fault))?;
                lua.create_string(fragment)
            })?;
            self.load.call::<(Option<Function>, mlua::Value)>((reader, &name))
        });
        let bytes = lua.used_memory().saturating_sub(heap);
        lua.gc_restart();
        match loaded? {
            (Some(function), _) => {
                self.setfenv.call::<()>((&function, &self.environment))?;
                Ok(Ok(Chunk { function, bytes }))
            }
            (None, error) => {
                let message = c_text(&lua.unpack::<LuaString>(context.caught(lua, error)?)?);
                if message.starts_with("C stack overflow") {
                    return Err(Limit::Nesting.into());
                }
                Ok(Err(message))
            }
        }
    }
}
