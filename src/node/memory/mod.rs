//! Counts the node's memory against `limits.max_resident_memory`. Nothing here uses a clock or does I/O.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `policy` | Every threshold and fraction of the limit |
//! | `ledger` | The accounts, the free memory and the rule for sharing it. Connections use it from their threads. |
//! | `usage` | Turns samples of the resident size into the free memory, the lasting memory and the state |
//! | `recency` | When keys were last read, for eviction |

mod ledger;
mod policy;
mod recency;
mod usage;

pub(crate) use ledger::{Account, Ledger, Reservation};
pub(crate) use policy::{Limit, MemoryState};
pub use recency::Recency;
pub use usage::{Sample, Usage};
