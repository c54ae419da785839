//! What the console can do to a `dev` cluster.

use serde::Deserialize;

/// The body of `POST /control`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Control {
    pub node: u16,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Isolate,
    Delay,
    /// Ends both isolation and delay.
    Heal,
    /// Slows replication in the node's whole shard.
    SlowDown,
    SpeedUp,
}
