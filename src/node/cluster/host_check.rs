//! Lets the process that runs a node add its own problems to the node's status, its users to its reports, and its
//! resources and the other shards to its view.

use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};

use super::directory::Directory;
use crate::base::lock;
use crate::node::api::Resources;
use crate::raft::Membership;

type Check = Box<dyn Fn(&Membership) -> Vec<String> + Send>;
type Meter = Box<dyn Fn(&mut Resources) + Send>;

/// Callbacks that the handle sets and the replica runs. The simulator sets none.
#[derive(Clone, Default)]
pub(crate) struct HostCheck {
    check: Arc<Mutex<Option<Check>>>,
    /// The directories with logs that a leader has contradicted.
    contradicted: Arc<OnceLock<Vec<PathBuf>>>,
    users_digest: Arc<AtomicU64>,
    meter: Arc<Mutex<Option<Meter>>>,
    pub(in crate::node) directory: Arc<Directory>,
}

impl HostCheck {
    pub(crate) fn set(&self, check: Check) {
        *lock(&self.check) = Some(check);
    }

    /// Reports each of these directories until the operator removes it.
    pub(in crate::node) fn set_contradicted(&self, dirs: Vec<PathBuf>) {
        self.contradicted.get_or_init(|| dirs);
    }

    pub(crate) fn set_users_digest(&self, digest: u64) {
        self.users_digest.store(digest, Ordering::Relaxed);
    }

    /// The digest of the users in this node's configuration; 0 until it is set.
    pub(crate) fn users_digest(&self) -> u64 {
        self.users_digest.load(Ordering::Relaxed)
    }

    pub(crate) fn run(&self, membership: &Membership) -> Vec<String> {
        let check = lock(&self.check);
        let mut problems = check.as_ref().map(|check| check(membership)).unwrap_or_default();
        let kept = self
            .contradicted
            .get()
            .into_iter()
            .flatten()
            .filter(|dir| dir.exists());
        problems.extend(kept.map(|dir| {
            format!(
                "the cluster has lost acknowledged writes: a leader contradicted entries that this node had applied. \
                 They are in {}, which `raftline backup --stale --data-dir` reads: recover what you need, then remove \
                 that directory",
                dir.display()
            )
        }));
        problems.extend(self.directory.map().problems());
        problems
    }

    pub(crate) fn set_meter(&self, meter: Meter) {
        *lock(&self.meter) = Some(meter);
    }

    /// Adds what only the process knows.
    pub(crate) fn measure(&self, resources: &mut Resources) {
        if let Some(meter) = lock(&self.meter).as_ref() {
            meter(resources);
        }
    }
}

impl fmt::Debug for HostCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HostCheck")
    }
}
