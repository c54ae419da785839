//! Keeps an empty node from founding a second cluster, and connects `cluster.auto_join` to the driver.

use super::Replica;
use crate::node::membership::{JoinAction, Joining, admit, is_admitted};
use crate::storage::JoinRecord;
use crate::transport::Profile;

impl<C> Replica<C> {
    /// Records that a member has data. While its log is empty, this node then votes only for nodes that have some.
    #[doc(hidden)]
    pub fn on_cluster_exists(&mut self) {
        self.roster.cluster_exists();
        self.cx.raft.set_refused(self.roster.is_rejected());
    }

    /// Turns on `cluster.auto_join`. Call it after [`with_settings`](Self::with_settings).
    #[doc(hidden)]
    pub fn with_joining(mut self, joining: Option<Joining>) -> Replica<C> {
        self.cx.settings.auto_join = joining.is_some();
        Replica { joining, ..self }
    }

    /// Returns the exchanges that are due. Call it in each iteration.
    #[doc(hidden)]
    pub fn advance_joining(&mut self) -> Vec<JoinAction> {
        let joining = self.joining.as_mut();
        joining.map_or_else(Vec::new, |joining| joining.advance(&self.cx, &self.roster))
    }

    /// Handles an authenticated node's profile, and returns the response. Call it before [`work`](Self::work).
    #[doc(hidden)]
    pub fn on_join_request(&mut self, node: &Profile) -> Option<Profile> {
        let joining = self.joining.as_mut()?;
        joining.learn_from(node);
        let mut response = joining.profile(&self.cx, &self.roster);
        response.is_admitted = is_admitted(&self.cx.raft, node.node_id, node.incarnation);
        if node.asks_to_join && self.cx.raft.is_leader() {
            let is_busy = self.changes.is_waiting() || self.rebuilds.spared(&self.cx).is_some();
            response.obstacle = admit(&mut self.cx, joining, is_busy, node).err();
        }
        Some(response)
    }

    /// Handles the result of [`JoinAction::Exchange`].
    #[doc(hidden)]
    pub fn on_join_response(
        &mut self,
        address: String,
        result: Result<Profile, String>,
    ) -> Option<JoinAction> {
        self.joining
            .as_mut()?
            .on_result(&self.cx, &self.roster, address, result)
    }

    /// Handles the end of [`JoinAction::Store`].
    #[doc(hidden)]
    pub fn on_join_stored(&mut self, record: JoinRecord) {
        if let Some(joining) = &mut self.joining {
            joining.on_stored(&mut self.cx, record);
        }
    }
}
