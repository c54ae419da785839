//! What a member tells its peers about itself: its release in the handshake, and its health in periodic reports.

use super::proto::peer as proto;
use crate::kv::FeatureLevel;

pub(crate) use proto::CommonSettings;

/// The software that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Release {
    /// The release's version, such as `0.1.1`: at most 64 printable ASCII characters, without spaces.
    pub version: String,
    /// The highest cluster feature level that the release supports.
    pub max_level: u32,
}

impl Release {
    /// The oldest release that this one runs beside. Its highest level is [`FeatureLevel::FLOOR`].
    pub(crate) const PREVIOUS: &str = "0.1.7";

    const VERSION_MAX_BYTES: usize = 64;

    /// Creates a release. The version ends up in logs and in `STATUS`, so it is truncated to 64 characters, and any
    /// character that is not printable ASCII becomes `?`.
    pub fn new(version: &str, max_level: u32) -> Release {
        let printable = version
            .chars()
            .map(|c| if c.is_ascii_graphic() { c } else { '?' });
        Release {
            version: printable.take(Self::VERSION_MAX_BYTES).collect(),
            max_level,
        }
    }

    /// The release of this program.
    pub fn current() -> Release {
        Release::new(env!("CARGO_PKG_VERSION"), FeatureLevel::LATEST.0)
    }

    pub(super) fn to_proto(&self) -> proto::Release {
        proto::Release {
            version: self.version.clone(),
            max_level: self.max_level,
        }
    }
}

/// A member's current health, sent one way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The highest feature level that the member accepts: that of its release, or lower if it is pinned.
    pub allowed_level: u32,
    /// The member's wall clock, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
    /// The member's estimate of the current log time in milliseconds, if it has one.
    pub log_time_ms: Option<u64>,
    /// The member's monotonic clock in milliseconds, since 0.1.7.
    pub(crate) ticks: Option<u64>,
    /// The member's disk is nearly full.
    pub low_on_space: bool,
    /// The member's disk has stopped completing writes.
    pub disk_stalled: bool,
    /// The member's state differs from that of the majority.
    pub diverged: bool,
    /// The member is the leader and admits only writes that free space.
    pub read_only: bool,
    /// The sender is low on space and has used half of what remained.
    pub reserve_depleted: bool,
    /// The member's disk is slow, or it is the leader and needs a slow disk for its quorum.
    pub(crate) slow_log: bool,
    /// The member has begun a graceful stop.
    pub(crate) stopping: bool,
    /// The member is behind in applying the log.
    pub(crate) apply_stalled: bool,
    /// The member has reached its limit on resident memory.
    pub(crate) memory_full: bool,
    /// The digest of the users in the member's configuration, or 0 if it reports none.
    pub(crate) users_digest: u64,
    /// The member's `node.priority`, or 0 while it is stopping.
    pub(crate) priority: u32,
    /// The member is the leader, and all other voters respond to it.
    pub(crate) hears_all_voters: bool,
    /// Identifies the member's oldest write if that has waited long for the leader, and is 0 otherwise.
    pub(crate) delayed_write: u64,
    /// The member is the leader, and a long script or transaction holds up its log.
    pub(crate) executing: bool,
    /// The member serves stale reads, and asks the leader to send it each commit index at once.
    pub(crate) wants_commits: bool,
    /// The member hands leadership over, and has yet to answer the last writes of its clients.
    pub(crate) draining: bool,
    /// The member is the leader, and its quorum is too far away for a read lease without promises.
    pub(crate) needs_promises: bool,
    /// The member is near its limit on resident memory.
    pub(crate) memory_tight: bool,
    /// A snapshot, or a member that catches up, keeps the member's memory from being freed.
    pub(crate) memory_retained: bool,
    /// The member is the leader, and has recently delayed writes.
    pub(crate) write_delay: Option<WriteDelay>,
    pub(crate) allowance: Allowance,
    pub(crate) settings: Option<CommonSettings>,
}

/// Why a leader holds writes back. The numbers are those of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteDelay {
    Memory = 1,
    Snapshot = 2,
    CatchUp = 3,
    Log = 4,
    Eviction = 5,
    LargeWrite = 6,
    Script = 7,
    LongEntry = 8,
    Speculation = 9,
    Rename = 10,
    Replies = 11,
    Disk = 13,
}

impl WriteDelay {
    pub(crate) const ALL: [WriteDelay; 12] = [
        Self::Memory,
        Self::Snapshot,
        Self::CatchUp,
        Self::Log,
        Self::Eviction,
        Self::LargeWrite,
        Self::Script,
        Self::LongEntry,
        Self::Speculation,
        Self::Rename,
        Self::Replies,
        Self::Disk,
    ];

    /// Its position in [`Self::ALL`].
    pub(crate) fn index(self) -> usize {
        Self::ALL.iter().take_while(|other| **other != self).count()
    }

    /// Its name in the metrics.
    pub(crate) fn label(self) -> &'static str {
        self.names().0
    }

    /// Its text in `STATUS`, in the console and in `BUSY`.
    pub(crate) fn reason(self) -> &'static str {
        self.names().1
    }

    fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::Memory => (
                "memory",
                "earlier writes are using the little memory that is free",
            ),
            Self::Snapshot => (
                "snapshot",
                "the leader is writing a snapshot, and has little free memory",
            ),
            Self::CatchUp => (
                "catch_up",
                "a follower is catching up, and the leader has little free memory for its log",
            ),
            Self::Log => (
                "log",
                "the leader's log is nearly full until its snapshot is written",
            ),
            Self::Eviction => ("eviction", "the leader is evicting keys to make space"),
            Self::LargeWrite => (
                "large_write",
                "a large write needs memory that other work still holds",
            ),
            Self::Script => ("script", "the leader is busy with slow scripts"),
            Self::LongEntry => (
                "long_entry",
                "the leader is busy with a long script or transaction",
            ),
            Self::Speculation => (
                "speculation",
                "the leader is still working through earlier scripts and entries",
            ),
            Self::Rename => (
                "rename",
                "the size of a write depends on a RENAME, MOVE or SWAPDB that may be in flight",
            ),
            Self::Replies => ("replies", "too many large replies for the leader's free memory"),
            Self::Disk => ("disk", "earlier entries are waiting for slow disks"),
        }
    }
}

/// What a member's memory allows one entry. `u64::MAX` is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Allowance {
    pub(crate) allocation_bytes: u64,
    pub(crate) execution_bytes: u64,
    /// `None` without a limit.
    pub(crate) spare_bytes: Option<u64>,
    pub(crate) cache_target_bytes: Option<u64>,
}

impl Default for Allowance {
    fn default() -> Allowance {
        Allowance {
            allocation_bytes: u64::MAX,
            execution_bytes: u64::MAX,
            spare_bytes: None,
            cache_target_bytes: None,
        }
    }
}

impl Report {
    pub(super) fn to_proto(self) -> proto::Report {
        let limited = |bytes: u64| (bytes < u64::MAX).then_some(bytes);
        proto::Report {
            allowed_level: self.allowed_level,
            wall_ms: self.wall_ms,
            log_time_ms: self.log_time_ms,
            ticks: self.ticks,
            low_on_space: self.low_on_space,
            disk_stalled: self.disk_stalled,
            diverged: self.diverged,
            read_only: self.read_only,
            reserve_depleted: self.reserve_depleted,
            slow_log: self.slow_log,
            stopping: self.stopping,
            apply_stalled: self.apply_stalled,
            memory_full: self.memory_full,
            users_digest: self.users_digest,
            priority: self.priority,
            hears_all_voters: self.hears_all_voters,
            delayed_write: self.delayed_write,
            executing: self.executing,
            wants_commits: self.wants_commits,
            draining: self.draining,
            settings: self.settings,
            needs_promises: self.needs_promises,
            allocation_bytes: limited(self.allowance.allocation_bytes),
            execution_bytes: limited(self.allowance.execution_bytes),
            spare_bytes: self.allowance.spare_bytes,
            cache_target_bytes: self.allowance.cache_target_bytes,
            memory_tight: self.memory_tight,
            memory_retained: self.memory_retained,
            write_delay: self.write_delay.map_or(0, |delay| delay as u32),
        }
    }

    pub(super) fn from_proto(report: proto::Report) -> Report {
        Report {
            allowed_level: report.allowed_level,
            wall_ms: report.wall_ms,
            log_time_ms: report.log_time_ms,
            ticks: report.ticks,
            low_on_space: report.low_on_space,
            disk_stalled: report.disk_stalled,
            diverged: report.diverged,
            read_only: report.read_only,
            reserve_depleted: report.reserve_depleted,
            slow_log: report.slow_log,
            stopping: report.stopping,
            apply_stalled: report.apply_stalled,
            memory_full: report.memory_full,
            users_digest: report.users_digest,
            priority: report.priority,
            hears_all_voters: report.hears_all_voters,
            delayed_write: report.delayed_write,
            executing: report.executing,
            wants_commits: report.wants_commits,
            draining: report.draining,
            settings: report.settings,
            needs_promises: report.needs_promises,
            memory_tight: report.memory_tight,
            memory_retained: report.memory_retained,
            write_delay: WriteDelay::ALL
                .into_iter()
                .find(|delay| *delay as u32 == report.write_delay),
            allowance: Allowance {
                allocation_bytes: report.allocation_bytes.unwrap_or(u64::MAX),
                execution_bytes: report.execution_bytes.unwrap_or(u64::MAX),
                spare_bytes: report.spare_bytes,
                cache_target_bytes: report.cache_target_bytes,
            },
        }
    }
}
