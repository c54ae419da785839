//! Keeps a watch open to every address of every node.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::shared::{Proxy, Target};
use crate::base::address::{is_address, is_socket_path};
use crate::net::{Resolver, Stream};
use crate::proxy::discovery::Discovery;
use crate::proxy::identity;

/// How often a name is resolved again, and the most addresses of one name that are watched.
const RESOLVE_EVERY: Duration = Duration::from_secs(2);
const ADDRESSES_MAX: usize = 32;

/// The pause before the next watch: for a node that is down, and for one that has rejected the last.
const REDIAL_AFTER: Duration = Duration::from_millis(100);
const REJECTED_REDIAL_AFTER: Duration = Duration::from_secs(1);

/// While the proxy lacks the leader, it dials its other addresses again, because a load balancer may then choose the
/// leader. It does so quickly, up to `QUICK_SEEKS_MAX` times, only where the node knows that there is one.
const QUICK_SEEK_AFTER: Duration = Duration::from_millis(100);
const QUICK_SEEKS_MAX: usize = 32;
const SEEK_AFTER: Duration = Duration::from_secs(2);

/// A node announces itself each second.
const SILENCE_MAX: Duration = Duration::from_secs(3);

type Tasks<K> = BTreeMap<K, AbortOnDropHandle<Infallible>>;

/// Leaves one task running for each of `wanted`.
fn keep_running<K: Ord + Clone, F>(tasks: &mut Tasks<K>, wanted: Vec<K>, start: impl Fn(K) -> F)
where
    F: Future<Output = Infallible> + Send + 'static,
{
    tasks.retain(|key, _| wanted.contains(key));
    for key in wanted {
        tasks
            .entry(key.clone())
            .or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(start(key))));
    }
}

pub(super) async fn watch_all(proxy: Arc<Proxy>) -> Infallible {
    let mut tasks = Tasks::new();
    loop {
        let (changed, mut names) = (proxy.changed.notified(), proxy.names());
        // A path that a node names is on another machine.
        names.retain(|name| {
            is_address(name, 1) && !is_socket_path(name) || proxy.options.nodes.contains(name)
        });
        keep_running(&mut tasks, names, |name| watch_name(Arc::clone(&proxy), name));
        changed.await;
    }
}

async fn watch_name(proxy: Arc<Proxy>, name: String) -> Infallible {
    let position = proxy.options.nodes.iter().position(|given| *given == name);
    let report = |targets: &[Target]| {
        let is_ipv6 = |target: &Target| target.address.is_some_and(|address| address.is_ipv6());
        let families: (Vec<_>, Vec<_>) = targets.iter().cloned().partition(is_ipv6);
        if let Some(position) = position {
            proxy.update(|discovery| discovery.on_resolved(position, vec![families.0, families.1]));
        }
    };
    let target = |address| Target {
        name: name.clone(),
        address,
    };
    if is_socket_path(&name) {
        report(&[target(None)]);
        return watch_target(Arc::clone(&proxy), target(None)).await;
    }
    let (mut tasks, mut targets, mut has_failed) = (Tasks::new(), Vec::new(), false);
    loop {
        let resolved = Resolver::default().resolve(&name).await;
        match &resolved {
            Ok(endpoint) => {
                let addresses = BTreeSet::from_iter(&endpoint.addresses)
                    .into_iter()
                    .take(ADDRESSES_MAX);
                targets = addresses.map(|address| target(Some(*address))).collect();
            }
            Err(error) if !has_failed => tracing::warn!(node = name, %error, "cannot resolve a node's name"),
            Err(_) => {}
        }
        has_failed = resolved.is_err();
        // The old addresses may still serve, but may also have been reused, and so have no vote.
        report(if has_failed { &[] } else { &targets });
        keep_running(&mut tasks, targets.clone(), |target| {
            watch_target(Arc::clone(&proxy), target)
        });
        sleep(RESOLVE_EVERY).await;
    }
}

/// Forgets a node's announcement when its watch ends or is aborted.
struct Watching<'a>(&'a Proxy, &'a Target);

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        self.0.update(|discovery| discovery.on_lost(self.1));
    }
}

async fn watch_target(proxy: Arc<Proxy>, target: Target) -> Infallible {
    let mut logged = None;
    loop {
        let Err(error) = watch(Watching(&proxy, &target), &mut logged).await;
        if logged.replace(error.kind()) != Some(error.kind()) && proxy.log_limit.allow().is_some() {
            tracing::warn!(node = target.name, %error, "cannot watch a node");
        }
        let is_rejected = error.kind() == io::ErrorKind::InvalidData;
        sleep(if is_rejected {
            REJECTED_REDIAL_AFTER
        } else {
            REDIAL_AFTER
        })
        .await;
    }
}

/// Clears `logged` once the watch works.
async fn watch(watching: Watching<'_>, logged: &mut Option<io::ErrorKind>) -> io::Result<Infallible> {
    let Watching(proxy, target) = watching;
    let (mut stream, mut silent_at) = (open(proxy, target).await?, Instant::now() + SILENCE_MAX);
    let (mut bytes, mut was_foreign) = (Vec::with_capacity(1 << 10), false);
    let (mut seek_at, mut seeks) = (None::<Instant>, 0);
    loop {
        let deadline = seek_at.map_or(silent_at, |at| silent_at.min(at));
        let Ok(read) = timeout_at(deadline, stream.read_buf(&mut bytes)).await else {
            if deadline == silent_at {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "the node is silent"));
            }
            seek_at = None;
            if proxy.update(|discovery| seek(discovery, target)) {
                drop(stream);
                (stream, silent_at) = (open(proxy, target).await?, Instant::now() + SILENCE_MAX);
                seeks += 1;
            }
            continue;
        };
        if read? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the node has closed the connection",
            ));
        }
        let result = proxy.update(|discovery| {
            discovery.on_bytes(target, &bytes).map(|()| {
                (
                    discovery.is_foreign(target),
                    seek_pause(discovery, target, &mut seeks),
                )
            })
        });
        let (is_foreign, pause) =
            result.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if !std::mem::replace(&mut was_foreign, is_foreign) && is_foreign {
            tracing::warn!(node = target.name, "ignoring a node of another cluster");
        }
        seek_at = pause
            .map(|pause| Instant::now() + pause)
            .map(|at| seek_at.unwrap_or(at).min(at));
        bytes.clear();
        (*logged, silent_at) = (None, Instant::now() + SILENCE_MAX);
    }
}

async fn open(proxy: &Proxy, target: &Target) -> io::Result<Stream> {
    let mut stream = proxy.connect(target).await?;
    stream
        .write_all(&Discovery::<Target>::request_as(Some(identity::own())))
        .await?;
    stream.flush().await?;
    Ok(stream)
}

/// When to [`seek`], if at all. Resets the count of `seeks` unless the node follows an unreached leader.
fn seek_pause(discovery: &Discovery<Target>, target: &Target, seeks: &mut usize) -> Option<Duration> {
    match discovery.unreached_term(target) {
        Some(_) if *seeks < QUICK_SEEKS_MAX => Some(QUICK_SEEK_AFTER),
        Some(_) => Some(SEEK_AFTER),
        None => {
            *seeks = 0;
            discovery.leader().is_err().then_some(SEEK_AFTER)
        }
    }
}

/// Lets the clients ask for a referral, if the node's leader is still unreached. Returns whether to dial again, which
/// cannot help with a member's own address.
fn seek(discovery: &mut Discovery<Target>, target: &Target) -> bool {
    match discovery.unreached_term(target) {
        Some(term) => discovery.on_overdue(term),
        None if discovery.leader().is_ok() => return false,
        None => {}
    }
    let may_balance = !discovery.members().contains(&target.name);
    if may_balance {
        discovery.on_redial(target);
    }
    may_balance
}
