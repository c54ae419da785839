//! Keeps this node's copy of the stored users current.
//!
//! Every login of a stored user makes a linearizable read, so it sees all acknowledged changes. For connections that
//! are already logged in, one task adopts each change that the node applies, and repeats that read. If none succeeds
//! for [`CONFIRMED_FOR`], the node may have missed a change, and suspends those connections until one does.
//!
//! The connection hashes the passwords of an `ACL SETUSER` and logs its rules. To `kv`, hashes and command rules are
//! opaque text. A stored user is compiled into the same permissions as a configured one, when it is first needed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::Service;
use crate::client::commands::administration::Filter;
use crate::kv::{Code, DbIndex, Error, Reply, StoredUsers};
use crate::node::{Outcome, ReadMode, Task, is_stopping};

/// How long a read vouches for the users, from its start.
const CONFIRMED_FOR: Duration = Duration::from_secs(10);

/// If this many election timeouts take longer, they apply instead, so that a failover suspends no connection.
const CONFIRMED_FOR_TIMEOUTS: u32 = 4;

const CONFIRM_EVERY: Duration = Duration::from_secs(1);

/// For how many request timeouts a deleted user may read its last replies.
const DISMISSED_FOR_TIMEOUTS: u32 = 2;

impl Service {
    /// Catches up with all changes to users that were acknowledged before this call.
    pub(in crate::client) async fn confirm_users(self: &Arc<Self>, mode: ReadMode) -> Result<(), Error> {
        if self.users.begin_following() {
            tokio::spawn(Arc::clone(self).follow_users());
        }
        self.read_users(mode).await
    }

    async fn read_users(&self, mode: ReadMode) -> Result<(), Error> {
        let failover = self.node.availability().election_timeout() * CONFIRMED_FOR_TIMEOUTS;
        let valid_until = Instant::now() + CONFIRMED_FOR.max(failover);
        let code = match self.node.ask(Task::View(DbIndex::ZERO, mode)).await {
            Some(Outcome::View(view)) => {
                self.adopt_users(view.applied(), view.users());
                self.users.confirm_until(valid_until);
                return Ok(());
            }
            Some(Outcome::Reply(Reply::Error(error))) if is_stopping(&error) => return Err(error),
            Some(Outcome::Reply(Reply::Error(error))) => error.code,
            _ => Code::Busy,
        };
        // The node's own text may describe the cluster, and the client has not logged in.
        Err(Error::new(
            code,
            "this node cannot confirm that its users are current; try again, or try another node",
        ))
    }

    /// Takes the users from the state that this node has applied.
    pub(in crate::client) fn adopt_applied_users(&self) {
        let (applied, users) = self.node.applied_users().latest();
        self.adopt_users(applied, &users);
    }

    /// Takes the users of a state unless newer ones are known, and applies them to connections that are waiting.
    pub(in crate::client) fn adopt_users(&self, applied: u64, users: &Arc<StoredUsers>) {
        self.users.adopt(applied, users);
        if let Some((applied, users)) = self.users.take_change() {
            self.dismiss_deleted(applied, &users);
            self.clients.wake_blocked();
        }
    }

    /// Closes the connections of deleted users. Requests in flight get their replies, which may hold popped elements.
    fn dismiss_deleted(&self, applied: u64, users: &StoredUsers) {
        // A login may be newer than `users`.
        let is_deleted = |(name, created): &mut (String, u64)| {
            *created <= applied
                && users
                    .get(name.as_bytes())
                    .is_none_or(|user| user.created != *created)
        };
        let mut clients = self.clients.matching(&Filter::default());
        clients.retain(|client| client.details().stored_user.take_if(is_deleted).is_some());
        if clients.is_empty() {
            return;
        }
        clients.iter().for_each(|client| client.dismiss());
        let grace = self
            .options
            .request_timeout
            .saturating_mul(DISMISSED_FOR_TIMEOUTS);
        tokio::spawn(async move {
            sleep(grace).await;
            clients.iter().for_each(|client| client.disconnect());
        });
    }

    /// Runs until the node stops.
    async fn follow_users(self: Arc<Self>) {
        let adopt = async {
            loop {
                self.node.applied_users().changed().await;
                self.adopt_applied_users();
            }
        };
        let confirm = async {
            while !self.node.is_stopped() {
                sleep(CONFIRM_EVERY).await;
                if self.users.has_stored() {
                    // `expire` handles lasting failures.
                    let _ = self.read_users(ReadMode::Quorum).await;
                }
            }
        };
        let expire = async {
            loop {
                let now = Instant::now();
                sleep_until(self.users.suspend_if_expired(now).unwrap_or(now + CONFIRM_EVERY)).await;
            }
        };
        tokio::select! {
            biased;
            () = adopt => {}
            () = confirm => {}
            () = expire => {}
        }
    }
}
