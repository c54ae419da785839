//! What a client's next link would resume from: the last checkpoint, the state at it, and the input since.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};

use super::buffer::Buffer;
use crate::base::limits::LOGIN_MAX_BYTES;
use crate::wire::link::{Change, Checkpoint, Frame, Opening, Referral};

/// The approximate memory of an entry, without its key and its value.
const ENTRY_BYTES: usize = 96;

/// How much of a client's input a node may search for a login.
const LOGIN_INPUT_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Saved {
    checkpoint: Checkpoint,
    arrived_at_ms: u64,
    /// The client's bytes from the offset `start`.
    input: Buffer,
    start: u64,
    /// The highest offset that any link has sent.
    sent: u64,
    state: BTreeMap<Box<[u8]>, Box<[u8]>>,
    state_bytes: usize,
    has_dropped_state: bool,
    /// Whether the state or the client's output has gone beyond the checkpoint.
    pub(super) is_overtaken: bool,
}

impl Saved {
    pub(super) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    /// The offset after all input so far.
    pub(super) fn end(&self) -> u64 {
        self.start + self.input.len() as u64
    }

    pub(super) fn has_sent(&self) -> bool {
        self.sent > 0
    }

    pub(super) fn input_bytes(&self) -> usize {
        self.input.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.input.allocated_bytes() + self.state_bytes + self.checkpoint.position.len()
    }

    pub(super) fn has_unanswered(&self) -> bool {
        self.end() > self.checkpoint.offset
    }

    /// Whether the client expects output.
    pub(super) fn is_waiting(&self) -> bool {
        self.has_unanswered() || self.checkpoint.is_listening
    }

    pub(super) fn can_resume(&self) -> bool {
        let is_whole = self.start <= self.checkpoint.kept && !self.has_dropped_state;
        is_whole && !self.is_overtaken && !self.checkpoint.cannot_resume
    }

    pub(super) fn push(&mut self, input: &[u8]) {
        self.input.push(input);
    }

    /// Returns some of the input from `offset`, which it advances.
    pub(super) fn send(&mut self, offset: &mut u64, max_bytes: usize) -> Bytes {
        let rest = self.input.chunk_at((*offset - self.start) as usize);
        let part = rest.get(..max_bytes).unwrap_or(rest);
        *offset += part.len() as u64;
        self.sent = self.sent.max(*offset);
        Bytes::copy_from_slice(part)
    }

    /// The current link must have sent the input up to `offset`.
    pub(super) fn drop_input_before(&mut self, offset: u64) {
        self.input.consume(offset.saturating_sub(self.start) as usize);
        self.start = self.start.max(offset);
    }

    /// A request that has not been sent can have no entry up to an index that is committed already.
    pub(super) fn on_committed(&mut self, index: u64) {
        if self.sent <= self.checkpoint.offset {
            self.checkpoint.floor = self.checkpoint.floor.max(index);
        }
    }

    pub(super) fn on_checkpoint(&mut self, checkpoint: Checkpoint, now_ms: u64) {
        self.drop_input_before(checkpoint.kept);
        self.checkpoint = Checkpoint {
            floor: checkpoint.floor.max(self.checkpoint.floor),
            // A slice would keep the link's buffer alive.
            position: Bytes::copy_from_slice(&checkpoint.position),
            ..checkpoint
        };
        (self.arrived_at_ms, self.is_overtaken) = (now_ms, false);
    }

    /// A state that grows beyond `max_bytes` is dropped for good.
    pub(super) fn on_change(&mut self, change: &Change, max_bytes: usize) {
        let (size, before) = (
            |key: &[u8], value: &[u8]| ENTRY_BYTES + key.len() + value.len(),
            self.state_bytes,
        );
        let first = Box::<[u8]>::from(&*change.key);
        let is_removed = |key: &[u8]| key == change.key || change.is_prefix && key.starts_with(&change.key);
        let keys = self.state.range(first.clone()..).map(|(key, _)| key.clone());
        for key in Vec::from_iter(keys.take_while(|key| is_removed(key))) {
            self.state_bytes -= self.state.remove(&key).map_or(0, |value| size(&key, &value));
        }
        if let Some(value) = change.value.as_deref().filter(|_| !self.has_dropped_state) {
            self.state_bytes += size(&first, value);
            self.state.insert(first, value.into());
        }
        if self.state_bytes > max_bytes.max(before) {
            (self.state, self.state_bytes, self.has_dropped_state) = (BTreeMap::new(), 0, true);
        }
        self.is_overtaken = true;
    }

    /// The parts in which a node would find the client's login.
    pub(super) fn login(&self) -> Referral {
        let (first, input) = (self.state.first_key_value(), self.input.chunk_at(0));
        Referral {
            entry: first
                .filter(|(_, value)| value.len() <= LOGIN_MAX_BYTES)
                .map(|(key, value)| Change {
                    key: key.clone().into(),
                    value: Some(value.clone().into()),
                    is_prefix: false,
                }),
            input: Bytes::copy_from_slice(input.get(..LOGIN_INPUT_BYTES).unwrap_or(input)),
            ..Referral::default()
        }
    }

    /// Its part of a link's first frame, and the frames of the state.
    pub(super) fn opening(&self, now_ms: u64) -> (Opening, Bytes) {
        let mut state = BytesMut::new();
        for (key, value) in &self.state {
            let (key, value) = (key.clone().into(), Some(value.clone().into()));
            Change {
                key,
                value,
                is_prefix: false,
            }
            .put(&mut state);
        }
        let opening = Opening {
            sent: self.sent,
            checkpoint: self.checkpoint.clone(),
            age_ms: now_ms.saturating_sub(self.arrived_at_ms),
            entries: self.state.len() as u64,
            ..Opening::default()
        };
        (opening, state.freeze())
    }
}
