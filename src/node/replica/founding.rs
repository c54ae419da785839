//! Keeps an empty node from founding a second cluster, completes a founding, and connects `cluster.auto_join` to the
//! driver.

use super::Replica;
use crate::node::context::{Founding, Host};
use crate::node::membership::{JoinAction, Joining, admit, is_admitted};
use crate::node::snapshot::Skip;
use crate::storage::{Committed, JoinRecord};
use crate::transport::Profile;

impl<C> Replica<C> {
    /// Records that a member has data. While its log is empty, this node then votes only for nodes that have some.
    pub fn on_cluster_exists(&mut self) {
        self.roster.cluster_exists();
        self.restrict_founding();
    }

    /// Tells the core whether a node with an empty log may be elected.
    pub(super) fn restrict_founding(&mut self) {
        let is_barred = self.roster.is_rejected()
            || self.roster.awaits_founders(&self.cx)
            || self.cx.options.awaits_split;
        self.cx.raft.set_refused(is_barred);
    }

    /// Runs the timers of a founding.
    pub(super) fn review_founding(&mut self, host: &mut impl Host<CallId = C>) {
        if self.cx.options.founds_unanimously {
            self.restrict_founding();
        }
        self.skip.take_if(|skip| !skip.retry(&self.cx, host));
    }

    /// Handles an applied entry with a cluster id. Only the first one takes effect.
    #[cold]
    pub(super) fn on_cluster_id(&mut self, host: &mut impl Host<CallId = C>) {
        let Some(id) = self.cx.store.cluster_id().filter(|_| self.skip.is_none()) else {
            return;
        };
        if matches!(self.cx.founding, Founding::Restored(restored) if restored.skips_after(id)) {
            self.skip = Skip::begin(&mut self.cx, host).map(Box::new);
        } else {
            host.adopt_cluster_id(id);
            self.cx.founding = Founding::Done;
            self.router.retry_at(self.cx.now.ticks);
        }
    }

    pub(super) fn on_skip_written(
        &mut self,
        mut skip: Box<Skip>,
        result: Result<Committed, String>,
        host: &mut impl Host<CallId = C>,
    ) {
        match result {
            Ok(committed) => {
                let snapshot = skip.finish(&mut self.cx, committed);
                self.install(snapshot, host);
            }
            Err(reason) => {
                tracing::warn!(
                    reason,
                    "failed to write the first snapshot of the restored cluster"
                );
                self.compaction.on_failed(reason, host);
                skip.on_failed(&self.cx);
                self.skip = Some(skip);
            }
        }
    }

    /// Turns on `cluster.auto_join`.
    pub fn with_joining(mut self, joining: Option<Joining>) -> Replica<C> {
        self.cx.options.auto_join = joining.is_some();
        Replica { joining, ..self }
    }

    /// Returns the exchanges that are due. Call it in each iteration.
    pub fn advance_joining(&mut self) -> Vec<JoinAction> {
        let joining = self.joining.as_mut();
        joining.map_or_else(Vec::new, |joining| joining.advance(&self.cx, &self.roster))
    }

    /// Handles an authenticated node's profile, and returns the response. Call it before [`work`](Self::work).
    pub fn on_join_request(&mut self, node: &Profile) -> Option<Profile> {
        let joining = self.joining.as_mut()?;
        joining.learn_from(node);
        joining.compare_members(&self.cx, node);
        let mut response = joining.profile(&self.cx, &self.roster);
        response.is_admitted = is_admitted(&self.cx.raft, node.node_id, node.incarnation);
        if node.asks_to_join && self.cx.raft.is_leader() {
            let is_busy = self.changes.is_waiting() || self.rebuilds.spared(&self.cx).is_some();
            response.obstacle = admit(&mut self.cx, joining, is_busy, node).err();
        }
        Some(response)
    }

    /// Handles the result of [`JoinAction::Exchange`].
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
    pub fn on_join_stored(&mut self, record: JoinRecord) {
        if let Some(joining) = &mut self.joining {
            joining.on_stored(&mut self.cx, record);
        }
    }
}
