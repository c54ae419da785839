//! What the console can do to a `dev` cluster, and which requests may do it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, ensure};
use hyper::HeaderMap;
use hyper::header::{HOST, ORIGIN};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_MAX_BYTES: u64 = 64 << 10;

/// The body of `POST /control`.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct Control {
    pub node: u16,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Kill,
    Restart,
    Pause,
    Resume,
    Isolate,
    Delay,
    /// Ends both isolation and delay.
    Heal,
}

/// The body of `POST /command`.
#[derive(Debug, Deserialize)]
pub(super) struct Command {
    pub node: u16,
    line: String,
}

impl Command {
    /// Sends the line on a new connection, and returns what netcat would print.
    pub(super) async fn send(&self, port: u16) -> anyhow::Result<String> {
        let line = self.line.trim();
        ensure!(
            !line.is_empty() && !line.contains(['\r', '\n']),
            "a command must be exactly one line"
        );
        let mut received = Vec::new();
        let exchange = async {
            let mut socket = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
            socket.write_all(format!("{line}\nQUIT\n").as_bytes()).await?;
            socket.take(REPLY_MAX_BYTES).read_to_end(&mut received).await
        };
        let ended = timeout(REPLY_TIMEOUT, exchange).await;
        let text = String::from_utf8_lossy(&received).replace("\r\n", "\n");
        let Ok(result) = ended else {
            return Ok(format!(
                "{text}(no reply within {REPLY_TIMEOUT:?}; the command may still take effect)"
            ));
        };
        let length = result.with_context(|| format!("the connection to node {} failed", self.node))?;
        ensure!(
            length > 0,
            "node {} closed the connection without a reply",
            self.node
        );
        if length as u64 == REPLY_MAX_BYTES {
            return Ok(format!("{text}\n(truncated)"));
        }
        Ok(text.strip_suffix("\n+OK\n").unwrap_or(text.trim_end()).into())
    }
}

/// Rejects requests that another website makes through the user's browser, directly or by DNS rebinding. Any port is
/// accepted in `Host`, so that the console works through a tunnel.
pub(super) fn check_origin(headers: &HeaderMap) -> Result<(), &'static str> {
    let host = headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let with_port = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    if !["127.0.0.1", "localhost", "[::1]"].contains(&with_port.map_or(host, |(name, _)| name)) {
        return Err("the Host header must name 127.0.0.1 or localhost");
    }
    if headers
        .get(ORIGIN)
        .is_some_and(|origin| *origin != format!("http://{host}"))
    {
        return Err("requests from other origins are not allowed");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_console_and_local_programs_pass() {
        for (host, origin, passes) in [
            ("127.0.0.1:7241", None, true),
            ("localhost:9", Some("http://localhost:9"), true),
            ("[::1]", None, true),
            ("localhost:9", Some("http://localhost:90"), false),
            ("localhost:9", Some("null"), false),
            ("localhost.example:9", Some("http://localhost.example:9"), false),
            ("localhost:9@example", None, false),
            ("", None, false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }
            assert_eq!(check_origin(&headers).is_ok(), passes, "{host} {origin:?}");
        }
    }
}
