//! The cache workload: clients overfill a cache database under a small `max_memory`, or under unequal limits on
//! resident memory. Long scripts stall the log meanwhile, and exceed a small execution budget.
//!
//! The other workloads check that their keys survive, and the state hash that all nodes evict the same ones.

use raftline::base::rng::Rng;
use raftline::kv::Reply;
use raftline::node::{Answer, AnyOperation, Outcome, ReadMode};
use tokio::sync::mpsc::UnboundedReceiver;

use super::{Event, MS, World};

/// No other workload uses this database.
const DB: u16 = 6;
/// The other workloads must fit, although a queue can back up.
const MAX_MEMORY_BYTES: u64 = 96_000;
const VALUE_BYTES: u64 = 4000;

const EXECUTION_BYTES: u64 = 8 << 20;

/// Its string is too large for a slice of the event loop, and for the budget.
const OVER_BUDGET: &str = "redis.call('SET', 'over-budget', 1) return #string.rep('x', 1e7)";

/// Lower seeds have no cache, so that those in the mutation table stay valid.
const FIRST_SEED: u64 = 1000;

/// Lower seeds have no limit on resident memory, for the same reason. From this one on, every run has a cache.
const FIRST_RESIDENT_SEED: u64 = 100_000;
const RESIDENT_LIMIT_BYTES: u64 = 600_000;

/// From this seed on, a dozen values fill that limit, so that short runs evict too.
const FIRST_FILLING_SEED: u64 = 200_000;

pub struct Cache {
    rng: Rng,
    is_used: bool,
    /// The limit on resident memory, or 0 if `max_memory` bounds the cache.
    resident_limit_bytes: u64,
    /// A larger cache must fill in the same time.
    value_bytes: u64,
    /// The attempts to make the database a cache, until one succeeds.
    settings: Option<Vec<UnboundedReceiver<Answer>>>,
    writes: Vec<UnboundedReceiver<Answer>>,
}

impl Cache {
    pub fn new(seed: u64) -> Cache {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"eviction"));
        let is_used = seed >= FIRST_SEED && rng.one_in(2) || seed >= FIRST_RESIDENT_SEED;
        let (resident_limit_bytes, value_bytes) = match seed >= FIRST_RESIDENT_SEED && !rng.one_in(4) {
            true if seed >= FIRST_FILLING_SEED => (RESIDENT_LIMIT_BYTES, 10 * VALUE_BYTES),
            true => (RESIDENT_LIMIT_BYTES, 3 * VALUE_BYTES),
            false => (0, VALUE_BYTES),
        };
        Cache {
            is_used,
            resident_limit_bytes,
            value_bytes,
            rng,
            settings: Some(Vec::new()),
            writes: Vec::new(),
        }
    }

    /// The most that the cache may hold in the end, on the node with the highest limit.
    fn max_bytes(&self) -> u64 {
        MAX_MEMORY_BYTES.max(self.resident_limit_bytes / 2 * 3)
    }

    /// A simulated disk drops a transfer at one chunk in fifty, so a snapshot must have fewer.
    pub fn min_chunk_bytes(&self) -> usize {
        if self.is_used {
            self.max_bytes() as usize / 12
        } else {
            0
        }
    }
}

fn has_succeeded(inbox: &mut UnboundedReceiver<Answer>) -> bool {
    inbox
        .try_recv()
        .is_ok_and(|answer| matches!(answer.outcome, Outcome::Reply(Reply::Ok | Reply::List(_))))
}

impl World {
    /// Call it before the nodes start.
    pub(super) fn begin_cache(&mut self) {
        // The readiness scenario writes more than the limit.
        if self.cache.is_used && self.readiness.apply_written_bytes().is_none() {
            match self.cache.resident_limit_bytes {
                0 => self.setup.max_memory_bytes = MAX_MEMORY_BYTES,
                bytes => self.setup.resident_limit_bytes = bytes,
            }
            self.setup.execution_limits = Some((EXECUTION_BYTES, self.setup.request_timeout_ms * 3 / 2));
            // Long values outside the cache could fill the memory for good.
            self.clients.long_one_in = u64::MAX;
            self.at(100 * MS, Event::FillCache);
        }
    }

    pub(super) fn on_fill_cache(&mut self) {
        if self.is_calm {
            return;
        }
        let (ids, rng) = (self.ids(), &mut self.cache.rng);
        let (id, pause_us, has_ttl) = (
            ids[rng.below(ids.len() as u64) as usize],
            rng.below(150 * MS),
            rng.one_in(2),
        );
        self.cache
            .settings
            .take_if(|attempts| attempts.iter_mut().any(has_succeeded));
        if self.cache.settings.is_some() {
            let inbox = self.submit(id, AnyOperation::set_cache_database(DB));
            self.cache.settings.get_or_insert_default().push(inbox);
        } else if self.cache.rng.one_in(40) {
            self.submit_long_script(id);
        } else {
            let [key, offset] =
                [self.cache.writes.len() as u64, self.cache.value_bytes - 1].map(|number| number.to_string());
            let steps: [&[&str]; 2] = [&["SETRANGE", &key, &offset, "x"], &["EXPIRE", &key, "999999999"]];
            let operation = AnyOperation::transaction(&steps[..1 + usize::from(has_ttl)])
                .and_then(|operation| operation.in_database(DB))
                .expect("valid commands");
            let inbox = self.submit(id, operation);
            self.cache.writes.push(inbox);
            if self.cache.resident_limit_bytes > 0 {
                // Its node tells the others of this read.
                let read = AnyOperation::parse(&["STRLEN", "0"], ReadMode::Quorum);
                self.submit(
                    id,
                    read.and_then(|read| read.in_database(DB))
                        .expect("a valid command"),
                );
            }
        }
        self.at(self.lull_until.max(self.now + pause_us), Event::FillCache);
    }

    fn submit_long_script(&mut self, id: u64) {
        let us = self.cache.rng.below(self.setup.request_timeout_ms * MS * 5 / 4);
        for node in self.nodes.values_mut().filter(|node| node.is_leader()) {
            node.delay_next_scripts(1, us);
        }
        let script = AnyOperation::parse(&["EVAL", OVER_BUDGET, "0"], ReadMode::Quorum);
        self.submit(id, script.expect("a valid command"));
    }

    /// Runs when the cluster has settled. Returns a lower bound on the number of evicted keys.
    pub(super) fn check_cache(&mut self) -> usize {
        if self.cache.writes.is_empty() {
            return 0;
        }
        let left = self.read_settled("KEYS over-budget", 0, 0);
        assert_eq!(
            left,
            Reply::List(vec![]),
            "execution budget: a script beyond it has written"
        );
        let Reply::List(keys) = self.read_settled("KEYS *", 0, DB) else {
            unreachable!()
        };
        assert!(
            keys.len() as u64 * self.cache.value_bytes <= self.cache.max_bytes(),
            "cache: {} keys exceed the limit",
            keys.len()
        );
        let written = self
            .cache
            .writes
            .iter_mut()
            .map(has_succeeded)
            .filter(|is_written| *is_written);
        written.count().saturating_sub(keys.len())
    }
}
