//! The parts in which a value is decoded, from Redis's serialization format or from a snapshot.

use std::borrow::Cow;

use super::stream::{Counters, StreamId};
use super::{Score, ValueType};

/// Borrowed if the input has the string as it is, and outlives the item.
type Data<'a> = Cow<'a, [u8]>;

/// A part of a value. Times are Unix times in milliseconds.
#[derive(Debug)]
pub(crate) enum Item<'a> {
    String(Data<'a>),
    ListElement(Data<'a>),
    SetMember(Data<'a>),
    ScoredMember(Data<'a>, Score),
    /// A name, a value and an expiry.
    Field(Data<'a>, Data<'a>, Option<i64>),
    /// An ID, and the name and value of each field.
    Entry(StreamId, Vec<(Data<'a>, Data<'a>)>),
    Counters(Counters),
    /// A name, the last delivered ID and the number of entries read.
    Group(Data<'a>, StreamId, Option<u64>),
    /// A group of a format that has no number of entries read.
    UncountedGroup(Data<'a>, StreamId),
    /// A group, a name, and the times at which it was last seen and active.
    Consumer(Data<'a>, Data<'a>, i64, Option<i64>),
    /// A group, a consumer, an ID, and the time and the number of its deliveries.
    Pending(Data<'a>, Data<'a>, StreamId, (i64, u64)),
    /// Ends a stream that had producers of `XADD … IDMP`. Their state is dropped.
    Producers,
}

impl Item<'_> {
    pub(crate) fn kind(&self) -> ValueType {
        match self {
            Item::String(_) => ValueType::String,
            Item::ListElement(_) => ValueType::List,
            Item::SetMember(_) => ValueType::Set,
            Item::ScoredMember(..) => ValueType::SortedSet,
            Item::Field(..) => ValueType::Hash,
            _ => ValueType::Stream,
        }
    }
}
