//! The admin HTTP server: health, readiness, status, metrics and the console. It only makes requests that any client
//! could make, and changes nothing.
//!
//! It has no TLS or authentication, so keep it on loopback or a trusted network.

pub(crate) mod console;
mod http;
mod listener;
mod metrics;
mod process;
mod ready;
pub(crate) mod reply;

pub(crate) use http::serve_node;
pub(crate) use listener::Options;
pub(crate) use listener::{Routes, serve_routes};
pub(crate) use metrics::Metrics;
pub(crate) use ready::probe;
