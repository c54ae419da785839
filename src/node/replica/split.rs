//! Serves `RAFT SPLIT`: lets a node with `shard.await_split` receive the first state of its shard.
//!
//! Such nodes never elect a leader with an empty log. One of them installs the copy as if it had been restored from a
//! backup, wins the election, and sends the copy to the others as a snapshot. Only the member with the lowest ID
//! accepts a copy, because a fenced shard's index and time still advance, and so two copies can differ.

use super::Replica;
use crate::base::slot::SlotRange;
use crate::kv::{Code, Error, History, Reply, Store, err};
use crate::node::api::{KnownShard, SplitInfo, SplitStep};
use crate::node::cluster::allowed_level;
use crate::node::context::{Host, Local, Received};
use crate::node::snapshot::{Upload, seed_state};
use crate::raft::{Index, SnapshotHeader, Term};
use crate::storage::{Committed, seed_header};

#[derive(Debug, Default)]
pub(super) struct Receiver {
    upload: Option<Upload>,
    installing: Option<Box<Installing>>,
    /// The most that was ever free for a state. An upload counts as overhead, even for a while after it is freed.
    capacity_bytes: Option<u64>,
}

/// A copy whose snapshot is being written.
#[derive(Debug)]
struct Installing {
    header: SnapshotHeader,
    store: Store,
    local: Local,
}

impl Receiver {
    pub(super) fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    fn upload(&self, id: u64) -> Result<&Upload, Error> {
        let upload = self.upload.as_ref().filter(|upload| upload.id == id);
        upload.ok_or_else(|| Error::new(Code::TryAgain, SplitStep::REPLACED))
    }

    fn replace(&mut self, upload: Option<Upload>, host: &mut impl Host) {
        if let Some(old) = std::mem::replace(&mut self.upload, upload) {
            old.discard(host);
        }
    }
}

impl<C> Replica<C> {
    #[cold]
    pub(super) fn split(&mut self, step: SplitStep, local: Local, host: &mut impl Host<CallId = C>) {
        self.receiver.capacity_bytes = self.receiver.capacity_bytes.max(self.cx.memory.capacity_bytes());
        let result = match step {
            SplitStep::Info => serde_json::to_vec(&self.split_info())
                .map(|json| Reply::Value(json.into()))
                .map_err(|error| err(error.to_string())),
            SplitStep::Begin(id) => match self.check_receiver() {
                Ok((slots, _)) => {
                    let upload = Upload::new(id, slots, self.receiver.capacity_bytes);
                    self.receiver.replace(Some(upload), host);
                    Ok(Reply::Ok)
                }
                Err(error) => Err(error),
            },
            SplitStep::Chunk(id, chunk) => match self.receiver.upload(id) {
                Ok(upload) => return upload.push(chunk, local, host),
                Err(error) => Err(error),
            },
            SplitStep::Verify(id) => match self.receiver.upload(id) {
                Ok(upload) => return upload.verify(local, host),
                Err(error) => Err(error),
            },
            SplitStep::Install(id) => match self.take_copy(id) {
                Ok(store) => return self.write_copy(store, local, host),
                Err(error) => Err(error),
            },
            SplitStep::Discard(id) => {
                if self.receiver.upload(id).is_ok() {
                    self.receiver.replace(None, host);
                }
                Ok(Reply::Ok)
            }
        };
        local.reply(result.unwrap_or_else(Reply::Error));
    }

    /// Why this node cannot take part in the founding of a new shard now.
    fn founding_obstacle(&self) -> Option<String> {
        let raft = &self.cx.raft;
        let has_data = raft.term() > Term(0) || raft.log().last().index > Index(0) || raft.is_recovering();
        if has_data || self.receiver.is_installing() || self.roster.is_rejected() {
            return Some("it or another member has data".into());
        }
        if self.cx.waits_to_be_added() {
            return Some("it has not met all of cluster.members yet".into());
        }
        let mut others = raft.membership().others(raft.id());
        let absent = others.find(|id| !self.roster.is_connected(*id))?;
        Some(format!("it has no connection to node {absent}"))
    }

    /// Returns the slots and the client address of this node, if it may receive a copy.
    fn check_receiver(&self) -> Result<(SlotRange, &str), Error> {
        let Some(slots) = self.cx.options.slots.filter(|_| self.cx.options.awaits_split) else {
            return Err(err("this node does not have shard.await_split; nothing was done"));
        };
        if let Some(obstacle) = self.founding_obstacle() {
            let text = format!("this node cannot receive a copy, because {obstacle}; nothing was done");
            return Err(Error::new(Code::TryAgain, text));
        }
        match self.cx.raft.membership().addresses.iter().next() {
            Some((id, addresses)) if *id == self.cx.raft.id() => Ok((slots, addresses.client.as_str())),
            _ => Err(err(
                "only the member with the lowest ID receives a copy; nothing was done",
            )),
        }
    }

    fn take_copy(&self, id: u64) -> Result<Store, Error> {
        let (_, address) = self.check_receiver()?;
        self.receiver.upload(id)?.take(address)
    }

    fn write_copy(&mut self, copy: Store, local: Local, host: &mut impl Host<CallId = C>) {
        self.receiver.upload = None;
        let store = seed_state(copy, 1);
        let header = SnapshotHeader {
            membership: self.cx.raft.membership().clone(),
            ..seed_header(Index(store.applied()))
        };
        tracing::info!(
            keys = store.len(),
            "writing the copy from the shard that is being split"
        );
        host.take_snapshot(header.clone(), store.view(), History::new(store.applied()));
        self.receiver.installing = Some(Box::new(Installing { header, store, local }));
    }

    pub(super) fn on_copy_written(
        &mut self,
        result: Result<Committed, String>,
        host: &mut impl Host<CallId = C>,
    ) {
        let Some(installing) = self.receiver.installing.take() else {
            return;
        };
        let Installing { header, store, local } = *installing;
        match result {
            Ok(committed) => {
                self.cx.raft.begin_in(header.last.term);
                self.install(
                    Received {
                        header,
                        committed,
                        store,
                    },
                    host,
                );
                local.reply(Reply::Ok);
            }
            Err(reason) => {
                host.discard(store.into());
                local.reply(Reply::error(
                    Code::Err,
                    format!("cannot write the copy: {reason}"),
                ));
            }
        }
    }

    fn split_info(&self) -> SplitInfo {
        let (cx, map) = (&self.cx, self.health.directory().map());
        let store = self
            .receiver
            .installing
            .as_ref()
            .map_or(&cx.store, |copy| &copy.store);
        let split = store.last_split();
        let parts = split.iter().flat_map(|split| &split.parts);
        let shards = map.all().map(|shard| KnownShard {
            id: shard.id,
            slots: shard.slots,
            is_fenced: shard.is_fenced,
            members: shard.members.iter().map(|member| member.client.clone()).collect(),
        });
        let members = cx.raft.membership().addresses.values();
        SplitInfo {
            cluster: cx.options.cluster_name.clone(),
            cluster_id: store.cluster_id().filter(|_| cx.founding.is_done()),
            slots: store.shard().map(|shard| shard.slots).or(cx.awaited_slots()),
            members: members.map(|addresses| addresses.client.clone()).collect(),
            level: store.level().0,
            allowed_level: allowed_level(cx).0,
            awaits_split: cx.options.awaits_split,
            obstacle: self.founding_obstacle(),
            source: split.as_ref().map(|split| split.source),
            parts: parts
                .map(|(slots, to)| (*slots, String::from_utf8_lossy(to).into_owned()))
                .collect(),
            is_complete: split.as_ref().is_some_and(|split| split.is_complete),
            memory_bytes: self.receiver.capacity_bytes,
            data_bytes: Some(cx.options.max_memory_bytes).filter(|bytes| *bytes > 0),
            disk_bytes: self
                .space
                .free_bytes()
                .saturating_sub(cx.options.min_free_space_bytes),
            shards: shards.collect(),
            reached: map.reached.values().copied().collect(),
            seed_error: map.seed_error.clone(),
        }
    }
}
