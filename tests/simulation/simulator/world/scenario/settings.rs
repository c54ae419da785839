//! The lines that may open a script, and the cluster that they describe.
//!
//! | Line | Effect |
//! | --- | --- |
//! | `with nodes COUNT` | The cluster has this many voters instead of three. |
//! | `with read_mode lease` | Sets `raft.read_mode`. |
//! | `with commit_mode memory` | Sets `raft.commit_mode`. |
//! | `with unsynced_max COUNT` | The same, with a lower limit on the entries that are committed but not synced. |
//! | `with redis_mode sentinel` | Sets `redis.mode`. |
//! | `with max_memory BYTES`, `with snapshot_log_bytes BYTES` | Sets that limit. |
//! | `with request_timeout TIME` | Sets that limit, which slow disks then do not extend. |
//! | `with buffers tiny` | Messages, windows and batches hold only a few entries. |
//! | `with drift PERCENT` | The checks of leases and TTLs allow for clocks that drift by this much, as in `10%`. |

use raftline::unstable::node::ReadMode;

use super::{micros, number, ppm};
use crate::simulator::node::{Leases, Setup, UNSYNCED_MAX};
use crate::simulator::world::World;

pub(super) struct Settings {
    nodes: u64,
    setup: Setup,
}

impl Default for Settings {
    fn default() -> Settings {
        let setup = Setup::as_released();
        Settings { nodes: 3, setup }
    }
}

impl Settings {
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let setup = &mut self.setup;
        match (name, value) {
            ("nodes", _) => self.nodes = number(value)?,
            ("read_mode", "lease") => (setup.leases, setup.read_mode) = (Leases::All, ReadMode::Lease),
            ("commit_mode", "memory") => setup.unsynced_max = Some(UNSYNCED_MAX),
            ("unsynced_max", _) => setup.unsynced_max = Some(number(value)?),
            ("redis_mode", "sentinel") => setup.is_sentinel = true,
            ("request_timeout", _) => {
                (setup.request_timeout_ms, setup.disk_wait_ms) = (micros(value)? / 1000, 0)
            }
            ("max_memory", _) => setup.max_memory_bytes = number(value)?,
            ("snapshot_log_bytes", _) => setup.snapshot_log_bytes = number(value)?,
            ("buffers", "tiny") => setup.is_tight = true,
            ("drift", _) => setup.drift_max_ppm = ppm(value)?.unsigned_abs(),
            _ => return Err("unknown setting".into()),
        }
        Ok(())
    }

    /// Returns an idle cluster that node 1 leads.
    pub(super) fn start(&self, seed: u64, trace: bool) -> World {
        World::without_faults(seed, self.nodes, self.setup.clone(), trace)
    }
}
