//! Runs a read that is too large for the node's event loop on a view, in the background.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::client::protocol::reply::Encoding;
use crate::client::scan::range::random;
use crate::kv::{Budget, Read};
use crate::node::HeldView;

/// About four million lookups.
const WORK_MAX: usize = u32::MAX as usize;
const REPLY_MAX_BYTES: usize = 256 << 20;

/// Bounds the threads and the memory of the replies that are being built.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Returns the encoded reply. Even encoding and freeing millions of elements would stall the connection's thread.
pub(super) async fn run(view: HeldView, read: Read, encoding: Encoding) -> io::Result<Bytes> {
    let permit = RUNNING.acquire().await;
    let encoded = spawn_blocking(move || {
        let (_permit, mut out) = (permit, BytesMut::new());
        let reply = view.read_keys(&read, &mut Budget::new(WORK_MAX, REPLY_MAX_BYTES, random()));
        encoding.put(&reply, &mut out);
        out.freeze()
    });
    Ok(encoded.await?)
}
