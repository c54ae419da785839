//! Moves blocks of memory together, so that the allocator can return the gaps between them to the system.
//!
//! Deleted values and the copies that a snapshot causes leave gaps that fit only blocks of the same size. A pass counts
//! the blocks in each page of the allocator, chooses the emptiest pages of each size, and has their blocks copied into
//! the gaps of the others. It runs in short steps, between which the data may change. Addresses never affect content.
//!
//! The sizes are those of mimalloc as `build.rs` configures it. It fills a page with blocks of one size, and frees it
//! only as a whole. With another allocator, a pass is harmless but may free less.

use std::collections::{BTreeMap, BTreeSet};

use triomphe::Arc;

/// The largest block in each kind of page, and the size and alignment of that page. A larger block shares no page.
const PAGES: [(usize, usize); 2] = [(10 << 10, 64 << 10), (128 << 10, 512 << 10)];

/// No block moves unless that frees one in this many pages of its size.
const MIN_GAIN: usize = 32;

/// A pass ends once it has moved this much into pages that it did not count. Blocks that it does not see can fill the
/// pages that look empty to it.
const NEW_PAGES_MAX_BYTES: usize = 4 << 20;

/// Copying this many bytes takes one unit of the budget.
const UNIT_BYTES: usize = 256;

/// Data whose blocks a pass can move.
pub(crate) trait Relocate {
    /// Shows the pass each block that no clone shares, and copies those that it wants moved.
    fn relocate(&mut self, pass: &mut Defragmenter);
}

/// One pass. It visits all data twice: to count, and then to move.
#[derive(Default)]
pub(crate) struct Defragmenter {
    /// For each page, the size of its blocks and their number.
    pages: BTreeMap<usize, (usize, usize)>,
    /// The pages to empty, once counting has ended.
    sparse: BTreeSet<usize>,
    /// They occupy the free blocks of those pages, so that the allocator offers other blocks.
    fillers: Vec<Vec<u8>>,
    new_page_bytes: usize,
    /// What remains of the current step. Each visit and each allocation takes a unit.
    pub(crate) budget: usize,
    /// Whether the budget ran out before a block could be moved, so that its owner must be visited again.
    pub(crate) has_skipped: bool,
    /// Whether a clone kept the pass from visiting all data.
    pub(crate) is_partial: bool,
}

/// What the allocator uses for this size: it has four size classes per power of two.
pub(crate) fn size_class(bytes: usize) -> usize {
    bytes.next_multiple_of(((1 << bytes.max(1).ilog2()) / 4).max(16))
}

fn page_bytes(class: usize) -> Option<usize> {
    PAGES
        .iter()
        .find(|(most, _)| class <= *most)
        .map(|(_, page)| *page)
}

impl Defragmenter {
    /// Counts a block, or returns whether the caller should replace it with a copy now.
    pub(crate) fn wants(&mut self, address: usize, bytes: usize) -> bool {
        self.budget = self.budget.saturating_sub(1);
        let class = size_class(bytes);
        let Some(page_bytes) = page_bytes(class).filter(|_| bytes > 0) else {
            return false;
        };
        if self.sparse.is_empty() {
            self.pages
                .entry(address / page_bytes * page_bytes)
                .or_insert((class, 0))
                .1 += 1;
            return false;
        }
        self.sparse.contains(&(address / page_bytes * page_bytes)) && self.prepare_block(bytes, page_bytes)
    }

    /// Fills gaps until the allocator's next block of this size is outside the sparse pages.
    fn prepare_block(&mut self, bytes: usize, page_bytes: usize) -> bool {
        while !self.is_futile() {
            let block = Vec::<u8>::with_capacity(bytes);
            let page = std::hint::black_box(block.as_ptr()).addr() / page_bytes * page_bytes;
            if !self.sparse.contains(&page) {
                self.new_page_bytes += if self.pages.contains_key(&page) { 0 } else { bytes };
                self.budget = self.budget.saturating_sub(bytes / UNIT_BYTES);
                return true;
            }
            self.fillers.push(block);
            let Some(left) = self.budget.checked_sub(1) else {
                self.has_skipped = true;
                break;
            };
            self.budget = left;
        }
        false
    }

    /// Whether moving more blocks would only take more memory.
    pub(crate) fn is_futile(&self) -> bool {
        self.new_page_bytes > NEW_PAGES_MAX_BYTES
    }

    /// Moves the block of a value if it is wanted. Returns the value, unless a clone shares it.
    pub(crate) fn visit<'a, T: Default>(&mut self, block: &'a mut Arc<T>) -> Option<&'a mut T> {
        if block.is_unique() && self.wants(Arc::as_ptr(block).addr(), size_of::<usize>() + size_of::<T>()) {
            *block = Arc::new(std::mem::take(Arc::get_mut(block)?));
        }
        Arc::get_mut(block)
    }

    /// Ends the counting, or the moving. Returns whether the data must be visited again.
    pub(crate) fn end_round(&mut self) -> bool {
        if !self.sparse.is_empty() {
            return false;
        }
        let mut classes = BTreeMap::<usize, Vec<(usize, usize)>>::new();
        for (page, (class, count)) in &self.pages {
            classes.entry(*class).or_default().push((*page, *count));
        }
        for (class, pages) in classes {
            // A page of small blocks may leave its first one unused.
            let blocks_per_page =
                page_bytes(class).map_or(1, |bytes| bytes / class - usize::from(class <= 512));
            self.sparse.extend(sparse_pages(pages, blocks_per_page));
        }
        !self.sparse.is_empty()
    }

    /// Frees up to `count` blocks of the emptied pages. Returns whether more remain.
    pub(crate) fn release(&mut self, count: usize) -> bool {
        self.fillers.truncate(self.fillers.len().saturating_sub(count));
        !self.fillers.is_empty()
    }

    /// Makes a pass that has counted want every block.
    #[cfg(test)]
    pub(crate) fn empty_all_pages(&mut self) {
        self.sparse = self.pages.keys().copied().collect();
    }

    /// The number of blocks that it has counted.
    #[cfg(test)]
    pub(crate) fn blocks(&self) -> usize {
        self.pages.values().map(|(_, count)| count).sum()
    }
}

impl Relocate for Arc<[u8]> {
    fn relocate(&mut self, pass: &mut Defragmenter) {
        if self.is_unique() && pass.wants(<[u8]>::as_ptr(self).addr(), size_of::<usize>() + self.len()) {
            *self = Arc::from(&**self);
        }
    }
}

/// The emptiest of these pages, as many as have blocks that fit in the others.
fn sparse_pages(mut pages: Vec<(usize, usize)>, blocks_per_page: usize) -> Vec<usize> {
    let blocks: usize = pages.iter().map(|(_, count)| count).sum();
    let surplus = pages
        .len()
        .saturating_sub(blocks.div_ceil(blocks_per_page.max(1)));
    if surplus <= pages.len() / MIN_GAIN {
        return Vec::new();
    }
    pages.select_nth_unstable_by_key(surplus - 1, |(_, count)| *count);
    pages.into_iter().take(surplus).map(|(page, _)| page).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_emptiest_pages_are_chosen_and_only_for_a_gain() {
        let chosen = |counts: &[usize]| {
            BTreeSet::from_iter(sparse_pages(counts.iter().copied().enumerate().collect(), 10))
        };
        assert_eq!(chosen(&[9, 2, 7, 3, 8]), [1, 3].into());
        assert_eq!(chosen(&[9, 2, 7, 3, 10]), [1].into());
        assert!(chosen(&[]).is_empty() && chosen(&[1]).is_empty());
        assert!(chosen(&[[10; 50].as_slice(), &[1, 1]].concat()).is_empty());
    }

    #[test]
    fn a_pass_stops_once_its_copies_only_fill_new_pages() {
        // No allocator uses the first page, so every copy is in a page that the pass has not counted.
        const BYTES: usize = 8 << 10;
        let mut pass = Defragmenter::default();
        assert!(!pass.wants(0, BYTES));
        pass.empty_all_pages();
        let moved = (0..1000).filter(|_| pass.wants(0, BYTES)).count();
        assert!(pass.is_futile());
        assert_eq!(moved, NEW_PAGES_MAX_BYTES / BYTES + 1);
    }

    #[test]
    fn sizes_are_rounded_as_the_allocator_rounds_them() {
        assert_eq!(
            [40, 64, 65, 1000, 1025, 70_000].map(size_class),
            [48, 64, 80, 1024, 1280, 81_920]
        );
    }
}
