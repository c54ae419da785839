//! Dials one member, performs the handshake, serves the connection, and redials when it ends. The backoff grows to one
//! second and has jitter, so that the other nodes do not all dial a restarted node at once. An inbound connection from
//! the member ends the wait early.
//!
//! Connection changes and failures are logged at a limited rate.
//!
//! Memory: one connection at a time, and the last reason that was logged.

use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::connection::{Connection, Link, Side};
use super::event::{Event, Permit};
use super::handshake::{self, Established, HandshakeError};
use super::members::Refusal;
use super::{Shared, password, stored_secret};
use crate::base::words::nonzero;
use crate::base::{lock, rng::Rng};
use crate::net::{Endpoint, LogLimit, Resolver, Stream, slow_lookup};
use crate::raft::NodeId;

/// How long to wait before logging the same failure of a member again.
const LOG_REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// After a rejection, a node waits this multiple of the maximum backoff. The member dials back once it admits the node.
const REJECTED_BACKOFF_FACTOR: u32 = 5;

/// The state of a member that [`super::Transport`] and its dialer share.
#[derive(Debug, Default)]
pub(super) struct Member {
    pub(super) address: String,
    /// Why there is no connection, as last reported to the driver.
    pub(super) refusal: Mutex<Option<Refusal>>,
    /// The connection that this node dialed, while it is established.
    pub(super) link: Mutex<Option<Arc<Link>>>,
    /// Ends the backoff early when the member dials this node, which shows that it is up, or is readmitted.
    pub(super) is_up: Notify,
    /// Cancelled when the member is removed or changes its address. Stops the dialer and closes its connection.
    pub(super) removed: CancellationToken,
}

/// The task that dials one member.
pub(super) struct Dialer {
    shared: Arc<Shared>,
    peer: NodeId,
    member: Arc<Member>,
    backoff: Backoff,
    last_logged: Option<(String, Instant)>,
    /// Limits the log lines about a flapping connection.
    log_limit: LogLimit,
    /// The last connection was short-lived, so log lines about the next one are rate-limited.
    flaps: bool,
    /// One side rejects the other, which only an operator can fix.
    is_rejected: bool,
}

impl Dialer {
    pub(super) fn new(shared: &Arc<Shared>, peer: NodeId, member: &Arc<Member>) -> Dialer {
        let options = &shared.options;
        // Mixing in both ids gives each pair of nodes different delays, even if all nodes have the same seed.
        let seed = shared.seed ^ peer.0.rotate_left(32) ^ options.node_id.0;
        let backoff = Backoff::new(options.backoff_min, options.backoff_max, seed);
        Dialer {
            shared: Arc::clone(shared),
            peer,
            member: Arc::clone(member),
            backoff,
            last_logged: None,
            log_limit: LogLimit::default(),
            flaps: false,
            is_rejected: false,
        }
    }

    /// Dials until shutdown, or until the member is gone.
    pub(super) async fn run(mut self) {
        let (drain, removed) = (self.shared.drain.clone(), self.member.removed.clone());
        loop {
            let connected = tokio::select! {
                biased;
                () = drain.cancelled() => return,
                () = removed.cancelled() => return,
                connected = self.connect() => connected,
            };
            match connected {
                Ok(Some((established, permits))) => self.serve(established, permits).await,
                Ok(None) => return,
                Err(error) => self.on_error(&error).await,
            }
            tokio::select! {
                biased;
                () = drain.cancelled() => return,
                () = removed.cancelled() => return,
                () = self.pause() => {}
            }
        }
    }

    /// Dials the member, and reserves capacity for the connect and disconnect events. Returns `None` if the event
    /// receiver was dropped.
    async fn connect(&mut self) -> Result<Option<(Established, [Permit; 2])>, HandshakeError> {
        let member = Arc::clone(&self.member);
        let endpoint = self.resolve(&member.address).await?;
        let (Some(connect_permit), Some(disconnect_permit)) = (
            self.shared.events.reserve_event().await,
            self.shared.events.reserve_event().await,
        ) else {
            return Ok(None);
        };
        let established = self
            .shared
            .limit_handshake(&member.address, self.dial(&endpoint))
            .await?;
        Ok(Some((established, [connect_permit, disconnect_permit])))
    }

    /// Reports a slow lookup as the reason why there is no connection, and keeps waiting for it.
    async fn resolve<'a>(&mut self, address: &'a str) -> io::Result<Endpoint<'a>> {
        let limit = self.shared.options.handshake_timeout;
        let mut lookup = pin!(self.shared.resolver().resolve(address));
        if let Ok(result) = timeout(limit, &mut lookup).await {
            return result;
        }
        // The result of an earlier attempt says more, and the two reasons would alternate in the log.
        if self.last_logged.is_none() {
            self.on_error(&slow_lookup(limit).into()).await;
        }
        lookup.await
    }

    async fn dial(&self, endpoint: &Endpoint<'_>) -> Result<Established, HandshakeError> {
        let mut stream = self.shared.connect(endpoint).await?;
        if self.shared.password.is_set() {
            let proved = self
                .shared
                .password
                .dial(&mut stream, password::OPENING, self.peer);
            if proved.await.is_ok() {
                return handshake::dial(&self.shared.identity(), self.peer, stream).await;
            }
            // Only a handshake shows whether the peer is exempt, still loading its data, or misconfigured.
            drop(stream);
            stream = self.shared.connect(endpoint).await?;
        }
        handshake::dial(&self.shared.identity_without_proof(), self.peer, stream).await
    }

    async fn serve(&mut self, established: Established, [connect_permit, disconnect_permit]: [Permit; 2]) {
        let Established { stream, unread, info } = established;
        let (peer, incarnation) = (self.peer, info.claim.incarnation);
        let link = Link::new(
            &self.shared,
            Side::Dialed,
            info,
            self.member.removed.child_token(),
        );
        *lock(&self.member.link) = Some(Arc::clone(&link));
        *lock(&self.member.refusal) = None;
        self.is_rejected = false;
        self.shared.notice_data(&link);
        self.shared.close_if_unfit(&link);
        self.shared.counters.connections_opened.add(1);
        self.last_logged = None;
        self.log_change("connected");
        let release = link.peer.release.clone();
        self.shared.events.push(
            Event::Connected {
                peer,
                incarnation,
                release,
            },
            Some(connect_permit),
        );
        let sharing =
            AbortOnDropHandle::new(tokio::spawn(stored_secret::share(Arc::clone(&self.shared), peer)));
        let end = Connection::new(&self.shared, &link)
            .run(stream, unread, disconnect_permit)
            .await;
        drop(sharing);
        *lock(&self.member.link) = None;
        self.shared.on_end(&format!("node {peer}"), &end);
        self.log_change(&format!("disconnected: {end}"));
        // The backoff keeps growing while connections are short-lived, even if their handshakes succeed.
        self.flaps = link.age() < self.shared.options.backoff_max;
        if !self.flaps {
            self.backoff.reset();
        }
    }

    fn log_change(&self, news: &str) {
        let suppressed = if self.flaps {
            self.log_limit.allow()
        } else {
            Some(0)
        };
        if let Some(suppressed) = suppressed.map(nonzero) {
            tracing::info!(peer = %self.peer, address = self.member.address, suppressed, "{news}");
        }
    }

    async fn pause(&mut self) {
        let delay = if self.is_rejected {
            self.shared.options.backoff_max * REJECTED_BACKOFF_FACTOR
        } else {
            self.backoff.next()
        };
        let least = delay.min(self.shared.options.backoff_min);
        sleep(least).await;
        tokio::select! {
            () = sleep(delay - least) => {}
            () = self.member.is_up.notified() => {}
        }
    }

    async fn on_error(&mut self, error: &HandshakeError) {
        if matches!(error, HandshakeError::Corrupt) {
            self.shared.on_corrupt(&format!("node {}", self.peer));
        }
        self.log_failure(&error.to_string());
        let refusal = match error {
            HandshakeError::RejectedByPeer { reason, is_stranger } => Some(Refusal::ByPeer {
                reason: reason.clone(),
                is_stranger: *is_stranger,
            }),
            HandshakeError::Wiped { .. } => Some(Refusal::Wiped),
            HandshakeError::Rejected { reason, .. } => Some(Refusal::ByUs(reason.clone())),
            // The earlier reason still holds: a wiped member must be readmitted, and a cluster that does not know this
            // node is only temporarily unreachable.
            _ if lock(&self.member.refusal).as_ref().is_some_and(is_sticky) => None,
            error => Some(Refusal::Unreachable(error.to_string())),
        };
        let is_rejection = |refusal: &Refusal| !matches!(refusal, Refusal::Unreachable(_));
        self.is_rejected = refusal.as_ref().is_some_and(is_rejection);
        if let Some(refusal) = refusal {
            if refusal.is_of_stranger() {
                self.shared.on_peer_with_data(self.peer);
            }
            self.shared.report_refusal(self.peer, refusal).await;
        }
    }

    /// Logs why there is no connection: once, then again when the reason changes or a minute has passed.
    fn log_failure(&mut self, reason: &str) {
        let now = Instant::now();
        let repeated =
            |(text, at): &(String, Instant)| text == reason && now.duration_since(*at) < LOG_REPEAT_INTERVAL;
        if self.last_logged.as_ref().is_some_and(repeated) {
            return;
        }
        tracing::warn!(peer = %self.peer, address = self.member.address, reason, "failed to connect; retrying");
        self.last_logged = Some((reason.to_owned(), now));
    }
}

impl Shared {
    pub(super) fn resolver(&self) -> Resolver {
        self.state().resolver.clone()
    }

    /// Opens a connection to a peer port, with TLS if it is configured.
    pub(super) async fn connect(&self, endpoint: &Endpoint<'_>) -> Result<Stream, HandshakeError> {
        let stream = endpoint.connect(self.options.handshake_timeout * 3 / 4).await?;
        self.options.socket().apply(&stream)?;
        Ok(match &self.options.tls {
            Some(tls) => tls.connect(stream, endpoint.name).await?,
            None => Stream::Plain(stream),
        })
    }
}

/// Whether the reason stays valid while the member is unreachable.
fn is_sticky(refusal: &Refusal) -> bool {
    *refusal == Refusal::Wiped || refusal.is_of_stranger()
}

/// How long to wait before dialing again: a random time between `min` and a ceiling that doubles from
/// `min` to `max`.
#[derive(Debug)]
struct Backoff {
    min: Duration,
    max: Duration,
    ceiling: Duration,
    rng: Rng,
}

impl Backoff {
    fn new(min: Duration, max: Duration, seed: u64) -> Backoff {
        Backoff {
            min,
            max: max.max(min),
            ceiling: min,
            rng: Rng::new(seed),
        }
    }

    fn next(&mut self) -> Duration {
        let spread = (self.ceiling - self.min).as_micros() as u64;
        let delay = self.min + Duration::from_micros(self.rng.below(spread.saturating_add(1)));
        self.ceiling = self.max.min(self.ceiling * 2);
        delay
    }

    fn reset(&mut self) {
        self.ceiling = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Members, Options, Transport};
    use super::*;

    #[test]
    fn the_backoff_grows_with_jitter_and_resets() {
        let (min, max) = (Duration::from_millis(50), Duration::from_secs(1));
        let mut backoff = Backoff::new(min, max, 7);
        let mut same = Backoff::new(min, max, 7);
        let delays: Vec<_> = (0..50).map(|_| backoff.next()).collect();
        assert!(
            delays.iter().all(|delay| *delay == same.next()),
            "the seed decides"
        );
        assert_eq!(delays[0], min, "the first is short");
        assert!(delays[1] <= 2 * min);
        assert!(delays.iter().all(|delay| (min..=max).contains(delay)));
        assert!(delays.iter().max() > Some(&(max / 2)));
        backoff.reset();
        assert_eq!(backoff.next(), min);
    }

    #[test]
    fn a_member_that_dials_in_ends_the_backoff_early() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = crate::net::listen("127.0.0.1:0").await.unwrap();
            let options = Options::new("test", NodeId(1));
            let (transport, _events) = Transport::start(options, listener, Members::default(), 7);
            let member = Arc::new(Member {
                address: String::new(),
                refusal: Mutex::default(),
                link: Mutex::new(None),
                is_up: Notify::new(),
                removed: CancellationToken::new(),
            });
            let mut dialer = Dialer::new(&transport.shared, NodeId(2), &member);
            let hours = Duration::from_secs(36_000);
            dialer.backoff = Backoff::new(Duration::from_millis(1), hours, 7);
            dialer.backoff.ceiling = hours;
            assert!(
                dialer.backoff.rng.clone().below(36_000) > 60,
                "it would take minutes"
            );
            member.is_up.notify_one();
            timeout(Duration::from_secs(20), dialer.pause())
                .await
                .expect("still waiting");
        });
    }
}
