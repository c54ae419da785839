//! The client port: the line protocol and RESP. It knows the cluster only through [`Node`](crate::node::Node).
//!
//! Each subdirectory imports only those before it.
//!
//! | Directory | Responsibility |
//! | --- | --- |
//! | `protocol` | The line protocol and RESP: bytes to arguments, replies to bytes |
//! | `commands` | The command table: arguments to an `Action` |
//! | `acl` | Authentication and permissions |
//! | `scan` | Iterating over a view in chunks; SCAN cursors |
//! | `service` | State shared by all connections: options, memory budget, client registry, statistics |
//! | `discovery` | The members in the formats of Redis Sentinel and Redis Cluster |
//! | `census` | The clients and subscriptions of all members |
//! | `introspection` | INFO, STATUS, CONFIG, CLIENT and SLOWLOG |
//! | `connection` | The event loop of one client |
//! | `listener` | Accepting connections, TLS, client threads |
//! | `testing` | A fake node, and entry points for fuzzing and benchmarks |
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

pub(crate) use acl::auth::PasswordPolicy;
pub(crate) use acl::auth::User;
pub(crate) use acl::changes::declare_user;
pub(crate) use acl::exact::exact_rules;
pub(crate) use acl::migration::{changed_rights, gained_rights};
pub use acl::password::PasswordHash;
pub(crate) use acl::password::sha256_hex;
pub use acl::rule::Rule;
pub(crate) use census::serve_census;
pub(crate) use commands::administration::Shutdown;
pub(crate) use commands::first_key;
pub(crate) use commands::login::DEFAULT_USER;
pub(crate) use commands::renames::rename_command;
pub(crate) use commands::request_keys;
pub(crate) use commands::secrets::has_secret;
pub(crate) use commands::{changes_all_keys, concerns_all_shards};
pub use connection::{Ends, serve_connection};
pub(crate) use connection::{StreamHooks, finish_serving, serve_stream};
pub(crate) use introspection::config::{Directives, parse_save_rules};
pub(crate) use introspection::directives::{
    Treatment, check_tls_list, parse_redis_size, redis_name, treatment,
};
pub(crate) use introspection::replicated::changes_all_shards;
pub(crate) use introspection::replicated::set_task as config_set_task;
pub(crate) use listener::serve_bounded;
pub(crate) use protocol::{line, resp};
pub(crate) use service::options::{KEEPALIVE, KEEPALIVE_MAX};
pub(crate) use service::registry::programs::{client_field, program_id};
pub(crate) use service::saves::{SaveRequest, ShutdownRequest};
pub(crate) use service::traffic::Traffic;
pub use service::{Service, options::Options};
#[cfg(any(test, feature = "fuzzing"))]
pub use testing::fuzzing;
#[cfg(feature = "measuring")]
pub use testing::measuring;
