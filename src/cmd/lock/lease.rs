//! The lock in the cluster: a key that is attached to a lease. The key's revision is the fencing token.

use std::cell::Cell;
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use rustix::time::{ClockId, clock_gettime};
use tokio::time::{sleep, timeout};

use crate::base::escape::excerpt;
use crate::cmd::cli::Caller;
use crate::cmd::remote::{Reply, request};
use crate::cmd::warn;

// Fractions of the TTL, counted from when the last successful renewal was *sent*. The last tenth is a margin for
// scheduling and clock rates.
const RENEW_AT: f64 = 0.25;
const TERMINATE_AT: f64 = 0.75;
const KILL_AT: f64 = 0.9;
/// Leaves time to try several nodes between `RENEW_AT` and `TERMINATE_AT`.
const ATTEMPT_LIMIT: f64 = 0.125;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Unlike `Instant`, this clock advances while the machine is suspended.
fn now() -> Duration {
    clock_gettime(ClockId::Boottime).try_into().unwrap_or_default()
}

/// How long the lease is certain to last.
pub(super) struct Validity {
    ttl: Duration,
    renewed: Cell<Duration>,
}

impl Validity {
    fn time_until(&self, fraction: f64) -> Duration {
        (self.renewed.get() + self.ttl.mul_f64(fraction)).saturating_sub(now())
    }

    pub(super) fn must_terminate(&self) -> bool {
        self.time_until(TERMINATE_AT).is_zero()
    }

    /// Returns a condition that holds once a command that gets SIGTERM now must be killed.
    pub(super) fn grace_period(&self) -> impl Fn() -> bool {
        let end = now()
            + self
                .time_until(KILL_AT)
                .min(self.ttl.mul_f64(KILL_AT - TERMINATE_AT));
        move || now() >= end
    }
}

pub(super) struct Lock {
    caller: Caller,
    key: Bytes,
    ttl: Duration,
    lease: Option<i64>,
    is_waiting: bool,
}

impl Lock {
    pub(super) fn new(caller: Caller, key: Bytes, ttl: Duration) -> Lock {
        Lock {
            caller,
            key,
            ttl,
            lease: None,
            is_waiting: false,
        }
    }

    /// Waits for the lock and returns its fencing token, or `None` once `wait` has passed.
    pub(super) async fn acquire(
        &mut self,
        wait: Option<Duration>,
    ) -> anyhow::Result<Option<(i64, Validity)>> {
        self.caller.discover_members().await;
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
        let grant = request!["LEASE", "GRANT", self.ttl.as_millis().to_string()];
        let reply = self.caller.call(&grant).await;
        let Some(lease) = self.unless_unavailable(reply)? else {
            return Ok(None);
        };
        let lease = lease.into_integer()?;
        self.lease = Some(lease);
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let owner = Bytes::from(format!(
            "{} pid {} lease {lease}",
            host.trim(),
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
        if holder == Reply::Value(owner) && !validity.must_terminate() {
            return Ok(Some((revision.into_integer()?, validity)));
        }
        self.release().await;
        if renewal.code().is_none() {
            set.into_result()?;
        }
        Ok(None)
    }

    /// Renews the lease. Returns only when the cluster confirms that the lock is lost.
    pub(super) async fn keep(&mut self, token: i64, validity: &Validity) -> anyhow::Error {
        // A full pipe must not delay stopping the command.
        self.caller.affinity().warn_in_background();
        self.caller.limit_attempts(self.ttl.mul_f64(ATTEMPT_LIMIT));
        let commands = vec![
            request!["LEASE", "KEEPALIVE", self.lease.unwrap_or_default().to_string()],
            request!["REV", self.key.clone()],
        ];
        loop {
            sleep(validity.time_until(RENEW_AT)).await;
            let sent = now();
            let reply = self.caller.transact(commands.clone(), &request!["EXEC"]).await;
            match reply.ok().and_then(|reply| reply.into_array().ok()) {
                Some([Reply::Integer(_), revision]) if revision == Reply::Integer(token) => {
                    validity.renewed.set(sent)
                }
                Some([Reply::Integer(_), _]) => return anyhow!("its key was deleted or overwritten"),
                Some(_) => return anyhow!("its lease expired or was revoked"),
                None => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Revokes the lease, which deletes the key only if it is still this holder's.
    pub(super) async fn release(&mut self) {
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
