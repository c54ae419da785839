//! In Cluster mode, sends the commands on keys to the leader.
//!
//! A node that knows another leader replies `MOVED`, as a replica in Redis Cluster does. Otherwise it starts the
//! command, but pins it: if another node turns out to lead, a write or a wait ends without an effect, and gets `MOVED`
//! then. So do the reads behind it in the pipeline, which would otherwise overtake it.
//!
//! After `READONLY`, every command starts, so only writes are redirected.
//!
//! A transaction's first command on keys decides for all of them, because go-redis would resend only those that get
//! `MOVED`. A connection that watches keys is served to the end of its transaction: a client that resent the rest to
//! the leader would leave the watch behind.

use std::sync::Arc;

use super::session::Session;
use super::slots::moved;
use super::trace::{Pinned, Trace};
use super::transaction::Transaction;
use crate::base::slot::key_slot;
use crate::client::commands::{Action, TransactionAction, flag};
use crate::kv::{Error, Scope};
use crate::node::Node;

/// The state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Redirection {
    /// The slot of the open transaction's first key, and the leader's address if its commands are redirected.
    transaction: Option<(u16, Option<Arc<str>>)>,
    /// Whether the open transaction has a command other than a read.
    has_effects: bool,
    /// The reads with a lower ticket have followed a redirected write.
    pub(crate) reads_end: u64,
}

impl Redirection {
    /// Returns the `MOVED` for an action, or else whether it is pinned.
    pub(crate) fn check(
        &mut self,
        action: &Action,
        trace: &Trace,
        session: &Session,
        transaction: &mut Transaction,
        node: &Node,
    ) -> Result<Option<Pinned>, Error> {
        if !transaction.is_open() {
            (self.transaction, self.has_effects) = (None, false);
        }
        if transaction.is_watching() {
            return Ok(None);
        }
        if let Action::Transaction(TransactionAction::Exec(_)) = action {
            let only_reads = !self.has_effects;
            return Ok(self
                .transaction
                .take()
                .map(|(slot, _)| Pinned { slot, only_reads }));
        }
        let only_reads = trace.command().is_some_and(|spec| spec.has(flag::READ));
        self.has_effects = transaction.is_open() && (self.has_effects || !only_reads);
        let Some(slot) = action.scope().and_then(slot_of) else {
            return Ok(None);
        };
        let current = || {
            let is_served = node.availability().leads() || session.accepts_replica();
            (!is_served).then(|| node.announced_leader()).flatten()
        };
        let leader = match transaction.is_open() {
            true => self
                .transaction
                .get_or_insert_with(|| (slot, current()))
                .1
                .clone(),
            false => current(),
        };
        let is_watch = matches!(action, Action::Transaction(TransactionAction::Watch(_)));
        let Some(leader) = leader else {
            return Ok((!is_watch && !transaction.is_open()).then_some(Pinned { slot, only_reads }));
        };
        if is_watch {
            // This node may lead by the next EXEC, and its client may not have read this reply.
            transaction.on_watch_rejected();
        }
        Err(moved(slot, &leader))
    }
}

/// Without shards, a command may have keys of several slots.
fn slot_of(scope: Scope<'_>) -> Option<u16> {
    match scope {
        Scope::Channel { name, is_sharded, .. } => is_sharded.then(|| key_slot(name)),
        scope => scope.keys().next().map(|key| key_slot(key)),
    }
}
