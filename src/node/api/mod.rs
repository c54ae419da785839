//! The types that callers exchange with a node: requests, outcomes, status and latency metrics.

mod inspection;
mod linked_wait;
mod log_tail;
mod permit;
mod protection;
mod proxies;
mod redis_mode;
mod request;
mod resources;
pub(crate) mod scan_cursor;
mod split;
mod stages;
mod status;
mod task;
mod views;
mod withdrawal;

pub(crate) use inspection::{Browse, Cursor, Cursors, Inspection};
pub(crate) use linked_wait::LinkedWait;
pub(crate) use log_tail::{LogTail, Rescue};
pub(crate) use permit::Permit;
pub(crate) use protection::{LastBackup, Protection};
pub(crate) use proxies::{Proxies, ProxyDetails, ProxyView};
pub(crate) use redis_mode::RedisMode;
pub(crate) use request::Answers;
pub use request::{Answer, MembershipChange, Outcome, ReadMode};
pub(crate) use resources::{CommandCalls, MemoryReport, Resources};
pub(crate) use split::{KnownShard, SplitInfo, SplitStep};
pub use stages::Stamp;
pub(crate) use stages::{Stage, Stages, WriteTimings};
pub(crate) use status::{Member, MemberProgress, Role, Status, Versions};
pub(crate) use task::{InFlight, Task, Tasks, TrackedReads};
pub(crate) use views::{HeldView, Views};
pub(crate) use withdrawal::{Presence, Silence, Withdrawal, abandoned_write};
