//! Keeps this node's copy of the stored users current.
//!
//! Every login of a stored user makes a linearizable read, so it sees all acknowledged changes. For connections that
//! are already logged in, one task adopts each change that the node applies, and repeats that read. If none succeeds
//! for [`CONFIRMED_FOR`], the node may have missed a change, and suspends those connections until one does.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::Service;
use super::registry::Client;
use crate::client::commands::administration::Filter;
use crate::client::protocol::codec::decode_arguments;
use crate::kv::{Argv, Code, Error, Reply, StoredUsers};
use crate::node::{Operation, Outcome, ReadMode, Task, is_stopping};

/// How long a read vouches for the users, from its start.
const CONFIRMED_FOR: Duration = Duration::from_secs(10);

/// If this many election timeouts take longer, they apply instead, so that a failover suspends no connection.
const CONFIRMED_FOR_TIMEOUTS: u32 = 4;

const CONFIRM_EVERY: Duration = Duration::from_secs(1);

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
        let code = match self.node.ask(Operation::View(mode)).await {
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
        if !self.users.adopt(applied, users) {
            return;
        }
        for client in self.clients.matching(&Filter::default()) {
            let login = client.details().stored_user.clone();
            // A login may be newer than `users`.
            let Some((name, created)) = login.filter(|(_, created)| *created <= applied) else {
                continue;
            };
            match users.get(name.as_bytes()) {
                Some(user) if user.created == created => self.check_blocked(&client, &name),
                _ => client.disconnect(),
            }
        }
    }

    /// Ends a blocking command that the user may no longer run.
    fn check_blocked(&self, client: &Client, user: &str) {
        let (text, db) = {
            let details = client.details();
            (details.blocked_on.clone(), details.db)
        };
        let Some(argv) = text.map(|text| Argv::from_iter(decode_arguments(&text))) else {
            return;
        };
        if let Ok(error @ Some(_)) = self.users.denial(user.as_bytes(), &argv, db)
            && !self.node.tell(Task::Unblock {
                client: client.id,
                error,
            })
        {
            client.disconnect();
        }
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
            () = adopt => {}
            () = confirm => {}
            () = expire => {}
        }
    }
}
