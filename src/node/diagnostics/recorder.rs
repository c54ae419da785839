//! The flight recorder: the latest events of this node, in memory.

use super::event::{Event, Kind};
use super::narrator::{Narrator, join};
use super::ring::Ring;
use crate::node::context::Context;
use crate::raft::{Index, Membership, NodeId, Term};

const EVENTS_MAX: usize = 512;

#[derive(Debug)]
pub(crate) struct Recorder {
    events: Ring<Event, EVENTS_MAX>,
    narrator: Narrator,
    seen: Watched,
    /// The text of the latest membership, because its version also changes when the members do not.
    members: String,
}

/// The state whose changes are events.
#[derive(Clone, Copy, Debug)]
struct Watched {
    applied: Index,
    snapshot: Index,
    membership_version: u64,
    is_disk_stalled: bool,
}

impl Watched {
    fn of(cx: &Context) -> Watched {
        Watched {
            applied: Index(cx.store.applied()),
            snapshot: cx.raft.snapshot().last.index,
            membership_version: cx.raft.membership_version(),
            is_disk_stalled: cx.raft.is_disk_stalled(),
        }
    }
}

impl Recorder {
    pub(crate) fn new(cx: &Context) -> Recorder {
        let mut recorder = Recorder {
            events: Ring::default(),
            narrator: Narrator::new(cx),
            seen: Watched::of(cx),
            members: describe_members(cx.raft.membership()),
        };
        let text = format!(
            "started at log index {} with {}",
            cx.raft.log().last().index,
            recorder.members
        );
        recorder.record(cx, Kind::Started, None, text);
        recorder
    }

    pub(crate) fn events(&self) -> &Ring<Event, EVENTS_MAX> {
        &self.events
    }

    pub(crate) fn record(&mut self, cx: &Context, kind: Kind, peer: Option<NodeId>, text: String) {
        self.record_in(cx, cx.raft.term(), kind, peer, text);
    }

    fn record_in(&mut self, cx: &Context, term: Term, kind: Kind, peer: Option<NodeId>, text: String) {
        // Without a quorum, pre-votes repeat indefinitely and would displace the events that explain the outage.
        let newest_first = self.events.latest(EVENTS_MAX).rev();
        if newest_first
            .take_while(|event| event.kind == Kind::PreVote)
            .any(|event| event.text == text)
        {
            return;
        }
        if kind == Kind::Elected {
            tracing::info!("term {term}: {text}");
        }
        self.events.push(Event {
            at_ms: cx.now.wall_ms,
            term: term.0,
            kind,
            peer: peer.map(|id| id.0),
            text,
        });
    }

    /// Records what has happened since the previous iteration.
    pub(crate) fn observe(&mut self, cx: &mut Context) {
        for (term, decision) in cx.raft.take_journal() {
            let (kind, peer, text) = self.narrator.describe(cx, decision);
            self.record_in(cx, term, kind, peer, text);
        }
        let now = Watched::of(cx);
        let before = std::mem::replace(&mut self.seen, now);
        if now.snapshot != before.snapshot {
            let action = if now.snapshot > before.applied {
                "installed the leader's"
            } else {
                "wrote a"
            };
            self.record(
                cx,
                Kind::Snapshot,
                None,
                format!("{action} snapshot up to index {}", now.snapshot),
            );
        }
        if now.membership_version != before.membership_version {
            let members = describe_members(cx.raft.membership());
            if members != self.members {
                self.record(
                    cx,
                    Kind::Membership,
                    None,
                    format!("membership changed to {members}"),
                );
                self.members = members;
            }
        }
        if now.is_disk_stalled != before.is_disk_stalled {
            let (kind, text) = if now.is_disk_stalled {
                (Kind::DiskStalled, "a disk write exceeded raft.disk_stall_timeout")
            } else {
                (Kind::DiskRecovered, "the stalled disk write completed")
            };
            self.record(cx, kind, None, text.into());
        }
    }
}

fn describe_members(membership: &Membership) -> String {
    let mut text = format!("voters {}", join(&membership.voters));
    for (name, ids) in [
        ("outgoing voters", &membership.outgoing),
        ("learners", &membership.learners),
    ] {
        if !ids.is_empty() {
            text += &format!("; {name} {}", join(ids));
        }
    }
    text
}
