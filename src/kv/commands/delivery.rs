//! The entries that change `delivery` and `delivery-except`. See `state::delivery`.

use xxhash_rust::xxh3::xxh3_64;

use super::cache::set_with_policy;
use super::database::SetSettings;
use super::prelude::*;
use crate::kv::keyspace::hash_words;
use crate::kv::state::delivery::Delivery;
use crate::kv::state::unconfirmed::{PATTERNS_MAX_BYTES, Patterns};
use crate::kv::{DeliveryMode, Policy, Store};

operations! {
    writes {
        // One `CONFIG SET` changes all of its settings or none. `has_own_limit` is as in `ReplaceMemoryLimit`.
        185 => V7("CONFIG SET delivery or delivery-except") #[derive(Default)] SetDelivery {
            mode: Option<DeliveryMode>, except: Option<Bytes>,
            others: SetSettings, policy: Option<Policy>, max_memory_bytes: Option<u64>, has_own_limit: bool
        } in Scope::Everything;
        // The values in a leader's configuration. They apply once, so that a later `CONFIG SET` survives a restart.
        186 => V7("cluster.delivery") #[derive(Clone, PartialEq)]
            ConfigureDelivery { mode: DeliveryMode, except: Bytes } in Scope::Internal;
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
        let old = db.read().store().unconfirmed.delivery().clone();
        let delivery = Delivery {
            mode: self.mode.unwrap_or(old.mode),
            except: self.except.as_deref().map_or(Ok(old.except), parse_except)?,
            configured: old.configured,
            is_mode_configured: old.is_mode_configured && self.mode.is_none(),
        };
        set_with_policy(db, &self.others, self.policy, budget, user)?;
        let store = db.store_mut();
        if let Some(bytes) = self.max_memory_bytes {
            store.set_max_memory(bytes, self.has_own_limit);
        }
        store.unconfirmed.set_delivery(delivery);
        Ok(Reply::Ok)
    }
}

impl ConfigureDelivery {
    /// Whether these are the values that a configuration has set last.
    pub(crate) fn is_applied(&self, store: &Store) -> bool {
        store.unconfirmed.delivery().configured == self.digest()
    }

    fn digest(&self) -> u64 {
        hash_words([self.mode as u64, xxh3_64(&self.except)]).max(1)
    }
}

impl WriteOp for ConfigureDelivery {
    fn cost(&self, _: Db<'_>, _: bool) -> Cost {
        Cost::NONE
    }

    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        if !self.is_applied(store) {
            store.unconfirmed.set_delivery(Delivery {
                mode: self.mode,
                except: parse_except(&self.except)?,
                configured: self.digest(),
                is_mode_configured: true,
            });
        }
        Ok(Reply::Ok)
    }
}
