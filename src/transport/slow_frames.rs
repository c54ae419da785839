//! Shows both ends that a connection works while one frame takes long to arrive.
//!
//! A heartbeat cannot overtake the bytes in the network's buffers, and on a slow link those may take longer than an
//! election timeout. While bytes keep arriving, the receiver therefore repeats the connection's last heartbeat to its
//! own driver. The follower then does not campaign, and its responses keep the leader in office. To Raft this is a
//! duplicated message: it has an old read round, so it confirms no read and extends no lease.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::base::lock;
use crate::raft::{Envelope, Message};

/// The minimum time between two signs of life; well below any useful election timeout.
const INTERVAL_MS: u64 = 20;

/// The progress of the frame that a connection is receiving.
#[derive(Debug, Default)]
pub(super) struct SlowFrames {
    /// When further bytes call for a sign of life; 0 if no bytes have arrived since the last frame.
    due_ms: AtomicU64,
    heartbeat: Mutex<Option<Envelope>>,
}

impl SlowFrames {
    /// Records that bytes have arrived. Returns whether a sign of life is due.
    pub(super) fn on_bytes(&self, now_ms: u64) -> bool {
        let due_ms = self.due_ms.load(Ordering::Relaxed);
        if now_ms < due_ms {
            return false;
        }
        self.due_ms.store(now_ms + INTERVAL_MS, Ordering::Relaxed);
        due_ms > 0
    }

    /// Records that a frame is complete.
    pub(super) fn on_frame(&self) {
        self.due_ms.store(0, Ordering::Relaxed);
    }

    /// Keeps a heartbeat, until its sender shows that it no longer leads.
    pub(super) fn on_message(&self, envelope: &Envelope) {
        match envelope.message {
            Message::Heartbeat(_) => *lock(&self.heartbeat) = Some(envelope.clone()),
            Message::PreVote(_) | Message::TimeoutNow(_) => *lock(&self.heartbeat) = None,
            _ => {}
        }
    }

    /// The heartbeat to repeat.
    pub(super) fn heartbeat(&self) -> Option<Envelope> {
        lock(&self.heartbeat).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_frame_that_stays_incomplete_calls_for_signs_of_life() {
        let frames = SlowFrames::default();
        let due = [0, 19, 20, 21, 500].map(|now_ms| frames.on_bytes(now_ms));
        assert_eq!(due, [false, false, true, false, true]);
        frames.on_frame();
        assert!(!frames.on_bytes(9000), "the connection was idle");
    }
}
