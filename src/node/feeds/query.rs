//! `PUBSUB`: the subscriptions on this node, for connections and scripts.
//!
//! It looks at one topic at a time, so that its caller can pause. Like `SCAN`, it may miss one that is added meanwhile.

use std::task::{Poll, ready};

use bytes::Bytes;

use super::broker::Broker;
use super::topics::TopicKind;
use crate::base::glob::{Glob, Progress, Steps};
use crate::kv::Reply;

/// The part of one match that runs in one call.
const MATCH_STEPS: usize = 1 << 13;

/// A subcommand of `PUBSUB`.
#[derive(Debug)]
pub(crate) enum TopicQuery {
    /// The channels with subscribers, optionally filtered by a pattern.
    Names(TopicKind, Option<Bytes>),
    Subscribers(TopicKind, Vec<Bytes>),
    Patterns,
}

impl TopicQuery {
    /// Returns a function that does a little of the work in each call. The reply shows only the visible channels.
    pub(crate) fn start(
        &self,
        broker: &Broker,
        is_visible: impl Fn(&[u8]) -> bool,
    ) -> impl FnMut() -> Poll<Reply> {
        let glob = match self {
            TopicQuery::Names(_, Some(pattern)) => Glob::new(pattern),
            _ => Glob::new(b"*"),
        };
        let (mut is_clean, mut replies) = (false, Vec::new());
        // The last name that was found, and its match unless that has finished.
        let (mut last, mut progress) = (None::<Bytes>, None::<Progress>);
        move || {
            if !is_clean {
                ready!(broker.clean_up());
                is_clean = true;
            }
            match self {
                TopicQuery::Patterns => {
                    let count = broker.with_topics(|topics| topics.names(TopicKind::Pattern).len());
                    return Poll::Ready(Reply::Integer(count as i64));
                }
                TopicQuery::Names(kind, _) => {
                    if progress.is_none() {
                        last = broker.with_topics(|topics| topics.name_after(*kind, last.as_deref()));
                    }
                    if let Some(name) = &last {
                        let steps = &mut Steps::new(MATCH_STEPS);
                        if ready!(glob.resume(name, progress.get_or_insert_default(), steps))
                            && is_visible(name)
                        {
                            replies.push(Reply::Value(name.clone()));
                        }
                        progress = None;
                        return Poll::Pending;
                    }
                }
                TopicQuery::Subscribers(kind, names) => {
                    if let Some(name) = names.get(replies.len() / 2) {
                        let count = match is_visible(name) {
                            true => broker.with_topics(|topics| topics.subscribers(*kind, name)),
                            false => 0,
                        };
                        replies.extend([Reply::Value(name.clone()), Reply::Integer(count as i64)]);
                        return Poll::Pending;
                    }
                }
            }
            Poll::Ready(Reply::List(std::mem::take(&mut replies)))
        }
    }
}
