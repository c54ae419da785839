//! The connections of the console's command box. Each page keeps one, so `MULTI`, `SELECT` and `SUBSCRIBE` work as in
//! netcat.
//!
//! The page sends lines, and polls for the node's output. Nothing is buffered here, and no command has a time limit
//! other than the node's own.

use std::collections::HashMap;
use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{Mutex as AsyncMutex, Notify};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::base::lock;

const CONNECTIONS_MAX: usize = 16;
const CHUNK_MAX_BYTES: usize = 64 << 10;
/// How long a poll waits for output, and a line for capacity in the socket.
const WAIT: Duration = Duration::from_secs(5);
/// A connection is closed this long after its last poll began, because its page is gone.
const ABANDONED: Duration = Duration::from_secs(20);

/// The body of `POST /client`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum ClientRequest {
    Open { node: u16 },
    Send { id: String, line: String },
    Receive { id: String },
    Close { id: String },
}

struct Connection {
    reader: AsyncMutex<OwnedReadHalf>,
    writer: AsyncMutex<OwnedWriteHalf>,
    polled: Notify,
    closed: CancellationToken,
}

/// The open connections. Their IDs are random, so a page that outlives `dev` cannot use another page's connection.
#[derive(Clone, Default)]
pub(super) struct Clients(Arc<Mutex<HashMap<String, Arc<Connection>>>>);

impl Clients {
    /// Connects to a client port, and returns the connection's ID.
    pub(super) async fn open(&self, port: u16) -> Result<String> {
        let socket = timeout(WAIT, TcpStream::connect((Ipv4Addr::LOCALHOST, port))).await??;
        socket.set_nodelay(true)?;
        let (reader, writer) = socket.into_split();
        let connection = Arc::new(Connection {
            reader: reader.into(),
            writer: writer.into(),
            polled: Notify::new(),
            closed: CancellationToken::new(),
        });
        let id = getrandom::u64().context("cannot get random bytes")?.to_string();
        let mut all = lock(&self.0);
        ensure!(
            all.len() < CONNECTIONS_MAX,
            "the console has reached its limit of {CONNECTIONS_MAX} connections"
        );
        all.insert(id.clone(), Arc::clone(&connection));
        tokio::spawn(self.clone().close_when_abandoned(id.clone(), connection));
        Ok(id)
    }

    pub(super) async fn send(&self, id: &str, line: &str) -> Result<()> {
        ensure!(
            !line.trim().is_empty() && !line.contains(['\r', '\n']),
            "a command must be exactly one line"
        );
        let (connection, line) = (self.get(id)?, format!("{line}\n"));
        let write = async { connection.writer.lock().await.write_all(line.as_bytes()).await };
        let written = timeout(WAIT, write).await.context("the node does not read");
        // The next line would continue a partial one.
        written
            .and_then(|result| Ok(result?))
            .inspect_err(|_| self.close(id))
    }

    /// Returns the next chunk of output. It is empty if there is none in time, or before the HTTP connection closes.
    pub(super) async fn receive(&self, id: &str, closing: &CancellationToken) -> Result<Vec<u8>> {
        let connection = self.get(id)?;
        connection.polled.notify_one();
        let mut chunk = Vec::with_capacity(CHUNK_MAX_BYTES);
        let read = async { connection.reader.lock().await.read_buf(&mut chunk).await };
        let result = tokio::select! {
            result = read => result,
            () = connection.closed.cancelled() => bail!("the connection is closed"),
            () = closing.cancelled() => return Ok(Vec::new()),
            () = sleep(WAIT) => return Ok(Vec::new()),
        };
        if chunk.is_empty() {
            self.close(id);
            result?;
            bail!("the node closed it");
        }
        Ok(chunk)
    }

    pub(super) fn close(&self, id: &str) {
        if let Some(connection) = lock(&self.0).remove(id) {
            connection.closed.cancel();
        }
    }

    fn get(&self, id: &str) -> Result<Arc<Connection>> {
        lock(&self.0).get(id).cloned().context("the connection is closed")
    }

    async fn close_when_abandoned(self, id: String, connection: Arc<Connection>) {
        let polls = async { while timeout(ABANDONED, connection.polled.notified()).await.is_ok() {} };
        connection.closed.run_until_cancelled(polls).await;
        self.close(&id);
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn connections_are_limited_and_last_only_while_they_are_polled() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (clients, port) = (Clients::default(), listener.local_addr().unwrap().port());
        let mut ids = Vec::new();
        for _ in 0..CONNECTIONS_MAX {
            ids.push(clients.open(port).await.unwrap());
        }
        let error = clients.open(port).await.unwrap_err();
        assert!(error.to_string().contains("limit of 16"), "{error}");
        tokio::time::pause();
        // Longer than any HTTP connection lives, as a write can wait in a slow cluster.
        for _ in 0..20 {
            let chunk = clients.receive(&ids[0], &CancellationToken::new()).await;
            assert_eq!(chunk.unwrap(), b"");
        }
        assert_eq!(Vec::from_iter(lock(&clients.0).keys()), [&ids[0]]);
    }
}
