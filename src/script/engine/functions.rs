//! Loads function libraries, and prepares the calls of their functions.

use super::{Engine, Kind, error_message, push_sequence};
use crate::kv::{Error, FunctionInfo, Sha, err};
use crate::script::api::{Budget, Callee, Host, Invocation};
use crate::script::runtime::{Call, Fallible};

impl Engine {
    /// Runs the top level of a library. The inner error says why the library is invalid.
    pub(in crate::script) fn register(
        &self,
        code: &[u8],
        budget: Budget,
        host: &mut dyn Host,
    ) -> Result<Result<Vec<FunctionInfo>, Error>, Error> {
        let result = self.invoke(host, |call| {
            call.push_stored(&self.libraries.functions.run)?;
            if let Err(error) = self.push_chunk(call, Sha::of(code), Kind::Library, code)? {
                return Ok(Err(error));
            }
            self.libraries.reset(0);
            if Engine::call(call, budget)? {
                return Ok(Ok(()));
            }
            let message = error_message(call, budget)?;
            Ok(Err(err(format!("Error registering functions: {message}"))))
        });
        let functions = self.libraries.functions.take_registered();
        Ok(result?.map(|()| functions))
    }

    /// Pushes a function that makes the call, and its arguments.
    pub(super) fn push_function_call(
        &self,
        call: &mut Call<'_>,
        invocation: &Invocation<'_>,
        callee: &Callee,
    ) -> Fallible<Result<(), Error>> {
        call.push_stored(&self.libraries.functions.run)?;
        if let Err(error) = self.push_chunk(call, invocation.sha, Kind::Library, invocation.source)? {
            return Ok(Err(error));
        }
        call.push_number(callee.position as f64)?;
        push_sequence(call, invocation.keys)?;
        push_sequence(call, invocation.args).map(Ok)
    }
}
