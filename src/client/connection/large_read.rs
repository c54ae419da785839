//! Runs a read that is too large for the node's event loop on a view, in the background.

use std::io;

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use crate::base::limits::{READ_REPLY_MAX_BYTES, READ_WORK_MAX};
use crate::client::protocol::reply::Encoding;
use crate::client::scan::range::random;
use crate::kv::{Budget, Read, Reply, err};
use crate::node::HeldView;

/// Bounds the threads and the memory of the replies that are being built.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// Returns the encoded reply. Even encoding and freeing millions of elements would stall the connection's thread.
pub(super) async fn run(view: HeldView, read: Read, encoding: Encoding) -> io::Result<Bytes> {
    let permit = RUNNING.acquire().await;
    let encoded = spawn_blocking(move || {
        let (_permit, mut out) = (permit, BytesMut::new());
        let reply = view.read_keys(
            &read,
            &mut Budget::new(READ_WORK_MAX, READ_REPLY_MAX_BYTES, random()),
        );
        if reply.size(0, value_bytes) > READ_REPLY_MAX_BYTES {
            encoding.put(
                &err("reply too large; request fewer keys at once").into(),
                &mut out,
            );
        } else {
            encoding.put(&reply, &mut out);
        }
        out.freeze()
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
