//! Keeps a watch open to every address of every node.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::shared::{Proxy, Target};
use crate::base::address::{is_address, is_socket_path};
use crate::net::Resolver;
use crate::proxy::discovery::Discovery;

/// How often a name is resolved again, and the most addresses of one name that are watched.
const RESOLVE_EVERY: Duration = Duration::from_secs(2);
const ADDRESSES_MAX: usize = 32;

/// The pause before the next watch: for a node that is down, and for one that has rejected the last.
const REDIAL_AFTER: Duration = Duration::from_millis(100);
const REJECTED_REDIAL_AFTER: Duration = Duration::from_secs(1);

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
    if is_socket_path(&name) {
        return watch_target(proxy, Target { name, address: None }).await;
    }
    let (mut tasks, mut has_failed) = (Tasks::new(), false);
    loop {
        let resolved = Resolver::default().resolve(&name).await;
        match &resolved {
            Ok(endpoint) => {
                let addresses = endpoint.addresses.iter().take(ADDRESSES_MAX);
                let targets = addresses.map(|address| Target {
                    name: name.clone(),
                    address: Some(*address),
                });
                keep_running(&mut tasks, targets.collect(), |target| {
                    watch_target(Arc::clone(&proxy), target)
                });
            }
            Err(error) if !has_failed => tracing::warn!(node = name, %error, "cannot resolve a node's name"),
            Err(_) => {}
        }
        has_failed = resolved.is_err();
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
    let mut stream = proxy.connect(target).await?;
    stream.write_all(&Discovery::<Target>::request()).await?;
    stream.flush().await?;
    let (mut bytes, mut was_foreign) = (Vec::with_capacity(1 << 10), false);
    loop {
        let read = timeout(SILENCE_MAX, stream.read_buf(&mut bytes)).await;
        if read.map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the node is silent"))?? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "the node has closed the connection",
            ));
        }
        let result = proxy.update(|discovery| {
            discovery
                .on_bytes(target, &bytes)
                .map(|()| discovery.is_foreign(target))
        });
        let is_foreign = result.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if !std::mem::replace(&mut was_foreign, is_foreign) && is_foreign {
            tracing::warn!(
                node = target.name,
                "ignoring a node of another cluster than the one reached first"
            );
        }
        bytes.clear();
        *logged = None;
    }
}
