//! The calls that differ between operating systems. No other module names one.
//!
//! `linux` and `portable` define the same items. `portable` serves macOS with POSIX calls alone, so that its tests also
//! run on Linux. Where it does less, it says what that costs.
//!
//! Syncing needs no item here. On macOS, `fsync` leaves data in the drive's cache, but the standard library implements
//! both `File::sync_data` and `File::sync_all` with `F_FULLFSYNC`.

mod heap;
#[cfg(target_os = "linux")]
mod linux;
#[cfg(any(test, not(target_os = "linux")))]
mod portable;
mod posix;
#[cfg(test)]
mod tests;

use std::time::{Duration, UNIX_EPOCH};

#[cfg(target_os = "linux")]
use linux as system;
#[cfg(not(target_os = "linux"))]
use portable as system;

pub(crate) use heap::{next_job, purge, release_empty_pages};
pub(crate) use posix::{ProcessStats, Ready, Watched, exit_on_signals_as_init, host_name, is_ignored};
pub use system::disable_huge_pages;
pub(crate) use system::{
    Descendants, Poller, ResidentMemory, abstract_socket_address, allocate_from_file, available_memory_bytes,
    drop_cache, exit_with_parent, has_hung_up, is_on_disk, is_open_for_writing, limit_tcp_output,
    lower_thread_priority, machine_memory_bytes, memory_usage, open_files, own_executable, reopen_direct,
    set_process_name, tcp_input, time_with_suspend, unacknowledged_bytes, unsent_bytes,
};

/// What the kernel knows about a connection's input.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TcpInput {
    /// How long the peer can take to send more after a segment: our delay of the acknowledgement, and a round trip.
    pub(crate) reaction_time: Duration,
    pub(crate) least_round_trip: Duration,
    /// Grows with each new segment, also if that completes no TLS record, or is out of order. After a retransmission
    /// timeout, Linux sends new data or its close before the rest of what was lost (RFC 5682).
    pub(crate) progress: u64,
}

/// The memory of a container or a machine, for all of its processes, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryUsage {
    pub(crate) limit: u64,
    /// Includes the page cache, which the kernel can reclaim.
    pub(crate) free: u64,
}

/// The wall clock, as the time since 1970-01-01 UTC. It is zero for a clock that is set earlier.
pub(crate) fn unix_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl ProcessStats {
    /// Takes several system calls, so it does not belong on the path of a request.
    pub(crate) fn read() -> ProcessStats {
        system::process_stats()
    }

    /// Has only the CPU times, and takes one system call.
    pub(crate) fn read_cpu() -> ProcessStats {
        posix::cpu_times()
    }
}
