//! Runs a read that is too large for the node's event loop on a view, in the background.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, Weak};

use bytes::{Bytes, BytesMut};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use xxhash_rust::xxh3::xxh3_64;

use crate::base::limits::{READ_REPLY_MAX_BYTES, READ_WORK_MAX};
use crate::base::lock;
use crate::client::protocol::reply::Encoding;
use crate::client::scan::range::random;
use crate::kv::{Budget, Read, Reply, err};
use crate::node::HeldView;

/// Bounds the threads and the memory of the replies that are being built.
static RUNNING: Semaphore = Semaphore::const_new(2);

/// The replies that connections are sending, by their hashes. Each connection has at most one.
static SENDING: Mutex<BTreeMap<u64, Weak<Bytes>>> = Mutex::new(BTreeMap::new());

/// Returns the encoded reply. Even encoding and freeing millions of elements would stall the connection's thread.
pub(super) async fn run(view: HeldView, read: Read, encoding: Encoding) -> io::Result<Arc<Bytes>> {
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
        share(out.freeze())
    });
    Ok(encoded.await?)
}

/// Replaces a reply with an equal one that is being sent. Readers of an unchanged value then hold one copy together,
/// which the bound on pinned memory allows.
fn share(encoded: Bytes) -> Arc<Bytes> {
    let (hash, own) = (xxh3_64(&encoded), Arc::new(encoded));
    let known = {
        let mut sending = lock(&SENDING);
        sending.retain(|_, reply| reply.strong_count() > 0);
        sending
            .entry(hash)
            .or_insert_with(|| Arc::downgrade(&own))
            .upgrade()
    };
    known.filter(|known| *known == own).unwrap_or(own)
}

/// The budget does not count the strings that a reply shares with the state, but encoding copies them.
fn value_bytes(reply: &Reply) -> usize {
    match reply {
        Reply::Value(value) => value.len(),
        _ => 0,
    }
}
