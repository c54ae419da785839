//! Measures the resident memory of the process for the replica.

use std::fs::File;
use std::io::{self, Read, Seek};

use crate::raft::Ticks;

/// The time between two measurements on a busy node. One takes about 10 µs and never blocks.
const MEASURE_INTERVAL_MS: u64 = 10;

/// A limit on resident memory.
#[derive(Clone, Copy, Debug)]
pub(super) struct MemoryLimit {
    pub(super) bytes: u64,
    /// Asks the allocator to return free memory to the system. Must not block.
    pub(super) purge: fn(),
}

#[derive(Debug)]
pub(super) struct MemoryGauge {
    pub(super) limit: MemoryLimit,
    /// Stays open, so that measuring needs no file descriptor.
    status: File,
    text: Vec<u8>,
    due: Ticks,
}

impl MemoryGauge {
    /// Returns `None`, after a warning, if the system does not report resident memory.
    pub(super) fn open(limit: MemoryLimit) -> Option<MemoryGauge> {
        let opened = File::open("/proc/self/status").and_then(|status| {
            let mut gauge = MemoryGauge {
                limit,
                status,
                text: Vec::new(),
                due: Ticks(0),
            };
            gauge.read().map(|_| gauge)
        });
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot read /proc/self/status; limits.max_resident_memory has no effect");
        };
        opened.inspect_err(warn).ok()
    }

    /// Returns the resident bytes if a measurement is due.
    pub(super) fn measure_if_due(&mut self, now: Ticks) -> Option<u64> {
        if now < self.due {
            return None;
        }
        self.due = now.after(MEASURE_INTERVAL_MS);
        let bytes = self.read().ok()?;
        // Early enough that memory which is merely cached does not count as a problem.
        if bytes > self.limit.bytes / 4 * 3 {
            (self.limit.purge)();
        }
        Some(bytes)
    }

    fn read(&mut self) -> io::Result<u64> {
        self.text.clear();
        self.status.rewind()?;
        self.status.read_to_end(&mut self.text)?;
        let text = String::from_utf8_lossy(&self.text);
        let field = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kibibytes = field.and_then(|field| field.split_whitespace().next()?.parse::<u64>().ok());
        Ok(kibibytes.ok_or(io::ErrorKind::InvalidData)? << 10)
    }
}
