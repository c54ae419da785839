//! Asks the kernel how much of a socket's output the peer has acknowledged.

use tokio::net::TcpStream;

use crate::base::platform;

/// The state of a socket's output.
#[derive(Clone, Copy, Debug, Default)]
pub struct SendQueue {
    /// The bytes that were written and that the peer's TCP stack has not acknowledged. 0 if the kernel does not tell.
    pub unacknowledged_bytes: u64,
    /// Those of them that are known not to have left this host.
    pub unsent_bytes: u64,
    /// Whether the connection has ended, so that they never will be.
    pub is_closed: bool,
    /// Whether none of them is in flight, because the peer's receive buffer is full.
    pub is_paused: bool,
}

impl SendQueue {
    pub(crate) fn of(socket: &TcpStream) -> SendQueue {
        // This comes first, so that the number of bytes is final if it is set.
        let is_closed = socket.peer_addr().is_err();
        let bytes = platform::unacknowledged_bytes(socket).unwrap_or(0);
        let unsent_bytes = if bytes > 0 {
            platform::unsent_bytes(socket).unwrap_or(0)
        } else {
            0
        };
        SendQueue {
            unacknowledged_bytes: bytes,
            unsent_bytes,
            is_closed,
            is_paused: bytes > 0 && unsent_bytes == bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::{sleep, timeout};

    use super::*;

    async fn await_queue(socket: &TcpStream, holds: fn(SendQueue) -> bool) {
        let reached = async {
            while !holds(SendQueue::of(socket)) {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(Duration::from_secs(60), reached).await.unwrap();
    }

    #[tokio::test]
    async fn a_peer_that_pauses_differs_from_one_that_has_closed() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpSocket::new_v4().unwrap();
        client.set_recv_buffer_size(4096).unwrap();
        let mut client = client.connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        let mut bytes = vec![0; 20_000];
        server.write_all(&bytes).await.unwrap();
        await_queue(&server, |queue| queue.is_paused && !queue.is_closed).await;
        client.read_exact(&mut bytes).await.unwrap();
        await_queue(&server, |queue| {
            queue.unacknowledged_bytes == 0 && !queue.is_paused
        })
        .await;
        drop(client);
        server.write_all(b"x").await.unwrap();
        await_queue(&server, |queue| {
            queue.is_closed && queue.unacknowledged_bytes == 1
        })
        .await;
    }
}
