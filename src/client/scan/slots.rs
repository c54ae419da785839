//! Finds the keys of a hash slot.
//!
//! An index by slot would cost memory for every key, so these reads pass over all keys of a view, in chunks. One pass
//! counts every slot. The counts are kept until the next entry, because tools ask for one slot after another.

use std::sync::Mutex;

use bytes::Bytes;
use tokio::task::yield_now;

use super::range::CHUNK_KEYS;
use crate::base::lock;
use crate::base::slot::{SLOTS, key_slot};
use crate::client::commands::RangeRead;
use crate::kv::{DbIndex, Scan, View};

/// The result of the latest pass.
#[derive(Debug, Default)]
pub(crate) struct SlotCounts(Mutex<Option<Counted>>);

#[derive(Debug)]
struct Counted {
    /// The applied index and the database of the view.
    source: (u64, DbIndex),
    by_slot: Vec<u64>,
}

impl SlotCounts {
    pub(crate) async fn count(&self, view: &View, slot: u16) -> u64 {
        let source = (view.applied(), view.selected());
        let of_slot = |by_slot: &[u64]| by_slot.get(usize::from(slot)).copied().unwrap_or(0);
        if let Some(counted) = lock(&self.0).as_ref().filter(|counted| counted.source == source) {
            return of_slot(&counted.by_slot);
        }
        let mut by_slot = vec![0; SLOTS.into()];
        visit_keys(view, |key| {
            if let Some(count) = by_slot.get_mut(usize::from(key_slot(key))) {
                *count += 1;
            }
            true
        })
        .await;
        let count = of_slot(&by_slot);
        *lock(&self.0) = Some(Counted { source, by_slot });
        count
    }
}

/// The shortest range that holds the first `count` keys of the slot. It also holds keys of other slots.
pub(crate) async fn range_of(view: &View, slot: u16, count: u64) -> RangeRead {
    let (mut first, mut end, mut left) = (None, Vec::new(), count);
    visit_keys(view, |key| {
        if left > 0 && key_slot(key) == slot {
            first.get_or_insert_with(|| Bytes::copy_from_slice(key));
            (end, left) = ([key, b"\0"].concat(), left - 1);
        }
        left > 0
    })
    .await;
    RangeRead {
        scan: Scan::new(first.unwrap_or_default(), Some(end.into())),
        pattern: None,
        values: false,
        kind: None,
    }
}

/// Passes the keys to `visit` until it returns `false`.
async fn visit_keys(view: &View, mut visit: impl FnMut(&[u8]) -> bool) {
    let (mut rest, mut wants_more) = (Some(Scan::new(Bytes::new(), None)), true);
    while let Some(scan) = rest.filter(|_| wants_more) {
        rest = view.visit_typed(&scan, CHUNK_KEYS, |key, _, _| {
            wants_more = visit(key);
            wants_more
        });
        yield_now().await;
    }
}
