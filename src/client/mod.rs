//! What users speak: two dialects on one port, one command table, one connection after the other.
//!
//! A request goes down and its reply comes up:
//!
//! 1. `connection` reads bytes; `codec` picks the dialect by the first byte of each request, `line` or `resp`
//!    give the words.
//! 2. `table` finds the command's row and makes an `Action` of the words, or an error that says what is wrong.
//! 3. What the node must answer is submitted to [`Node`], all that arrived together in one message; what
//!    concerns the connection alone is answered by `session`.
//! 4. Answers come back in any order and leave in the order of the requests; what is ready leaves in one
//!    write. Reads of many keys are walked here, piece by piece, by `walk`; `pages` makes INFO and STATUS.
//!
//! **Order.** A connection sees the effects of its own requests in their order, on any node: while writes are
//! under way, more writes may follow, but a read waits for their answers, and the other way round. Writes of
//! one connection are applied in their order because they travel to the leader in it.
//!
//! Between MULTI and EXEC nothing goes to the node: `transaction` gathers the commands, and EXEC is one write.
//!
//! **Feeds.** FEED makes the connection one on which events leave between the replies, for as long as its client
//! likes: other requests go on, but in RESP2, where a client could not tell their lists from events. A feed ends with
//! UNFEED or RESET; one that can't go on ends with an error, and the connection with it.
//!
//! **Bounds.** A connection has at most 1024 requests under way, and some MiB of them; past it no more are taken. What
//! comes while its client does not read replies waits, see `ahead`. A transaction may have 16 MiB, or
//! `limits.max_request` where that is more. All connections together have a bound of their own, see `budget`. Nothing
//! that comes from a socket ends in a panic.
//!
//! **For operators.** `registry` knows all connections, `settings` what can change while the node runs, `stats` and
//! `slowlog` how long commands took; `administration` answers for them, `info` puts it on one page.
//!
//! **Users.** `auth` knows them and who a connection is, `permissions` what each may do. Nothing of a request is read
//! further, and no large one is taken in, before its client has logged in.
//!
//! This layer knows nothing of Raft, the log, or other nodes beyond what [`Node`] tells.

mod acl;
mod commands;
mod connection;
mod introspection;
mod listener;
mod protocol;
mod scan;
mod service;
mod testing;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub use acl::auth::User;
pub use acl::permissions::Rule;
pub use commands::login::PasswordHash;
pub use connection::{Ends, serve_connection};
pub use listener::serve;
pub(crate) use listener::serve_bounded;
pub(crate) use protocol::{line, resp};
pub use service::{Service, counters::Counters, options::Options};
#[cfg(any(test, feature = "fuzzing"))]
pub use testing::fuzzing;
#[cfg(feature = "measuring")]
pub use testing::measuring;

/// Nothing panics while it holds one of these locks; if it did, what is inside would still be whole.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
