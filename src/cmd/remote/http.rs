//! Sends one request to a node's admin port.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::node::VIEW_MAX_BYTES;

/// Returns the status and the body of the response, or `None` if it is not HTTP. `target` is a method and a path.
pub(in crate::cmd) async fn exchange(
    mut socket: TcpStream,
    target: &str,
    headers: &[String],
    body: &str,
) -> io::Result<Option<(u16, String)>> {
    // HTTP/1.0 rules out a chunked body, and the node closes the connection.
    let mut request = format!("{target} HTTP/1.0\r\n");
    request.extend(headers.iter().flat_map(|header| [header.as_str(), "\r\n"]));
    socket.write_all((request + "\r\n" + body).as_bytes()).await?;
    let mut response = Vec::new();
    socket
        .take(VIEW_MAX_BYTES as u64)
        .read_to_end(&mut response)
        .await?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    let status = head.split(' ').nth(1).and_then(|status| status.parse().ok());
    Ok(status.map(|status| (status, body.into())))
}
