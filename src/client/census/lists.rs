//! PUBSUB and CLIENT LIST over all members.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};

use bytes::Bytes;

use super::ask::{ask, responses, sums};
use super::query::{Fill, Listing, Page, Query};
use super::serve::respond;
use crate::base::glob::{Glob, Progress, Steps};
use crate::client::commands::administration::Filter;
use crate::client::service::{Service, quantum::Quantum};
use crate::kv::{Error, Reply};
use crate::node::{TopicKind, TopicQuery};

/// The part of one match that runs without a chance to yield.
const MATCH_STEPS: usize = 1 << 13;

/// The reply to PUBSUB, with only the visible channels.
pub(crate) async fn topics(
    service: &Service,
    query: &TopicQuery,
    is_visible: impl Fn(&[u8]) -> bool,
    quantum: &mut Quantum<'_>,
) -> Result<Reply, Error> {
    // The names are copied, because each would keep its page alive.
    let mut found = BTreeSet::new();
    match query {
        TopicQuery::Subscribers(kind, names) => subscribers(service, *kind, names, is_visible, quantum).await,
        TopicQuery::Patterns => {
            let add = |name: &Bytes| {
                found.insert(Bytes::copy_from_slice(name));
                Poll::Ready(())
            };
            list(
                service,
                Listing::Topics(TopicKind::Pattern, Bytes::new()),
                quantum,
                add,
            )
            .await?;
            Ok(Reply::Integer(found.len() as i64))
        }
        TopicQuery::Names(kind, pattern) => {
            let glob = Glob::new(pattern.as_deref().unwrap_or(b"*"));
            let mut progress = Progress::default();
            let add = |name: &Bytes| {
                if ready!(glob.resume(name, &mut progress, &mut Steps::new(MATCH_STEPS))) && is_visible(name)
                {
                    found.insert(Bytes::copy_from_slice(name));
                }
                progress = Progress::default();
                Poll::Ready(())
            };
            list(
                service,
                Listing::Topics(*kind, glob.prefix().into()),
                quantum,
                add,
            )
            .await?;
            Ok(Reply::List(found.into_iter().map(Reply::Value).collect()))
        }
    }
}

async fn subscribers(
    service: &Service,
    kind: TopicKind,
    names: &[Bytes],
    is_visible: impl Fn(&[u8]) -> bool,
    quantum: &mut Quantum<'_>,
) -> Result<Reply, Error> {
    let (broker, mut names, mut replies) = (service.node.broker(), names.iter().peekable(), Vec::new());
    quantum.complete(|| broker.clean_up()).await;
    while names.peek().is_some() {
        let (mut chunk, mut fill) = (Vec::new(), Fill::default());
        while let Some(name) = names.next_if(|_| !fill.is_full()) {
            fill.add(name);
            chunk.push((kind, name.clone()));
        }
        let asked = ask(&service.node, &Query::Subscribers(chunk.clone()), None);
        let others = sums(asked, chunk.len()).await?;
        for ((_, name), others) in chunk.into_iter().zip(others) {
            let count = || match is_visible(&name) {
                true => others + broker.with_topics(|topics| topics.subscribers(kind, &name)),
                false => 0,
            };
            let count = quantum.run(count).await;
            replies.extend([Reply::Value(name), Reply::Integer(count as i64)]);
        }
    }
    Ok(Reply::List(replies))
}

/// The lines of CLIENT LIST, in order of ID.
pub(crate) async fn clients(
    service: &Service,
    filter: &Filter,
    quantum: &mut Quantum<'_>,
) -> Result<Vec<String>, Error> {
    if filter.matches_nothing {
        return Ok(Vec::new());
    }
    let (mut lines, mut found) = (BTreeMap::new(), 0);
    for client in filter
        .ids
        .iter()
        .flatten()
        .filter_map(|id| service.clients.get(*id))
    {
        found += 1;
        lines.extend(
            quantum
                .run(|| filter.matches(&client).then(|| (client.id, client.line())))
                .await,
        );
    }
    // An ID names one client, so no other member has these.
    if filter.ids.as_ref().is_some_and(|ids| ids.len() == found) {
        return Ok(lines.into_values().collect());
    }
    let add = |line: &Bytes| {
        let line = str::from_utf8(line).map_or_else(|_| String::from_utf8_lossy(line), Cow::Borrowed);
        let id = line
            .strip_prefix("id=")
            .and_then(|rest| rest.split(' ').next()?.parse::<u64>().ok());
        if let Some(id) = id.filter(|id| filter.ids.as_ref().is_none_or(|ids| ids.contains(id))) {
            lines.insert(id, line.into_owned());
        }
        Poll::Ready(())
    };
    let is_subscriber = filter.is_subscriber;
    list(service, Listing::Clients { is_subscriber }, quantum, add).await?;
    Ok(lines.into_values().collect())
}

/// Calls `visit` for each item of each member, this one included, until it is ready.
async fn list(
    service: &Service,
    listing: Listing,
    quantum: &mut Quantum<'_>,
    mut visit: impl FnMut(&Bytes) -> Poll<()>,
) -> Result<(), Error> {
    let first = Query::List(listing.clone(), Bytes::new());
    let mut pages = vec![(None, respond(service, &first, quantum).await)];
    let others = responses(ask(&service.node, &first, None)).await?;
    pages.extend(others.into_iter().map(|(id, page)| (Some(id), page)));
    while let Some((member, page)) = pages.pop() {
        let Page { items, next } = Page::decode(&page).unwrap_or_default();
        for item in items {
            quantum.complete(|| visit(&item)).await;
        }
        let Some(cursor) = next else { continue };
        let query = Query::List(listing.clone(), cursor);
        let page = match member {
            None => Some(respond(service, &query, quantum).await),
            Some(_) => responses(ask(&service.node, &query, member))
                .await?
                .pop()
                .map(|(_, page)| page),
        };
        pages.extend(page.map(|page| (member, page)));
    }
    Ok(())
}
