//! Connections to the other members, and membership changes.

mod changes;
mod leader_tasks;
mod roster;

pub use changes::{Changes, deadline_for};
pub use leader_tasks::LeaderTasks;
pub use roster::{REMOVED, Roster};
