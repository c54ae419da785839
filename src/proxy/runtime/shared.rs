//! What the tasks of a proxy share: its options, its view of the cluster and its counters.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, timeout};

use super::memory::Memory;
use super::pacing::Pacing;
use crate::base::lock;
use crate::net::{LogLimit, SocketOptions, Stream, TlsClient, unix};
use crate::proxy::choice::ClusterId;
use crate::proxy::discovery::{Discovery, Leader, Outage};
use crate::proxy::relay::{Close, Notice};
use crate::wire::link::Doubt;

/// The connections that are being set up at once. Thousands of TLS handshakes would time out in a node's queue.
const DIALS_MAX: usize = 32;

/// How long connecting and the TLS handshake may each take.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// A dead node's connections end after four times this.
const KEEPALIVE: Duration = Duration::from_secs(4);

const CLOSES: [(Close, &str); 6] = [
    (Close::ByClient, "client"),
    (Close::ByNode, "node"),
    (Close::CannotResume, "cannot_resume"),
    (Close::NoLeader, "no_leader"),
    (Close::Stalled, "stalled"),
    (Close::OtherCluster, "other_cluster"),
];

const DOUBTS: [(Doubt, &str); 4] = [
    (Doubt::ShortJournal, "short_journal"),
    (Doubt::LargeReply, "large_reply"),
    (Doubt::Rejected, "rejected"),
    (Doubt::Administration, "administration"),
];

pub(crate) struct Options {
    /// Each is `host:port`, or the path of a Unix socket.
    pub(crate) nodes: Vec<String>,
    pub(crate) tls: Option<TlsClient>,
    pub(crate) max_clients: usize,
    /// Beyond this total, each client keeps only a small allowance.
    pub(crate) max_buffered_bytes: usize,
}

/// One of the addresses behind a node's name. A Unix socket has none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Target {
    pub(super) name: String,
    pub(super) address: Option<SocketAddr>,
}

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) clients: u64,
    pub(crate) rejected: u64,
    pub(crate) moves: u64,
    pub(crate) resumptions: u64,
    /// By reason.
    pub(crate) closes: BTreeMap<&'static str, u64>,
    pub(crate) doubts: BTreeMap<&'static str, u64>,
}

/// What decides each client's next step.
#[derive(Clone, Copy)]
pub(super) struct View {
    pub(super) leader: Result<Leader, Outage>,
    pub(super) cluster_id: Option<ClusterId>,
    /// Whether a client's login could get the leader's address from a follower.
    pub(super) needs_referral: bool,
    pub(super) is_stopping: bool,
}

pub(crate) struct Proxy {
    pub(super) options: Options,
    pub(super) started: Instant,
    pub(super) dials: Semaphore,
    pub(super) pacing: Pacing,
    pub(crate) memory: Memory,
    pub(super) log_limit: LogLimit,
    /// Follows a change of the view, apart from the leader's applied index, or of the members.
    pub(super) changed: Notify,
    pub(super) referral_turn: tokio::sync::Mutex<()>,
    /// For new connections. It is taken from the options.
    tls: Mutex<Option<TlsClient>>,
    view: Mutex<View>,
    discovery: Mutex<Discovery<Target>>,
    counts: Mutex<Counts>,
}

impl Proxy {
    pub(crate) fn new(mut options: Options) -> Proxy {
        // An address has one vote, however often it is given.
        options.nodes.sort();
        options.nodes.dedup();
        let (discovery, tls) = (Discovery::new(options.nodes.len()), options.tls.take());
        let counts = Counts {
            closes: CLOSES.map(|(_, label)| (label, 0)).into(),
            doubts: DOUBTS.map(|(_, label)| (label, 0)).into(),
            ..Counts::default()
        };
        Proxy {
            memory: Memory::new(options.max_buffered_bytes),
            pacing: Pacing::default(),
            options,
            started: Instant::now(),
            dials: Semaphore::new(DIALS_MAX),
            log_limit: LogLimit::default(),
            changed: Notify::new(),
            referral_turn: tokio::sync::Mutex::default(),
            tls: Mutex::new(tls),
            view: Mutex::new(View {
                leader: Err(Outage::Starting),
                cluster_id: None,
                needs_referral: false,
                is_stopping: false,
            }),
            discovery: Mutex::new(discovery),
            counts: Mutex::new(counts),
        }
    }

    pub(crate) fn counts(&self) -> MutexGuard<'_, Counts> {
        lock(&self.counts)
    }

    /// Why a new client would have to wait.
    pub(super) fn outage(&self) -> Option<Outage> {
        self.view().leader.err()
    }

    pub(crate) fn set_tls(&self, tls: TlsClient) {
        *lock(&self.tls) = Some(tls);
    }

    pub(super) fn view(&self) -> View {
        *lock(&self.view)
    }

    pub(super) fn begin_to_stop(&self) {
        lock(&self.view).is_stopping = true;
        self.changed.notify_waiters();
    }

    pub(super) fn target(&self, failures: usize) -> Option<Target> {
        lock(&self.discovery).target(failures).cloned()
    }

    /// The addresses that were given, and those that were learned.
    pub(super) fn names(&self) -> Vec<String> {
        [self.options.nodes.clone(), lock(&self.discovery).members()].concat()
    }

    /// Changes what is known about the nodes, and wakes the tasks that this concerns.
    pub(super) fn update<T>(&self, change: impl FnOnce(&mut Discovery<Target>) -> T) -> T {
        let mut discovery = lock(&self.discovery);
        let (members, result) = (discovery.members(), change(&mut discovery));
        let (leader, term) = (discovery.leader(), |leader: Leader| leader.term);
        let before = self.view();
        let view = View {
            leader,
            cluster_id: discovery.cluster_id(),
            needs_referral: discovery.referrer().is_some(),
            ..before
        };
        *lock(&self.view) = view;
        let has_left = before.cluster_id.is_some() && before.cluster_id != view.cluster_id;
        if has_left {
            tracing::warn!(
                "most addresses now belong to another cluster; following it, and closing the old clients"
            );
        }
        let has_changed = has_left || before.leader.map(term) != leader.map(term);
        match leader {
            _ if !has_changed || view.is_stopping => {}
            Ok(leader) => {
                let (node, mut counts) = (
                    discovery.target(0).map(|target| target.name.as_str()),
                    self.counts(),
                );
                counts.moves += 1;
                tracing::info!(
                    node,
                    term = leader.term,
                    clients = counts.clients,
                    "moving to the leader"
                );
            }
            Err(outage) => tracing::warn!("{outage}"),
        }
        if has_changed || before.needs_referral != view.needs_referral || members != discovery.members() {
            self.changed.notify_waiters();
        }
        result
    }

    pub(super) fn on_notice(&self, notice: Notice) {
        match notice {
            Notice::Resumed => self.counts().resumptions += 1,
            Notice::Members(members) => self.update(|discovery| discovery.on_members(*members)),
            Notice::Doubt(doubt) => {
                let reason = count(&mut self.counts().doubts, &DOUBTS, &doubt);
                if self.log_limit.allow().is_some() {
                    tracing::warn!(
                        reason,
                        "a request is in doubt after a failover, and gets an error"
                    );
                }
            }
        }
    }

    pub(super) fn on_closed(&self, close: Close) {
        let reason = count(&mut self.counts().closes, &CLOSES, &close);
        if !matches!(close, Close::ByClient | Close::ByNode) && self.log_limit.allow().is_some() {
            tracing::warn!(reason, "closing a client's connection");
        }
    }

    pub(super) async fn connect(&self, target: &Target) -> io::Result<Stream> {
        let Some(address) = target.address else {
            return unix::connect(target.name.as_ref()).await.map(Stream::Plain);
        };
        let stream = timeout(CONNECT_MAX, TcpStream::connect(address)).await??;
        let options = SocketOptions {
            keepalive: KEEPALIVE,
            user_timeout: Some(4 * KEEPALIVE),
            unsent_max_bytes: None,
        };
        options.apply(&stream)?;
        let tls = lock(&self.tls).clone();
        match tls {
            Some(tls) => timeout(CONNECT_MAX, tls.connect(stream, &target.name)).await?,
            None => Ok(Stream::Plain(stream)),
        }
    }
}

/// Returns the label under which it has counted the event.
fn count<T: PartialEq>(
    counts: &mut BTreeMap<&'static str, u64>,
    labels: &[(T, &'static str)],
    event: &T,
) -> Option<&'static str> {
    let (_, label) = labels.iter().find(|(known, _)| known == event)?;
    *counts.entry(label).or_default() += 1;
    Some(label)
}
