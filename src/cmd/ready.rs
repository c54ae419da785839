//! `raftline ready`: the `/readyz` check, for images that have no HTTP client.

use std::io;
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Args;
use tokio::time::{Instant, timeout_at};

use super::remote::http;
use super::{Failure, positive_duration, runtime, tell};
use crate::base::address::{is_address, is_unspecified, split_address};
use crate::base::units;
use crate::net::{Endpoint, Resolver};

/// Arguments of `raftline ready`.
#[derive(Debug, Args)]
#[command(after_help = "\
Exits with 0 if this node votes, has caught up and reaches a quorum. Otherwise it prints the reason and exits
with 1. It needs no credentials, but the node must have listen.admin.")]
pub(super) struct Arguments {
    /// The node's admin address
    #[arg(env = "RAFTLINE_LISTEN__ADMIN", value_name = "HOST:PORT", value_parser = admin_address)]
    admin: String,
    /// Time limit for the check
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = positive_duration)]
    timeout: Duration,
}

/// Accepts every form of `listen.admin` with a fixed port, and returns the address to connect to.
fn admin_address(text: &str) -> Result<String, String> {
    let text = text.trim_matches(['"', '\'']);
    match split_address(text) {
        _ if !is_address(text, 1) => Err("expected the HOST:PORT of listen.admin".into()),
        ("0.0.0.0", port) => Ok(format!("127.0.0.1:{port}")),
        (_, port) if is_unspecified(text) => Ok(format!("[::1]:{port}")),
        _ => Ok(text.into()),
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (address, limit) = (&arguments.admin, arguments.timeout);
    let runtime = runtime()?;
    let response = runtime.block_on(async {
        let deadline = Instant::now() + limit;
        match Resolver::default().resolve_within(address, limit).await {
            Ok(endpoint) => timeout_at(deadline, get(&endpoint, limit)).await,
            Err(error) => Ok(Err(error)),
        }
    });
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    let response = response
        .map_err(|_| {
            anyhow!(
                "not ready: no response from {address} within {}",
                units::duration(limit)
            )
        })?
        .with_context(|| format!("not ready: cannot reach {address}"))?;
    match response {
        Some((200, body)) if body == "ready\n" => tell("ready"),
        Some((503, body)) => Err(anyhow!("{}", body.trim_end()).into()),
        _ => Err(
            anyhow!("unexpected response from {address}; check that it is the node's listen.admin").into(),
        ),
    }
}

async fn get(endpoint: &Endpoint<'_>, limit: Duration) -> io::Result<Option<(u16, String)>> {
    let (socket, host) = (endpoint.connect(limit).await?, format!("Host: {}", endpoint.name));
    http::exchange(socket, "GET /readyz", &[host], "").await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_address_is_reached_through_loopback() {
        for (listen, expected) in [
            ("0.0.0.0:1", "127.0.0.1:1"),
            ("\"[::]:1\"", "[::1]:1"),
            ("kv:1", "kv:1"),
        ] {
            assert_eq!(admin_address(listen).unwrap(), expected);
        }
        assert!(admin_address("kv").is_err() && admin_address("kv:0").is_err());
    }
}
