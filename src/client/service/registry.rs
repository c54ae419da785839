//! The connected clients, for CLIENT LIST and CLIENT KILL.

mod loaders;
pub(crate) mod programs;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt::Write;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use futures::future::AbortHandle;
use tokio::time::Instant;

use self::loaders::SlotLoaders;
use self::programs::program_id;
use crate::base::{lock, platform::unix_time};
use crate::client::commands::administration::Filter;
use crate::client::commands::discovery::Discovery;
use crate::client::commands::tracking::TrackingOptions;
use crate::kv::DbIndex;
use crate::node::{Invalidations, ReadMode};

/// The IDs of proxies' clients. They follow the ranges in which nodes count, and JavaScript holds them exactly.
const LINKED_IDS: Range<u64> = 9_000_000_000_000_000..1 << 53;

/// All connected clients by their id. Bounded by `limits.max_connections`.
#[derive(Debug, Default)]
pub(crate) struct Registry {
    clients: Mutex<Clients>,
    /// The number of [`Blocked`] guards.
    blocked: Arc<AtomicUsize>,
    /// The [`programs`] that have loaded the slots from this node.
    pub(crate) slot_loaders: SlotLoaders,
}

#[derive(Debug, Default)]
struct Clients {
    last_id: u64,
    by_id: BTreeMap<u64, Arc<Client>>,
}

/// The state of a client that other connections can see.
#[derive(Debug)]
pub(crate) struct Client {
    /// CLIENT ID: counts up on each node, from 1 unless [`Registry::continue_after`] was called.
    pub(crate) id: u64,
    /// Whether it is the client of a proxy, whose address it has.
    pub(crate) is_linked: bool,
    pub(crate) address: String,
    /// Its own address, as its proxy claims it. Any client can pose as a proxy, so it is only displayed.
    claimed_address: Option<SocketAddr>,
    /// The address that it connected to; empty where that is not known.
    pub(crate) local_address: String,
    /// What tracking clients redirect to it. Its signal also announces a change of users.
    pub(crate) redirected: Invalidations,
    since: Instant,
    /// For another client's CLIENT KILL.
    killer: AbortHandle,
    leaving: AtomicBool,
    evicted: AtomicBool,
    is_redirect_target: AtomicBool,
    details: Mutex<Details>,
}

/// The mutable part of a [`Client`].
#[derive(Debug, Default)]
pub(crate) struct Details {
    pub(crate) name: String,
    /// Empty before AUTH.
    pub(crate) user: String,
    /// The stored user whose deletion closes the connection, and the index at which it was created.
    pub(crate) stored_user: Option<(String, u64)>,
    /// Stays set after RESET.
    pub(crate) has_logged_in: bool,
    pub(crate) library_name: String,
    pub(crate) library_version: String,
    /// Whether it has sent the handshake of raftline's tools.
    pub(crate) is_tool: bool,
    pub(crate) resp3: bool,
    pub(crate) db: DbIndex,
    pub(crate) mode: ReadMode,
    /// The name of its last command.
    pub(crate) command: &'static str,
    pub(crate) subcommand: Option<&'static str>,
    /// The number of commands after MULTI.
    pub(crate) queued: Option<usize>,
    pub(crate) watched: usize,
    pub(crate) transaction_bytes: usize,
    pub(crate) is_monitor: bool,
    pub(crate) is_blocked: bool,
    /// The time of the last input, if there was any.
    last_input: Option<Instant>,
    pub(crate) commands: u64,
    pub(crate) bytes_in: u64,
    pub(crate) bytes_out: u64,
    /// Bytes received but not yet decoded.
    pub(crate) input_bytes: usize,
    pub(crate) topics: TopicCounts,
    pub(crate) tracking: Option<TrackingOptions>,
    /// Whether an invalidation was lost because its target had disconnected.
    pub(crate) is_redirect_broken: bool,
}

/// The number of a client's subscriptions of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TopicCounts {
    pub(crate) channels: usize,
    pub(crate) patterns: usize,
    pub(crate) shards: usize,
}

impl TopicCounts {
    pub(crate) fn is_empty(self) -> bool {
        self.channels + self.patterns + self.shards == 0
    }
}

impl Registry {
    /// Lists a client until the guard is dropped. `killer` ends its connection.
    pub(crate) fn register(
        self: &Arc<Self>,
        address: String,
        local_address: String,
        mode: ReadMode,
        killer: AbortHandle,
    ) -> Registered {
        self.register_as(None, (address, local_address), mode, killer)
    }

    /// The same for a client of this proxy. Its token gives it the same ID on every link, unless that is taken.
    pub(crate) fn register_link(
        self: &Arc<Self>,
        proxy: &Client,
        (token, claimed_address): (u128, Option<SocketAddr>),
        mode: ReadMode,
        killer: AbortHandle,
    ) -> Registered {
        let id = LINKED_IDS.start + token as u64 % (LINKED_IDS.end - LINKED_IDS.start);
        self.register_as(
            Some((id, claimed_address)),
            (proxy.address.clone(), proxy.local_address.clone()),
            mode,
            killer,
        )
    }

    fn register_as(
        self: &Arc<Self>,
        link: Option<(u64, Option<SocketAddr>)>,
        (address, local_address): (String, String),
        mode: ReadMode,
        killer: AbortHandle,
    ) -> Registered {
        let (linked_id, claimed_address) = link.unzip();
        let mut clients = lock(&self.clients);
        clients.last_id += 1;
        let client = Arc::new(Client {
            id: linked_id
                .filter(|id| !clients.by_id.contains_key(id))
                .unwrap_or(clients.last_id),
            is_linked: linked_id.is_some(),
            address,
            claimed_address: claimed_address.flatten(),
            local_address,
            redirected: Invalidations::default(),
            since: Instant::now(),
            killer,
            leaving: AtomicBool::new(false),
            evicted: AtomicBool::new(false),
            is_redirect_target: AtomicBool::new(false),
            details: Mutex::new(Details {
                mode,
                ..Details::default()
            }),
        });
        clients.by_id.insert(client.id, Arc::clone(&client));
        Registered {
            client,
            registry: Arc::clone(self),
        }
    }

    /// Makes the next client's ID follow this one.
    pub(crate) fn continue_after(&self, id: u64) {
        let mut clients = lock(&self.clients);
        clients.last_id = clients.last_id.max(id);
    }

    /// Notes an application that loads the slots. It may close that connection at once.
    pub(crate) fn on_discovery(&self, query: &Discovery, client: &Client) {
        if matches!(query, Discovery::Slots | Discovery::Shards | Discovery::Nodes) {
            self.slot_loaders
                .add(program_id(&client.line()), unix_time().as_secs());
        }
    }

    /// At most `count` clients from the ID `first` on, in order.
    pub(crate) fn range(&self, first: u64, count: usize) -> Vec<Arc<Client>> {
        let clients = lock(&self.clients);
        let range = clients.by_id.range(first..).take(count);
        range.map(|(_, client)| Arc::clone(client)).collect()
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Client>> {
        lock(&self.clients).by_id.get(&id).cloned()
    }

    /// Unlists a client before its guard is dropped.
    pub(crate) fn remove(&self, client: &Arc<Client>) {
        // The client's next link may have the ID by now.
        if let Entry::Occupied(listed) = lock(&self.clients).by_id.entry(client.id)
            && Arc::ptr_eq(listed.get(), client)
        {
            listed.remove();
        }
    }

    pub(crate) fn blocked(&self) -> usize {
        self.blocked.load(Ordering::Relaxed)
    }

    /// Counts a client as blocked until the guard is dropped.
    pub(crate) fn count_blocked(&self) -> Blocked {
        self.blocked.fetch_add(1, Ordering::Relaxed);
        Blocked(Arc::clone(&self.blocked))
    }

    /// Makes the blocked clients check their permissions.
    pub(crate) fn wake_blocked(&self) {
        let clients = lock(&self.clients);
        let blocked = clients
            .by_id
            .values()
            .filter(|client| client.details().is_blocked);
        blocked.for_each(|client| client.redirected.signal());
    }

    /// Takes those that wait for an element or a message last.
    pub(crate) fn disconnect_idlest(&self, count: usize) {
        let mut clients = self.range(0, usize::MAX);
        clients.sort_by_cached_key(|client| {
            let details = client.details();
            (
                details.is_blocked || !details.topics.is_empty(),
                details.last_input.unwrap_or(client.since),
            )
        });
        clients.iter().take(count).for_each(|client| client.disconnect());
    }

    /// The matching clients, in order of ID.
    pub(crate) fn matching(&self, filter: &Filter) -> Vec<Arc<Client>> {
        let clients = lock(&self.clients);
        let matches = |client: &&Arc<Client>| filter.matches(client);
        match &filter.ids {
            Some(ids) => ids
                .iter()
                .filter_map(|id| clients.by_id.get(id))
                .filter(matches)
                .cloned()
                .collect(),
            None => clients.by_id.values().filter(matches).cloned().collect(),
        }
    }
}

impl Filter {
    pub(crate) fn matches(&self, client: &Client) -> bool {
        let is =
            |wanted: &Option<String>, address: &str| wanted.as_deref().is_none_or(|wanted| wanted == address);
        !self.matches_nothing
            && self.skip != Some(client.id)
            && self
                .is_subscriber
                .is_none_or(|wanted| wanted != client.details().topics.is_empty())
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&client.id))
            && is(&self.address, &client.address)
            && is(&self.local_address, &client.local_address)
            && (self.user.is_none() || is(&self.user, &client.details().user))
            && self
                .age_min_s
                .is_none_or(|least| client.since.elapsed().as_secs() >= least)
    }
}

impl Client {
    pub(crate) fn on_read(&self, bytes: usize, now: Instant) {
        let mut details = self.details();
        details.bytes_in += bytes as u64;
        details.last_input = Some(now);
    }

    pub(crate) fn on_written(&self, bytes: usize) {
        self.details().bytes_out += bytes as u64;
    }

    /// Whether the client has killed itself or was dismissed. It still receives its pending replies.
    pub(crate) fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::SeqCst)
    }

    /// Ends the connection after the replies to the requests that have started.
    pub(crate) fn dismiss(&self) {
        self.leaving.store(true, Ordering::SeqCst);
        self.redirected.signal();
    }

    /// Ends the connection because its unread replies pin too much memory.
    pub(crate) fn evict(&self) {
        self.evicted.store(true, Ordering::SeqCst);
        self.killer.abort();
    }

    /// Another client has named it in `REDIRECT`.
    pub(crate) fn on_redirected(&self) {
        self.is_redirect_target.store(true, Ordering::SeqCst);
        self.redirected.signal();
    }

    pub(crate) fn is_redirect_target(&self) -> bool {
        self.is_redirect_target.load(Ordering::SeqCst)
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.evicted.load(Ordering::SeqCst)
    }

    pub(crate) fn disconnect(&self) {
        self.killer.abort();
    }

    /// Ends the connection, on behalf of the client `by`.
    pub(crate) fn kill(&self, by: u64) {
        if self.id == by {
            self.leaving.store(true, Ordering::Relaxed);
        } else {
            self.killer.abort();
        }
    }

    pub(crate) fn details(&self) -> MutexGuard<'_, Details> {
        lock(&self.details)
    }

    /// The client's line of CLIENT LIST. Clients expect all of Redis's fields, so those not tracked are constant.
    pub(crate) fn line(&self) -> String {
        let details = self.details();
        let mut line = String::with_capacity(384);
        // Writing to a string cannot fail.
        let _ = write!(
            line,
            "id={} addr={} laddr={} fd=-1 name={} age={} idle={} flags={} db={} sub={} psub={} ssub={}",
            self.id,
            self.address,
            self.local_address,
            details.name,
            self.since.elapsed().as_secs(),
            details.last_input.unwrap_or(self.since).elapsed().as_secs(),
            details.flags(),
            details.db,
            details.topics.channels,
            details.topics.patterns,
            details.topics.shards,
        );
        let _ = write!(
            line,
            " multi={} watch={} qbuf={} qbuf-free=0 argv-mem=0 multi-mem={} rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem={} \
             events=r cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
            details.queued.map_or(-1, |queued| queued as i64),
            details.watched,
            details.input_bytes,
            details.transaction_bytes,
            details.transaction_bytes + details.input_bytes,
            details.last_command(),
            details.user,
            details.redirect(),
            if details.resp3 { 3 } else { 2 },
            details.library_name,
            details.library_version,
        );
        let _ = write!(
            line,
            "{} read={} tot-net-in={} tot-net-out={} tot-cmds={}",
            self.claim_field(),
            match details.mode {
                ReadMode::Quorum => "quorum",
                ReadMode::Lease => "lease",
                ReadMode::Stale => "stale",
            },
            details.bytes_in,
            details.bytes_out,
            details.commands,
        );
        line
    }

    /// For the log.
    pub(crate) fn claimed_address(&self) -> Option<String> {
        self.claimed_address.map(|address| address.to_string())
    }

    /// The claimed address as a field, with a leading space; empty without a claim.
    pub(super) fn claim_field(&self) -> String {
        self.claimed_address
            .map_or(String::new(), |address| format!(" claimed-addr={address}"))
    }
}

impl Details {
    /// The ID of the client that receives the invalidations: 0 for this one, and -1 if tracking is off.
    pub(crate) fn redirect(&self) -> i64 {
        self.tracking
            .map_or(-1, |options| options.redirect.unwrap_or(0).cast_signed())
    }

    fn flags(&self) -> String {
        let flags = [
            (self.is_monitor, 'O'),
            (!self.topics.is_empty(), 'P'),
            (self.queued.is_some(), 'x'),
            (self.is_blocked, 'b'),
            (self.tracking.is_some(), 't'),
            (self.is_redirect_broken, 'R'),
            (self.tracking.is_some_and(|options| options.bcast), 'B'),
        ];
        let flags: String = flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
            .collect();
        if flags.is_empty() { "N".into() } else { flags }
    }

    fn last_command(&self) -> String {
        match (self.command, self.subcommand) {
            ("", _) => "NULL".into(),
            (name, None) => name.to_ascii_lowercase(),
            (name, Some(subcommand)) => format!("{name}|{subcommand}").to_ascii_lowercase(),
        }
    }
}

/// See [`Registry::count_blocked`].
#[derive(Debug)]
pub(crate) struct Blocked(Arc<AtomicUsize>);

impl Drop for Blocked {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Removes the client from the registry when dropped.
#[derive(Debug)]
pub(crate) struct Registered {
    client: Arc<Client>,
    registry: Arc<Registry>,
}

impl Registered {
    pub(crate) fn client(&self) -> &Arc<Client> {
        &self.client
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.registry.remove(&self.client);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_matches_clients_that_meet_all_its_conditions() {
        let registry = Arc::new(Registry::default());
        let connect = |address: &str| {
            let (killer, _) = AbortHandle::new_pair();
            registry.register(address.into(), "s:1".into(), ReadMode::Quorum, killer)
        };
        let (_first, second, _third) = (connect("a:1"), connect("a:2"), connect("a:3"));
        let ids = |filter: &Filter| -> Vec<u64> {
            let clients = registry.matching(filter);
            clients.iter().map(|client| client.id).collect()
        };
        let all = Filter::default();
        assert_eq!(ids(&all), [1, 2, 3]);
        let skip = Some(3);
        assert_eq!(ids(&Filter { skip, ..all.clone() }), [1, 2]);
        let address = Some("a:2".to_string());
        assert_eq!(
            ids(&Filter {
                address: address.clone(),
                ..all.clone()
            }),
            [2]
        );
        let other = Some([1, 3].into());
        assert!(
            ids(&Filter {
                ids: other,
                address,
                ..all.clone()
            })
            .is_empty()
        );
        let age_min_s = Some(1000);
        assert!(
            ids(&Filter {
                age_min_s,
                ..all.clone()
            })
            .is_empty()
        );
        drop(second);
        assert_eq!(ids(&all), [1, 3]);
    }
}
