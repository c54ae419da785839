//! The cache workload: clients overfill a cache database under a small `max_memory` or `maxmemory`, or under unequal
//! limits on resident memory. Long scripts stall the log meanwhile, and exceed a small execution budget.
//!
//! The other workloads check that their keys survive, and the state hash that all nodes evict the same ones. After the
//! faults, the full cache must take every write, also a burst that has waited behind a script.

use raftline::kv::{Code, Reply};
use raftline::raft::Index;
use raftline::unstable::base::rng::Rng;

use super::{Event, MS, Mark, World};
use crate::simulator::connection::Pending;
use crate::simulator::memory::RESERVED;
use crate::simulator::node::Setup;
use crate::simulator::request::{Request, arguments, words};

/// No other workload uses this database.
const DB: u16 = 6;
/// The other workloads must fit, although a queue can back up.
const MAX_MEMORY_BYTES: u64 = 96_000;
const VALUE_BYTES: u64 = 4000;

const EXECUTION_BYTES: u64 = 8 << 20;

/// Its string is too large for a slice of the event loop, and for the budget.
const OVER_BUDGET: &str = "redis.call('SET', 'over-budget', 1) return #string.rep('x', 1e7)";

/// A dozen values fill it, so that short runs evict too.
const RESIDENT_LIMIT_BYTES: u64 = 600_000;

/// What remains of `maxmemory` after the faults.
const LOWERED_PERCENT: u64 = 70;

/// More values than fit in the margin that eviction keeps free.
const BURST: usize = 8;
/// The `max_pending` that admits them.
const BURST_PENDING: usize = 100;

/// The errors that a fault can explain.
const TEMPORARY: [Code; 4] = [Code::Busy, Code::ClusterDown, Code::ReadOnly, Code::TryAgain];

/// Returns the memory of the leader's state.
const USED_MEMORY: &str = "return tonumber(redis.call('INFO', 'memory'):match('used_memory:(%d+)'))";

pub struct Cache {
    rng: Rng,
    is_used: bool,
    /// The limit on resident memory, or 0 if `max_memory` bounds the cache.
    resident_limit_bytes: u64,
    /// Whether `maxmemory` takes the place of that limit.
    has_maxmemory: bool,
    /// A larger cache must fill in the same time.
    value_bytes: u64,
    /// The attempts to make the database a cache, until one succeeds.
    settings: Option<Vec<Pending>>,
    writes: Vec<Pending>,
}

impl Cache {
    /// One run in three has a cache. That raises a `max_pending` too low for the
    /// burst.
    pub fn new(seed: u64, setup: &mut Setup) -> Cache {
        let mut rng = Rng::new(seed ^ u64::from_le_bytes(*b"eviction"));
        let is_used = rng.one_in(3);
        if is_used {
            setup.max_pending = setup.max_pending.max(BURST_PENDING);
        }
        Cache::with_use(is_used, rng)
    }

    pub fn with_use(is_used: bool, mut rng: Rng) -> Cache {
        let (resident_limit_bytes, value_bytes) = match rng.one_in(4) {
            true => (0, VALUE_BYTES),
            false => (RESIDENT_LIMIT_BYTES, 10 * VALUE_BYTES),
        };
        Cache {
            is_used,
            resident_limit_bytes,
            has_maxmemory: resident_limit_bytes > 0 && rng.one_in(3),
            value_bytes,
            rng,
            settings: Some(Vec::new()),
            writes: Vec::new(),
        }
    }

    /// Configures the limit that the cache fills, unless that is `maxmemory`.
    pub fn limit(&self, setup: &mut Setup) {
        match self.resident_limit_bytes {
            _ if !self.is_used || self.has_maxmemory => {}
            0 => setup.max_memory_bytes = MAX_MEMORY_BYTES,
            bytes => setup.resident_limit_bytes = bytes,
        }
    }

    /// The most that the cache may hold in the end, on the node with the highest limit.
    fn max_bytes(&self) -> u64 {
        MAX_MEMORY_BYTES.max(self.resident_limit_bytes / 2 * 3)
    }

    /// Makes the database a cache. `maxmemory` gets this part of the limit, if the run uses it.
    fn setting(&self, percent: u64) -> String {
        let limit = format!(" maxmemory {}", self.resident_limit_bytes / 100 * percent);
        format!(
            "CONFIG SET cache-databases {DB}{}",
            if self.has_maxmemory { &limit } else { "" }
        )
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

fn write(key: &str, bytes: u64, has_ttl: bool) -> Request {
    let steps = [
        format!("SETRANGE {key} {} x", bytes - 1),
        format!("EXPIRE {key} 999999999"),
    ];
    Request::transaction(
        steps
            .iter()
            .take(1 + usize::from(has_ttl))
            .map(|step| words(step)),
    )
    .in_database(DB)
}

impl World {
    pub(super) fn has_cache(&self) -> bool {
        self.cache.is_used
    }

    /// Call it before the nodes start.
    pub(super) fn begin_cache(&mut self) {
        // The readiness scenario writes more than the limit.
        self.cache.is_used &= self.readiness.apply_written_bytes().is_none();
        if self.has_cache() {
            self.cache.limit(&mut self.setup);
            self.setup.execution_limits = Some((EXECUTION_BYTES, self.setup.request_timeout_ms * 3 / 2));
            self.start_cache_client();
        }
    }

    pub(super) fn start_cache_client(&mut self) {
        // Long values outside the cache could fill the memory for good.
        self.clients.long_one_in = u64::MAX;
        self.at(100 * MS, Event::FillCache);
    }

    pub(super) fn on_fill_cache(&mut self) {
        if self.is_over {
            return;
        }
        let (ids, rng) = (self.targets(), &mut self.cache.rng);
        let (id, pause_us, has_ttl) = (
            ids[rng.below(ids.len() as u64) as usize],
            rng.below(150 * MS),
            rng.one_in(2),
        );
        self.cache
            .settings
            .take_if(|attempts| attempts.iter().any(|attempt| attempt.reply() == Some(Reply::Ok)));
        if self.cache.settings.is_some() {
            let attempt = self.submit(id, self.cache.setting(100));
            self.cache.settings.get_or_insert_default().push(attempt);
        } else if !self.is_calm && self.cache.rng.one_in(40) {
            self.submit_long_script(id);
        } else {
            let pending = self.submit(
                id,
                write(
                    &self.cache.writes.len().to_string(),
                    self.cache.value_bytes,
                    has_ttl,
                ),
            );
            self.cache.writes.push(pending);
            if self.cache.resident_limit_bytes > 0 {
                // Its node tells the others of this read.
                self.submit(id, Request::from("STRLEN 0").in_database(DB));
            }
        }
        self.at(self.lull_until.max(self.now + pause_us), Event::FillCache);
    }

    fn submit_long_script(&mut self, id: u64) {
        let timeout_us = self.setup.request_timeout_ms * MS;
        // Another client's script may get the delay, and must stay within the time limit on the fastest clock.
        let max_us = timeout_us * 7 / 5 * 1_000_000 / (1_000_000 + self.setup.drift_max_ppm);
        let us = self.cache.rng.below(timeout_us * 5 / 4).min(max_us);
        for node in self.nodes.values_mut().filter(|node| node.is_leader()) {
            node.delay_next_scripts(1, us);
        }
        self.submit(id, arguments(&["EVAL", OVER_BUDGET, "0"]));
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
        let mut written: usize = 0;
        for (key, pending) in self.cache.writes.iter().enumerate() {
            match pending.reply() {
                Some(Reply::List(_)) => written += 1,
                Some(Reply::Error(error)) if error.code != Code::UnknownResult => {
                    assert!(
                        TEMPORARY.contains(&error.code)
                            || error.code == Code::Oom && self.setup.resident_limit_bytes > 0,
                        "a cache makes space: write {key} got {error}"
                    );
                    assert!(
                        !keys.contains(&Reply::Value(key.to_string().into())),
                        "a rejected write has no effect: key {key} exists after {error}"
                    );
                }
                // Its node has crashed, or has not learned the outcome.
                _ => {}
            }
        }
        written.saturating_sub(keys.len())
    }

    /// Fills the cache of a cluster that has settled, and then sends a burst behind a script. Returns how many of the
    /// keys that filled it were evicted.
    pub(super) fn check_full_cache(&mut self) -> usize {
        if !self.has_cache() {
            return 0;
        }
        self.stabilize_network();
        self.agree();
        // A random slow entry can take a whole request timeout, and the writes behind it fill a small `max_pending`.
        if let Some(leader) = self.newest_leader() {
            self.node(leader).entry_cost = Some((Index(0), MS));
        }
        self.agree();
        // The faults may have defeated every earlier attempt.
        let (id, bytes) = (self.any_member(), self.cache.value_bytes);
        assert_eq!(
            self.call_node(id, self.cache.setting(LOWERED_PERCENT)),
            Some(Reply::Ok)
        );
        self.say(Mark::World, |_| "the cache is filled".into());
        let count = (self.cache.max_bytes() / bytes) as usize;
        for n in 0..count {
            let id = self.any_member();
            let pending = self.submit(id, write(&format!("fill{n}"), bytes, false));
            self.expect_stored(&pending, "a full cache takes a write");
        }
        if let Some(leader) = self
            .newest_leader()
            .filter(|_| self.setup.max_pending >= BURST_PENDING)
        {
            self.agree();
            self.start_slow_scripts(leader, 1, self.setup.request_timeout_ms * MS / 10);
            self.run_until(self.now + MS);
            let burst: [_; BURST] = std::array::from_fn(|n| {
                let id = self.any_member();
                self.submit(id, write(&format!("burst{n}"), bytes, false))
            });
            for pending in burst {
                self.expect_stored(&pending, "a full cache takes a burst behind a script");
            }
        }
        self.check_used_memory();
        self.agree();
        self.check_reservations();
        let Reply::List(left) = self.read_settled("KEYS fill*", 0, DB) else {
            unreachable!()
        };
        count - left.len()
    }

    /// Also checks that the committed data is within `max_memory`.
    fn expect_stored(&mut self, pending: &Pending, property: &str) {
        let stored = Reply::List(vec![Reply::Integer(self.cache.value_bytes.cast_signed())]);
        assert!(
            self.await_reply(pending) == Some(stored),
            "{property}: the reply is {pending:?}"
        );
        let (bytes, limit) = (self.readers.store().bytes(), self.setup.max_memory_bytes);
        assert!(
            limit == 0 || bytes <= limit,
            "the data stays within max_memory: it has {bytes} of {limit} bytes"
        );
    }

    fn check_used_memory(&mut self) {
        if !self.cache.has_maxmemory {
            return;
        }
        // The eviction follows the last write.
        self.agree();
        let id = self.any_member();
        let (reply, limit) = (
            self.call_node(id, arguments(&["EVAL", USED_MEMORY, "0"])),
            self.cache.resident_limit_bytes / 100 * LOWERED_PERCENT,
        );
        assert!(
            matches!(reply, Some(Reply::Integer(used)) if (limit / 2..=limit).contains(&used.cast_unsigned())),
            "a full cache takes most of maxmemory, and no more: {reply:?} of {limit} bytes"
        );
    }

    fn check_reservations(&self) {
        for id in self.members() {
            let process = self.nodes[&id].process.as_ref().expect("all members run");
            for (account, bytes) in process.machine().memory_accounts() {
                assert!(
                    bytes == 0 || !RESERVED.contains(&account),
                    "an idle node reserves no memory: node {id} has {bytes} bytes for {account}"
                );
            }
        }
    }
}
