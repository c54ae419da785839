//! Lets the process that runs a node add its own problems to the node's status.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use crate::raft::Membership;

type Check = Box<dyn Fn(&Membership) -> Vec<String> + Send>;

/// A callback that the handle sets and the driver runs.
#[derive(Clone, Default)]
pub(super) struct HealthCheck(Arc<Mutex<Option<Check>>>);

impl HealthCheck {
    pub(super) fn set(&self, check: Check) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(check);
    }

    pub(super) fn run(&self, membership: &Membership) -> Vec<String> {
        let check = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        check.as_ref().map(|check| check(membership)).unwrap_or_default()
    }
}

impl fmt::Debug for HealthCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HealthCheck")
    }
}
