//! Installs a leader's snapshot that did not fit in memory beside the node's own state.
//!
//! The replica gets no input while it has no state, so to Raft the node is only paused. The data directory keeps the
//! old state until the new one is verified, and a crash meanwhile loses nothing. Clients get `LOADING`, as at startup.

use std::time::Duration;

use super::{Driver, INPUTS_MAX, Inputs};
use crate::node::context::SnapshotEvent;
use crate::node::runtime::NodeError;
use crate::node::runtime::handle::reply_loading;
use crate::node::snapshot::SnapshotError;
use crate::raft::{Envelope, Message};
use crate::transport::Event;

/// How often the response to the last chunk is repeated. A leader stops retaining its log for a silent follower.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);

impl Driver {
    /// The response that the replica is about to send, if the inputs complete a snapshot.
    #[inline]
    pub(super) fn response_to_last_chunk(&self, inputs: &Inputs) -> Option<Envelope> {
        let raft = self.engine.replica().raft();
        inputs.snapshots.iter().find_map(|event| match event {
            SnapshotEvent::Stored {
                to,
                request_id,
                response,
            } if response.complete => Some(Envelope {
                from: raft.id(),
                to: *to,
                term: raft.term(),
                request_id: *request_id,
                message: Message::InstallSnapshotResponse(*response),
            }),
            _ => None,
        })
    }

    /// Replaces the state with a snapshot that was received to the disk, if there is one and it is still needed.
    pub(super) async fn load_received(
        &mut self,
        response: Envelope,
        inputs: &mut Inputs,
    ) -> Result<(), NodeError> {
        let Some(new) = self.io.snapshots.take_unloaded() else {
            return Ok(());
        };
        let Some(old) = self.engine.release_state(new.last(), &mut self.io) else {
            return Ok(());
        };
        tracing::info!(last = %new.last(), "dropping the local state to load the leader's snapshot");
        let mut loading = self.io.snapshots.load(old, new);
        let mut repeat = tokio::time::interval(REPEAT_INTERVAL);
        let received = loop {
            let has_capacity = inputs.events.len() < INPUTS_MAX;
            tokio::select! {
                loaded = &mut loading => break loaded.unwrap_or(Err(SnapshotError::Stopped))?,
                Some(submission) = self.queue.recv_tasks() => reply_loading(submission),
                1.. = self.events.recv_many(&mut inputs.events, INPUTS_MAX), if has_capacity => {
                    // Raft resends what is lost.
                    inputs.events.retain(|event| !matches!(event, Event::Raft(_)));
                }
                _ = repeat.tick() => {
                    self.io.transport.send(response.clone());
                    self.memory.iter().for_each(|gauge| (gauge.memory.purge)());
                    self.beat();
                }
            }
        };
        self.engine.restore_state(received, &mut self.io);
        Ok(())
    }
}
