//! The links on which proxies relay their clients, and the journal from which a new link learns what has run.
//!
//! A link belongs to this node and to one term. Its writes are appended only here and only while it is open, and are
//! never forwarded. So once a link has closed, the log up to its present end has every entry that the link will cause.

mod journal;
mod pops;
mod records;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;
use tokio_util::sync::CancellationToken;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::lock;
use crate::kv::{Code, LinkId, Reply};
use crate::raft::{NodeId, Raft};
use crate::wire::link::{Members, Standing};
pub(in crate::node) use journal::Recording;
pub(crate) use journal::{Journal, Recovered};
pub(crate) use records::{Excerpt, Kept};

/// How many killed clients a node remembers.
const KILLED_MAX: usize = 10_000;

/// The links of a node. Clones are handles to the same ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Links(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    table: Mutex<Table>,
    changed: Notify,
    journal: Journal,
}

/// What decides whether a node accepts a link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) cluster_id: Option<[u8; 16]>,
    pub(crate) term: u64,
    pub(crate) standing: Standing,
}

#[derive(Debug, Default)]
struct Table {
    leadership: Leadership,
    members: Members,
    members_version: Option<u64>,
    leader: Option<NodeId>,
    leader_address: Option<String>,
    /// By token. Bounded by the connections.
    open: BTreeMap<u128, Row>,
    last_serial: u64,
    /// The serials of the links that have closed since the last iteration.
    closed: Vec<u64>,
    /// The tokens of the clients that were killed last.
    killed: VecDeque<u128>,
}

#[derive(Debug)]
struct Row {
    serial: u64,
    closed: CancellationToken,
    may_resume: bool,
}

/// Closes its link when it is dropped.
#[derive(Debug)]
pub(crate) struct OpenLink {
    links: Links,
    pub(crate) id: LinkId,
    pub(crate) closed: CancellationToken,
}

impl Links {
    pub(crate) fn journal(&self) -> &Journal {
        &self.0.journal
    }

    pub(crate) fn leadership(&self) -> Leadership {
        lock(&self.0.table).leadership
    }

    /// The members, unless they have this digest.
    pub(crate) fn members_unless(&self, digest: u64) -> Option<Box<Members>> {
        let members = &lock(&self.0.table).members;
        (members.digest != digest).then(|| Box::new(members.clone()))
    }

    /// The client address of the leader that this node knows.
    pub(crate) fn leader_address(&self) -> Option<String> {
        lock(&self.0.table).leader_address.clone()
    }

    /// Completes after the next change of the leadership, the leader or the members.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.0.changed.notified()
    }

    /// Opens a link and closes the token's other one, if this node leads that cluster in that term.
    pub(crate) fn open(&self, token: u128, cluster_id: &[u8], term: u64) -> Option<OpenLink> {
        let wanted = Leadership {
            cluster_id: Some(cluster_id.try_into().ok()?),
            term,
            standing: Standing::Leads,
        };
        let mut table = lock(&self.0.table);
        if table.leadership != wanted {
            return None;
        }
        table.close(token);
        table.last_serial += 1;
        let (serial, closed) = (table.last_serial, CancellationToken::new());
        let row = Row {
            serial,
            closed: closed.clone(),
            may_resume: true,
        };
        table.open.insert(token, row);
        let id = LinkId { token, serial, term };
        self.journal().on_opened(id);
        Some(OpenLink {
            links: self.clone(),
            id,
            closed,
        })
    }

    pub(crate) fn close(&self, id: LinkId) {
        let mut table = lock(&self.0.table);
        if table.row(id).is_some() {
            table.close(id.token);
        }
    }

    /// Keeps the link's client from resuming here. The frame that says so is lost if the client reads nothing.
    pub(crate) fn on_killed(&self, id: LinkId) {
        let killed = &mut lock(&self.0.table).killed;
        killed.truncate(KILLED_MAX - 1);
        killed.push_front(id.token);
    }

    pub(crate) fn was_killed(&self, id: LinkId) -> bool {
        lock(&self.0.table).killed.contains(&id.token)
    }

    /// Whether the leader may append an entry for this link now. Otherwise the link is closed.
    pub(in crate::node) fn admits(&self, raft: &Raft, id: LinkId) -> bool {
        if !raft.is_leader() || raft.term().0 != id.term {
            self.close(id);
        }
        lock(&self.0.table).row(id).is_some()
    }

    /// Closes a link whose request has an unknown outcome, so that the next link finds it in the journal. Returns
    /// `false` if there will be none, and the request must be treated like that of a direct client.
    pub(in crate::node) fn leave_to_successor(&self, id: LinkId) -> bool {
        let may_resume = lock(&self.0.table).row(id).is_none_or(|row| row.may_resume);
        if may_resume {
            self.close(id);
        }
        may_resume
    }

    /// Call it in each iteration. Returns the serials of the links that have closed since the last call.
    #[inline]
    pub(in crate::node) fn follow(&self, leadership: Leadership, raft: &Raft) -> Vec<u64> {
        let mut table = lock(&self.0.table);
        if table.leadership != leadership
            || table.members_version != Some(raft.membership_version())
            || table.leader != raft.leader()
        {
            table.update(leadership, raft);
            self.0.changed.notify_waiters();
        }
        std::mem::take(&mut table.closed)
    }
}

impl Table {
    fn row(&mut self, id: LinkId) -> Option<&mut Row> {
        self.open.get_mut(&id.token).filter(|row| row.serial == id.serial)
    }

    fn close(&mut self, token: u128) {
        if let Some(row) = self.open.remove(&token) {
            row.closed.cancel();
            self.closed.push(row.serial);
        }
    }

    #[cold]
    fn update(&mut self, leadership: Leadership, raft: &Raft) {
        if std::mem::replace(&mut self.leadership, leadership) != leadership {
            while let Some(&token) = self.open.keys().next() {
                self.close(token);
            }
        }
        let members = raft.membership().addresses.values();
        let addresses = Vec::from_iter(members.map(|member| member.client.clone()));
        let digest = xxh3_64(addresses.join(",").as_bytes());
        self.members = Members { addresses, digest };
        self.members_version = Some(raft.membership_version());
        self.leader = raft.leader();
        let leader = self.leader.and_then(|id| raft.membership().addresses.get(&id));
        self.leader_address = leader.map(|member| member.client.clone());
    }
}

impl OpenLink {
    /// The proxy has the replies to the requests below this number.
    pub(crate) fn on_acknowledged(&self, number: u64) {
        self.links.journal().on_acknowledged(self.id.token, number);
    }

    /// Records the proxy's promise that no other link follows this one.
    pub(crate) fn set_last(&self) {
        if let Some(row) = lock(&self.links.0.table).row(self.id) {
            row.may_resume = false;
        }
    }
}

impl Drop for OpenLink {
    fn drop(&mut self) {
        self.links.close(self.id);
        self.links.journal().on_dropped(self.id);
    }
}

/// Ends a request of a closed link. No client receives it.
pub(in crate::node) fn link_closed() -> Reply {
    Reply::error(Code::Err, "the proxy's link has closed")
}
