//! Connections to the other members, and membership changes.

mod admission;
mod changes;
mod joining;
mod leader_tasks;
mod roster;

pub(crate) use admission::admit;
pub(crate) use changes::{Changes, deadline_for};
pub(crate) use joining::is_admitted;
pub use joining::{JoinAction, Joining};
pub(crate) use leader_tasks::LeaderTasks;
pub(crate) use roster::{Roster, removal_notice};
