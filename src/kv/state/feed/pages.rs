//! Packs a history's events into pages, so that recording one is a copy and old ones are dropped a page at a time. A
//! revision spans pages only beyond 2 GiB.

use std::collections::VecDeque;

use bytes::Bytes;
use triomphe::Arc;

use crate::base::limits::{ORDINARY_VALUE_BYTES, OVERSIZE_MAX_BYTES};
use crate::base::rope::Rope;
use crate::kv::DbIndex;

/// The size at which a page is full. A single revision may exceed it.
const PAGE_BYTES: usize = 64 << 10;

/// A page is also full with this number of events. It is a power of two, so that the slots fill their allocation.
const PAGE_EVENTS: usize = 1024;

/// What an event counts besides its key and value. It covers a slot, and the overhead of a saved event.
const EVENT_BYTES: usize = 32;

/// A page takes no event beyond this much text, so that its offsets fit in 32 bits.
const TEXT_MAX_BYTES: usize = 1 << 31;

/// An event of the history.
#[derive(Clone, Copy, Debug)]
pub struct Recorded<'a> {
    /// The index of the entry that made the change.
    pub revision: u64,
    /// The key that was changed.
    pub key: &'a [u8],
    pub(crate) db: DbIndex,
    pub(super) kind: Kind<'a>,
}

/// The kind of change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Kind<'a> {
    Set(&'a [u8]),
    /// A value that is shared with the map.
    SetLarge(&'a Bytes),
    /// With the memory that the rope does not share with its last version.
    SetRope(&'a Arc<Rope>, usize),
    Collection,
    Delete,
    Expire,
}

impl Kind<'_> {
    pub(super) fn value_len(&self) -> usize {
        match self {
            Kind::Set(value) => value.len(),
            Kind::SetLarge(value) => value.len(),
            Kind::SetRope(_, new_bytes) => *new_bytes,
            Kind::Collection | Kind::Delete | Kind::Expire => 0,
        }
    }
}

impl Recorded<'_> {
    /// Whether the key was deleted or has expired.
    pub(crate) fn is_removal(&self) -> bool {
        matches!(self.kind, Kind::Delete | Kind::Expire)
    }

    /// Whether an expired key was removed.
    pub(crate) fn is_expiry(&self) -> bool {
        matches!(self.kind, Kind::Expire)
    }

    /// An upper bound on its size once a reader has its value in one piece.
    pub(super) fn read_bytes(&self) -> usize {
        match self.kind {
            Kind::SetRope(rope, _) => self.bytes() + rope.len(),
            _ => self.bytes(),
        }
    }

    /// An upper bound on its size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.kind.value_len() + EVENT_BYTES
    }
}

/// Where an event is in its page.
#[derive(Clone, Copy, Debug)]
struct Slot {
    /// Relative to the page's first revision.
    revision: u32,
    /// The offsets in `text` at which its key starts and ends.
    key: u32,
    after_key: u32,
    kind: SlotKind,
    db: DbIndex,
}

#[derive(Clone, Copy, Debug)]
enum SlotKind {
    /// The value follows the key.
    Set,
    /// The value's index in `large` follows the key.
    SetLarge,
    /// Its index in `ropes` follows the key.
    SetRope,
    Collection,
    Delete,
    Expire,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// The number of its first event.
    first: u64,
    first_revision: u64,
    slots: Vec<Slot>,
    text: Vec<u8>,
    large: Vec<Bytes>,
    ropes: Vec<(Arc<Rope>, usize)>,
    bytes: usize,
    /// The part of `bytes` that is beyond [`ORDINARY_VALUE_BYTES`].
    oversize_bytes: usize,
}

impl Page {
    /// An empty page with a little more capacity than this one needed. Growing by doubling would waste up to half.
    fn successor(&self) -> Page {
        let capacity = |len: usize, most: usize| most.min(len + len / 16);
        Page {
            slots: Vec::with_capacity(capacity(self.slots.len(), PAGE_EVENTS)),
            text: Vec::with_capacity(capacity(self.text.len(), PAGE_BYTES + PAGE_BYTES / 4)),
            ..Page::default()
        }
    }

    /// Whether an event of this revision belongs in it. A full page still takes the rest of its last revision.
    fn takes(&self, revision: u64) -> bool {
        if self.bytes >= PAGE_BYTES || self.slots.len() >= PAGE_EVENTS {
            return self.last_revision() == revision && self.text.len() < TEXT_MAX_BYTES;
        }
        u32::try_from(revision.wrapping_sub(self.first_revision)).is_ok()
    }

    fn push(&mut self, event: Recorded<'_>) {
        self.bytes += event.bytes();
        let key = self.text.len() as u32;
        self.text.extend_from_slice(event.key);
        let after_key = self.text.len() as u32;
        let kind = match event.kind {
            Kind::Set(value) => {
                self.text.extend_from_slice(value);
                SlotKind::Set
            }
            Kind::SetLarge(value) => {
                self.text.extend_from_slice(&self.large.len().to_ne_bytes());
                self.large.push(value.clone());
                SlotKind::SetLarge
            }
            Kind::SetRope(rope, new_bytes) => {
                self.text.extend_from_slice(&self.ropes.len().to_ne_bytes());
                self.ropes.push((rope.clone(), new_bytes));
                SlotKind::SetRope
            }
            Kind::Collection => SlotKind::Collection,
            Kind::Delete => SlotKind::Delete,
            Kind::Expire => SlotKind::Expire,
        };
        self.slots.push(Slot {
            revision: (event.revision - self.first_revision) as u32,
            key,
            after_key,
            kind,
            db: event.db,
        });
    }

    fn get(&self, position: usize) -> Option<Recorded<'_>> {
        let slot = self.slots.get(position)?;
        let end = self
            .slots
            .get(position + 1)
            .map_or(self.text.len(), |next| next.key as usize);
        let value = self.text.get(slot.after_key as usize..end)?;
        let index = || value.first_chunk().copied().map(usize::from_ne_bytes);
        let kind = match slot.kind {
            SlotKind::Set => Kind::Set(value),
            SlotKind::SetLarge => Kind::SetLarge(self.large.get(index()?)?),
            SlotKind::SetRope => {
                let (rope, new_bytes) = self.ropes.get(index()?)?;
                Kind::SetRope(rope, *new_bytes)
            }
            SlotKind::Collection => Kind::Collection,
            SlotKind::Delete => Kind::Delete,
            SlotKind::Expire => Kind::Expire,
        };
        Some(Recorded {
            revision: self.revision(slot),
            db: slot.db,
            key: self.text.get(slot.key as usize..slot.after_key as usize)?,
            kind,
        })
    }

    fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn revision(&self, slot: &Slot) -> u64 {
        self.first_revision + u64::from(slot.revision)
    }

    fn last_revision(&self) -> u64 {
        self.slots.last().map_or(0, |slot| self.revision(slot))
    }

    /// Clears the page for reuse. An oversized allocation is dropped.
    fn recycled(mut self) -> Option<Page> {
        if self.bytes > 2 * PAGE_BYTES {
            return None;
        }
        self.slots.clear();
        self.text.clear();
        Some(Page {
            slots: self.slots,
            text: self.text,
            ..Page::default()
        })
    }
}

/// Events with numbers that follow one another. No page is empty. Clones share their pages.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    pages: VecDeque<Arc<Page>>,
    /// The next page.
    spare: Option<Page>,
    /// The number of the next event.
    end: u64,
    bytes: usize,
    oversize_bytes: usize,
}

impl Pages {
    /// The number of the next event.
    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// The number of the oldest retained event, or of the next one if there is none.
    pub(super) fn first(&self) -> u64 {
        self.pages.front().map_or(self.end, |page| page.first)
    }

    /// An upper bound on the size of all events, with each value in one piece.
    pub(super) fn bytes(&self) -> usize {
        let versions = self.pages.iter().flat_map(|page| &page.ropes);
        self.bytes + versions.map(|(rope, _)| rope.len()).sum::<usize>()
    }

    /// The memory of all pages, and of those after the first.
    pub(super) fn memory_bytes(&self) -> (usize, usize) {
        (
            self.bytes,
            self.bytes - self.pages.front().map_or(0, |page| page.bytes),
        )
    }

    /// Appends an event.
    pub(super) fn push(&mut self, event: Recorded<'_>) {
        let last = self.pages.back();
        if !last.is_some_and(|page| page.takes(event.revision)) {
            let page = self.spare.take().or_else(|| last.map(|page| page.successor()));
            let mut page = page.unwrap_or_default();
            (page.first, page.first_revision) = (self.end, event.revision);
            self.pages.push_back(Arc::new(page));
        }
        if let Some(page) = self.pages.back_mut() {
            let page = Arc::make_mut(page);
            page.push(event);
            if let Kind::SetLarge(_) | Kind::SetRope(..) = event.kind {
                let oversize_bytes = event.kind.value_len().saturating_sub(ORDINARY_VALUE_BYTES);
                page.oversize_bytes += oversize_bytes;
                self.oversize_bytes += oversize_bytes;
            }
            self.bytes += event.bytes();
            self.end += 1;
        }
    }

    /// Drops the first page if the others exceed any bound. Returns the last dropped revision.
    pub(super) fn drop_first(&mut self, events: usize, bytes: usize) -> Option<u64> {
        let first = self.pages.front()?;
        let oversize_bytes = self.oversize_bytes - first.oversize_bytes;
        if self.end - first.end() < events as u64
            && self.bytes - first.bytes - oversize_bytes < bytes
            && oversize_bytes < OVERSIZE_MAX_BYTES
        {
            return None;
        }
        let gone = self.pages.pop_front()?;
        let last = gone.last_revision();
        self.bytes -= gone.bytes;
        self.oversize_bytes -= gone.oversize_bytes;
        self.spare = Arc::try_unwrap(gone).ok().and_then(Page::recycled);
        Some(last)
    }

    /// Drops all events and skips a sequence number, which invalidates older cursors.
    pub(super) fn reset(&mut self) {
        *self = Pages {
            end: self.end + 1,
            ..Pages::default()
        };
    }

    /// The number of the first event after this revision, or of the next one.
    pub(super) fn after(&self, revision: u64) -> u64 {
        let page = self
            .pages
            .partition_point(|page| page.last_revision() <= revision);
        let Some(page) = self.pages.get(page) else {
            return self.end;
        };
        let index = page.slots.partition_point(|slot| page.revision(slot) <= revision);
        page.first + index as u64
    }

    /// The retained events from this number on, with their numbers.
    pub(super) fn since(&self, number: u64) -> impl Iterator<Item = (u64, Recorded<'_>)> {
        let page = self.pages.partition_point(|page| page.end() <= number);
        let pages = self.pages.range(page..);
        pages.flat_map(move |page| {
            let skipped = number.saturating_sub(page.first) as usize;
            let indexes = skipped..page.slots.len();
            indexes.filter_map(move |index| Some((page.first + index as u64, page.get(index)?)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_takes_16_bytes_and_revisions_may_be_far_apart() {
        assert_eq!(size_of::<Slot>(), 16);
        let (mut pages, revisions) = (Pages::default(), [1, 2, 1 << 32, (1 << 32) + 1, u64::MAX]);
        for revision in revisions {
            let (db, key, kind) = (DbIndex::ZERO, b"k".as_slice(), Kind::Delete);
            pages.push(Recorded {
                revision,
                db,
                key,
                kind,
            });
        }
        assert!(pages.since(0).map(|(_, event)| event.revision).eq(revisions));
        assert_eq!(revisions.map(|revision| pages.after(revision)), [1, 2, 3, 4, 5]);
    }
}
