//! Limits the memory of subscriptions, for each connection, for each user and for the node.
//!
//! A channel counts 320 bytes plus its name. A pattern is compiled, and counts about 1 KiB plus 17 to 50 bytes per
//! byte. Subscriptions do not count as buffered bytes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::base::limits::{CONNECTION_TOPICS_MAX_BYTES, USER_TOPICS_MAX_BYTES};
use crate::kv::{Error, err};

#[derive(Debug)]
pub(super) struct Allowance {
    holder: &'static str,
    max_bytes: AtomicUsize,
    used_bytes: AtomicUsize,
    /// The allowance that this one is a part of.
    parent: Option<Arc<Allowance>>,
}

/// Memory that counts against an allowance until this is dropped.
#[derive(Debug)]
pub(super) struct Charge {
    allowance: Arc<Allowance>,
    bytes: usize,
}

impl Default for Allowance {
    /// That of a node, which has no limit until [`Allowance::set_max_bytes`].
    fn default() -> Allowance {
        Allowance {
            holder: "this node, within limits.max_resident_memory,",
            max_bytes: AtomicUsize::new(usize::MAX),
            used_bytes: AtomicUsize::new(0),
            parent: None,
        }
    }
}

impl Allowance {
    pub(super) fn for_user(node: &Arc<Allowance>) -> Arc<Allowance> {
        Allowance::new(
            "one user on a node",
            USER_TOPICS_MAX_BYTES,
            Some(Arc::clone(node)),
        )
    }

    pub(super) fn for_connection(user: &Arc<Allowance>) -> Arc<Allowance> {
        Allowance::new(
            "one connection",
            CONNECTION_TOPICS_MAX_BYTES,
            Some(Arc::clone(user)),
        )
    }

    fn new(holder: &'static str, max_bytes: usize, parent: Option<Arc<Allowance>>) -> Arc<Allowance> {
        Arc::new(Allowance {
            holder,
            max_bytes: AtomicUsize::new(max_bytes),
            used_bytes: AtomicUsize::new(0),
            parent,
        })
    }

    pub(super) fn set_max_bytes(&self, bytes: usize) {
        self.max_bytes.store(bytes, Relaxed);
    }

    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes.load(Relaxed)
    }

    pub(super) fn is_unused(&self) -> bool {
        self.used_bytes() == 0
    }

    pub(super) fn charge(self: &Arc<Self>, bytes: usize) -> Result<Charge, Error> {
        let mut exceeded = None;
        for allowance in self.with_parents() {
            if allowance.used_bytes.fetch_add(bytes, Relaxed) + bytes > allowance.max_bytes.load(Relaxed) {
                exceeded.get_or_insert(allowance);
            }
        }
        let charge = Charge {
            allowance: Arc::clone(self),
            bytes,
        };
        match exceeded {
            None => Ok(charge),
            Some(Allowance {
                holder, max_bytes, ..
            }) => Err(err(format!(
                "the subscriptions of {holder} can take at most {} bytes of memory; none was added: \
                 unsubscribe from others first",
                max_bytes.load(Relaxed)
            ))),
        }
    }

    fn with_parents(&self) -> impl Iterator<Item = &Allowance> {
        std::iter::successors(Some(self), |allowance| allowance.parent.as_deref())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        for allowance in self.allowance.with_parents() {
            allowance.used_bytes.fetch_sub(self.bytes, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_charge_counts_for_its_connection_and_its_user_until_it_is_dropped() {
        let user = Allowance::for_user(&Arc::default());
        let connections = [(); 5].map(|()| Allowance::for_connection(&user));
        let fill = |connection: &Arc<Allowance>| connection.charge(CONNECTION_TOPICS_MAX_BYTES).unwrap();
        let mut charges: Vec<_> = connections[..4].iter().map(fill).collect();
        assert!(
            connections[0]
                .charge(1)
                .unwrap_err()
                .text
                .contains("one connection")
        );
        assert!(connections[4].charge(1).unwrap_err().text.contains("one user"));
        charges.pop();
        charges.push(fill(&connections[4]));
        drop(charges);
        assert!(user.is_unused() && connections.iter().all(|connection| connection.is_unused()));
    }
}
