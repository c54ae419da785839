//! The client port: the line protocol and RESP. It knows the cluster only through [`Node`](crate::node::Node).
//!
//! Each subdirectory imports only those before it: `protocol` (bytes to arguments, replies to bytes), `commands`
//! (arguments to actions), `acl`, `scan`, `discovery`, `service` (shared state), `census`, `introspection`,
//! `connection` and `listener`.
//!
//! **Order.** A connection sees the effects of its requests in order, on any node. Writes are pipelined, and reach the
//! leader in order. A read waits for earlier writes, and a write for earlier reads. MULTI queues commands locally, and
//! EXEC submits them as one write.
//!
//! **Feeds.** After FEED, events are sent between replies until UNFEED or RESET. Other requests continue, except in
//! RESP2, where lists look like events. A feed that fails ends with an error and closes the connection.
//!
//! **Bounds.** A connection has at most 1024 requests or about 4 MiB in flight. A transaction may take 16 MiB, or
//! `limits.max_request` if that is larger. All connections also share a memory budget. Before AUTH, requests must be
//! small, and commands that need it are not parsed. No input causes a panic.

mod acl;
mod census;
mod commands;
mod connection;
mod discovery;
mod introspection;
mod listener;
mod protocol;
mod scan;
mod service;
mod testing;

pub(crate) use acl::auth::LimitsByUser;
pub use acl::auth::User;
pub use acl::password::PasswordHash;
pub use acl::rule::Rule;
pub(crate) use census::{STANDALONE_NODE_ID_MAX, serve_census};
pub(crate) use commands::first_key;
pub(crate) use commands::login::DEFAULT_USER;
pub(crate) use commands::request_keys;
pub(crate) use commands::secrets::has_secret;
pub use connection::{Ends, serve_connection};
pub use listener::serve;
pub(crate) use listener::serve_bounded;
pub(crate) use protocol::{line, resp};
pub(crate) use service::mode::RedisMode;
pub(crate) use service::options::{KEEPALIVE, KEEPALIVE_MAX};
pub(crate) use service::traffic::Traffic;
pub use service::{Service, counters::Counters, options::Options};
#[cfg(any(test, feature = "fuzzing"))]
pub use testing::fuzzing;
#[cfg(feature = "measuring")]
pub use testing::measuring;
#[doc(hidden)]
pub use testing::simulation::deterministic_service;
