//! Keeps an empty node from founding a second cluster.

use super::Replica;

impl<C> Replica<C> {
    /// Records that a member has data. While its log is empty, this node then votes only for nodes that have some.
    pub(in crate::node) fn on_cluster_exists(&mut self) {
        self.roster.cluster_exists();
        self.cx.raft.set_refused(self.roster.is_rejected());
    }
}
