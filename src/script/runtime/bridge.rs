//! Lets long-lived library functions reach a host that is borrowed for one invocation.
//!
//! Only a scoped Lua function may borrow. The bridge creates one per invocation, and passes requests and responses
//! to it through cells, which avoids converting them to Lua values.

use std::cell::{Cell, RefCell};

use mlua::{Function, Lua};

use super::fault::{Fallible, Fault};
use crate::kv::{Argv, Error, Reply};
use crate::script::api::Host;

#[derive(Default)]
enum Request {
    #[default]
    Poll,
    Call(Argv),
    IsPermitted(Argv),
}

#[derive(Default)]
pub struct Bridge {
    serve: RefCell<Option<Function>>,
    request: Cell<Request>,
    reply: Cell<Option<Reply>>,
    is_permitted: Cell<Option<bool>>,
    abort: Cell<Option<Error>>,
}

impl Bridge {
    /// Connects `host` while `work` runs.
    pub fn lend<T>(&self, lua: &Lua, host: &mut dyn Host, work: impl FnOnce() -> Fallible<T>) -> Fallible<T> {
        lua.scope(|scope| {
            let serve = scope.create_function_mut(|_, ()| {
                match self.request.take() {
                    Request::Poll => self.abort.set(host.interrupt()),
                    Request::IsPermitted(args) => self.is_permitted.set(host.is_permitted(args)),
                    Request::Call(args) => match host.call(args) {
                        Ok(reply) => {
                            self.reply.set(Some(reply));
                            // The engine cannot tell how long the command took.
                            self.abort.set(host.interrupt());
                        }
                        Err(error) => self.abort.set(Some(error)),
                    },
                }
                Ok(())
            })?;
            self.serve.replace(Some(serve));
            let result = work();
            self.serve.take();
            Ok(result)
        })?
    }

    pub fn poll(&self) -> Fallible<()> {
        self.send(Request::Poll)
    }

    pub fn call(&self, args: Argv) -> Fallible<Reply> {
        self.send(Request::Call(args))?;
        Ok(self.reply.take().unwrap_or(Reply::Nil))
    }

    pub fn is_permitted(&self, args: Argv) -> Fallible<Option<bool>> {
        self.send(Request::IsPermitted(args))?;
        Ok(self.is_permitted.take())
    }

    fn send(&self, request: Request) -> Fallible<()> {
        if let Some(serve) = &*self.serve.borrow() {
            self.request.set(request);
            serve.call::<()>(())?;
        }
        self.abort.take().map_or(Ok(()), |error| Err(Fault::Abort(error)))
    }
}
