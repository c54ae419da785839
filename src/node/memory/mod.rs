//! Counts the node's memory against `limits.max_resident_memory`. Nothing here uses a clock or does I/O.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `policy` | The thresholds and fractions of this limit and of `maxmemory` |
//! | `ledger` | The accounts, the free memory and the rule for sharing it. Connections use it from their threads. |
//! | `usage` | Turns samples of the resident size into the free memory, the lasting memory and the state |
//! | `recency` | When keys were last read, for eviction |
//!
//! The example is a node with a limit of 80 MiB, and so a ceiling of 90. Its state takes 40, its overhead 10, gaps 4
//! and unread replies 6. Another 8 are about to be freed, and entries in flight have reserved 2.
//!
//! | Figure | Definition | Decides | Example |
//! | --- | --- | --- | --- |
//! | Used | The resident size and the sockets, less the log and history that can give way | Pacing, disconnects | 68 |
//! | Lasting | What stays in use without requests, such as state, connections and overhead | `OOM`, eviction | 50 |
//! | Free | The ceiling, less what is used or reserved | What can be allocated now | 20 |
//! | Spare | The ceiling, less the lasting memory and the gaps | Whether a request can ever fit | 36 |
//! | Available | Spare, less what is unsettled, or held or reserved by other work | Whether a request must wait | 28 |
//! | Share | Half of what would be free without one kind of work | How far that work may grow | 13 for replies |

mod ledger;
mod policy;
mod recency;
mod usage;

pub(crate) use ledger::{Account, Ledger, Reservation};
pub(crate) use policy::{
    Limit, MemoryState, blind_eviction_bytes, cached_reply_share, eviction_margin, eviction_target,
    max_memory_for, waiting_bound,
};
pub(crate) use recency::Recency;
pub(crate) use usage::{Sample, Usage};
