//! The proxies that are connected to this node.
//!
//! Neither a watch nor the opening of a link needs a login, so what they claim is truncated, and only displayed. Each
//! entry has a connection, so `limits.max_connections` bounds their number.

use std::collections::BTreeMap;
use std::sync::Mutex;

use tokio::time::Instant;

use super::registry::Client;
use crate::base::address::split_address;
use crate::base::limits::{LISTED_PROXIES_MAX, PROXY_CLAIM_MAX_BYTES};
use crate::base::lock;
use crate::node::{Proxies, ProxyDetails, ProxyView};
use crate::wire::link::Identity;

#[derive(Debug, Default)]
pub(crate) struct ConnectedProxies(Mutex<BTreeMap<Key, Entry>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Id(u32),
    /// For a proxy that claims no ID.
    Address(String),
}

#[derive(Debug, Default)]
struct Entry {
    watches: u64,
    links: u64,
    /// From the watch that came first. `None` while there is no watch.
    watched: Option<(Instant, ProxyDetails)>,
}

/// Counts a connection of a proxy until it is dropped.
#[derive(Debug)]
pub(crate) struct Counted<'a> {
    proxies: &'a ConnectedProxies,
    key: Key,
    is_watch: bool,
}

impl Key {
    fn new(id: u32, connection: &Client) -> Key {
        match id {
            0 => Key::Address(host_of(connection)),
            id => Key::Id(id),
        }
    }
}

fn host_of(connection: &Client) -> String {
    split_address(&connection.address).0.into()
}

/// One word of plain ASCII, which cannot pass for another column or line.
fn claim(text: &str) -> Option<String> {
    let plain = |c: char| {
        if c.is_ascii_alphanumeric() || "._-+".contains(c) {
            c
        } else {
            '?'
        }
    };
    (!text.is_empty()).then(|| text.chars().take(PROXY_CLAIM_MAX_BYTES).map(plain).collect())
}

impl ConnectedProxies {
    pub(crate) fn on_watch(&self, connection: &Client, identity: Option<Box<Identity>>) -> Counted<'_> {
        let identity = identity.unwrap_or_default();
        let details = ProxyDetails {
            address: host_of(connection),
            claimed_host: claim(&identity.host),
            claimed_version: claim(&identity.version),
        };
        let (key, mut entries) = (Key::new(identity.id, connection), lock(&self.0));
        let entry = entries.entry(key.clone()).or_default();
        entry.watches += 1;
        entry.watched.get_or_insert((Instant::now(), details));
        Counted {
            proxies: self,
            key,
            is_watch: true,
        }
    }

    pub(crate) fn on_link(&self, connection: &Client, id: u32) -> Counted<'_> {
        let key = Key::new(id, connection);
        lock(&self.0).entry(key.clone()).or_default().links += 1;
        Counted {
            proxies: self,
            key,
            is_watch: false,
        }
    }

    /// Those with a watch.
    pub(crate) fn list(&self) -> Proxies {
        let entries = lock(&self.0);
        let watched = entries
            .iter()
            .filter_map(|(key, entry)| Some((key, entry.links, entry.watched.as_ref()?)));
        let mut watched = Vec::from_iter(watched);
        watched.sort_by_key(|(_, _, (since, _))| *since);
        let oldest = watched.iter().take(LISTED_PROXIES_MAX);
        let listed = oldest.map(|&(key, clients, (since, details))| ProxyView {
            id: match key {
                Key::Id(id) => Some(format!("{id:08x}")),
                Key::Address(_) => None,
            },
            clients,
            connected_ms: since.elapsed().as_millis() as u64,
            nodes: Vec::new(),
            details: Some(details.clone()),
        });
        Proxies {
            listed: listed.collect(),
            unlisted: watched.len().saturating_sub(LISTED_PROXIES_MAX) as u64,
        }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        let mut entries = lock(&self.proxies.0);
        let Some(entry) = entries.get_mut(&self.key) else {
            return;
        };
        match self.is_watch {
            true => entry.watches -= 1,
            false => entry.links -= 1,
        }
        if entry.watches == 0 {
            entry.watched = None;
        }
        if entry.watches + entry.links == 0 {
            entries.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use futures::future::AbortHandle;

    use super::*;
    use crate::client::service::registry::{Registered, Registry};
    use crate::node::ReadMode;

    fn connect(address: &str) -> Registered {
        let (registry, killer) = (Arc::new(Registry::default()), AbortHandle::new_pair().0);
        registry.register(address.into(), String::new(), ReadMode::Quorum, killer)
    }

    fn watch<'a>(proxies: &'a ConnectedProxies, address: &str, id: u32, host: &str) -> Counted<'a> {
        let identity = Identity {
            id,
            host: host.into(),
            version: String::new(),
        };
        proxies.on_watch(connect(address).client(), Some(Box::new(identity)))
    }

    #[test]
    fn a_claim_is_one_short_word_and_renames_no_other_proxy() {
        let proxies = ConnectedProxies::default();
        let host = format!("a b\n\x1b[2J<i>\u{202e}{}", "x".repeat(60_000));
        let _watches = [
            watch(&proxies, "a:1", 7, &host),
            watch(&proxies, "b:1", 7, "later"),
        ];
        let details = ProxyDetails {
            address: "a".into(),
            claimed_host: Some(format!("a?b???2J?i??{}", "x".repeat(52))),
            claimed_version: None,
        };
        let listed = proxies.list().listed;
        assert_eq!(
            Vec::from_iter(listed.into_iter().map(|proxy| proxy.details)),
            [Some(details)]
        );
    }

    #[test]
    fn proxies_without_an_id_count_by_address_and_leave_no_entry() {
        let proxies = ConnectedProxies::default();
        let links = ["a:2", "a:3", "b:2"].map(|address| proxies.on_link(connect(address).client(), 0));
        let watch = proxies.on_watch(connect("a:1").client(), None);
        let listed = proxies.list().listed;
        assert_eq!(
            Vec::from_iter(listed.into_iter().map(|proxy| (proxy.id, proxy.clients))),
            [(None, 2)]
        );
        drop(watch);
        assert!(proxies.list().is_empty());
        drop(links);
        assert!(lock(&proxies.0).is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_of_watches_is_counted_and_displaces_no_proxy() {
        let proxies = ConnectedProxies::default();
        let _first = watch(&proxies, "a:1", u32::MAX, "app");
        tokio::time::advance(Duration::from_secs(1)).await;
        let _flood = Vec::from_iter((1..1000).map(|id| watch(&proxies, "b:1", id, "flood")));
        let list = proxies.list();
        assert_eq!((list.listed.len(), list.count()), (LISTED_PROXIES_MAX, 1000));
        assert_eq!(list.listed[0].id.as_deref(), Some("ffffffff"));
    }
}
