//! The entries that change `delivery` and `delivery-except`. See `state::delivery`.

use super::cache::set_with_policy;
use super::database::SetSettings;
use super::prelude::*;
use crate::kv::state::delivery::{Delivery, keys_digest};
use crate::kv::state::unconfirmed::{PATTERNS_MAX_BYTES, Patterns};
use crate::kv::{DeliveryMode, Mutation, Policy, Store};

operations! {
    writes {
        // One `CONFIG SET` changes all of its settings or none. `has_own_limit` is as in `ReplaceMemoryLimit`.
        185 => V7("CONFIG SET delivery or delivery-except") #[derive(Default)] SetDelivery {
            mode: Option<DeliveryMode>, except: Option<Bytes>,
            others: SetSettings, policy: Option<Policy>, max_memory_bytes: Option<u64>, has_own_limit: bool
        } in Scope::Everything;
        // The values in a leader's configuration. They apply once, so that a later `CONFIG SET` survives a restart.
        186 => V7("cluster.delivery") ConfigureDelivery { mode: DeliveryMode, except: Bytes } in Scope::Internal;
        187 => V8("cluster.delivery alone") ConfigureDeliveryMode { mode: DeliveryMode } in Scope::Internal;
    }
    reads {}
}

fn parse_except(text: &[u8]) -> Result<Option<std::sync::Arc<Patterns>>, Error> {
    Patterns::parse(text).map_err(|_| {
        err(format!(
            "delivery-except can have at most {PATTERNS_MAX_BYTES} bytes"
        ))
    })
}

impl WriteOp for SetDelivery {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        let mut delivery = db.read().store().unconfirmed.delivery().clone();
        if let Some(except) = &self.except {
            delivery.except = parse_except(except)?;
        }
        if let Some(mode) = self.mode {
            delivery.choose(mode, db.read().store().level());
        }
        set_with_policy(db, &self.others, self.policy, budget, user)?;
        let store = db.store_mut();
        if let Some(bytes) = self.max_memory_bytes {
            store.set_max_memory(bytes, self.has_own_limit);
        }
        store.unconfirmed.set_delivery(delivery);
        Ok(Reply::Ok)
    }
}

/// `cluster.delivery` and `cluster.delivery_except`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct DeliveryKeys {
    pub(crate) mode: DeliveryMode,
    /// `None` leaves the patterns of a `CONFIG SET` alone, and removes those of an earlier configuration.
    pub(crate) except: Option<Bytes>,
}

impl DeliveryKeys {
    /// Whether these are the values that a configuration has set last.
    pub(crate) fn is_applied(&self, store: &Store) -> bool {
        store.unconfirmed.delivery().configured == self.digest()
    }

    fn digest(&self) -> u64 {
        keys_digest(self.mode, self.except.as_deref().unwrap_or_default())
    }

    pub(crate) fn entry(&self) -> Mutation {
        let (mode, except) = (self.mode, self.except.clone().unwrap_or_default());
        match self.except.is_none() {
            true => ConfigureDeliveryMode { mode }.into(),
            false => ConfigureDelivery { mode, except }.into(),
        }
    }

    /// The state must have level 7.
    pub(crate) fn apply(&self, store: &mut Store) -> Result<(), Error> {
        if !self.is_applied(store) {
            let old = store.unconfirmed.delivery();
            let kept = old.except.clone().filter(|_| !old.is_except_configured());
            store.unconfirmed.set_delivery(Delivery {
                mode: self.mode,
                except: self.except.as_deref().map_or(Ok(kept), parse_except)?,
                configured: self.digest(),
                is_mode_configured: true,
                is_declined: false,
            });
        }
        Ok(())
    }
}

impl WriteOp for ConfigureDelivery {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (mode, except) = (self.mode, Some(self.except.clone()));
        DeliveryKeys { mode, except }.apply(db.store_mut())?;
        Ok(Reply::Ok)
    }
}

impl WriteOp for ConfigureDeliveryMode {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let (mode, except) = (self.mode, None);
        DeliveryKeys { mode, except }.apply(db.store_mut())?;
        Ok(Reply::Ok)
    }
}
