//! Lets the node ask whether a waiting command is still allowed, without knowing the rules.

use std::fmt::Debug;
use std::panic::RefUnwindSafe;

use crate::kv::{Error, Store};

/// A client's right to run a blocking command, which can be revoked during the wait.
pub(crate) trait Permit: Debug + Send + Sync + RefUnwindSafe {
    /// Why the command may not run in this state. Runs on the event loop before each attempt.
    fn denial(&self, store: &Store) -> Option<Error>;
}

impl PartialEq for dyn Permit {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::addr_eq(self, other)
    }
}

impl Eq for dyn Permit {}
