//! A sample of Raft messages, without their payloads, taken only while a viewer is connected.
//!
//! A node traces the requests that it sends and the responses that it receives, so one clock orders each exchange.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ring::Ring;
use crate::node::context::Context;
use crate::raft::{Envelope, Message, NodeId, Ticks};

/// How long tracing continues after a viewer's last request.
const LINGER_MS: u64 = 3000;
const MESSAGES_MAX: usize = 1024;
const WINDOW_MS: u64 = 250;
/// The limit for each peer and message type, so that appends cannot displace votes.
const PER_WINDOW_MAX: u32 = 8;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Traced {
    at_ms: u64,
    from: u64,
    to: u64,
    name: String,
    rejected: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    append: Option<Append>,
}

/// An AppendEntries request or response.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Append {
    id: u64,
    last_index: u64,
    /// The follower's match index before and after the leader handled a response.
    match_before: Option<u64>,
    match_after: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Trace {
    messages: Ring<Traced, MESSAGES_MAX>,
    until: Ticks,
    window_end: Ticks,
    counts: BTreeMap<(NodeId, &'static str), u32>,
}

impl Trace {
    pub(crate) fn messages(&self) -> &Ring<Traced, MESSAGES_MAX> {
        &self.messages
    }

    pub(crate) fn keep_on(&mut self, now: Ticks) {
        self.until = now.after(LINGER_MS);
    }

    pub(crate) fn on_sent(&mut self, cx: &Context, envelopes: &[Envelope]) {
        if cx.now.ticks >= self.until {
            return;
        }
        for envelope in envelopes {
            if envelope.message.is_request() && self.admits(cx.now.ticks, envelope.to, &envelope.message) {
                self.messages.push(summarize(cx, envelope));
            }
        }
    }

    /// Starts to trace a received message. Pass the result to [`on_handled`](Self::on_handled).
    #[inline]
    pub(crate) fn on_received(&mut self, cx: &Context, envelope: &Envelope) -> Option<Traced> {
        let (now, message) = (cx.now.ticks, &envelope.message);
        (now < self.until && !message.is_request() && self.admits(now, envelope.from, message))
            .then(|| summarize(cx, envelope))
    }

    pub(crate) fn on_handled(&mut self, cx: &Context, mut traced: Traced) {
        if let Some(append) = &mut traced.append {
            append.match_after = match_index(cx, NodeId(traced.from));
        }
        self.messages.push(traced);
    }

    fn admits(&mut self, now: Ticks, peer: NodeId, message: &Message) -> bool {
        if now >= self.window_end {
            self.window_end = now.after(WINDOW_MS);
            self.counts.clear();
        }
        let count = self.counts.entry((peer, message.name())).or_default();
        *count += 1;
        *count <= PER_WINDOW_MAX
    }
}

fn match_index(cx: &Context, peer: NodeId) -> Option<u64> {
    Some(cx.raft.progress_of(peer)?.match_index.0)
}

fn summarize(cx: &Context, envelope: &Envelope) -> Traced {
    let (rejected, append) = match &envelope.message {
        Message::AppendEntries(request) => {
            let last = request.entries.last().map_or(request.prev_log, |entry| entry.id);
            (false, Some((request.sequence, last.index)))
        }
        Message::AppendEntriesResponse(response) => (
            response.conflict.is_some(),
            Some((response.sequence, response.last_index)),
        ),
        Message::PreVoteResponse(response) | Message::RequestVoteResponse(response) => {
            (!response.vote_granted, None)
        }
        _ => (false, None),
    };
    Traced {
        at_ms: cx.now.wall_ms,
        from: envelope.from.0,
        to: envelope.to.0,
        name: envelope.message.name().into(),
        rejected,
        append: append.map(|(id, last)| Append {
            id,
            last_index: last.0,
            match_before: match_index(cx, envelope.from),
            match_after: None,
        }),
    }
}
