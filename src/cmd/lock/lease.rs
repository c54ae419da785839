//! The lock in the cluster: a key that is attached to a lease. The key's revision is the fencing token.

use std::cell::Cell;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::renewal::Renewer;
use super::validity::{RENEW_AT, Validity, now};
use crate::base::escape::excerpt;
use crate::base::platform;
use crate::cmd::remote::{Caller, Reply, request};
use crate::cmd::warn;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Lock {
    caller: Caller,
    key: Bytes,
    ttl: Duration,
    lease: Option<i64>,
    /// Set while the lock is held.
    renewer: Option<Renewer>,
    is_waiting: bool,
}

impl Lock {
    pub(super) fn new(caller: Caller, key: Bytes, ttl: Duration) -> Lock {
        Lock {
            caller,
            key,
            ttl,
            lease: None,
            renewer: None,
            is_waiting: false,
        }
    }

    /// Waits for the lock and returns its fencing token, or `None` once `wait` has passed.
    pub(super) async fn acquire(
        &mut self,
        wait: Option<Duration>,
    ) -> anyhow::Result<Option<(i64, Validity)>> {
        self.caller.discover_members().await;
        self.caller.follow_slots().await;
        let (start, name) = (now(), excerpt(&self.key, 80));
        loop {
            let reply = self.caller.call(&request!["GET", self.key.clone()]).await;
            let holder = match self.unless_unavailable(reply)? {
                Some(Reply::Nil) => match self.try_acquire().await? {
                    Some(acquired) => return Ok(Some(acquired)),
                    None => None,
                },
                reply => reply.map(Reply::into_bytes).transpose()?,
            };
            let state = match holder {
                Some(holder) => format!("'{name}' is held by '{}'", excerpt(&holder, 120)),
                None => format!("'{name}' is not available"),
            };
            if wait.is_some_and(|wait| now().saturating_sub(start) >= wait) {
                warn(format_args!("{state}; the command was not run"));
                return Ok(None);
            }
            if !std::mem::replace(&mut self.is_waiting, true) {
                warn(format_args!("{state}; waiting"));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// A standby keeps waiting through an outage, whichever request it interrupts.
    fn unless_unavailable(
        &self,
        reply: Result<Reply, impl Into<anyhow::Error>>,
    ) -> anyhow::Result<Option<Reply>> {
        if self.is_waiting && reply.as_ref().map_or(true, Reply::is_temporary) {
            return Ok(None);
        }
        reply.map(Some).map_err(Into::into)
    }

    async fn try_acquire(&mut self) -> anyhow::Result<Option<(i64, Validity)>> {
        let mut grant = request!["LEASE", "GRANT", self.ttl.as_millis().to_string()];
        if self.caller.affinity().slots().is_some() {
            grant.extend(request!["KEY", self.key.clone()]);
        }
        let reply = self.caller.call(&grant).await;
        let Some(lease) = self.unless_unavailable(reply)? else {
            return Ok(None);
        };
        let lease = lease.into_integer()?;
        self.lease = Some(lease);
        let owner = Bytes::from(format!(
            "{} pid {} lease {lease}",
            platform::host_name(),
            std::process::id()
        ));
        // The value is unique, so GET also recognizes an earlier attempt whose reply was lost.
        let commands = vec![
            request!["LEASE", "KEEPALIVE", lease.to_string()],
            request![
                "SET",
                self.key.clone(),
                owner.clone(),
                "NX",
                "LEASE",
                lease.to_string()
            ],
            request!["GET", self.key.clone()],
            request!["REV", self.key.clone()],
        ];
        let validity = Validity {
            ttl: self.ttl,
            renewed: Cell::new(now()),
        };
        let reply = self.caller.transact(commands, &request!["EXEC"]).await;
        let Some(replies) = self.unless_unavailable(reply)? else {
            self.release().await;
            return Ok(None);
        };
        let [renewal, set, holder, revision] = replies.into_array()?;
        if holder == Reply::Value(owner) {
            let token = revision.into_integer()?;
            if self.start_renewing(lease, token, &validity).await {
                return Ok(Some((token, validity)));
            }
        }
        self.release().await;
        if renewal.code().is_none() {
            set.into_result()?;
        }
        Ok(None)
    }

    /// Starts to renew the lease. Returns `false` if the lock is lost before the command could start.
    async fn start_renewing(&mut self, lease: i64, token: i64, validity: &Validity) -> bool {
        let renewer = Renewer::new(&mut self.caller, lease, self.key.clone(), token, validity);
        let renewer = self.renewer.insert(renewer);
        if !validity.time_until(RENEW_AT).is_zero() {
            return true;
        }
        // Acquiring took so long that the first renewal might come too late for the command.
        let renewed = timeout(self.ttl, renewer.renew(&mut self.caller, validity)).await;
        matches!(renewed, Ok(Ok(()))) && !validity.must_terminate()
    }

    /// Renews the lease. Returns only when the cluster confirms that the lock is lost.
    pub(super) async fn keep(&mut self, validity: &Validity) -> anyhow::Error {
        // A full pipe must not delay stopping the command.
        self.caller.affinity().warn_in_background();
        while let Some(renewer) = &mut self.renewer {
            if let Err(error) = renewer.renew(&mut self.caller, validity).await {
                return error;
            }
        }
        anyhow!("it was released")
    }

    /// Revokes the lease, which deletes the key only if it is still this holder's.
    pub(super) async fn release(&mut self) {
        self.renewer = None;
        let Some(lease) = self.lease.take() else { return };
        // A cancelled request may have left a reply or an open transaction on the connection.
        self.caller.abandon();
        self.caller.limit_attempts(RELEASE_TIMEOUT / 3);
        let revoke = request!["LEASE", "REVOKE", lease.to_string()];
        let reply = timeout(RELEASE_TIMEOUT, self.caller.call(&revoke)).await;
        if !matches!(reply, Ok(Ok(reply)) if !reply.is_temporary()) {
            warn("cannot release the lock; it will expire with its lease");
        }
    }
}
