//! Packs a history's events into pages, so that recording one is a copy and old ones are dropped a page at a time. A
//! revision never spans pages.

use std::collections::VecDeque;

use bytes::Bytes;
use triomphe::Arc;

use crate::base::rope::Rope;
use crate::base::sizes::VALUE_MAX_BYTES;
use crate::kv::DbIndex;

/// The size at which a page is full. A single revision may exceed it.
const PAGE_BYTES: usize = 64 << 10;

/// A page is also full with this number of events. It is a power of two, so that the slots fill their allocation.
const PAGE_EVENTS: usize = 1024;

/// What a value has beyond this length counts against [`OVERSIZE_MAX_BYTES`] instead of the history's own bound.
/// Otherwise one large value would push out all events before it, even those that no reader has had time to read.
const ORDINARY_VALUE_BYTES: usize = 1 << 20;
const OVERSIZE_MAX_BYTES: usize = 4 * VALUE_MAX_BYTES;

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

    /// Its size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.key.len() + self.kind.value_len() + size_of::<Slot>()
    }
}

/// Where an event is in its page.
#[derive(Clone, Copy, Debug)]
struct Slot {
    revision: u64,
    /// The offsets in `text` at which its key starts and ends.
    key: usize,
    after_key: usize,
    kind: SlotKind,
    db: DbIndex,
}

#[derive(Clone, Copy, Debug)]
enum SlotKind {
    /// The value follows the key.
    Set,
    /// With the value's index in `large`.
    SetLarge(u32),
    /// With the index in `ropes`.
    SetRope(u32),
    Collection,
    Delete,
    Expire,
}

#[derive(Clone, Debug, Default)]
struct Page {
    /// The number of its first event.
    first: u64,
    slots: Vec<Slot>,
    text: Vec<u8>,
    large: Vec<Bytes>,
    ropes: Vec<(Arc<Rope>, usize)>,
    bytes: usize,
    /// The part of `bytes` that is beyond [`ORDINARY_VALUE_BYTES`].
    oversize_bytes: usize,
}

impl Page {
    fn push(&mut self, event: Recorded<'_>) {
        self.bytes += event.bytes();
        let key = self.text.len();
        self.text.extend_from_slice(event.key);
        let after_key = self.text.len();
        let kind = match event.kind {
            Kind::Set(value) => {
                self.text.extend_from_slice(value);
                SlotKind::Set
            }
            Kind::SetLarge(value) => {
                self.large.push(value.clone());
                SlotKind::SetLarge(self.large.len() as u32 - 1)
            }
            Kind::SetRope(rope, new_bytes) => {
                self.ropes.push((rope.clone(), new_bytes));
                SlotKind::SetRope(self.ropes.len() as u32 - 1)
            }
            Kind::Collection => SlotKind::Collection,
            Kind::Delete => SlotKind::Delete,
            Kind::Expire => SlotKind::Expire,
        };
        self.slots.push(Slot {
            revision: event.revision,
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
            .map_or(self.text.len(), |next| next.key);
        let kind = match slot.kind {
            SlotKind::Set => Kind::Set(self.text.get(slot.after_key..end)?),
            SlotKind::SetLarge(number) => Kind::SetLarge(self.large.get(number as usize)?),
            SlotKind::SetRope(number) => {
                let (rope, new_bytes) = self.ropes.get(number as usize)?;
                Kind::SetRope(rope, *new_bytes)
            }
            SlotKind::Collection => Kind::Collection,
            SlotKind::Delete => Kind::Delete,
            SlotKind::Expire => Kind::Expire,
        };
        Some(Recorded {
            revision: slot.revision,
            db: slot.db,
            key: self.text.get(slot.key..slot.after_key)?,
            kind,
        })
    }

    fn end(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    fn last_revision(&self) -> u64 {
        self.slots.last().map_or(0, |slot| slot.revision)
    }

    /// Clears the page for reuse. An oversized allocation is dropped.
    fn recycled(mut self) -> Page {
        if self.bytes > 2 * PAGE_BYTES {
            return Page::default();
        }
        self.slots.clear();
        self.text.clear();
        Page {
            slots: self.slots,
            text: self.text,
            ..Page::default()
        }
    }
}

/// Events with numbers that follow one another. No page is empty. Clones share their pages.
#[derive(Clone, Debug, Default)]
pub(super) struct Pages {
    pages: VecDeque<Arc<Page>>,
    /// The next page.
    spare: Page,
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

    /// Appends an event. A new page starts only when the last one is full and the revision changes.
    pub(super) fn push(&mut self, event: Recorded<'_>) {
        let is_full = |page: &Page| page.bytes >= PAGE_BYTES || page.slots.len() >= PAGE_EVENTS;
        let takes = |page: &Arc<Page>| !is_full(page) || page.last_revision() == event.revision;
        if !self.pages.back().is_some_and(takes) {
            let mut page = std::mem::take(&mut self.spare);
            page.first = self.end;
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
        self.spare = Arc::try_unwrap(gone).map(Page::recycled).unwrap_or_default();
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
        let index = page.slots.partition_point(|slot| slot.revision <= revision);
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
