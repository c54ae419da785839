//! Connections to the other members, and membership changes.

mod admission;
mod changes;
mod joining;
mod leader_tasks;
mod roster;

pub use admission::admit;
pub use changes::{Changes, deadline_for};
pub use joining::{JoinAction, Joining, is_admitted};
pub use leader_tasks::LeaderTasks;
pub use roster::{Roster, removal_notice};
