//! The hash slots that an operation names.

use crate::base::slot::key_slot;
use crate::kv::state::ownership::Access;
use crate::kv::state::shard::id_slot;
use crate::kv::{Code, Error, Scope, Shard};

impl Shard {
    /// [`Shard::check_slots`] for all that one command names.
    #[inline]
    pub(crate) fn check(self, scope: Scope<'_>) -> Result<Option<u16>, Error> {
        match scope {
            Scope::Key(key) => self.check_slots([key_slot(key)].into_iter()),
            scope => self.check_any(scope),
        }
    }

    #[inline(never)]
    fn check_any(self, scope: Scope<'_>) -> Result<Option<u16>, Error> {
        let other = match scope {
            Scope::Channel {
                name,
                is_sharded: true,
                ..
            } => Some(key_slot(name)),
            Scope::LeasedKey(_, id) | Scope::Owned(Access::UseLease(id) | Access::ControlLease(id)) => {
                Some(id_slot(id))
            }
            Scope::Prefix(_) | Scope::AllKeys if self.is_fenced => return Err(Shard::fenced()),
            Scope::Databases(..) => {
                return Err(Error::new(Code::Err, "SWAPDB is not allowed in cluster mode"));
            }
            _ => None,
        };
        self.check_slots(scope.keys().map(|key| key_slot(key)).chain(other))
    }
}
