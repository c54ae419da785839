//! Loads function libraries, and prepares the calls of their functions.

use mlua::{Function, Value};

use super::{Engine, Kind};
use crate::kv::{Error, FunctionInfo, Sha, err};
use crate::script::api::{Budget, Callee, Host, Invocation};
use crate::script::runtime::Fallible;

impl Engine {
    /// Runs the top level of a library. The inner error says why the library is invalid.
    pub(in crate::script) fn register(
        &mut self,
        code: &[u8],
        budget: Budget,
        host: &mut dyn Host,
    ) -> Result<Result<Vec<FunctionInfo>, Error>, Error> {
        let context = self.context.clone();
        let result = context.bridge().lend(host, || {
            let chunk = match self.chunk(Sha::of(code), Kind::Library, code)? {
                Ok(chunk) => chunk,
                Err(error) => return Ok(Err(error)),
            };
            self.libraries.reset(0);
            let (returned, error): (bool, Value) = context.metered(&self.lua, budget, || {
                let load: Function = self.libraries.functions.bind.call(chunk)?;
                Ok(self.xpcall.call((load, &self.locate))?)
            })?;
            if returned {
                return Ok(Ok(()));
            }
            let message = self.error_message(error, budget)?;
            Ok(Err(err(format!("Error registering functions: {message}"))))
        });
        let functions = self.libraries.functions.take_registered();
        Ok(context.finish(result)?.map(|()| functions))
    }

    /// Returns a function without parameters that makes the call.
    pub(super) fn bound_function(
        &mut self,
        invocation: &Invocation<'_>,
        callee: &Callee,
    ) -> Fallible<Result<Function, Error>> {
        let chunk = match self.chunk(invocation.sha, Kind::Library, invocation.source)? {
            Ok(chunk) => chunk,
            Err(error) => return Ok(Err(error)),
        };
        let (keys, args) = (self.sequence(invocation.keys)?, self.sequence(invocation.args)?);
        let bind = &self.libraries.functions.bind;
        // The hook is still set, and would charge what the previous script left.
        self.context.metered(&self.lua, invocation.budget, || {
            Ok(Ok(bind.call((chunk, callee.position, keys, args))?))
        })
    }
}
