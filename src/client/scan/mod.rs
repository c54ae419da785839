//! SCAN with cursors that work on any node.
//!
//! Keys are returned in byte order, so a position is a key of up to 64 KiB. A cursor has only 53 bits, because some
//! clients keep it in a double. It therefore holds a fingerprint of the *anchor*, the first key of the next step. No
//! cursor state is replicated, and nothing is stored per key. A node finds the anchor in one of three places:
//!
//! 1. In its cache, if it issued the cursor itself (`node::scan_cursor`).
//! 2. Among the keys (`search`). The search starts where this node last saw the same scan, so a scan that moves between
//!    nodes costs each of them about one pass over the keys in total.
//! 3. In the feed history, if the anchor has been deleted.
//!
//! If the anchor was deleted and has left the history too, the scan restarts at the first key. That repeats keys, as
//! SCAN may, and misses none. Each restart makes the steps larger, and the last one returns all keys in one streamed
//! reply, so a scan terminates whatever is deleted.
//!
//! Another key is mistaken for the anchor with a probability of 2^-44 for each key that the search examines.

pub(super) mod range;
mod search;
pub(super) mod slots;
#[cfg(test)]
mod tests;

use std::sync::Mutex;

use bytes::Bytes;

use crate::base::glob::Glob;
use crate::base::lock;
use crate::client::commands::{RangeRead, ScanStep, ViewRead};
use crate::kv::{Scan, prefix_end};
use crate::node::HeldView;
pub(super) use crate::node::scan_cursor::{Cursor, Cursors};
use range::nth_key;
use search::Search;

/// The keys that a read may list, as far as that is known before its view is taken. `None` for a backup.
pub(super) fn extent(cursors: &Mutex<Cursors>, read: &ViewRead) -> Option<Scan> {
    match read {
        // The limit does not count the keys that a filter omits.
        ViewRead::Range(range) if range.pattern.is_some() || range.kind.is_some() => {
            Some(Scan::new(range.scan.from.clone(), range.scan.to.clone()))
        }
        ViewRead::Range(range) => Some(range.scan.clone()),
        ViewRead::Scan(step) => {
            let mut scan = matching(step);
            match Cursor::parse(step.cursor).map(|cursor| (cursor, lock(cursors).anchor(cursor))) {
                None => scan.limit = Some(step.count),
                Some((cursor, Some(anchor))) => {
                    (scan.from, scan.limit) = (
                        scan.from.clone().max(anchor),
                        Some(cursor.progress().step_keys(step.count)),
                    )
                }
                Some((_, None)) => {}
            }
            Some(scan)
        }
        ViewRead::RandomKey | ViewRead::Slot { .. } => Some(Scan::new(Bytes::new(), None)),
        ViewRead::Backup(_) => None,
    }
}

/// The keys with the prefix of a step's pattern. Permissions are checked against this prefix, so cursors reveal nothing
/// about keys that the user may not read.
fn matching(step: &ScanStep) -> Scan {
    let prefix = Bytes::from(Glob::new(step.pattern.as_deref().unwrap_or_default()).prefix());
    let end = prefix_end(&prefix);
    Scan::new(prefix, end)
}

/// Plans one step. Returns the next cursor, which is 0 at the end, and the keys to reply with. A new scan takes
/// its identity from `random`.
pub(super) async fn plan(
    cursors: &Mutex<Cursors>,
    view: &HeldView,
    cursor: Option<Cursor>,
    step: ScanStep,
    random: u64,
) -> (u64, RangeRead) {
    let mut scan = matching(&step);
    scan.limit = step.nothing.then_some(0);
    let progress = match cursor {
        None => lock(cursors).start(random),
        Some(cursor) => match find_anchor(cursors, view, cursor, &scan.from).await {
            Some(anchor) => {
                scan.from = scan.from.max(anchor);
                cursor.progress()
            }
            None => cursor.progress().restarted(),
        },
    };
    let mut next = 0;
    if let Ok(anchor) = nth_key(view, scan.clone(), progress.step_keys(step.count)).await {
        scan.to = Some(anchor.clone());
        next = lock(cursors).issue(Cursor::new(progress, view, &anchor), anchor);
    }
    let range = RangeRead {
        scan,
        pattern: step.pattern,
        values: false,
        kind: step.kind,
    };
    (next, range)
}

async fn find_anchor(
    cursors: &Mutex<Cursors>,
    view: &HeldView,
    cursor: Cursor,
    prefix: &Bytes,
) -> Option<Bytes> {
    let hint = {
        let cursors = lock(cursors);
        if let Some(anchor) = cursors.anchor(cursor) {
            return Some(anchor);
        }
        cursors.hint(cursor)
    };
    Search::new(view, cursor, prefix).run(hint).await
}
