//! The file descriptor budget. Every kind of connection has a share of the open file limit, so that no number of
//! connections can take the descriptors that the log needs.

use std::io;
use std::os::fd::{AsFd, RawFd};

use rustix::io::fcntl_dupfd_cloexec;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::base::platform;
use crate::config::Config;
use crate::transport::SHARD_LINKS_MAX;

/// The lock, two segments, a spare, the end mark, two snapshots being written, and directories being synced.
const STORAGE: usize = 16;
/// Three listeners, a connection being turned away on two of them, and short-lived files such as the configuration.
const TRANSIENT: usize = 8;
/// The runtime of a client thread.
const PER_THREAD: usize = 4;
/// Two descriptors for the connection in each direction, and a snapshot being sent.
const PER_MEMBER: usize = 5;
/// The budget allows for a cluster of at least this size, since members can be added at run time.
const MEMBERS_MIN: usize = 7;
/// Handshakes and connections from non-members on the peer port.
const OTHER_PEERS_MIN: usize = 16;
/// The bounds on admin connections, and likewise on rejected clients.
const AUXILIARY_MIN: usize = 4;
const AUXILIARY_MAX: usize = 64;
/// A node that cannot serve this many clients does not start.
const CLIENTS_MIN: usize = 8;
/// What everything except clients gets if the limit allows it.
const OVERHEAD: usize = 512;

/// The maximum number of descriptor table slots to preallocate, which take 1 MiB.
const TABLE_MAX: u64 = 1 << 17;

/// How many descriptors each kind of connection may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Budget {
    /// Client connections, including those in their TLS handshake.
    pub(super) clients: usize,
    /// Clients that are being told that there are too many.
    pub(super) rejected: usize,
    pub(super) admin: usize,
    /// The peer transport, in both directions.
    pub(super) peers: usize,
}

impl Budget {
    /// Raises the soft limit as far as the configuration needs and the hard limit allows, and divides it.
    ///
    /// # Errors
    /// The limit is too low to run a node.
    pub(super) fn acquire(config: &Config, is_shard: bool) -> io::Result<Budget> {
        let demand = Demand {
            fixed: already_open() + STORAGE + TRANSIENT + PER_THREAD * config.limits.client_threads,
            members: config.cluster.members.len(),
            shard_links: if is_shard { SHARD_LINKS_MAX } else { 0 },
            clients: config.limits.max_connections,
        };
        let (clients, needed) = (demand.clients, demand.preferred());
        let allowed = raise_limit(needed);
        let budget = demand.divide(allowed).ok_or_else(|| {
            io::Error::other(format!(
                "the open file limit is {allowed}, but this node needs at least {}; raise the hard limit \
                 (LimitNOFILE, ulimit -Hn), to {needed} for limits.max_connections = {clients}",
                demand.minimum()
            ))
        })?;
        let capacity = budget.clients;
        if capacity < clients {
            tracing::warn!(
                "the system lets this process have {allowed} files open: it takes {capacity} clients, and not \
                 limits.max_connections ({clients}); raise its hard limit of open files (LimitNOFILE, ulimit -Hn) to \
                 {needed}"
            );
        }
        Ok(budget)
    }
}

/// What a configuration asks for.
struct Demand {
    /// Descriptors that are not connections.
    fixed: usize,
    members: usize,
    shard_links: usize,
    clients: usize,
}

impl Demand {
    fn overhead_min(&self) -> usize {
        self.fixed + PER_MEMBER * self.members.max(MEMBERS_MIN) + OTHER_PEERS_MIN + 2 * AUXILIARY_MIN
    }

    fn minimum(&self) -> usize {
        self.overhead_min() + self.clients.min(CLIENTS_MIN)
    }

    fn overhead_max(&self) -> usize {
        OVERHEAD.max(self.overhead_min() + OVERHEAD / 2) + self.shard_links
    }

    fn preferred(&self) -> usize {
        self.clients.saturating_add(self.overhead_max())
    }

    /// Under a low limit, clients get half of it, provided that everything else gets its minimum.
    fn divide(&self, limit: usize) -> Option<Budget> {
        if limit < self.minimum() {
            return None;
        }
        let overhead = (limit / 2).clamp(self.overhead_min(), self.overhead_max());
        let clients = self.clients.min(limit - overhead);
        let surplus = limit - clients - self.overhead_min();
        let auxiliary = (AUXILIARY_MIN + surplus / 6).min(AUXILIARY_MAX);
        Some(Budget {
            clients,
            rejected: auxiliary,
            admin: auxiliary,
            peers: limit - clients - self.fixed - 2 * auxiliary,
        })
    }
}

/// Counts the standard streams, the runtime's descriptors and any inherited ones. Estimates them if need be.
fn already_open() -> usize {
    const ESTIMATE: usize = 16;
    platform::open_files().unwrap_or(ESTIMATE)
}

/// Raises the soft limit toward `wanted` and returns the limit now in force.
pub(crate) fn raise_limit(wanted: usize) -> usize {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let mut allowed = current.unwrap_or(u64::MAX);
    let wanted = maximum.unwrap_or(u64::MAX).min(wanted as u64);
    if allowed < wanted {
        let current = Some(wanted);
        match setrlimit(Resource::Nofile, Rlimit { current, maximum }) {
            Ok(()) => allowed = wanted,
            Err(error) => tracing::warn!(%error, wanted, "cannot raise the limit on open files"),
        }
    }
    usize::try_from(allowed).unwrap_or(usize::MAX)
}

/// Grows the kernel's descriptor table to the size that `clients` need, by duplicating `any` to the highest number.
/// Otherwise the table doubles at the 64th, 128th, … descriptor, and each time stalls the accepting thread, which is
/// the driver's, for 10 to 30 ms. The table takes 8 bytes per slot and never shrinks.
pub(super) fn grow_table(any: impl AsFd, clients: usize) {
    let allowed = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    let files = (clients.saturating_add(OVERHEAD) as u64)
        .min(allowed)
        .min(TABLE_MAX);
    if let Err(error) = fcntl_dupfd_cloexec(any, files as RawFd - 1) {
        tracing::debug!(%error, files, "cannot preallocate the file descriptor table");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_add_up_to_the_limit_and_each_is_usable() {
        for (fixed, members, clients) in [(34, 1, 10_000), (34, 3, 1), (290, 64, 500), (900, 0, 20)] {
            let demand = Demand {
                fixed,
                members,
                shard_links: 0,
                clients,
            };
            assert!(demand.divide(demand.minimum() - 1).is_none());
            assert_eq!(demand.divide(demand.preferred()).unwrap().clients, clients);
            for limit in demand.minimum()..3000 {
                let budget = demand.divide(limit).unwrap();
                assert_eq!(
                    fixed + budget.clients + budget.rejected + budget.admin + budget.peers,
                    limit
                );
                assert!(budget.peers >= PER_MEMBER * members + OTHER_PEERS_MIN);
                assert!(budget.clients >= clients.min(CLIENTS_MIN) && budget.admin >= AUXILIARY_MIN);
            }
        }
    }

    #[test]
    fn clients_leave_files_for_the_rest() {
        let demand = Demand {
            fixed: 34,
            members: 3,
            shard_links: 0,
            clients: 10_000,
        };
        for (files, clients) in [
            (100_000, 10_000),
            (10_512, 10_000),
            (4096, 3584),
            (1024, 512),
            (128, 35),
        ] {
            assert_eq!(demand.divide(files).unwrap().clients, clients, "{files}");
        }
    }

    #[test]
    fn a_sufficient_limit_is_not_changed() {
        let before = getrlimit(Resource::Nofile);
        assert_eq!(Some(raise_limit(1) as u64), before.current);
        assert_eq!(getrlimit(Resource::Nofile), before);
    }
}
