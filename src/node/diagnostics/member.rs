//! What one member says about itself. It is served without authentication, so it holds no keys or values.

use serde::{Deserialize, Serialize};

use super::event::Event;
use super::links::{LinkView, Links};
use super::samples::Sample;
use super::trace::Traced;
use crate::node::api::{Cursor, Member, Protection, Resources, Status};
use crate::node::cluster::{ShardView, protection, versions};
use crate::node::context::Context;
use crate::raft::{Index, NodeId};

const TAIL_ENTRIES: u64 = 48;
const REQUESTS_MAX: usize = 8;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct MemberView {
    pub id: u64,
    pub cluster: String,
    /// In hexadecimal; `None` until the member knows it.
    cluster_id: Option<String>,
    /// Unix time on this member.
    pub at_ms: u64,
    pub role: String,
    pub term: u64,
    pub leader: Option<u64>,
    /// Whether this member and the peers that respond to it form a quorum.
    pub has_quorum: bool,
    election_in_ms: Option<u64>,
    election_timeout_ms: u64,
    pub commit: u64,
    pub applied: u64,
    /// Whether it has yet to learn which entries of the log that it started with are committed. Its commit index and
    /// its data are then older than what it has stored.
    #[serde(default)]
    pub(super) awaits_leader: bool,
    durable: u64,
    last_index: u64,
    snapshot_index: u64,
    /// The terms of the entries that end at `last_index`.
    tail: Vec<u64>,
    pub keys: u64,
    pub bytes: u64,
    pub problems: Vec<String>,
    /// The line of `STATUS` on a recent bulk deletion. It omits the user, because the admin port needs no login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deletion: Option<String>,
    pub resources: Resources,
    pub protection: Protection,
    /// `None` from 0.1.7.
    pub feature_level: Option<u32>,
    /// Its `cluster.max_feature_level`.
    pub max_feature_level: Option<u32>,
    /// The latest membership, including this member.
    pub peers: Vec<PeerView>,
    pub history: History,
    /// All shards that this member knows; none unless its cluster is one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shards: Vec<ShardView>,
}

/// What has happened since the viewer's previous cursor.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct History {
    pub(crate) cursor: Cursor,
    pub events: Vec<Event>,
    pub samples: Vec<Sample>,
    pub messages: Vec<Traced>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PeerView {
    pub id: u64,
    pub voter: bool,
    pub peer: String,
    pub client: String,
    pub version: Option<String>,
    /// `None` for the member itself.
    pub link: Option<LinkView>,
    /// Only a leader has it.
    progress: Option<ProgressView>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProgressView {
    state: String,
    match_index: u64,
    next_index: u64,
    inflight: usize,
    /// The oldest of the requests in flight.
    requests: Vec<RequestView>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct RequestView {
    id: u64,
    last_index: u64,
}

impl MemberView {
    pub(super) fn new(
        cx: &Context,
        status: Status,
        resources: Resources,
        links: &Links,
        history: History,
    ) -> MemberView {
        let (raft, releases) = (&cx.raft, versions(cx).members);
        let peer = |member: Member| PeerView {
            id: member.id.0,
            voter: member.voter,
            peer: member.peer,
            client: member.client,
            version: releases.get(&member.id).map(|release| release.version.clone()),
            link: (member.id != raft.id()).then(|| links.view(cx, member.id)),
            progress: progress(cx, member.id),
        };
        let last_index = status.last_index.0;
        let tail = last_index.saturating_sub(TAIL_ENTRIES) + 1..=last_index;
        MemberView {
            id: status.node.0,
            cluster: status.cluster,
            cluster_id: status.cluster_id.map(hex::encode),
            at_ms: cx.now.wall_ms,
            role: status.role.as_str().into(),
            term: status.term.0,
            leader: status.leader.map(|id| id.0),
            has_quorum: raft.has_quorum(|id| id == raft.id() || links.is_up(id)),
            election_in_ms: raft.election_deadline().map(|at| at.since(cx.now.ticks)),
            election_timeout_ms: raft.election_timeout_ms(),
            commit: status.commit.0,
            applied: status.applied.0,
            awaits_leader: false,
            durable: raft.status().log_durable.0,
            last_index,
            snapshot_index: status.snapshot_index.0,
            tail: tail
                .filter_map(|index| Some(raft.log().entry(Index(index))?.id.term.0))
                .collect(),
            keys: status.keys,
            bytes: status.bytes,
            problems: status.problems,
            deletion: None,
            resources,
            protection: protection(cx),
            feature_level: Some(cx.store.level().0),
            max_feature_level: cx.options.max_feature_level,
            peers: status.members.into_iter().map(peer).collect(),
            history,
            shards: Vec::new(),
        }
    }
}

fn progress(cx: &Context, peer: NodeId) -> Option<ProgressView> {
    let progress = cx.raft.progress_of(peer)?;
    let requests = progress.oldest_requests(REQUESTS_MAX).into_iter();
    Some(ProgressView {
        state: progress.state_name().into(),
        match_index: progress.match_index.0,
        next_index: progress.next_index.0,
        inflight: progress.inflight(),
        requests: requests
            .map(|sent| RequestView {
                id: sent.sequence,
                last_index: sent.last_index.0,
            })
            .collect(),
    })
}
