//! `raftline proxy`: relays each client's bytes to the leader, and sends them again after a failover.
//! `docs/internals/proxy.md` has the rules. The proxy parses no command.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | `discovery` | Which node leads, from what the nodes announce |
//! | `relay` | One client: its buffers, and when it gets a link or is closed |
//! | `link`, `saved` | The frames of one link, and what the next would resume from |
//! | `runtime` | Sockets, timers and counters |
//!
//! All but `runtime` take bytes and the time, and return actions, so the simulator runs them unchanged.

mod buffer;
mod discovery;
mod link;
mod relay;
mod runtime;
mod saved;
#[cfg(test)]
mod tests;

pub use discovery::{Discovery, Leader, Outage};
pub use link::LinkError;
pub use relay::{Close, Relay, Step};
pub(crate) use runtime::{Options, Proxy, serve};
