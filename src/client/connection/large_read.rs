//! Runs a read that is too large for the node's event loop on a view, in the background.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::sharing::share;
use crate::base::limits::READ_REPLY_MAX_BYTES;
use crate::client::protocol::reply::Encoding;
use crate::client::scan::range::random;
use crate::kv::{Budget, Read, Reply, err};
use crate::node::{HeldView, Node};

/// The most that RESP adds to a string.
const FRAMING_BYTES: usize = 16;

/// Bounds the threads and the memory of the replies that are being built.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Returns the encoded reply. Even encoding and freeing millions of elements would stall the connection's thread.
pub(super) async fn run(node: &Node, view: HeldView, read: Read, encoding: Encoding) -> io::Result<Bytes> {
    let permit = RUNNING.acquire().await;
    let mut budget = Budget::for_single_read(node.execution_budget(), random());
    let encoded = spawn_blocking(move || {
        let (_permit, mut out) = (permit, BytesMut::new());
        let reply = view.read_keys(&read, &mut budget);
        if reply.size(0, value_bytes) > READ_REPLY_MAX_BYTES {
            encoding.put(
                &err("reply too large; request fewer keys at once").into(),
                &mut out,
            );
        } else {
            // A buffer that grows would take twice the memory.
            out.reserve(FRAMING_BYTES + reply.size(FRAMING_BYTES, Reply::text_bytes));
            encoding.put(&reply, &mut out);
        }
        share(out.freeze())
    });
    Ok(encoded.await?)
}

/// The budget does not count the strings that a reply shares with the state, but encoding copies them.
fn value_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Value(value) => value.len(),
        _ => 0,
    }
}
