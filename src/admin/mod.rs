//! The admin HTTP: health, readiness, status, metrics, and the console. It asks the node what any client
//! could ask and changes nothing.
//!
//! What is missing: TLS and passwords; keep it on the loopback or a trusted network.

pub(crate) mod console;
mod http;
mod listener;
mod metrics;
mod ready;
pub(crate) mod reply;

pub use http::serve;
pub use listener::Options;
pub(crate) use listener::{Routes, serve_routes};
pub use metrics::Metrics;
pub use ready::{NotReady, probe};
