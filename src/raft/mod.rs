//! The Raft consensus algorithm, deterministic and free of I/O: no clocks, threads, sockets, files or global
//! randomness.
//!
//! A [`Raft`] is one server. Its caller, the *driver*, feeds it events ([`tick`](Raft::tick), [`step`](Raft::step),
//! [`propose`](Raft::propose), [`read`](Raft::read), [`persisted`](Raft::persisted)) and performs the work returned by
//! [`ready`](Raft::ready). The [crate documentation](crate) has an example.
//!
//! Comments cite the extended Raft paper ("Raft") and Ongaro's dissertation ("Diss."):
//!
//! - **Leader election** (Raft 5.2, 5.4.1; `election`). After a randomized timeout, a follower requests pre-votes and
//!   then votes. Voters with a live leader reject both. A new leader appends a no-op.
//! - **Log replication** (Raft 5.3; `leader`, `follower`, `progress`, `resend`, `throttle`). Requests are pipelined,
//!   and responses may arrive in any order. A follower with a conflicting log tells the leader where to retry.
//! - **Commitment** (Raft 5.4; `leader`, `quorum`). An entry of the current term that is durable on a majority is
//!   committed, along with all earlier entries.
//! - **Commits in memory** (`receipts`, `flag`, `doubt`). Optionally, an entry also commits once every voter holds it.
//!   A majority of voters that may have lost such entries elects no leader without the rest.
//! - **Reads** (Diss. 6.4; `read`, `lease`). The leader confirms its leadership and returns its commit index. The
//!   reader waits until it has applied that index.
//! - **Read leases of followers** (`holder`, `grants`). For a short time, the leader commits nothing that the holder
//!   has not received.
//! - **Log compaction** (Raft 7; `snapshot`, `log`, `progress`). A follower that needs compacted entries receives a
//!   snapshot in chunks. Installing it replaces log and membership together.
//! - **Membership changes** (Diss. 4; `reconfigure`, `catch_up`, `membership`). Voters change by joint consensus, one
//!   change at a time, effective on append. A new server is a learner until it has caught up.
//! - **Recovery** (`recovering`). A server that lost its log is excluded from quorums until it has resynced.
//! - **Contradictions** (`contradiction`). A server keeps committed entries that the others have lost.
//! - **Durability** (`ready`). A message is sent only after the state that it describes is durable.
//!
//! `docs/internals/raft.md` lists the main differences from the paper, and the remaining risks.

mod catch_up;
mod contradiction;
mod distance;
mod doubt;
mod election;
mod flag;
mod follower;
mod grants;
mod health;
mod holder;
mod inspect;
pub mod invariants;
mod journal;
mod leader;
mod lease;
mod log;
mod membership;
mod message;
mod node;
mod options;
mod progress;
mod quorum;
mod read;
mod ready;
mod receipts;
mod reconfigure;
mod recovering;
mod resend;
mod skip;
mod snapshot;
mod stalled_disk;
mod throttle;
mod types;

#[cfg(test)]
mod tests;

pub use catch_up::CatchUpStatus;
pub(crate) use election::Phase;
pub(crate) use health::{AppendPolicy, Health};
pub(crate) use holder::NoLease;
pub(crate) use journal::{Decision, Denial, LeaderLoss, StepDown};
pub use log::{CommittedConflict, Log};
pub use message::{
    AppendEntries, AppendEntriesResponse, Conflict, Envelope, Heartbeat, HeartbeatResponse, InstallSnapshot,
    InstallSnapshotResponse, LeaseEnvelope, Message, ReadIndex, ReadIndexResponse, RequestVote, TimeoutNow,
    VoteResponse,
};
pub(crate) use message::{LeaseMessage, MemoryMessage};
pub use node::{FollowerStatus, ProposeError, Raft, Recovered, RoleName, Status, TransferError};
pub use options::Options;
pub use progress::Window;
pub use ready::{ReadReady, Ready};
pub(crate) use receipts::{DiskWait, SYNC_MAX_MS};
pub use reconfigure::{Change, ChangeError};
pub(crate) use skip::SKIP_DISTANCE_MIN;
pub use types::{
    Addresses, Batch, Entry, EntryId, HardState, Index, Membership, NodeId, Payload, SnapshotHeader, Term,
    Ticks,
};
