//! Registers library functions.

use super::context::VALUE_STEPS;
use super::fault::Fallible;
use super::stack::{Call, Interpreter, Stored, Value};

/// A table of library functions under construction.
pub(crate) struct Module<'a> {
    pub lua: &'a Interpreter,
    pub table: Stored,
}

impl<'a> Module<'a> {
    /// The real globals.
    pub(crate) fn globals(lua: &'a Interpreter) -> Fallible<Module<'a>> {
        let table = lua.with(|call| call.push_globals().and_then(|()| call.store()))?;
        Ok(Module { lua, table })
    }

    pub(crate) fn empty(lua: &'a Interpreter) -> Fallible<Module<'a>> {
        let table = lua.with(|call| call.push_table(0, 0).and_then(|_| call.store()))?;
        Ok(Module { lua, table })
    }

    /// Opens the table with this name, creating it if necessary.
    pub(crate) fn child(&self, name: &str) -> Fallible<Module<'a>> {
        self.set(name, |call| {
            if call.push_field(1, name)? == Value::Nil {
                call.pop();
                call.push_table(0, 0)?;
            }
            Ok(())
        })?;
        let table = self.get(name)?;
        Ok(Module { table, ..*self })
    }

    pub(crate) fn get(&self, name: &str) -> Fallible<Stored> {
        self.lua.with(|call| {
            call.push_stored(&self.table)?;
            call.push_field(1, name)?;
            call.store()
        })
    }

    pub(crate) fn set(&self, name: &str, push: impl FnOnce(&mut Call<'_>) -> Fallible<()>) -> Fallible<()> {
        self.lua.with(|call| {
            call.push_stored(&self.table)?;
            call.set_field(1, name, push)
        })
    }

    /// `body` pushes the results.
    pub(crate) fn define(
        &self,
        name: &str,
        body: impl Fn(&mut Call<'_>) -> Fallible<()> + 'static,
    ) -> Fallible<()> {
        self.install(name, body, None)
    }

    /// Puts a check in front of one of Lua's own functions. It must push nothing.
    pub(crate) fn guard(
        &self,
        name: &str,
        check: impl Fn(&mut Call<'_>) -> Fallible<()> + 'static,
    ) -> Fallible<()> {
        self.install(name, check, Some(&self.get(name)?))
    }

    fn install(
        &self,
        name: &str,
        body: impl Fn(&mut Call<'_>) -> Fallible<()> + 'static,
        original: Option<&Stored>,
    ) -> Fallible<()> {
        let charged = move |call: &mut Call<'_>| {
            call.context.charge((1 + call.count()) * VALUE_STEPS)?;
            body(call)
        };
        let function = self.lua.function(Box::new(charged), original)?;
        self.set(name, |call| call.push_stored(&function))
    }
}
