//! In Sentinel mode, tells this node's subscribers about a new leader and about failed members.
//!
//! A library that learns of a new master closes its connections to the old one, and resends what has no reply. So a
//! leader that hands over reports that it is *draining* until it has answered its clients, and meanwhile no member
//! names its successor. That helps only if it takes no further writes: when it stops at once, or pins them.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::base::address::split_address;
use crate::kv::Message;
use crate::node::api::RedisMode;
use crate::node::context::Context;
use crate::node::feeds::Broker;
use crate::raft::{NodeId, Ticks};

const SWITCH_MASTER: &str = "+switch-master";
const NEW_REPLICA: &str = "+slave";
const DOWN: &str = "+sdown";
const UP: &str = "-sdown";

/// The longest time for which a known leader is not named. Clients often allow a sentinel one second.
const DRAIN_MAX_MS: u64 = 500;

/// The time that clients get to read their last replies.
const READING_MS: u64 = 50;

/// Whether only a node publishes on this channel, to announce a change of the members.
pub(crate) fn is_announcement(channel: &[u8]) -> bool {
    [SWITCH_MASTER, NEW_REPLICA, DOWN, UP]
        .iter()
        .any(|name| name.as_bytes() == channel)
}

/// Announces changes of the leader and of the members.
#[derive(Debug, Default)]
pub(crate) struct FailoverAnnouncer {
    /// The leader that was announced last, and its client address as `host port`.
    master: Option<(NodeId, String)>,
    /// When another one is named at the latest. Further elections do not postpone that.
    switch_by: Option<Ticks>,
    /// Whether each member was last announced as down.
    announced: BTreeMap<NodeId, bool>,
    silent_since: BTreeMap<NodeId, Ticks>,
    /// When this node stops draining, unless it has further writes to answer.
    drained_at: Option<Ticks>,
    /// The position that follows the writes which arrived before the transfer ended.
    drain_end: u64,
}

impl FailoverAnnouncer {
    pub(crate) fn deadline(&self, now: Ticks) -> Option<Ticks> {
        let announcement = self.switch_by.filter(|by| now < *by);
        announcement.into_iter().chain(self.drained_at).min()
    }

    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        self.drained_at.is_some()
    }

    /// Call it during a transfer of leadership, and then while this node drains. Returns whether that has changed.
    /// `pending` has the positions from the oldest write without a reply to the next one.
    pub(crate) fn watch_drain(
        &mut self,
        cx: &Context,
        is_stopping: bool,
        pending: Range<u64>,
        is_popping: bool,
    ) -> bool {
        let was_draining = self.is_draining();
        // In standalone mode, the node forwards writes until it closes its connections.
        if cx.raft.is_transferring() || !cx.pins_writes() {
            self.drain_end = pending.end;
        }
        let has_writes = pending.start < self.drain_end || is_popping;
        let is_busy = match cx.raft.leader() {
            _ if cx.raft.is_transferring() => cx.pins_writes() || is_stopping && !cx.options.delays_stop,
            None => true,
            Some(leader) => has_writes && self.predecessor_of(leader).is_some(),
        };
        if is_busy {
            self.drained_at = Some(cx.now.ticks.after(READING_MS));
        }
        self.drained_at.take_if(|at| *at <= cx.now.ticks);
        was_draining != self.is_draining()
    }

    /// Whether the leader must not be named yet.
    pub(crate) fn awaits_drain(&self, cx: &Context) -> bool {
        let is_draining = |old| match old == cx.raft.id() {
            true => self.is_draining(),
            false => cx.peers.report(old).is_some_and(|report| report.draining),
        };
        cx.raft
            .leader()
            .and_then(|leader| self.predecessor_of(leader))
            .is_some_and(is_draining)
            && self.switch_by.is_none_or(|by| cx.now.ticks < by)
    }

    /// For how many milliseconds each silent member has been so.
    pub(crate) fn down_times(&self, now: Ticks) -> BTreeMap<NodeId, u64> {
        self.silent_since
            .iter()
            .map(|(id, since)| (*id, now.since(*since)))
            .collect()
    }

    /// Call it in each iteration.
    #[inline]
    pub(crate) fn advance(&mut self, cx: &Context, broker: &Broker) {
        match cx.raft.leader() {
            None => {}
            Some(leader) if self.master.as_ref().is_some_and(|(old, _)| *old == leader) => {
                self.switch_by = None
            }
            Some(_) if self.awaits_drain(cx) => {
                _ = self.switch_by.get_or_insert(cx.now.ticks.after(DRAIN_MAX_MS))
            }
            Some(leader) => self.switch_to(cx, leader, broker),
        }
    }

    /// Call it when the members' reports may have changed. A node without a leader may be the one that is cut off, so
    /// it announces nothing.
    pub(crate) fn review(&mut self, cx: &Context, broker: &Broker) {
        let (members, name) = (&cx.raft.membership().addresses, &cx.options.cluster_name);
        self.silent_since
            .retain(|id, _| members.contains_key(id) && is_down(cx, *id));
        for id in members.keys().filter(|id| is_down(cx, **id)) {
            self.silent_since.entry(*id).or_insert(cx.now.ticks);
        }
        let is_current = |(id, _): &&(NodeId, String)| cx.raft.leader() == Some(*id);
        let Some((leader, master)) = self.master.as_ref().filter(is_current) else {
            return;
        };
        self.announced.retain(|id, _| members.contains_key(id));
        for (id, addresses) in members {
            let ((host, port), is_down) = (split_address(&addresses.client), is_down(cx, *id));
            let instance = || match id == leader {
                true => format!("master {name} {master}"),
                false => format!("slave {host}:{port} {host} {port} @ {name} {master}"),
            };
            let was_down = self.announced.insert(*id, is_down);
            if was_down.is_none() && id != leader {
                publish(cx, broker, NEW_REPLICA, instance());
            }
            if was_down.unwrap_or(false) != is_down {
                publish(cx, broker, if is_down { DOWN } else { UP }, instance());
            }
        }
    }

    #[cold]
    fn switch_to(&mut self, cx: &Context, leader: NodeId, broker: &Broker) {
        self.switch_by = None;
        let members = &cx.raft.membership().addresses;
        let Some((host, port)) = members.get(&leader).map(|member| split_address(&member.client)) else {
            return;
        };
        let new = format!("{host} {port}");
        match self.master.replace((leader, new.clone())) {
            Some((_, old)) => {
                publish(
                    cx,
                    broker,
                    SWITCH_MASTER,
                    format!("{} {old} {new}", cx.options.cluster_name),
                );
                // All others are the replicas of a new master.
                self.announced.clear();
            }
            None => self.announced = members.keys().map(|id| (*id, is_down(cx, *id))).collect(),
        }
    }

    /// The announced leader, if it is another.
    fn predecessor_of(&self, leader: NodeId) -> Option<NodeId> {
        self.master
            .as_ref()
            .map(|(old, _)| *old)
            .filter(|old| *old != leader)
    }
}

fn is_down(cx: &Context, id: NodeId) -> bool {
    id != cx.raft.id() && cx.peers.is_silent(id)
}

fn publish(cx: &Context, broker: &Broker, channel: &'static str, payload: String) {
    if cx.redis_mode() != RedisMode::Sentinel {
        return;
    }
    broker.publish(&[Message {
        channel: channel.into(),
        payload: payload.into(),
        is_sharded: false,
        key: None,
    }]);
}
