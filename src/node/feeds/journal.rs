//! The messages that the broker has yet to dispatch, in order. Each lane has its own position in them.

use std::collections::VecDeque;
use std::sync::Arc;

use super::mailbox::{KEPT_CAPACITY, Published};

#[derive(Debug, Default)]
pub(super) struct Journal {
    messages: VecDeque<Arc<Published>>,
    /// The position of the first message.
    start: u64,
    bytes: usize,
}

impl Journal {
    pub(super) fn start(&self) -> u64 {
        self.start
    }

    /// The position of the next message to be published.
    pub(super) fn end(&self) -> u64 {
        self.start + self.messages.len() as u64
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn get(&self, position: u64) -> Option<&Arc<Published>> {
        self.messages.get(position.checked_sub(self.start)? as usize)
    }

    pub(super) fn push(&mut self, published: Arc<Published>) {
        self.bytes += published.bytes();
        self.messages.push_back(published);
    }

    /// Drops the oldest message.
    pub(super) fn pop(&mut self) {
        if let Some(published) = self.messages.pop_front() {
            self.bytes -= published.bytes();
            self.start += 1;
        }
        if self.messages.is_empty() {
            self.messages.shrink_to(KEPT_CAPACITY);
        }
    }
}
