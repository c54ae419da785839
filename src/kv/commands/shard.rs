//! The entries that give a cluster its slots and take them away, and the split of a backup. See `state::shard`.

use super::prelude::*;
use crate::base::slot::{SlotRange, key_slot};
use crate::kv::codec::fields::Reader;
use crate::kv::legacy::rules;
use crate::kv::state::shard::id_slot;
use crate::kv::{Shard, Split, Store, UpdateWaiters, WaiterId};

operations! {
    writes {
        216 => V4("shard.slots") AssignSlots { slots: SlotRange }
            in Scope::Internal, ONLY_REMOVES | NEEDS_SYNC;
        // The range confirms that the operator has reached the intended cluster.
        217 => V4("RAFT FENCE") Fence { slots: SlotRange } in Scope::Internal, ONLY_REMOVES | NEEDS_SYNC;
        233 => V5("the list of shards") SetRoster { roster: Bytes }
            in Scope::Internal, ONLY_REMOVES | NEEDS_SYNC;
        234 => V5("RAFT SPLIT FENCE") BeginSplit { source: [u8; 16], parts: Vec<(SlotRange, Bytes)> }
            in Scope::Internal, ONLY_REMOVES | NEEDS_SYNC;
        239 => V5("RAFT SPLIT COMPLETE") CompleteSplit { source: [u8; 16] }
            in Scope::Internal, ONLY_REMOVES | NEEDS_SYNC;
    }
    reads {}
}

const HAS_LEASES: &str =
    "a cluster without slots has leases whose keys can be in any slot: revoke them first";

impl WriteOp for AssignSlots {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        if store.may_own(self.slots) {
            store.settings.shard = Some(Shard::owning(self.slots));
        }
        Ok(Reply::Ok)
    }
}

impl WriteOp for Fence {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let slots = store
            .splittable_slots()
            .map_err(|why| err(format!("{why}; nothing was done")))?;
        if slots != self.slots {
            return Err(err(format!(
                "this cluster has slots {slots}, not {}; nothing was done",
                self.slots
            )));
        }
        if let Some(import) = store.import() {
            return Err(import.rejection());
        }
        store.settings.shard = Some(Shard {
            slots,
            is_fenced: true,
        });
        Ok(Reply::Ok)
    }

    fn describe(&self, line: &mut Line) {
        line.word("RAFT FENCE").word(self.slots);
    }
}

impl WriteOp for BeginSplit {
    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, user: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let slots = match store.own_split() {
            _ if store.cluster_id != Some(self.source) => Err("this cluster has another ID".into()),
            Some(split) if split.parts == self.parts => return Ok(Reply::Ok),
            Some(split) => Err(format!(
                "this shard is being split into other parts: {}",
                split.describe()
            )),
            None => Split::join(self.parts.iter().map(|(slots, _)| *slots)),
        };
        let slots = slots.map_err(|why| err(format!("{why}; nothing was done")))?;
        Fence { slots }.run(db, budget, user)?;
        db.store_mut().set_split(&Split {
            source: self.source,
            parts: self.parts.clone(),
            is_complete: false,
        });
        Ok(Reply::Ok)
    }
}

impl WriteOp for CompleteSplit {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        let store = db.store_mut();
        let split = store.own_split().filter(|split| split.source == self.source);
        let split = split.ok_or_else(|| err("this cluster is not in that split; nothing was done"))?;
        store.set_split(&Split {
            is_complete: true,
            ..split
        });
        Ok(Reply::Ok)
    }
}

impl WriteOp for SetRoster {
    fn run(&self, db: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        // A slice of a log entry would keep all of it alive.
        db.store_mut().roster = Bytes::copy_from_slice(&self.roster);
        Ok(Reply::Ok)
    }
}

impl Store {
    /// The slots whose keys this state holds.
    pub(crate) fn splittable_slots(&self) -> Result<SlotRange, &'static str> {
        match self.shard() {
            None if self.leases.len() > 0 => Err(HAS_LEASES),
            shard => Ok(shard.map_or(SlotRange::ALL, |shard| shard.slots)),
        }
    }

    /// The state of a new shard with some of [`Store::splittable_slots`]. Tokens and sessions go to every part, so that
    /// a retry gets its reply wherever its key has gone.
    pub(crate) fn into_shard(mut self, slots: SlotRange) -> Store {
        self.return_offers();
        let is_foreign = |key: &[u8]| !slots.contains(key_slot(key));
        for index in self.database_sizes().into_iter().map(|size| size.db) {
            let keys = self.db(index).with_prefix(b"").map(|(key, _)| key);
            let foreign: Vec<Box<[u8]>> = keys.filter(|key| is_foreign(key)).map(Box::from).collect();
            let mut db = self.db_mut(index);
            foreign.into_iter().for_each(|key| db.remove(&key));
        }
        for (id, _) in self.leases.map().clone().iter() {
            if !slots.contains(id_slot(id.get())) {
                self.end_lease(*id, false);
            }
        }
        for (id, pop) in self.unconfirmed.pops().map().clone().iter() {
            if Reader::new(pop.encoded.clone())
                .bytes()
                .is_ok_and(|key| is_foreign(&key))
            {
                self.unconfirmed.remove(*id);
            }
        }
        // The new shard may be meant for another deployment.
        self.roster = Bytes::new();
        let settings = &mut self.settings;
        settings.level = settings.level.max(rules::SHARD_MIN_LEVEL);
        settings.shard = Some(Shard::owning(slots));
        self
    }

    /// The state of a new unsharded cluster. There, the ID of a lease or a session is its index, so the index moves
    /// past all IDs so far.
    pub(crate) fn into_unsharded(self) -> Store {
        let mut store = self.into_shard(SlotRange::ALL);
        store.applied = store.last_id();
        (store.settings.shard, store.settings.id_offset) = (None, 0);
        store.split = Bytes::new();
        store
    }

    /// Removes all waiters, and returns the elements that were offered to them.
    fn return_offers(&mut self) {
        let first_from = |node| {
            self.waiters
                .first_from(WaiterId::first_of(node))
                .map(|id| id.node)
        };
        let update = UpdateWaiters {
            evicted: std::iter::successors(first_from(0), |node| first_from(node.checked_add(1)?)).collect(),
            ..UpdateWaiters::default()
        };
        // It fails only for lack of budget.
        let _ = update.run(
            &mut self.db_mut(DbIndex::ZERO),
            &mut Budget::unlimited(),
            &User::ANONYMOUS,
        );
    }
}
