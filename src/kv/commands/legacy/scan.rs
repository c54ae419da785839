//! The `SCAN` that earlier releases logged. It shares its operation with `KEYS`, so it ignores its cursor and `COUNT`,
//! and finishes in one step.

use crate::kv::commands::generic::listings::ListKeys;
use crate::kv::commands::prelude::*;

impl ListKeys {
    /// Whether the key passes the `TYPE` of a `SCAN`.
    pub(in crate::kv::commands) fn has_type(&self, record: &Record) -> bool {
        self.type_name
            .as_ref()
            .is_none_or(|name| name == record.kind().name())
    }

    /// A `SCAN` returns the final cursor before its keys.
    pub(in crate::kv::commands) fn reply(
        &self,
        keys: Vec<Reply>,
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        Ok(Reply::List(match self.has_cursor {
            true => vec![budget.value(b"0")?, Reply::List(keys)],
            false => keys,
        }))
    }
}
