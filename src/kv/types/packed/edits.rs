//! Makes many changes to a packed collection, and builds the result once.

use std::ops::Range;

use arrayvec::ArrayVec;

use super::{COLUMNS_MAX_BYTES, LEN_MAX, Layout, NAMES_MAX, Packed, header};
use crate::kv::types::Entry;
use crate::kv::types::summary::Summary;

/// Replaces the entries at these indexes with one entry or none.
pub(in crate::kv::types) type Edit<'a> = (Range<usize>, Option<Entry<'a>>);

/// These ascending indexes as ranges, of which no two are adjacent.
pub(in crate::kv::types) fn runs(indexes: &[usize]) -> impl DoubleEndedIterator<Item = Range<usize>> {
    let runs = indexes.chunk_by(|index, next| index + 1 == *next);
    runs.filter_map(|run| Some(*run.first()?..run.last()? + 1))
}

/// The edits that remove the [`runs`] of these indexes.
pub(in crate::kv::types) fn removals(indexes: &[usize]) -> Vec<Edit<'static>> {
    runs(indexes).map(|run| (run, None)).collect()
}

impl Packed {
    /// Applies edits whose indexes exist, ascend and do not overlap. `summary` computes that of the result.
    ///
    /// Returns `None` if the result does not fit.
    pub(in crate::kv::types) fn splice_all(
        &self,
        edits: &[Edit<'_>],
        summary: &dyn Fn() -> Summary,
    ) -> Option<Packed> {
        #[cfg(test)]
        if super::IS_DISABLED.get() {
            return None;
        }
        let (old, layout, mut rows) = (self.columns(), self.layout(), self.iter());
        let mut tags = ArrayVec::<u8, NAMES_MAX>::new();
        let mut payloads = ArrayVec::<u8, { 2 * COLUMNS_MAX_BYTES }>::new();
        let mut kept_from = 0;
        for (indexes, new) in edits.iter().chain([&(self.len()..self.len(), None)]) {
            if kept_from < indexes.start {
                let (start, end) = (rows.seek(kept_from), rows.seek(indexes.start));
                tags.try_extend_from_slice(old.tags.get(start.0..end.0)?).ok()?;
                payloads
                    .try_extend_from_slice(old.payloads.get(start.1..end.1)?)
                    .ok()?;
            }
            kept_from = indexes.end;
            let Some((name, value)) = new else { continue };
            for cell in layout.encode((name, value))?.iter().take(layout.cells()) {
                tags.try_push(cell.tag).ok()?;
                payloads.try_extend_from_slice(cell.payload()).ok()?;
            }
        }
        let len = Some(tags.len() / layout.cells()).filter(|len| *len <= layout.max_len())?;
        let order = match layout {
            Layout::Scores => self.order_after(edits),
            _ => Vec::new(),
        };
        let bytes =
            Some(order.len() + tags.len() + payloads.len()).filter(|bytes| *bytes <= layout.max_bytes())?;
        let summary = summary();
        let (header, digest) = (header(layout, len, summary.bytes), summary.digest.to_le_bytes());
        let digest: &[u8] = if layout.has_digest(len) { &digest } else { &[] };
        let parts: [&[u8]; 5] = [&header, digest, &order, &tags, &payloads];
        Some(Packed::from_parts(parts, header.len() + digest.len() + bytes))
    }

    /// The order of a sorted set after edits that leave at most [`LEN_MAX`] entries.
    fn order_after(&self, edits: &[Edit<'_>]) -> Vec<u8> {
        const REMOVED: u8 = u8::MAX;
        // The new index of each old entry, and the new entries with theirs.
        let (mut moved, mut added) = (Vec::with_capacity(self.len()), Vec::new());
        let (mut next, last) = (0, (self.len()..self.len(), None));
        for (indexes, new) in edits.iter().chain([&last]) {
            let end = next + (indexes.start - moved.len()) as u8;
            moved.extend(next..end);
            moved.resize(indexes.end, REMOVED);
            added.extend(new.as_ref().map(|(name, score)| (&**score, &**name, end)));
            next = end + u8::from(new.is_some());
        }
        let new_index = |old: &u8| moved.get(usize::from(*old)).copied().unwrap_or(REMOVED);
        let mut order = Vec::with_capacity(LEN_MAX);
        order.extend(self.columns().order.iter().map(new_index));
        added.sort_unstable();
        for (earlier, (score, name, index)) in added.into_iter().enumerate() {
            order.insert(self.rank((name, score)) + earlier, index);
        }
        order.retain(|index| *index != REMOVED);
        order
    }
}
