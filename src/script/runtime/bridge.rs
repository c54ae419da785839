//! Lets long-lived library functions reach a host that is borrowed for one invocation.
//!
//! Creating those functions for each invocation would take longer than a short script. The bridge keeps the reference
//! instead, and hides its lifetime.
#![allow(unsafe_code)]

use std::cell::Cell;
use std::ptr::NonNull;

use super::fault::{Fallible, Fault};
use crate::kv::{Argv, Error, Reply};
use crate::script::api::Host;

#[derive(Default)]
pub(crate) struct Bridge {
    /// Set only within [`Bridge::lend`], and empty while the host is in use.
    host: Cell<Option<NonNull<dyn Host>>>,
}

/// Disconnects the host, also during a panic.
struct Loan<'a>(&'a Bridge);

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.0.host.set(None);
    }
}

impl Bridge {
    /// Connects `host` while `work` runs.
    pub(crate) fn lend<'a, T>(&self, host: &mut (dyn Host + 'a), work: impl FnOnce() -> T) -> T {
        // SAFETY: only the lifetime changes, and the loan removes the pointer before the borrow ends. No Lua error
        // jumps over this frame, because Lua code runs only in protected calls.
        let host = unsafe { std::mem::transmute::<NonNull<dyn Host + 'a>, NonNull<dyn Host>>(host.into()) };
        let _loan = Loan(self);
        self.host.set(Some(host));
        work()
    }

    pub(crate) fn poll(&self) -> Fallible<()> {
        self.with_host(|host| host.interrupt().map_or(Ok(()), Err))
            .map(drop)
    }

    /// Runs `work`, whose result later invocations reuse.
    pub(crate) fn preparing<T>(&self, work: impl FnOnce() -> Fallible<T>) -> Fallible<T> {
        let announce = |is_preparing| {
            self.with_host(|host| {
                host.set_preparing(is_preparing);
                Ok(())
            })
        };
        announce(true)?;
        let result = work();
        announce(false).and(result)
    }

    pub(crate) fn call(&self, args: Argv) -> Fallible<Reply> {
        let reply = self.with_host(|host| {
            let reply = host.call(args)?;
            // The engine cannot tell how long the command took.
            host.interrupt().map_or(Ok(reply), Err)
        })?;
        Ok(reply.unwrap_or(Reply::Nil))
    }

    pub(crate) fn is_permitted(&self, args: Argv) -> Fallible<Option<bool>> {
        Ok(self.with_host(|host| Ok(host.is_permitted(args)))?.flatten())
    }

    /// Returns `None` if no host is connected.
    fn with_host<T>(&self, request: impl FnOnce(&mut dyn Host) -> Result<T, Error>) -> Fallible<Option<T>> {
        let Some(mut host) = self.host.take() else {
            return Ok(None);
        };
        // SAFETY: the `lend` that stored the pointer is still running, and holds the exclusive borrow. The cell is
        // empty until this reference ends, so there is no other.
        let result = request(unsafe { host.as_mut() });
        self.host.set(Some(host));
        result.map(Some).map_err(Fault::Abort)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Interrupting;

    impl Host for Interrupting {
        fn call(&mut self, _: Argv) -> Result<Reply, Error> {
            Ok(Reply::Ok)
        }

        fn is_permitted(&mut self, _: Argv) -> Option<bool> {
            None
        }

        fn interrupt(&mut self) -> Option<Error> {
            Some(Error::custom("ERR interrupted"))
        }
    }

    #[test]
    fn the_loan_ends_with_the_work_even_after_a_panic() {
        let bridge = Bridge::default();
        assert!(bridge.lend(&mut Interrupting, || bridge.poll().is_err()
            && bridge.poll().is_err()));
        assert!(bridge.poll().is_ok());
        let panics = || bridge.lend(&mut Interrupting, || bridge.poll().unwrap());
        assert!(std::panic::catch_unwind(std::panic::AssertUnwindSafe(panics)).is_err());
        assert!(bridge.poll().is_ok());
    }
}
