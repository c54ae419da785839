//! The catalog of deliberate bugs that test the simulator, and the switch that selects one.
//!
//! The bugs themselves are in `tests/mutants/`. The `mutants` example injects them into a copy of the source tree, each
//! behind a switch. Selecting a bug affects only that copy, and only with the `mutants` feature.
//! [`Mutant`] lists the bugs of release 0.1.0. Later ones are described beside their replacements and selected by name.

macro_rules! mutants {
    ($($name:ident $area:literal $what:literal,)*) => {
        /// A known bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $(#[doc = $what] $name,)*
        }

        impl Mutant {
            /// Every mutant.
            pub const ALL: &[Mutant] = &[$(Mutant::$name),*];

            /// The name of the bug in `tests/mutants/`.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Mutant::$name => stringify!($name),)*
                }
            }

            /// Returns the affected module and a description of the bug.
            pub const fn describe(self) -> (&'static str, &'static str) {
                match self {
                    $(Mutant::$name => ($area, $what),)*
                }
            }
        }
    };
}

mutants! {
    VoteWithoutLogCheck "raft/election" "A vote is granted without checking the candidate's log",
    LogLengthBeforeTerm "raft/election" "Logs are compared by length, ignoring terms",
    VoteTwice "raft/election" "A node votes for two candidates in one term",
    VoteBeforeDurable "raft/node" "A vote is sent before it is durable",
    VoteNotWritten "raft/ready" "The vote is not persisted",
    StepDownForgetsVote "raft/node" "A candidate forgets its vote when it steps down within a term",
    EarlierVoteCounts "raft/election" "A vote from an earlier election is counted",
    PreVoteChangesTerm "raft/election" "A pre-vote raises the recipient's term",
    NoCheckQuorum "raft/leader" "A leader without a quorum keeps leading",
    OldTermIsHeard "raft/node" "A message from an earlier term is treated as current",
    TransferNeverEnds "raft/leader" "A failed leadership transfer never times out",
    NumbersBeginAgain "raft/node" "Request numbers start at 1 again after a restart",
    MatchIndexFalls "raft/progress" "A late response lowers match_index",
    NextBelowMatch "raft/progress" "A late rejection sets next_index to match_index or below",
    TruncateAlways "raft/log" "Every AppendEntries truncates the log after its last entry",
    ConflictIsKept "raft/log" "An existing entry is kept despite a conflicting term",
    ConflictStaysOnDisk "raft/ready" "An entry replaced in memory is not replaced on disk",
    PrevTermUnchecked "raft/follower" "The consistency check ignores the term",
    HeartbeatCommitsAll "raft/leader" "A heartbeat's commit index is not capped for a lagging follower",
    AckBeforeSync "raft/follower" "A follower acknowledges entries before they are durable",
    LeaderCountsUnsynced "raft/leader" "A leader counts itself before its entries are durable",
    MinorityCommits "raft/quorum" "Half of the voters, rounded down, commit an entry",
    MinorityElects "raft/quorum" "Half of the voters, rounded down, elect a leader",
    EarlierTermCommits "raft/leader" "An earlier term's entry is committed by counting replicas (Raft figure 8)",
    ReplacedWriteCounts "raft/ready" "A completed disk write counts for entries replaced since it began",
    AnswerOutlivesTerm "raft/ready" "A response waiting for the disk is sent after the term changes",
    ApplyUncommitted "raft/node" "Entries are applied as soon as they are appended",
    NoJointStep "raft/reconfigure" "Voters change in one step, before the leader commits in its term",
    JointEndsAtOnce "raft/reconfigure" "A joint configuration ends before it is committed",
    ChangeBeforeNoop "raft/reconfigure" "A leader changes the membership before it commits in its term",
    ChangeWhileChanging "raft/reconfigure" "A membership change starts while another is in progress",
    OutgoingIgnored "raft/quorum" "The new voters decide alone in a joint configuration",
    LearnerCounts "raft/quorum" "A learner counts toward quorums",
    MembershipOnCommit "raft/membership" "A membership takes effect when applied instead of when appended",
    MembershipStays "raft/follower" "A membership stays in effect after its entry is replaced",
    RemovedLeaderStays "raft/reconfigure" "A removed leader keeps leading",
    WipedIsThought "raft/reconfigure" "A wiped member's earlier acknowledgements still count",
    WipedIsLetIn "transport/members" "A member is admitted with a different data directory",
    RecoveringVotes "raft/recovering" "A recovering node votes",
    RecoveringCounts "raft/leader" "A recovering node counts toward quorums",
    RecoveringKeepsMatch "raft/recovering" "A recovering node keeps its old match_index",
    RecoveryEndsEarly "raft/recovering" "Recovery ends before the node has caught up",
    InstallKeepsConflict "raft/log" "Installing a snapshot keeps a conflicting log",
    InstallKeepsDurable "raft/ready" "A log's durable index survives its replacement by a snapshot",
    OldSnapshotInstalled "raft/snapshot" "A snapshot older than the commit index is installed",
    UnwrittenDropped "raft/snapshot" "Compaction drops entries that are not yet on disk",
    SnapshotOfLaterMembership "raft/snapshot" "A snapshot stores a membership later than its last entry",
    SnapshotAhead "node/snapshot" "A snapshot claims entries that are not yet applied",
    ChunkOutOfOrder "node/snapshot" "Snapshot chunk numbers and the final hash are not checked",
    LeaseOutlivesTransfer "raft/lease" "A leader uses its read lease during and after a transfer",
    LeaseFromAnswer "raft/lease" "A read lease starts at the response instead of the request",
    ShortPromise "raft/leader" "A promise shorter than the read lease extends it",
    NoDriftMargin "raft/lease" "A read lease has no margin for clock drift",
    PromiseEndsWithTerm "raft/election" "A voter forgets its lease promise when the term changes",
    PromiseForgotten "raft/node" "A voter forgets its lease promise when it restarts",
    ReadWithoutQuorum "raft/read" "A leader serves reads without confirming its leadership",
    ReadBeforeFirstCommit "raft/read" "A new leader serves reads before it knows the commit index",
    ReadRoundReused "raft/read" "A read is confirmed by a round that started before it",
    AnyReadAnswerCounts "raft/read" "A response to an earlier ReadIndex request is accepted",
    ReadBeforeApplied "node/requests" "A read is served before its index is applied",
    AnswerWhenProposed "node/replica" "A write is acknowledged as soon as the leader appends it",
    UnknownIsTryAgain "node/requests" "An unknown outcome is reported as a definite failure",
    ForwardedTwice "node/requests" "A follower resends a write after losing its connection to the leader",
    OtherEntryAnswers "node/requests" "A write gets the reply of a different entry at its index",
    ForwardedInAnyTerm "node/replica" "A leader accepts writes forwarded in another term",
    WritesOvertake "node/requests" "A write is forwarded while an earlier one may still be retried",
    LocalTimeApplied "node/replica" "Entries are applied using the local clock",
    TermAfterEntries "raft/ready" "Entries are persisted before their term",
    SyncSkipped "storage/wal" "A batch is written but not synced",
    SyncRetried "storage/wal" "A failed sync is retried and treated as successful",
    NameNotSynced "storage/wal" "A new segment's directory entry is not synced",
    TornBatchStays "storage/wal" "A torn batch is left after the end of the log",
}

#[cfg(not(feature = "mutants"))]
mod chosen {
    use super::Mutant;

    /// Whether this bug is selected: always false without the feature `mutants`.
    #[inline(always)]
    pub const fn is(_: Mutant) -> bool {
        false
    }
}

#[cfg(feature = "mutants")]
mod chosen {
    use std::cell::RefCell;

    use super::Mutant;

    thread_local! {
        /// Supports `MUTANT=VoteTwice cargo test --lib --features mutants` in the patched copy.
        static CHOSEN: RefCell<Option<String>> = RefCell::new(std::env::var("MUTANT").ok());
    }

    /// Whether this bug is selected on this thread.
    #[inline]
    pub fn is(mutant: Mutant) -> bool {
        is_named(mutant.name())
    }

    /// Whether the bug with this name is selected on this thread.
    #[inline]
    pub fn is_named(name: &str) -> bool {
        CHOSEN.with_borrow(|chosen| chosen.as_deref() == Some(name))
    }

    /// Selects a bug for the current thread, or none.
    pub fn choose(mutant: Option<Mutant>) {
        choose_named(mutant.map(Mutant::name));
    }

    /// Like [`choose`], for any bug in `tests/mutants/`.
    pub fn choose_named(name: Option<&str>) {
        CHOSEN.set(name.map(String::from));
    }
}

pub use chosen::is;
#[cfg(feature = "mutants")]
pub use chosen::{choose, choose_named, is_named};

/// Returns `wrong` if this bug is selected, otherwise `right`.
#[inline(always)]
pub fn pick<T>(mutant: Mutant, right: T, wrong: T) -> T {
    if is(mutant) { wrong } else { right }
}
