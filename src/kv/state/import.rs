//! The record that `raftline import --follow` owns the cluster.
//!
//! The owner is a session: only writes under its `SEQ` may change keys or function libraries. The record has no
//! timeout, because the data that a killed import leaves is not fit for use until an operator has decided about it.

use crate::kv::codec::fields::Reader;
use crate::kv::codec::{Field, struct_field};
use crate::kv::keyspace::hash_words;
use crate::kv::{Code, Error, Malformed, Store};

/// An import that has begun and not ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Import {
    pub(in crate::kv) session: u64,
    /// Whether the cluster has a complete copy of the source, however old.
    pub(in crate::kv) has_copy: bool,
}

struct_field!(Import: session, has_copy);

impl Import {
    /// The start of the error and of the problem. Installed subcommands match on it.
    pub(crate) const NOTICE: &str = "an unfinished import owns the cluster";

    pub(in crate::kv) fn mix_into(self, weight: u64) -> u64 {
        let tag = u64::from_le_bytes(*b"import\0\0");
        hash_words([weight, tag, self.session, self.has_copy.into()])
    }

    /// The error for other writers.
    pub(in crate::kv) fn rejection(self) -> Error {
        let text = format!("{}; nothing was written; {}", Import::NOTICE, self.remedy());
        Error::new(Code::ReadOnly, text)
    }

    /// The line for `STATUS`.
    pub(crate) fn problem(self) -> String {
        format!(
            "{}, so other writers get READONLY: {}",
            Import::NOTICE,
            self.remedy()
        )
    }

    /// The warning about a backup of this state.
    pub(crate) fn backup_warning(self) -> String {
        let (lack, flag) = match self.has_copy {
            true => ("may lack recent changes", "--finish"),
            false => ("has only a part of the keys", "--abort"),
        };
        format!(
            "this backup is from an unfinished import and {lack}; a cluster restored from it rejects writes until \
             you run raftline import {flag}"
        )
    }

    fn remedy(self) -> &'static str {
        match self.has_copy {
            true => {
                "if the import no longer runs, keep its data with raftline import --finish, or delete it with \
                 raftline import --abort"
            }
            false => "if the import no longer runs, delete its incomplete copy with raftline import --abort",
        }
    }
}

impl Store {
    /// The import that owns the cluster.
    #[inline]
    pub(crate) fn import(&self) -> Option<Import> {
        self.settings.import
    }
}
