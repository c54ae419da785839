//! Benchmarks request decoding, reply encoding, and a whole connection to a node that replies immediately.

use std::sync::Arc;

use bytes::BytesMut;
use raftline::kv::Reply;
use raftline::unstable::client::measuring::{Requests, reply_to_all, write};
use raftline::unstable::client::{Ends, Options, Service, serve_connection};
use raftline::unstable::node::Node;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::runtime::{Builder, Runtime};
use tokio_util::sync::CancellationToken;

use super::{BATCH, Round, key, value};

fn batch(request: impl Fn(u64) -> Vec<u8>) -> Vec<u8> {
    (0..BATCH).flat_map(request).collect()
}

fn decode(bytes: Vec<u8>) -> Round {
    let mut requests = Requests::default();
    Box::new(move || assert_eq!(requests.read(&bytes) as u64, BATCH))
}

fn resp(words: &[&[u8]]) -> Vec<u8> {
    let word = |word: &&[u8]| [format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat();
    let words_of = words.iter().flat_map(word);
    format!("*{}\r\n", words.len())
        .into_bytes()
        .into_iter()
        .chain(words_of)
        .collect()
}

pub fn decode_resp() -> Round {
    decode(batch(|number| resp(&[b"SET", &key(number), &value()])))
}

pub fn decode_line() -> Round {
    decode(batch(|number| {
        [b"SET ", &key(number)[..], b" ", &value()[..], b"\r\n"].concat()
    }))
}

pub fn encode_reply() -> Round {
    let reply = Reply::Value(value());
    let mut out = BytesMut::new();
    Box::new(move || {
        out.clear();
        (0..BATCH).for_each(|_| write(&reply, &mut out));
    })
}

/// A pipeline of GETs.
pub fn conversation() -> Round {
    let requests = batch(|number| resp(&[b"GET", &key(number)]));
    let mut out = BytesMut::new();
    (0..BATCH).for_each(|_| write(&Reply::Value(value()), &mut out));
    let mut replies = vec![0; out.len()];
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    let mut client = connect(&runtime);
    Box::new(move || {
        runtime.block_on(async {
            client.write_all(&requests).await.unwrap();
            client.read_exact(&mut replies).await.unwrap();
        });
        assert!(replies == out);
    })
}

fn connect(runtime: &Runtime) -> DuplexStream {
    let (node, queue) = Node::channel(16);
    let service = Service::new(node, Options::default());
    let (client, server) = duplex(1 << 16);
    let ends = Ends {
        client: String::new(),
        local: String::new(),
    };
    runtime.spawn(reply_to_all(queue, value()));
    runtime.spawn(serve(service, server, ends));
    client
}

async fn serve(service: Arc<Service>, stream: DuplexStream, ends: Ends) {
    serve_connection(service, stream, ends, CancellationToken::new()).await;
}
