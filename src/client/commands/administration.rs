//! Parsed commands that concern this process rather than the cluster. `introspection` executes them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::login::Password;
use crate::kv::{Argv, Error, err};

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
    Unblock {
        client: u64,
        with_error: bool,
    },
    Users(Box<UserQuery>),
    /// RAFT SPLIT USERS: the lines of ACL LIST for the users of the configuration.
    ConfiguredUsers,
    /// RAFT SPLIT PROGRAMS.
    SlotLoaders,
    /// RAFT ROTATE.
    RotatePeerSecret,
    /// The connection turns it into a write once it has checked the caller's permissions.
    ChangeUsers(Box<UserChange>),
    /// ACL LOG, with the maximum number of entries.
    Denials(usize),
    ResetDenials,
    /// ACL SAVE.
    SaveUsers,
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
    Save,
    /// BGSAVE.
    SaveInBackground,
    /// BGREWRITEAOF.
    RewriteLog,
    /// Only a node that would obey it reports an error in the options.
    Shutdown(Box<Result<Shutdown, Error>>),
}

/// The options of SHUTDOWN.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Shutdown {
    /// SAVE or NOSAVE.
    pub(crate) save: Option<bool>,
    /// FORCE: stop even if the save fails.
    pub(crate) is_forced: bool,
}

impl Shutdown {
    /// The reply of any node but a single one under the name `redis-server`.
    pub(crate) fn rejection() -> Error {
        err("clients cannot stop a node: send its process SIGTERM, or use systemctl stop; nothing was done")
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UserQuery {
    /// ACL LIST.
    List,
    /// ACL USERS.
    Names,
    /// ACL GETUSER.
    Get(Bytes),
    /// ACL DRYRUN, with the user and the request.
    DryRun(Bytes, Argv),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum UserChange {
    /// ACL SETUSER, with the name and the rules. Any rule may contain a password.
    Set(Bytes, Vec<Password>),
    /// ACL DELUSER.
    Delete(Vec<Bytes>),
}

impl Administration {
    /// Whether it could extend the caller's rights, or reveals hashes or the keys of other users.
    pub(crate) fn needs_all_rights(&self) -> bool {
        match self {
            Administration::Users(query) => matches!(**query, UserQuery::Get(_) | UserQuery::DryRun(..)),
            Administration::ConfigSet(pairs) => pairs.iter().any(|(name, _)| name == "requirepass"),
            Administration::ConfiguredUsers
            | Administration::SlotLoaders
            | Administration::ChangeUsers(_)
            | Administration::Denials(_)
            | Administration::ResetDenials => true,
            _ => false,
        }
    }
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
