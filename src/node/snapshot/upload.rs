//! Builds the first state of a new shard from the backup that `raftline split` sends.
//!
//! The steps run on the entry thread, which is idle on an empty node. Nothing reaches the disk before the whole backup
//! is verified, so an interrupted upload leaves the node empty.

use std::sync::{Arc, Mutex};

use bytes::Bytes;

use crate::base::lock;
use crate::base::slot::SlotRange;
use crate::kv::{Code, Error, Reply, Restore, Split, Store, err};
use crate::node::api::SplitStep;
use crate::node::context::{Host, Local};

#[derive(Debug)]
pub(crate) struct Upload {
    pub id: u64,
    slots: SlotRange,
    /// The most memory that the state may take.
    capacity_bytes: Option<u64>,
    /// Each pending job holds a reference.
    stage: Arc<Mutex<Stage>>,
}

#[derive(Debug, Default)]
enum Stage {
    Receiving(Box<Restore>),
    /// With the record of the split, if the backup's cluster was fenced for one.
    Verified(Box<Store>, Option<Split>),
    #[default]
    Ended,
}

fn out_of_order() -> Error {
    err("the upload has failed, or its steps are out of order; nothing was done")
}

impl Upload {
    pub(crate) fn new(id: u64, slots: SlotRange, capacity_bytes: Option<u64>) -> Upload {
        Upload {
            id,
            slots,
            capacity_bytes,
            stage: Arc::new(Mutex::new(Stage::Receiving(Box::new(Restore::of_slots(slots))))),
        }
    }

    pub(crate) fn push(&self, chunk: Bytes, local: Local, host: &mut impl Host) {
        let (slots, capacity_bytes) = (self.slots, self.capacity_bytes.unwrap_or(u64::MAX));
        let step = move |mut restore: Box<Restore>| {
            restore.push(chunk).map_err(|error| err(error.to_string()))?;
            if restore.memory_bytes() > capacity_bytes {
                let text = format!(
                    "the keys of slots {slots} need more memory than limits.max_resident_memory allows"
                );
                return Err(Error::new(Code::Oom, text));
            }
            Ok((Stage::Receiving(restore), Reply::Ok))
        };
        self.run(step, local, host);
    }

    pub(crate) fn verify(&self, local: Local, host: &mut impl Host) {
        let slots = self.slots;
        self.run(move |restore| verify(*restore, slots), local, host);
    }

    fn run(
        &self,
        step: impl FnOnce(Box<Restore>) -> Result<(Stage, Reply), Error> + Send + 'static,
        local: Local,
        host: &mut impl Host,
    ) {
        if Arc::strong_count(&self.stage) > SplitStep::PENDING_MAX {
            let text = "too many steps of this upload are pending; nothing was done";
            return local.reply(Reply::error(Code::Busy, text));
        }
        let shared = Arc::clone(&self.stage);
        host.run_entry(Box::new(move || {
            let stage = std::mem::take(&mut *lock(&shared));
            let result = match stage {
                Stage::Receiving(restore) => step(restore),
                Stage::Verified(..) | Stage::Ended => Err(out_of_order()),
            };
            let (stage, reply) = result.unwrap_or_else(|error| (Stage::Ended, Reply::Error(error)));
            *lock(&shared) = stage;
            drop(shared);
            local.reply(reply);
        }));
    }

    /// Takes the verified state, if its old shard has given these slots to the node with this client address.
    pub(crate) fn take(&self, address: &str) -> Result<Store, Error> {
        let mut stage = lock(&self.stage);
        let Stage::Verified(store, split) = &mut *stage else {
            return Err(out_of_order());
        };
        let is_own = |(slots, to): &(SlotRange, Bytes)| *slots == self.slots && to == address.as_bytes();
        let reason = match split {
            None => {
                "the backup's cluster was not fenced for a split, so it may still serve these slots".into()
            }
            Some(split) if split.is_complete => "the split is complete, so the backup is out of date".into(),
            Some(split) if split.parts.iter().any(is_own) => return Ok(std::mem::take(&mut **store)),
            Some(split) => format!("the split has other parts: {}", split.describe()),
        };
        Err(err(format!("{reason}; nothing was done")))
    }

    /// Frees the state in the background.
    pub(crate) fn discard(self, host: &mut impl Host) {
        host.run_entry(Box::new(move || drop(self)));
    }
}

fn verify(restore: Restore, slots: SlotRange) -> Result<(Stage, Reply), Error> {
    let memory_bytes = restore.memory_bytes();
    let store = restore.finish().map_err(|error| err(error.to_string()))?;
    store.splittable_slots().map_err(err)?;
    if let Some(import) = store.import() {
        return Err(err(import.problem()));
    }
    let sizes = [store.len() as u64, memory_bytes, store.bytes()];
    let sizes = sizes.into_iter().map(|size| Reply::Integer(size.cast_signed()));
    let split = store.own_split();
    let mut store = store.into_shard(slots);
    drop(store.take_unrecorded_garbage());
    Ok((
        Stage::Verified(Box::new(store), split),
        Reply::List(sizes.collect()),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{BeginSplit, Bootstrap, CompleteSplit, Mutation, Write};

    /// What the node with this address may do with the lower half of a backup.
    fn install(backup: &Store, address: &str) -> String {
        let slots = SlotRange::share(0, 2);
        let (upload, mut restore) = (Upload::new(1, slots, None), Restore::of_slots(slots));
        for chunk in backup.view().chunks() {
            restore.push(chunk).unwrap();
        }
        *lock(&upload.stage) = verify(restore, slots).unwrap().0;
        format!("{:?}", upload.take(address))
    }

    #[test]
    fn only_the_recorded_node_installs_a_copy_and_only_during_the_split() {
        let apply = |store: &mut Store, mutation: Mutation| {
            store.apply_write(store.applied() + 1, 1, &Write::new(mutation, None));
        };
        let (mut store, source) = (Store::at_latest_level(), [7; 16]);
        apply(&mut store, Bootstrap { cluster_id: source }.into());
        assert!(install(&store, "c:1").contains("not fenced"));
        let parts = vec![
            (SlotRange::share(0, 2), "c:1".into()),
            (SlotRange::share(1, 2), "d:1".into()),
        ];
        apply(&mut store, BeginSplit { source, parts }.into());
        assert!(install(&store, "c:1").starts_with("Ok"));
        assert!(install(&store, "d:1").contains("other parts"));
        apply(&mut store, CompleteSplit { source }.into());
        assert!(install(&store, "c:1").contains("out of date"));
    }
}
