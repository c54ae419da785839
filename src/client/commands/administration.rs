//! Parsed commands that concern this process rather than the cluster. `introspection` executes them.

use std::collections::BTreeSet;

/// One thing that is asked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Administration {
    /// CLIENT LIST.
    ListClients(Filter),
    /// CLIENT KILL, in its new form: answers how many.
    KillClients {
        /// Whom.
        filter: Filter,
        /// SKIPME: not the one who asks.
        skip_me: bool,
    },
    /// CLIENT KILL address: answers OK, or an error if there is no such client.
    KillClient(String),
    /// ACL LIST.
    ListUsers,
    /// ACL USERS.
    UserNames,
    /// CONFIG GET, with patterns in small letters.
    ConfigGet(Vec<Vec<u8>>),
    /// CONFIG SET, with names in small letters.
    ConfigSet(Vec<(String, String)>),
    /// CONFIG RESETSTAT.
    ResetStat,
    /// SLOWLOG GET with the most that are wanted.
    SlowlogGet(usize),
    /// SLOWLOG LEN.
    SlowlogLen,
    /// SLOWLOG RESET.
    SlowlogReset,
    /// LATENCY HISTOGRAM of these commands, in small letters; of all that were sent if there is none.
    LatencyHistogram(Vec<String>),
    /// BGSAVE.
    SaveInBackground,
}

/// Which clients CLIENT LIST and CLIENT KILL mean: those for which everything holds that is given.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    /// One of these.
    pub(crate) ids: Option<BTreeSet<u64>>,
    pub(crate) address: Option<String>,
    pub(crate) local_address: Option<String>,
    /// Connected for at least so many seconds.
    pub(crate) age_min_s: Option<u64>,
    pub(crate) user: Option<String>,
    /// None at all: a type that no client here has.
    pub(crate) nobody: bool,
    /// Not this one.
    pub(crate) skip: Option<u64>,
}
