//! Compiles Lua source within a budget.
//!
//! Lua's compiler takes quadratic time on chains of `and`, `or`, `elseif` and `break`, and runs no hooks. It
//! therefore gets its input in small fragments, between which the host can interrupt it.

use std::ffi::CString;

use super::call::{c_string, c_text};
use super::context::SANDBOX_NAME;
use super::fault::{Fallible, Fault, Limit};
use super::module::Module;
use super::stack::{Call, Interpreter, Stored};
use crate::script::api::Budget;

const FRAGMENT_BYTES: usize = 256;
const STEPS_PER_BYTE: usize = 16;
/// More than Lua shows in a message.
const NAME_BYTES_MAX: usize = 256;
const BYTECODE_MARK: u8 = 0x1b;

/// Its methods push a function, and return an upper bound on the memory that it keeps. Their inner error describes
/// invalid input.
#[derive(Clone)]
pub(crate) struct Compiler {
    environment: Stored,
}

impl Compiler {
    pub(crate) fn new(lua: &Interpreter) -> Fallible<Compiler> {
        let environment = Module::empty(lua)?.table;
        Ok(Compiler { environment })
    }

    /// The table that compiled code sees as its globals.
    pub(crate) fn environment(&self) -> &Stored {
        &self.environment
    }

    pub(crate) fn compile(
        &self,
        call: &mut Call<'_>,
        source: &[u8],
        name: &[u8],
    ) -> Fallible<Result<usize, String>> {
        if source.first() == Some(&BYTECODE_MARK) {
            return Ok(Err("bytecode is not allowed".into()));
        }
        self.read(call, source, name, STEPS_PER_BYTE)
    }

    /// Loads the dump of a function that this process has compiled. Other bytecode could corrupt the interpreter.
    pub(crate) fn restore(&self, call: &mut Call<'_>, bytecode: &[u8]) -> Fallible<Result<usize, String>> {
        self.read(call, bytecode, b"", 1)
    }

    fn read(
        &self,
        call: &mut Call<'_>,
        code: &[u8],
        name: &[u8],
        steps_per_byte: usize,
    ) -> Fallible<Result<usize, String>> {
        let name = CString::new(c_string(name.get(..NAME_BYTES_MAX).unwrap_or(name))).unwrap_or_default();
        let (context, mut charged) = (call.context, Ok(()));
        let fragments = code.chunks(FRAGMENT_BYTES).take_while(|fragment| {
            charged = context.charge(fragment.len() * steps_per_byte);
            charged.is_ok()
        });
        let heap = context.heap.bytes();
        let is_loaded = call.load(fragments, &name)?;
        charged?;
        if is_loaded {
            let function = call.top();
            call.push_stored(&self.environment)?;
            call.set_environment(function)?;
            return Ok(Ok(context.heap.bytes().saturating_sub(heap)));
        }
        call.catch()?;
        let message = c_text(call.last().text().as_deref().unwrap_or_default());
        call.pop();
        if message.starts_with("C stack overflow") {
            return Err(Limit::Nesting.into());
        }
        Ok(Err(message))
    }
}

/// Runs code of the sandbox with the real globals, and returns its first `N` results.
pub(crate) fn run_internal<const N: usize>(
    lua: &Interpreter,
    source: &'static str,
    arguments: &[&Stored],
) -> Fallible<[Stored; N]> {
    let name = CString::new(format!("={SANDBOX_NAME}")).unwrap_or_default();
    lua.with(|call| {
        let succeeded = call.load(std::iter::once(source.as_bytes()), &name)? && {
            arguments
                .iter()
                .try_for_each(|argument| call.push_stored(argument))?;
            call.metered(Budget::default(), |call| call.call(arguments.len(), N, None))?
        };
        if !succeeded {
            return Err(Fault::Text(c_text(
                call.last().text().as_deref().unwrap_or_default(),
            )));
        }
        let results = (1..=N).map(|slot| call.push_copy(slot).and_then(|()| call.store()));
        let results: Vec<_> = results.collect::<Fallible<_>>()?;
        results.try_into().map_err(|_| Limit::Values.into())
    })
}
