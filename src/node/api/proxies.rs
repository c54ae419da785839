//! The proxies that watch a node or a cluster, for `raftline status` and the console.
//!
//! A watch needs no login, so any host that reaches the client port can add a proxy. Nothing may depend on this list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::base::limits::LISTED_PROXIES_MAX;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Proxies {
    /// The oldest first, so that a flood of watches displaces none.
    pub listed: Vec<ProxyView>,
    /// How many more there are, at least.
    pub unlisted: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProxyView {
    /// The number that it claims, in hexadecimal. Proxies without one count as one for each address.
    pub id: Option<String>,
    /// Its open links.
    pub clients: u64,
    /// The age of its oldest watch.
    pub connected_ms: u64,
    /// The members that it watches. Empty in one member's view.
    pub nodes: Vec<u64>,
    /// `None` on the admin port, which names no client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<ProxyDetails>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProxyDetails {
    /// Where its connection comes from, without the port.
    pub address: String,
    pub claimed_host: Option<String>,
    pub claimed_version: Option<String>,
}

impl Proxies {
    pub(crate) fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    pub(crate) fn count(&self) -> u64 {
        self.unlisted.saturating_add(self.listed.len() as u64)
    }

    /// Combines the lists of the members, each of which comes with its ID.
    pub(crate) fn merge(members: impl Iterator<Item = (u64, Proxies)>) -> Proxies {
        let (mut merged, mut count) = (BTreeMap::<_, ProxyView>::new(), 0);
        for (node, proxies) in members {
            count = proxies.count().max(count);
            for proxy in proxies.listed {
                let address = proxy.details.as_ref().map(|details| &details.address);
                let known = merged
                    .entry(proxy.id.clone().ok_or_else(|| address.cloned()))
                    .or_default();
                known.clients = known.clients.saturating_add(proxy.clients);
                known.nodes.push(node);
                known.nodes.sort_unstable();
                // A later watch that claims the same ID must not rename the proxy.
                if proxy.connected_ms >= known.connected_ms {
                    (known.id, known.details, known.connected_ms) =
                        (proxy.id, proxy.details, proxy.connected_ms);
                }
            }
        }
        let mut listed = Vec::from_iter(merged.into_values());
        count = count.max(listed.len() as u64);
        listed.sort_by_key(|proxy| Reverse(proxy.connected_ms));
        listed.truncate(LISTED_PROXIES_MAX);
        Proxies {
            unlisted: count - listed.len() as u64,
            listed,
        }
    }

    /// Leaves only numbers.
    pub(crate) fn remove_details(&mut self) {
        self.listed.iter_mut().for_each(|proxy| proxy.details = None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy(id: Option<&str>, address: &str, clients: u64, connected_ms: u64) -> ProxyView {
        ProxyView {
            id: id.map(String::from),
            clients,
            connected_ms,
            nodes: Vec::new(),
            details: Some(ProxyDetails {
                address: address.into(),
                ..ProxyDetails::default()
            }),
        }
    }

    #[test]
    fn the_lists_of_the_members_merge_by_id_or_else_by_address() {
        let of = |node, listed| (node, Proxies { listed, unlisted: 0 });
        let merged = Proxies::merge(
            [
                of(2, vec![proxy(Some("a"), "x", 7, 90), proxy(None, "y", 1, 20)]),
                of(1, vec![proxy(Some("a"), "other", 0, 5), proxy(None, "z", 0, 30)]),
            ]
            .into_iter(),
        );
        let at = |nodes: &[u64], proxy| ProxyView {
            nodes: nodes.into(),
            ..proxy
        };
        let expected = [
            at(&[1, 2], proxy(Some("a"), "x", 7, 90)),
            at(&[1], proxy(None, "z", 0, 30)),
            at(&[2], proxy(None, "y", 1, 20)),
        ];
        assert_eq!((merged.listed, merged.unlisted), (expected.into(), 0));
    }

    #[test]
    fn the_merged_list_is_bounded() {
        let of = |node: u64| {
            let ids = (0..LISTED_PROXIES_MAX).map(|n| format!("{node}-{n}"));
            let listed = ids.map(|id| proxy(Some(&id), "x", 0, node)).collect();
            (node, Proxies { listed, unlisted: 1 })
        };
        let merged = Proxies::merge([1, 2].into_iter().map(of));
        assert!(merged.listed.iter().all(|proxy| proxy.nodes == [2]));
        assert_eq!(merged.count(), 2 * LISTED_PROXIES_MAX as u64);
    }
}
