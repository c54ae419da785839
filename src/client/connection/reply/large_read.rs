//! Runs a read that is too large for the node's event loop on a view, in the background.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tokio::task::spawn_blocking;

use crate::base::limits::READ_REPLY_MAX_BYTES;
use crate::client::protocol::reply::Encoding;
use crate::client::service::Service;
use crate::client::service::budget::Share;
use crate::kv::{Budget, Code, Read, Reply, err};
use crate::node::{HeldView, MemoryState};

/// The most that RESP adds to a string.
const FRAMING_BYTES: usize = 16;

/// Returns the encoded reply, and its share of the budget, which the caller holds until it has sent the reply. Even
/// encoding and freeing millions of elements would stall the connection's thread.
pub(crate) async fn run(
    service: &Service,
    view: HeldView,
    read: Read,
    encoding: Encoding,
) -> io::Result<(Bytes, Share<'_>)> {
    // If memory is short, a read runs alone.
    let permits = 1 + u32::from(service.node.ledger().state() >= MemoryState::Tight);
    let acquire = || Arc::clone(&service.large_reads).acquire_many_owned(permits);
    let replies = &service.large_replies;
    let (mut held, mut permit) = (replies.share(), acquire().await);
    if replies.is_tight() {
        drop(permit);
        // `pins` disconnects the slow readers if they take too much.
        let overdraft = replies.overdraft(|| false);
        held.overdraft = service
            .pauses
            .timeout(service.options.stall_timeout, overdraft)
            .await;
        if held.overdraft.is_none() {
            let text = "the unread replies of other clients fill this node's free memory; nothing was read, try again";
            let mut out = BytesMut::new();
            encoding.put(&Reply::error(Code::Busy, text), &mut out);
            return Ok((out.freeze(), held));
        }
        permit = acquire().await;
    }
    let mut budget = Budget::for_single_read(service.node.execution_budget(), service.random());
    let max_bytes = READ_REPLY_MAX_BYTES.min(service.node.ledger().reply_max_bytes());
    let sharing = service.sharing.clone();
    let encoded = spawn_blocking(move || {
        let mut out = BytesMut::new();
        let reply = view.read_keys(&read, &mut budget);
        let reply = match reply.size(0, value_bytes) {
            bytes if bytes <= max_bytes => reply,
            ..=READ_REPLY_MAX_BYTES => {
                err("this reply would exceed limits.max_resident_memory; request fewer keys at once").into()
            }
            _ => err("reply too large; request fewer keys at once").into(),
        };
        // A buffer that grows would take twice the memory.
        out.reserve(FRAMING_BYTES + reply.size(FRAMING_BYTES, Reply::text_bytes));
        encoding.put(&reply, &mut out);
        let address = out.as_ptr();
        let encoded = sharing.share(out.freeze());
        (encoded.as_ptr() == address, encoded, permit)
    });
    let (is_first_copy, encoded, _permit) = encoded.await?;
    held.set(if is_first_copy { encoded.len() } else { 0 });
    Ok((encoded, held))
}

/// The budget does not count the strings that a reply shares with the state, but encoding copies them.
fn value_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Value(value) => value.len(),
        _ => 0,
    }
}
