//! Shares `--max-buffered` among the clients, and returns the memory that they no longer need.
//!
//! A request or a reply survives a failover only if the proxy holds all of it. Many large ones that arrive together
//! would exceed the limit before any is complete. So above half of the limit, one client at a time has the *turn* to
//! grow beyond its allowance. The next turn waits while slow clients read the replies that leave no room for it.
//!
//! A client that has waited for long takes the turn over. Its holder may have stalled, or may be waiting for memory
//! that the other clients hold on the node, and the node closes a client whose output nobody reads.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::base::limits::{ALLOWANCE_BYTES, PROXY_HELD_MAX_BYTES};
use crate::base::lock;
use crate::base::platform::{purge, release_empty_pages};
use crate::proxy::relay::Room;

/// How long a client waits for the turn, how long while others free memory by reading, and how often it looks.
const TURN_WAIT_MS: u64 = 1000;
const READERS_WAIT_MS: u64 = 5000;
const TURN_POLL_MS: u64 = 5;

/// Memory returns to the system once the buffers have stayed this far below their peak for this long.
const RETURNED_MIN_BYTES: usize = 4 << 20;
const RETURNED_AFTER: Duration = Duration::from_secs(1);

/// The buffers of all clients. Clones are handles to the same ones.
#[derive(Clone)]
pub(crate) struct Memory(Arc<Mutex<Totals>>);

#[derive(Default)]
struct Totals {
    max_bytes: usize,
    bytes: usize,
    /// The most since it was last reset.
    peak_bytes: usize,
    last_id: u64,
    turn: Option<u64>,
    /// The clients whose output exceeds the allowance, and when any such output has last changed.
    readers: usize,
    read_at_ms: u64,
}

/// One client's part.
pub(super) struct Share {
    memory: Memory,
    id: u64,
    bytes: usize,
    output_bytes: usize,
    waiting_since_ms: Option<u64>,
}

impl Memory {
    pub(super) fn new(max_bytes: usize) -> Memory {
        Memory(Arc::new(Mutex::new(Totals {
            max_bytes,
            ..Totals::default()
        })))
    }

    pub(crate) fn bytes(&self) -> usize {
        lock(&self.0).bytes
    }

    pub(super) fn share(&self) -> Share {
        let mut totals = lock(&self.0);
        totals.last_id += 1;
        Share {
            memory: self.clone(),
            id: totals.last_id,
            bytes: 0,
            output_bytes: 0,
            waiting_since_ms: None,
        }
    }

    /// Runs until it is dropped, on the thread that serves the clients.
    pub(super) async fn return_unused(self) {
        let mut highest_bytes = 0;
        loop {
            tokio::time::sleep(RETURNED_AFTER).await;
            let recent_bytes = {
                let totals = &mut *lock(&self.0);
                std::mem::replace(&mut totals.peak_bytes, totals.bytes)
            };
            highest_bytes = recent_bytes.max(highest_bytes);
            if highest_bytes - recent_bytes >= RETURNED_MIN_BYTES {
                highest_bytes = recent_bytes;
                release_empty_pages();
                // Without a thread, the next periodic purge returns it.
                let _ = tokio::task::spawn_blocking(purge).await;
            }
        }
    }
}

impl Totals {
    /// Whether the largest reply would not fit now, but memory is being freed.
    fn awaits_readers(&self, now_ms: u64) -> bool {
        let lacks_room = self.bytes + PROXY_HELD_MAX_BYTES.min(self.max_bytes / 2) > self.max_bytes;
        lacks_room && self.readers > 0 && now_ms < self.read_at_ms + TURN_WAIT_MS
    }
}

impl Share {
    /// Records how much of the client's memory it has yet to read.
    pub(super) fn set_output(&mut self, bytes: usize, now_ms: u64) {
        let before = std::mem::replace(&mut self.output_bytes, bytes);
        let [was_large, is_large] = [before, bytes].map(|bytes| bytes >= ALLOWANCE_BYTES);
        if bytes != before && (was_large || is_large) {
            let totals = &mut *lock(&self.memory.0);
            totals.readers = totals.readers + usize::from(is_large) - usize::from(was_large);
            totals.read_at_ms = now_ms.max(totals.read_at_ms);
        }
    }

    /// Records the client's size. `needs_turn` says whether it is beyond its allowance.
    pub(super) fn set(&mut self, bytes: usize, needs_turn: bool, now_ms: u64) -> Room {
        let totals = &mut *lock(&self.memory.0);
        let before = std::mem::replace(&mut self.bytes, bytes);
        totals.bytes = totals.bytes + bytes - before;
        totals.peak_bytes = totals.peak_bytes.max(totals.bytes);
        let is_scarce = totals.bytes > totals.max_bytes / 2;
        let competes = needs_turn && is_scarce;
        totals.turn.take_if(|holder| *holder == self.id && !competes);
        let awaits_readers = totals.awaits_readers(now_ms);
        let wait_ms = if awaits_readers {
            READERS_WAIT_MS
        } else {
            TURN_WAIT_MS
        };
        let has_waited = self
            .waiting_since_ms
            .is_some_and(|since| now_ms >= since + wait_ms);
        // A client whose requests have all arrived does not grow, and leaves a free turn to the others.
        let is_free = totals.turn.is_none() && !awaits_readers;
        if competes && if is_free { bytes > before } else { has_waited } {
            totals.turn = Some(self.id);
        }
        let lacks_turn = competes && !is_free && totals.turn != Some(self.id);
        self.waiting_since_ms = lacks_turn.then(|| self.waiting_since_ms.unwrap_or(now_ms));
        Room {
            is_scarce,
            lacks_turn,
            is_full: totals.bytes > totals.max_bytes,
        }
    }

    /// When to call [`Share::set`] again.
    pub(super) fn deadline_ms(&self, now_ms: u64) -> Option<u64> {
        self.waiting_since_ms.map(|_| now_ms + TURN_POLL_MS)
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.set_output(0, 0);
        self.set(0, false, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn above_half_of_the_limit_one_client_grows_at_a_time() {
        let memory = Memory::new(100);
        let [mut first, mut second, mut small] = [(); 3].map(|()| memory.share());
        assert!(!second.set(20, true, 0).lacks_turn && !first.set(40, true, 0).lacks_turn);
        assert!(second.set(21, true, 0).lacks_turn && !small.set(1, false, 0).lacks_turn);
        assert!(!first.set(78, true, 1).is_full && second.deadline_ms(1).is_some());
        // Its reply is complete, and only waits for the client.
        first.set(78, false, 1);
        assert!(!second.set(21, true, 2).lacks_turn && second.deadline_ms(2).is_none());
        assert!(second.set(22, true, 2).is_full);
        drop((first, second));
        assert_eq!(memory.bytes(), 1);
    }

    #[test]
    fn the_next_turn_waits_while_a_client_reads_what_fills_the_memory() {
        let memory = Memory::new(1 << 20);
        let [mut reader, mut next] = [(); 2].map(|()| memory.share());
        reader.set(900_000, false, 0);
        for now_ms in (0..READERS_WAIT_MS).step_by(500) {
            reader.set_output(900_000 - now_ms as usize, now_ms);
            assert!(next.set(20_000, true, now_ms).lacks_turn);
        }
        assert!(!next.set(20_000, true, READERS_WAIT_MS).lacks_turn);
    }

    #[test]
    fn a_stalled_client_loses_the_turn() {
        let memory = Memory::new(100);
        let [mut stalled, mut other] = [(); 2].map(|()| memory.share());
        stalled.set(60, true, 0);
        assert!(other.set(10, true, 0).lacks_turn && other.set(10, true, TURN_WAIT_MS - 1).lacks_turn);
        assert!(
            !other.set(10, true, TURN_WAIT_MS).lacks_turn && !other.set(11, true, TURN_WAIT_MS).lacks_turn
        );
        assert!(stalled.set(61, true, TURN_WAIT_MS).lacks_turn);
    }
}
