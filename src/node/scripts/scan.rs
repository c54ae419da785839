//! `SCAN` in a script. It uses the cursors of a connection's `SCAN`, so either can continue the other's scan.
//!
//! The leader caches the cursors that it has issued, and searches the keys for any other. If it does not find the key,
//! the scan restarts with larger steps.

use std::sync::Mutex;
use std::task::Poll;

use bytes::Bytes;

use super::timer::Timer;
use crate::base::glob::{self, Glob, Steps};
use crate::base::lock;
use crate::kv::{Error, Reply, Scan, ScanStep, View, prefix_end};
use crate::node::api::scan_cursor::{Cursor, Cursors};

/// A step ends early once its keys are this long together, counting [`KEY_BYTES`] more for each.
const REPLY_MAX_BYTES: usize = 8 << 20;
const KEY_BYTES: usize = 64;

/// A longer search for a cursor could exceed the time limit on every attempt.
const SEARCH_KEYS_MAX: usize = 2 << 20;

/// The work between two polls of the timer, in the steps of a pattern match. Passing a key costs [`KEY_BYTES`] steps.
const POLL_STEPS: usize = 64 << 10;

/// Returns the reply to one step. `Err` means that the script must end.
pub(crate) fn scan(
    view: &View,
    step: &ScanStep,
    cursors: &Mutex<Cursors>,
    timer: &mut Timer,
) -> Result<Reply, Error> {
    let cursor = Cursor::parse(step.cursor);
    let glob = Glob::new(step.pattern.as_deref().unwrap_or(b"*"));
    let prefix = Bytes::from(glob.prefix());
    let mut range = Scan::new(prefix.clone(), prefix_end(&prefix));
    let mut work = Work {
        timer,
        steps: Steps::new(POLL_STEPS),
    };
    let progress = match cursor {
        None => lock(cursors).start(view.applied()),
        Some(cursor) => match find_anchor(view, &range, cursor, cursors, &mut work)? {
            Some(anchor) => {
                range.from = range.from.max(anchor);
                cursor.progress()
            }
            None => cursor.progress().restarted(),
        },
    };
    let (mut candidates, mut bytes) = (Vec::new(), 0);
    let count = usize::try_from(progress.step_keys(step.count)).unwrap_or(usize::MAX);
    let rest = view.visit_typed(&range, count.min(REPLY_MAX_BYTES / KEY_BYTES), |key, kind, _| {
        if !step.nothing && step.kind.is_none_or(|wanted| wanted == kind) {
            candidates.push(Bytes::copy_from_slice(key));
        }
        bytes += KEY_BYTES + key.len();
        bytes < REPLY_MAX_BYTES
    });
    let mut keys = Vec::new();
    for key in candidates {
        if work.matches(&glob, &key)? {
            keys.push(Reply::Value(key));
        }
    }
    let next = rest.map_or(0, |rest| {
        lock(cursors).issue(Cursor::new(progress, view, &rest.from), rest.from)
    });
    Ok(Reply::List(vec![
        Reply::Value(next.to_string().into()),
        Reply::List(keys),
    ]))
}

fn find_anchor(
    view: &View,
    range: &Scan,
    cursor: Cursor,
    cursors: &Mutex<Cursors>,
    work: &mut Work<'_>,
) -> Result<Option<Bytes>, Error> {
    if let Some(anchor) = lock(cursors).anchor(cursor) {
        return Ok(Some(anchor));
    }
    for key in view.stored_keys(range).take(SEARCH_KEYS_MAX) {
        work.spend(KEY_BYTES)?;
        if cursor.points_to(view, key) {
            return Ok(Some(Bytes::copy_from_slice(key)));
        }
    }
    Ok(None)
}

/// Polls the timer after every [`POLL_STEPS`].
struct Work<'a> {
    timer: &'a mut Timer,
    steps: Steps,
}

impl Work<'_> {
    fn spend(&mut self, steps: usize) -> Result<(), Error> {
        self.steps.spend(steps);
        if self.steps.is_spent() {
            self.steps = Steps::new(POLL_STEPS);
            self.timer.poll()?;
        }
        Ok(())
    }

    fn matches(&mut self, glob: &Glob, key: &[u8]) -> Result<bool, Error> {
        let mut progress = glob::Progress::default();
        loop {
            self.spend(KEY_BYTES)?;
            if let Poll::Ready(matches) = glob.resume(key, &mut progress, &mut self.steps) {
                return Ok(matches);
            }
        }
    }
}
