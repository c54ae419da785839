//! Checks a blocking command again when its user changes.
//!
//! The connection checks when it is told of a change, to end the wait. The node checks before each attempt, because it
//! applies a change before any connection can know of it.

use std::sync::Mutex;

use bytes::Bytes;

use super::auth::Access;
use crate::base::lock;
use crate::client::commands;
use crate::client::protocol::codec::decode_arguments;
use crate::kv::{Code, DbIndex, Error, Store};
use crate::node::Permit;

/// The longest request that the event loop matches against new permissions. If it gets to a longer one before the
/// connection does, that request fails.
const EVENT_LOOP_MAX_BYTES: usize = 4 << 10;

/// A blocking command that was allowed when it started.
#[derive(Debug)]
pub(crate) struct Recheck {
    /// The latest permissions that are known to allow it.
    allowed_by: Mutex<Access>,
    text: Bytes,
    db: DbIndex,
}

impl Recheck {
    pub(crate) fn new(access: Access, text: Bytes, db: DbIndex) -> Recheck {
        let allowed_by = Mutex::new(access);
        Recheck { allowed_by, text, db }
    }

    /// Fails if the user may no longer run the command.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let access = lock(&self.allowed_by).clone();
        self.check_from(access, usize::MAX)
    }

    fn check_from(&self, mut access: Access, max_bytes: usize) -> Result<(), Error> {
        if !access.refresh() {
            return Ok(());
        }
        if self.text.len() > max_bytes {
            let text = "the user's permissions have changed; nothing was done, try again";
            return Err(Error::new(Code::TryAgain, text));
        }
        let argv = decode_arguments(&self.text);
        let action = access.parse(commands::lookup_request(&argv), &argv)?;
        if let Some(permissions) = access.permissions() {
            permissions.check_in(self.db, &action)?;
        }
        *lock(&self.allowed_by) = access;
        Ok(())
    }
}

impl Permit for Recheck {
    fn denial(&self, store: &Store) -> Option<Error> {
        let access = lock(&self.allowed_by).clone();
        access.catch_up(store);
        self.check_from(access, EVENT_LOOP_MAX_BYTES).err()
    }
}
