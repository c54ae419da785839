//! The flight recorder and the data behind the console. Nothing here affects consensus or the state.

mod browse;
mod census;
mod event;
mod links;
mod member;
mod narrator;
mod overview;
mod probe;
mod recorder;
mod ring;
mod samples;
mod survey;
mod trace;

use bytes::Bytes;

use crate::kv::Reply;
use crate::node::api::{Cursor, Inspection, Resources, Stages, Status};
use crate::node::cluster::HostCheck;
use crate::node::context::{Context, Host, Local};
use crate::raft::{Index, NodeId};
use crate::storage::Deletions;
pub(crate) use census::CENSUS_TIMEOUT_MS;
use census::Censuses;
pub(crate) use links::LinkState;
use links::Links;
use member::History;
pub(crate) use member::MemberView;
pub(crate) use overview::{ClusterMember, ClusterView, Health as ClusterHealth};
pub(super) use probe::Probe;
use recorder::Recorder;
use samples::Sampler;
pub(crate) use survey::VIEW_MAX_BYTES;
use survey::{Surveys, cursor_of, to_json};
use trace::Trace;

/// The number of events in a view that was requested without a cursor.
const SUMMARY_EVENTS: u64 = 16;

/// What the replica contributes to its view.
type Facts = (Status, Resources);

#[derive(Debug)]
pub(super) struct Diagnostics {
    started_ms: u64,
    /// The commit index at the start, if the log had later entries.
    unconfirmed_after: Option<Index>,
    recorder: Recorder,
    sampler: Sampler,
    trace: Trace,
    links: Links,
    surveys: Surveys,
    censuses: Censuses,
    host_check: HostCheck,
    pub deletions: Deletions,
}

impl Diagnostics {
    pub(crate) fn new(cx: &Context) -> Diagnostics {
        let commit = cx.raft.commit_index();
        Diagnostics {
            started_ms: cx.now.wall_ms,
            unconfirmed_after: (commit < cx.raft.log().last().index).then_some(commit),
            recorder: Recorder::new(cx),
            sampler: Sampler::default(),
            trace: Trace::default(),
            links: Links::default(),
            surveys: Surveys::default(),
            censuses: Censuses::default(),
            host_check: HostCheck::default(),
            deletions: Deletions::default(),
        }
    }

    pub(crate) fn set_host_check(&mut self, check: HostCheck) {
        self.host_check = check;
    }

    /// Call it at the end of each iteration.
    pub(crate) fn observe(&mut self, cx: &mut Context, stages: &Stages) {
        self.recorder.observe(cx);
        self.links.review_if_due(cx, &mut self.recorder);
        self.sampler.sample_if_due(cx, stages);
    }

    pub(crate) fn trace(&mut self) -> &mut Trace {
        &mut self.trace
    }

    pub(crate) fn count_read(&mut self) {
        self.sampler.count_read();
    }

    pub(crate) fn on_connected(&mut self, cx: &Context, peer: NodeId) {
        self.links.on_connected(cx, peer, &mut self.recorder);
    }

    pub(crate) fn on_unreachable(&mut self, cx: &Context, peer: NodeId) {
        self.links.on_unreachable(cx, peer, &mut self.recorder);
    }

    /// Returns whether the call was a probe or part of a census. `response` is `None` if it failed.
    pub(crate) fn on_response(&mut self, cx: &Context, sequence: u64, response: Option<&Bytes>) -> bool {
        self.links.on_response(cx, sequence, response.is_some())
            || self.surveys.on_response(cx, sequence, response)
            || self.censuses.on_response(sequence, response)
    }

    /// Returns the response to a peer's probe.
    pub(crate) fn on_probe(
        &mut self,
        cx: &mut Context,
        facts: Facts,
        probe: Probe,
        host: &mut impl Host,
    ) -> Bytes {
        match probe {
            Probe::Ping => Bytes::new(),
            Probe::Describe(cursor) => to_json(&self.describe(cx, facts, cursor, host)),
        }
    }

    pub(crate) fn inspect(
        &mut self,
        cx: &mut Context,
        facts: Facts,
        inspection: Inspection,
        caller: Local,
        host: &mut impl Host,
    ) {
        match inspection {
            Inspection::Events(count) => {
                let events = self.recorder.events().latest(count);
                caller.reply(Reply::List(
                    events
                        .map(|event| Reply::Value(event.to_string().into()))
                        .collect(),
                ));
            }
            Inspection::Browse(request) => caller.reply(browse::browse(cx, &request)),
            Inspection::Member(cursor) => {
                caller.reply(Reply::Value(to_json(&self.describe(cx, facts, cursor, host))))
            }
            Inspection::Cluster(cursors) => {
                let cursor = cursor_of(cursors.as_ref(), cx.raft.id());
                let own = self.describe(cx, facts, cursor, host);
                self.surveys
                    .start(cx, &self.links, own, cursors.as_ref(), caller, host);
            }
        }
    }

    pub(crate) fn census(
        &mut self,
        cx: &mut Context,
        request: &[u8],
        only: Option<NodeId>,
        caller: Local,
        host: &mut impl Host,
    ) {
        self.censuses.start(cx, &self.links, request, only, caller, host);
    }

    pub(crate) fn stop(&mut self, cx: &Context) {
        self.censuses.stop();
        self.surveys.stop(cx);
    }

    fn describe(
        &mut self,
        cx: &mut Context,
        (status, mut resources): Facts,
        cursor: Option<Cursor>,
        host: &mut impl Host,
    ) -> MemberView {
        self.links.review_if_due(cx, &mut self.recorder);
        self.host_check.measure(&mut resources);
        let mut view = MemberView::new(cx, status, resources, &self.links, self.history(cursor));
        view.awaits_leader = self.unconfirmed_after == Some(cx.raft.commit_index());
        view.shards = self.host_check.directory.map().views();
        view.deletion = self
            .deletions
            .latest()
            .and_then(|deletion| deletion.notice(cx.now.wall_ms, false));
        if cursor.is_some() {
            self.trace.keep_on(cx.now.ticks);
            self.links.ping_if_due(cx, host);
        }
        view
    }

    fn history(&self, seen: Option<Cursor>) -> History {
        let (events, samples, messages) = (
            self.recorder.events(),
            self.sampler.samples(),
            self.trace.messages(),
        );
        let cursor = Cursor {
            started_ms: self.started_ms,
            events: events.end(),
            samples: samples.end(),
            messages: messages.end(),
        };
        let seen = match seen {
            Some(seen) if seen.started_ms == self.started_ms => seen,
            // A new viewer has no use for the messages that were traced for an earlier one.
            Some(_) => Cursor {
                events: 0,
                samples: 0,
                ..cursor
            },
            None => Cursor {
                events: cursor.events.saturating_sub(SUMMARY_EVENTS),
                ..cursor
            },
        };
        History {
            cursor,
            events: events.since(seen.events).cloned().collect(),
            samples: samples.since(seen.samples).cloned().collect(),
            messages: messages.since(seen.messages).cloned().collect(),
        }
    }
}
