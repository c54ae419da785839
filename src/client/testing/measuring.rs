//! What benches measure of this layer: bytes to requests, replies to bytes.

use bytes::BytesMut;
use tokio_util::codec::Decoder;

use crate::kv::Reply;

use crate::client::commands;
use crate::client::protocol::codec::{Codec, Frame, Limits};
use crate::client::protocol::reply::Encoding;

/// What a connection reads.
#[derive(Debug)]
pub struct Requests {
    codec: Codec,
    input: BytesMut,
}

impl Default for Requests {
    /// A connection on which nothing has come yet.
    fn default() -> Requests {
        let limits = Limits {
            request_max_bytes: 1 << 20,
            set_by: "",
            arguments_max: 1 << 20,
            skips_oversized: true,
        };
        Requests {
            codec: Codec::new(limits),
            input: BytesMut::new(),
        }
    }
}

impl Requests {
    /// Reads these bytes, up to what is asked for; how many requests were understood.
    pub fn read(&mut self, bytes: &[u8]) -> usize {
        self.input.extend_from_slice(bytes);
        let mut understood = 0;
        while let Ok(Some(frame)) = self.codec.decode(&mut self.input) {
            if let Frame::Request(_, argv) = frame {
                understood += usize::from(commands::parse(&argv).is_ok());
                self.codec.recycle(argv);
            }
        }
        understood
    }
}

/// Appends a reply to a client that speaks RESP2.
pub fn write(reply: &Reply, out: &mut BytesMut) {
    Encoding::Resp2.put(reply, out);
}

/// Stands in for a node: reads the queue as a node does, and replies to every request with this value.
pub async fn reply_to_all(mut queue: crate::node::Queue, value: bytes::Bytes) {
    use crate::node::{Answer, Outcome, Stamp};
    while let Some(tasks) = queue.recv_tasks().await {
        for (ticket, _) in tasks.requests {
            let (outcome, at) = (Outcome::Reply(Reply::Value(value.clone())), Stamp::default());
            let _ = tasks.answers.send(Answer { ticket, outcome, at });
        }
    }
}
