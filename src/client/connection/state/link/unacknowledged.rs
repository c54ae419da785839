//! The requests whose replies the proxy may lack. A write starts only once all of those can be recovered, because
//! they cannot run again after it.

use std::collections::VecDeque;

use crate::kv::CarriedRead;

/// The reads that one note carries.
const CARRIED_MAX_BYTES: usize = 16 << 10;

/// How many writes take an entry after one has had to wait behind a write that might not. Otherwise the callers that
/// share a connection would take turns.
const LOGGED_AFTER_WAIT: u32 = 64;

#[derive(Default)]
pub(crate) struct Unacknowledged {
    /// The number that follows the last request of which there will be no record.
    unrecorded_end: u64,
    /// The same for the last write that may skip the log.
    skippable_end: u64,
    logged_left: u32,
    /// The reads since the last write.
    reads: VecDeque<CarriedRead>,
    read_bytes: usize,
    /// The acknowledgement that the deferred request waits for.
    pub(crate) awaited: Option<u64>,
}

impl Unacknowledged {
    pub(crate) fn add_unrecorded(&mut self, number: u64) {
        self.unrecorded_end = self.unrecorded_end.max(number + 1);
    }

    /// `bytes` is the size of the request.
    pub(crate) fn add_read(
        &mut self,
        number: u64,
        bytes: usize,
        acknowledged: u64,
        read: impl FnOnce() -> CarriedRead,
    ) {
        if bytes > CARRIED_MAX_BYTES {
            return self.add_unrecorded(number);
        }
        let read = read();
        self.read_bytes += read.bytes();
        self.reads.push_back(read);
        while let Some(oldest) = self.reads.front()
            && (oldest.number < acknowledged || self.read_bytes > CARRIED_MAX_BYTES)
        {
            self.read_bytes -= oldest.bytes();
            self.add_unrecorded(oldest.number);
            self.reads.pop_front();
        }
    }

    /// Whether a write must wait, and records for what. It needs at least the acknowledgement `least`.
    pub(crate) fn holds_back(&mut self, acknowledged: u64, least: u64, carries_reads: bool) -> bool {
        if acknowledged < self.skippable_end {
            self.logged_left = LOGGED_AFTER_WAIT;
        }
        let uncarried = self.reads.back().filter(|_| !carries_reads);
        let needed = uncarried
            .map_or(0, |last| last.number + 1)
            .max(least)
            .max(self.unrecorded_end)
            .max(self.skippable_end);
        self.awaited = Some(needed).filter(|needed| acknowledged < *needed);
        self.awaited.is_some()
    }

    /// Whether the write with this number may skip the log. `is_alone` says that no request has arrived with it.
    pub(crate) fn may_skip_log(&mut self, number: u64, acknowledged: u64, is_alone: bool) -> bool {
        self.logged_left = self.logged_left.saturating_sub(1);
        let may_skip = is_alone && acknowledged == number && self.logged_left == 0;
        if may_skip {
            self.skippable_end = number + 1;
        }
        may_skip
    }

    /// Removes the reads that the next write must carry.
    pub(crate) fn take_reads(&mut self, acknowledged: u64) -> impl Iterator<Item = CarriedRead> {
        self.read_bytes = 0;
        std::mem::take(&mut self.reads)
            .into_iter()
            .filter(move |read| read.number >= acknowledged)
    }
}
