//! Sends the Cluster clients of a shard's node to the leader, when the node has stopped leading or is about to exit.
//!
//! Any node can serve them. But many libraries reload the slots only after `MOVED`, so they would stay on this node
//! until it is gone, and then fail. Other clients cannot follow `MOVED`, so a connection gets it in only three cases:
//!
//! - It has loaded the slots itself.
//! - `shard.cluster_users` names its user, and its library [needs it](needs_redirection). Most libraries load the slots
//!   on one connection and send commands on others, which look exactly like those of their plain clients.
//! - Without that setting, its [`program`] has loaded the slots on any node and has asked none as a sentinel, and its
//!   library needs it. That guess can hit a plain client, so it ends for good once the connection has ignored a
//!   `MOVED`, and otherwise after [`PATIENCE`].
//!
//! A connection has ignored a `MOVED` if it asks for that slot again after reading it. The rest of a pipeline was sent
//! before that, and must not overtake the redirected command. So both commands must have arrived alone, or be
//! [`PATIENCE`] apart.
//!
//! All of a connection's commands on keys are redirected, which keeps the order of a pipeline. A former leader that
//! keeps running serves it again after [`PATIENCE`]. Reads under `READONLY` are meant for a replica, and are always
//! served.
//!
//! A redirection neither begins nor ends within a transaction, because go-redis would resend only a part of it. Nor
//! does it begin after WATCH, which the client would leave behind. A library that cannot follow it there has its
//! transactions served.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::session::Session;
use super::slots::moved;
use super::transaction::Transaction;
use crate::base::{address::split_address, platform::unix_time};
use crate::client::commands::discovery::Discovery;
use crate::client::commands::{self, Action, CommandId, Local, Page, TransactionAction, flag};
use crate::client::service::persona::{needs_early_redirection, needs_redirection, redirects_transactions};
use crate::client::service::{Service, departures::Departure, registry::Client};
use crate::kv::{Error, Shard};

/// Other shards name the former leader until their next poll, so a client may return a few times before it moves.
const PATIENCE: Duration = Duration::from_secs(3);

/// The state of one connection.
#[derive(Debug, Default)]
pub(crate) struct Redirection {
    has_loaded_slots: bool,
    has_ignored_moved: bool,
    /// The changes of the node's departure that it has considered.
    seen: u64,
    target: Option<Box<Target>>,
}

#[derive(Debug)]
struct Target {
    /// The leader's client address.
    leader: String,
    /// When the connection is served again, if ever.
    until: Option<Instant>,
    /// The slot of the latest `MOVED`.
    slot: Option<u16>,
    /// If the redirection is a guess, the slots of the `MOVED`s since the last command that did not arrive alone.
    lone_slots: Option<BTreeSet<u16>>,
}

/// What decides whether a command is redirected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Routed {
    slot: u16,
    is_read: bool,
    is_watch: bool,
    /// Whether the command is known to be no part of a pipeline.
    pub(crate) is_alone: bool,
}

impl Routed {
    /// `None` for a command that has no slot.
    pub(crate) fn of(action: &Action, command: Option<CommandId>, shard: Shard) -> Option<Routed> {
        Some(Routed {
            slot: shard.check(action.scope()?).ok()??,
            is_read: commands::at(command?)?.has(flag::READ),
            is_watch: matches!(action, Action::Transaction(TransactionAction::Watch(_))),
            is_alone: false,
        })
    }
}

impl Redirection {
    /// Notes how a RESP client finds the members. An operator's `redis-cli`, which has no name, also sends `NODES`.
    #[inline]
    pub(crate) fn observe(&mut self, action: &Action, session: &Session, service: &Service) {
        if let Action::Local(Local::Page(Page::Discovery(query))) = action
            && !session.is_tool()
        {
            let client = session.client();
            let loads_slots = match **query {
                Discovery::Slots | Discovery::Shards => true,
                Discovery::Nodes => is_named(client),
                _ => false,
            };
            self.has_loaded_slots |= loads_slots;
            let hash = match loads_slots {
                true => Some(program(client)),
                false => query.is_sentinel().then(|| sentinel_program(client)),
            };
            let entry = hash.map(|hash| (hash, unix_time().as_secs()));
            service.node.directory().clients.extend(entry.into_iter());
        }
    }

    /// Whether [`Redirection::check`] could return an error.
    #[inline]
    pub(crate) fn is_possible(&self, service: &Service) -> bool {
        self.target.is_some() || self.seen != service.departures.changes()
    }

    /// The `MOVED` for a RESP command, unless this node serves it.
    #[cold]
    pub(crate) fn check(
        &mut self,
        routed: Routed,
        session: &Session,
        transaction: &mut Transaction,
        service: &Service,
    ) -> Option<Error> {
        if routed.is_read && session.is_stale_reader()
            || transaction.is_open() && !redirects_transactions(&session.client().details().library_name)
        {
            return None;
        }
        if !transaction.has_commands() {
            let is_repeated = |target: &Target| {
                routed.is_alone
                    && target
                        .lone_slots
                        .as_ref()
                        .is_some_and(|slots| slots.contains(&routed.slot))
            };
            let is_over = |target: &Target| target.until.is_some_and(|until| until <= Instant::now());
            let ended = self
                .target
                .take_if(|target| is_repeated(target) || is_over(target));
            let changes = service.departures.changes();
            self.has_ignored_moved |= ended.is_some_and(|target| {
                is_repeated(&target) || self.seen == changes && target.slot == Some(routed.slot)
            });
            if !transaction.is_watching() && std::mem::replace(&mut self.seen, changes) != changes {
                // An earlier guess stands until there can be a new one, or the rest of a pipeline would be served.
                let earlier = self.target.take().filter(|_| !service.departures.may_guess());
                self.target = self.destination(session, service).map(Box::new).or(earlier);
            }
        }
        let target = self.target.as_deref_mut()?;
        target.slot = Some(routed.slot);
        match &mut target.lone_slots {
            Some(slots) if routed.is_alone => slots.extend([routed.slot]),
            Some(slots) => slots.clear(),
            None => {}
        }
        if routed.is_watch {
            // This node may serve the connection again later, and its client may not have read this reply.
            transaction.on_watch_rejected();
        }
        Some(moved(routed.slot, &target.leader))
    }

    /// Whether the client subscribes to a shard channel again on the leader, if this node ends the subscription. A
    /// plain client would drop the channel, so a program without a library name is not enough.
    pub(crate) fn moves_subscriptions(&self, session: &Session, service: &Service) -> bool {
        self.destination(session, service)
            .is_some_and(|target| target.until.is_none() || is_named(session.client()))
    }

    /// `None` unless this is a Cluster client that should move to the leader.
    fn destination(&self, session: &Session, service: &Service) -> Option<Target> {
        let (client, directory) = (session.client(), service.node.directory());
        let (departure, node) = service.departures.of_client(client.id)?;
        let is_stopping = departure == Departure::Stopping;
        let known = match self.has_loaded_slots {
            true => Some(true),
            false if !needs_redirection(&client.details().library_name) => Some(false),
            false => service.departures.is_cluster_user(&client.details().user),
        };
        let may_infer = !self.has_ignored_moved
            && service.departures.may_guess()
            && (is_stopping || needs_early_redirection(&client.details().library_name));
        let follows = known.unwrap_or_else(|| {
            may_infer
                && directory.clients.contains(program(client))
                && !directory.clients.contains(sentinel_program(client))
        });
        let map = directory.map();
        let leader = map.own()?.running_leader()?;
        (follows && !session.is_tool() && leader.id != node).then(|| Target {
            leader: leader.client.clone(),
            until: (!is_stopping || known.is_none()).then(|| Instant::now() + PATIENCE),
            slot: None,
            lone_slots: known.is_none().then(BTreeSet::new),
        })
    }
}

fn is_named(client: &Client) -> bool {
    !client.details().library_name.is_empty()
}

/// A hash of what the connections of one program have in common. Nodes compare it, so its input must not change.
fn program(client: &Client) -> u64 {
    hash_with(client, "")
}

/// The same for a program that has asked a sentinel. No user's name has a space.
fn sentinel_program(client: &Client) -> u64 {
    hash_with(client, " sentinel")
}

fn hash_with(client: &Client, suffix: &str) -> u64 {
    // A listener on all IPv6 addresses sees IPv4 addresses in this form.
    let host = split_address(&client.address).0.trim_start_matches("::ffff:");
    let details = client.details();
    let parts = [
        host,
        &details.library_name,
        &details.library_version,
        &details.user,
    ];
    xxh3_64((parts.join(" ") + suffix).as_bytes())
}
