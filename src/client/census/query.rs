//! The requests of a census and their responses. Both are lists in the encoding of replies.

use bytes::Bytes;

use crate::base::limits::CHANNEL_MAX_BYTES;
use crate::client::commands::administration::Filter;
use crate::kv::{Reply, decode_reply, encode_reply};
use crate::node::TopicKind;

/// The limits on the names or lines of one request or response. The last of them may exceed the size limit.
const ITEMS_MAX: usize = 1024;
const ITEMS_MAX_BYTES: usize = 64 << 10;

/// A longer message is not decoded.
const MESSAGE_MAX_BYTES: usize = 2 * ITEMS_MAX_BYTES + CHANNEL_MAX_BYTES;

const RECEIVERS: i64 = 1;
const SUBSCRIBERS: i64 = 2;
const TOPICS: i64 = 3;
const CLIENTS: i64 = 4;
// 0.1.7 uses 5 for another request.
const ALL_RECEIVERS: i64 = 6;
const KILL: i64 = 7;
const UNBLOCK: i64 = 8;

pub(crate) type Topic = (TopicKind, Bytes);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// The deliveries that a message on each channel would cause. The response has one number for each.
    Receivers(Vec<Topic>),
    /// The subscribers of each topic. The response has one number for each.
    Subscribers(Vec<Topic>),
    /// The items from a cursor on; the first cursor is empty. The response is a [`Page`].
    List(Listing, Bytes),
    /// For the leader: like `Receivers`, on all members but the caller. It has no response if that takes long, or if
    /// the leader lacks some subscriptions.
    AllReceivers(Vec<Topic>),
    /// The response has the number of clients that were disconnected.
    Kill(Filter),
    /// The response has one number, 0 or 1.
    Unblock { client: u64, with_error: bool },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Listing {
    /// The names with this prefix that have subscribers.
    Topics(TopicKind, Bytes),
    /// The lines of CLIENT LIST.
    Clients { is_subscriber: Option<bool> },
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Page {
    pub(super) items: Vec<Bytes>,
    /// The cursor of the next page, if there is one.
    pub(super) next: Option<Bytes>,
}

/// How much of one request or response is used.
#[derive(Debug, Default)]
pub(super) struct Fill {
    items: usize,
    bytes: usize,
}

impl Fill {
    pub(super) fn add(&mut self, item: &[u8]) {
        self.items += 1;
        self.bytes += item.len();
    }

    pub(super) fn is_full(&self) -> bool {
        self.items >= ITEMS_MAX || self.bytes >= ITEMS_MAX_BYTES
    }
}

impl Query {
    pub(super) fn encode(&self) -> Bytes {
        let topic = |kind: TopicKind, name: &Bytes| {
            let kind = match kind {
                TopicKind::Channel => 0,
                TopicKind::Pattern => 1,
                TopicKind::Shard => 2,
            };
            [Reply::Integer(kind), Reply::Value(name.clone())]
        };
        let topics = |all: &[Topic]| -> Vec<Reply> {
            all.iter().flat_map(|(kind, name)| topic(*kind, name)).collect()
        };
        let (tag, mut fields) = match self {
            Query::Receivers(all) => (RECEIVERS, topics(all)),
            Query::Subscribers(all) => (SUBSCRIBERS, topics(all)),
            Query::List(Listing::Topics(kind, prefix), _) => (TOPICS, topic(*kind, prefix).to_vec()),
            Query::List(Listing::Clients { is_subscriber }, _) => {
                let wanted = is_subscriber.map_or(Reply::Nil, |wanted| Reply::Integer(wanted.into()));
                (CLIENTS, vec![wanted])
            }
            Query::AllReceivers(all) => (ALL_RECEIVERS, topics(all)),
            Query::Kill(filter) => (KILL, filter_fields(filter)),
            Query::Unblock { client, with_error } => (
                UNBLOCK,
                vec![
                    Reply::Integer(client.cast_signed()),
                    Reply::Integer((*with_error).into()),
                ],
            ),
        };
        if let Query::List(_, cursor) = self {
            fields.push(Reply::Value(cursor.clone()));
        }
        fields.insert(0, Reply::Integer(tag));
        encode_reply(&Reply::List(fields))
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Query> {
        let topic = |fields: &[Reply]| match fields {
            [Reply::Integer(0), Reply::Value(name)] => Some((TopicKind::Channel, name.clone())),
            [Reply::Integer(1), Reply::Value(name)] => Some((TopicKind::Pattern, name.clone())),
            [Reply::Integer(2), Reply::Value(name)] => Some((TopicKind::Shard, name.clone())),
            _ => None,
        };
        let topics = |fields: &[Reply]| fields.chunks(2).map(topic).collect::<Option<Vec<_>>>();
        match decode_list(bytes)?.as_slice() {
            [Reply::Integer(RECEIVERS), all @ ..] => topics(all).map(Query::Receivers),
            [Reply::Integer(SUBSCRIBERS), all @ ..] => topics(all).map(Query::Subscribers),
            [Reply::Integer(TOPICS), fields @ .., Reply::Value(cursor)] => {
                let (kind, prefix) = topic(fields)?;
                Some(Query::List(Listing::Topics(kind, prefix), cursor.clone()))
            }
            [Reply::Integer(CLIENTS), wanted, Reply::Value(cursor)] => {
                let is_subscriber = match wanted {
                    Reply::Integer(wanted) => Some(*wanted != 0),
                    _ => None,
                };
                Some(Query::List(Listing::Clients { is_subscriber }, cursor.clone()))
            }
            [Reply::Integer(ALL_RECEIVERS), all @ ..] => topics(all).map(Query::AllReceivers),
            [Reply::Integer(KILL), fields @ ..] => filter_of(fields).map(Query::Kill),
            [
                Reply::Integer(UNBLOCK),
                Reply::Integer(client),
                Reply::Integer(with_error),
            ] => Some(Query::Unblock {
                client: client.cast_unsigned(),
                with_error: *with_error != 0,
            }),
            _ => None,
        }
    }
}

/// The conditions of CLIENT KILL, which has at most one ID. A condition that is not set is nil.
fn filter_fields(filter: &Filter) -> Vec<Reply> {
    let id = filter.ids.as_ref().and_then(|ids| ids.first().copied());
    let numbers = [id, filter.age_min_s, filter.is_subscriber.map(u64::from)];
    let numbers =
        numbers.map(|number| number.map_or(Reply::Nil, |number| Reply::Integer(number.cast_signed())));
    let texts = [&filter.address, &filter.local_address, &filter.user];
    let texts = texts.map(|text| text.clone().map_or(Reply::Nil, |text| Reply::Value(text.into())));
    numbers.into_iter().chain(texts).collect()
}

/// A malformed condition must not count as one that is not set, which would match every client.
fn filter_of(fields: &[Reply]) -> Option<Filter> {
    let number = |field: &Reply| match field {
        Reply::Integer(number) => Some(Some(number.cast_unsigned())),
        field => (*field == Reply::Nil).then_some(None),
    };
    let text = |field: &Reply| match field {
        Reply::Value(text) => Some(Some(String::from_utf8_lossy(text).into_owned())),
        field => (*field == Reply::Nil).then_some(None),
    };
    let [id, age, is_subscriber, address, local_address, user] = fields else {
        return None;
    };
    Some(Filter {
        ids: number(id)?.map(|id| [id].into()),
        age_min_s: number(age)?,
        is_subscriber: number(is_subscriber)?.map(|wanted| wanted != 0),
        address: text(address)?,
        local_address: text(local_address)?,
        user: text(user)?,
        ..Filter::default()
    })
}

impl Page {
    pub(super) fn encode(self) -> Bytes {
        let next = self.next.map_or(Reply::Nil, Reply::Value);
        let fields = self.items.into_iter().map(Reply::Value).chain([next]);
        encode_reply(&Reply::List(fields.collect()))
    }

    pub(super) fn decode(bytes: &Bytes) -> Option<Page> {
        let value = |field| match field {
            Reply::Value(value) => Some(value),
            _ => None,
        };
        let mut fields = decode_list(bytes)?;
        let next = value(fields.pop()?);
        let items = fields.into_iter().map(value).collect::<Option<_>>()?;
        Some(Page { items, next })
    }
}

pub(super) fn encode_counts(counts: Vec<usize>) -> Bytes {
    let fields = counts.into_iter().map(|count| Reply::Integer(count as i64));
    encode_reply(&Reply::List(fields.collect()))
}

pub(super) fn decode_counts(bytes: &Bytes) -> Option<Vec<usize>> {
    // The narrow type keeps sums from overflowing.
    let count = |field| match field {
        Reply::Integer(count) => u32::try_from(count).ok().map(|count| count as usize),
        _ => None,
    };
    decode_list(bytes)?.into_iter().map(count).collect()
}

fn decode_list(bytes: &Bytes) -> Option<Vec<Reply>> {
    match (bytes.len() <= MESSAGE_MAX_BYTES).then(|| decode_reply(bytes.clone()))? {
        Ok(Reply::List(fields)) => Some(fields),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_and_responses_round_trip_and_truncated_ones_are_rejected() {
        let topics = vec![(TopicKind::Channel, Bytes::new()), (TopicKind::Shard, "s".into())];
        let clients = |is_subscriber| Query::List(Listing::Clients { is_subscriber }, "7".into());
        for query in [
            Query::Receivers(topics.clone()),
            Query::AllReceivers(topics.clone()),
            Query::Subscribers(topics),
            Query::List(Listing::Topics(TopicKind::Pattern, "a".into()), "ab".into()),
            clients(None),
            clients(Some(false)),
            clients(Some(true)),
            Query::Unblock {
                client: 7,
                with_error: true,
            },
            Query::Kill(Filter::default()),
            Query::Kill(Filter {
                ids: Some([7].into()),
                address: Some("a:1".into()),
                local_address: Some("b:2".into()),
                age_min_s: Some(0),
                user: Some(String::new()),
                is_subscriber: Some(false),
                ..Filter::default()
            }),
        ] {
            let bytes = query.encode();
            assert!((0..bytes.len()).all(|len| Query::decode(&bytes.slice(..len)).is_none()));
            assert_eq!(Query::decode(&bytes), Some(query));
        }
        let page = || Page {
            items: vec![Bytes::new(), "a".into()],
            next: Some("b".into()),
        };
        assert_eq!(Page::decode(&page().encode()), Some(page()));
        assert_eq!(Page::decode(&Page::default().encode()), Some(Page::default()));
        assert_eq!(decode_counts(&encode_counts(vec![0, 3])), Some(vec![0, 3]));
    }

    #[test]
    fn an_oversized_request_is_not_decoded() {
        let query = Query::Receivers(vec![(TopicKind::Channel, vec![0; MESSAGE_MAX_BYTES].into())]);
        assert_eq!(Query::decode(&query.encode()), None);
    }
}
