//! Parsed commands that concern this process rather than the cluster. `introspection` executes them.

use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Administration {
    ListClients(Box<Filter>),
    /// CLIENT KILL with filters, which returns the number of clients.
    KillClients {
        filter: Box<Filter>,
        /// SKIPME: spare the caller.
        skip_me: bool,
    },
    /// CLIENT KILL with an address, which fails if there is no such client.
    KillClient(String),
    /// ACL LIST.
    ListUsers,
    /// ACL USERS.
    UserNames,
    /// With lowercase patterns.
    ConfigGet(Vec<Vec<u8>>),
    /// With lowercase names.
    ConfigSet(Vec<(String, String)>),
    ResetStat,
    /// With the maximum number of entries.
    SlowlogGet(usize),
    SlowlogLen,
    SlowlogReset,
    /// With lowercase command names. An empty list selects all commands that were called.
    LatencyHistogram(Vec<String>),
    /// BGSAVE.
    SaveInBackground,
    /// BGREWRITEAOF.
    RewriteLog,
}

/// Selects the clients that meet all of the given conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filter {
    pub(crate) ids: Option<BTreeSet<u64>>,
    pub(crate) address: Option<String>,
    pub(crate) local_address: Option<String>,
    /// The minimum age of the connection, in seconds.
    pub(crate) age_min_s: Option<u64>,
    pub(crate) user: Option<String>,
    pub(crate) is_subscriber: Option<bool>,
    /// Set for a client type that does not exist here.
    pub(crate) matches_nothing: bool,
    /// The ID of a client to exclude.
    pub(crate) skip: Option<u64>,
}
