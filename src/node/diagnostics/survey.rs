//! Gathers the views of all members over the peer connections.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;

use super::links::Links;
use super::member::MemberView;
use super::overview::{ClusterView, Health};
use super::probe::Probe;
use crate::kv::{Code, Reply};
use crate::node::api::{Cursor, Cursors};
use crate::node::context::{Context, Host, Local};
use crate::raft::NodeId;

const SURVEYS_MAX: usize = 64;
/// Several times the size of a view with full histories. A larger response is ignored.
pub(crate) const VIEW_MAX_BYTES: usize = 1 << 20;

#[derive(Debug)]
struct Survey {
    caller: Local,
    views: Vec<MemberView>,
    /// The calls in flight. The host ends each by its deadline, so a survey needs no timer.
    calls: BTreeMap<u64, NodeId>,
    /// Whether a call has failed. That member may have problems that the view does not show.
    is_partial: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Surveys(Vec<Survey>);

impl Surveys {
    /// Calls the members whose link is up. Waiting for the others would delay every survey during an outage.
    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        links: &Links,
        own: MemberView,
        cursors: Option<&Cursors>,
        caller: Local,
        host: &mut impl Host,
    ) {
        if self.0.len() >= SURVEYS_MAX {
            let text = format!("{SURVEYS_MAX} requests for the cluster view are pending; try again later");
            return caller.reply(Reply::error(Code::Busy, text));
        }
        let peers = own
            .peers
            .iter()
            .map(|peer| NodeId(peer.id))
            .filter(|id| links.is_up(*id));
        let calls = peers
            .filter_map(|id| Some((Probe::Describe(cursor_of(cursors, id)).send(cx, id, host)?, id)))
            .collect();
        self.0.push(Survey {
            caller,
            views: vec![own],
            is_partial: false,
            calls,
        });
        self.finish(cx, |survey| survey.calls.is_empty());
    }

    /// Returns whether the call belonged to a survey.
    pub(crate) fn on_response(&mut self, cx: &Context, sequence: u64, response: Option<&Bytes>) -> bool {
        let found = self
            .0
            .iter_mut()
            .find_map(|survey| Some((survey.calls.remove(&sequence)?, survey)));
        let Some((peer, survey)) = found else {
            return false;
        };
        let response = response.filter(|json| json.len() <= VIEW_MAX_BYTES);
        let view = response.and_then(|json| serde_json::from_slice::<MemberView>(json).ok());
        match view.filter(|view| view.id == peer.0) {
            Some(view) => survey.views.push(view),
            None => survey.is_partial = true,
        }
        self.finish(cx, |survey| survey.calls.is_empty());
        true
    }

    /// Replies to all callers with the views that have arrived.
    pub(crate) fn stop(&mut self, cx: &Context) {
        self.finish(cx, |_| true);
    }

    fn finish(&mut self, cx: &Context, is_done: fn(&mut Survey) -> bool) {
        for survey in self.0.extract_if(.., is_done) {
            let mut view = ClusterView::new(Some(cx.raft.id().0), survey.views);
            if survey.is_partial && view.health == Health::Healthy {
                view.health = Health::Degraded;
            }
            survey.caller.reply(Reply::Value(to_json(&view)));
        }
    }
}

pub(crate) fn cursor_of(cursors: Option<&Cursors>, id: NodeId) -> Option<Cursor> {
    Some(cursors?.get(&id.0).copied().unwrap_or_default())
}

/// Views consist of numbers, strings and lists, whose serialization cannot fail.
pub(crate) fn to_json(view: &impl Serialize) -> Bytes {
    serde_json::to_vec(view).unwrap_or_default().into()
}
