//! Lets the process that runs a node add its own problems to the node's status.

use std::fmt;
use std::sync::{Arc, Mutex};

use crate::base::lock;
use crate::raft::Membership;

type Check = Box<dyn Fn(&Membership) -> Vec<String> + Send>;

/// A callback that the handle sets and the replica runs for each status. The simulator sets none.
#[derive(Clone, Default)]
pub struct HostCheck(Arc<Mutex<Option<Check>>>);

impl HostCheck {
    pub fn set(&self, check: Check) {
        *lock(&self.0) = Some(check);
    }

    pub fn run(&self, membership: &Membership) -> Vec<String> {
        let check = lock(&self.0);
        check.as_ref().map(|check| check(membership)).unwrap_or_default()
    }
}

impl fmt::Debug for HostCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostCheck")
    }
}
