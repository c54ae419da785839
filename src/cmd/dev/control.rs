//! What the console can do to a `dev` cluster.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Context, ensure};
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
