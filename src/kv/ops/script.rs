//! A script as a client requests it.

use std::sync::Arc;

use bytes::Bytes;

use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::{Field, enum_field, struct_field};
use crate::kv::{Grants, LoadPolicy, Sha};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum ScriptAction {
    #[default]
    Eval,
    EvalReadOnly,
    Load,
    Kill,
    /// `FUNCTION LOAD`, whose only argument is the code.
    LoadLibrary(LoadPolicy),
    /// `FUNCTION RESTORE`, whose only argument is the payload.
    RestoreLibraries(LoadPolicy),
    /// `FUNCTION STATS`.
    Stats,
    /// A forwarded write that is too long to decode on the event loop. The only argument is its encoding.
    Decode,
}

enum_field!(ScriptAction, "unknown script action"; 0 => Eval, 1 => EvalReadOnly, 2 => Load, 3 => Kill,
    4 => LoadLibrary(policy), 5 => RestoreLibraries(policy), 6 => Stats, 7 => Decode);

/// A request that needs the leader's interpreter.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ScriptRequest {
    pub(crate) action: ScriptAction,
    pub(crate) id: Sha,
    /// `None` for `EVALSHA`.
    pub(crate) source: Option<Bytes>,
    /// The name that `FCALL` gives in place of `id` and `source`.
    pub(crate) function: Option<Bytes>,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) args: Vec<Bytes>,
    /// The caller's permissions; `None` on a node without `[auth]`. Those of a transaction's first script apply to
    /// all, so that many short steps do not each repeat them.
    pub(crate) grants: Option<Arc<Grants>>,
    /// Whether the connection's last `SELECT` failed.
    pub(crate) is_select_rejected: bool,
    /// That of a transaction's first script applies to all.
    pub(crate) reporting: Reporting,
}

/// What the caller's node wants to be told with the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Reporting {
    /// The keys that the script reads, for client tracking.
    pub(crate) keys: bool,
    /// The commands that it calls, for `MONITOR`.
    pub(crate) commands: bool,
}

struct_field!(Reporting: keys, commands);
