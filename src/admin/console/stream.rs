//! Sends views of the cluster as server-sent events.
//!
//! A view is built only when the connection can take it, so a stalled viewer causes no work and has no queue. A stream
//! ends with its connection's lifetime. A browser then reconnects with the last event's id, which holds its cursors,
//! whereas a stalled viewer loses its slot.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use hyper::header::HeaderValue;
use hyper::{HeaderMap, StatusCode};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::admin::reply::{Reply, plain, reply};
use crate::node::Cursors;

const VIEWERS_MAX: usize = 8;
const INTERVAL: Duration = Duration::from_millis(250);

/// Provides the views for a stream.
pub(crate) trait Source: Send + Sync + 'static {
    /// Returns the next view as one line of JSON and advances the cursors, or says why there is no view.
    fn next_view(&self, cursors: &mut Cursors) -> impl Future<Output = Result<Bytes, String>> + Send;
}

/// Limits the number of streams.
pub(crate) struct Viewers {
    permits: Arc<Semaphore>,
    max: usize,
}

impl Viewers {
    /// Leaves at least half of the connections to other requests.
    pub(crate) fn new(connections_max: usize) -> Viewers {
        let max = VIEWERS_MAX.min(connections_max / 2);
        Viewers {
            permits: Arc::new(Semaphore::new(max)),
            max,
        }
    }

    /// Starts a stream that ends at `closing`.
    pub(crate) fn stream(
        &self,
        source: Arc<impl Source>,
        headers: &HeaderMap,
        closing: CancellationToken,
    ) -> Reply {
        let Ok(permit) = Arc::clone(&self.permits).try_acquire_owned() else {
            let text = format!("the console has reached its limit of {} viewers\n", self.max);
            return plain(StatusCode::SERVICE_UNAVAILABLE, text);
        };
        let cursors: Cursors = last_event_id(headers).unwrap_or_default();
        let start = (source, cursors, permit, Duration::ZERO);
        let events = stream::unfold(start, |(source, mut cursors, permit, pause)| async move {
            sleep(pause).await;
            let view = source.next_view(&mut cursors).await;
            Some((
                Ok(Frame::data(encode(view, &cursors))),
                (source, cursors, permit, INTERVAL),
            ))
        });
        let body = StreamBody::new(events.take_until(closing.cancelled_owned()));
        let mut reply = reply(StatusCode::OK, "text/event-stream", "").map(|_| body.boxed_unsync());
        // Tells nginx not to buffer the stream.
        reply
            .headers_mut()
            .insert("x-accel-buffering", HeaderValue::from_static("no"));
        reply
    }
}

/// The position from which a viewer resumes, unless it is absent or malformed.
pub(crate) fn last_event_id<T: DeserializeOwned>(headers: &HeaderMap) -> Option<T> {
    serde_json::from_slice(headers.get("last-event-id")?.as_bytes()).ok()
}

fn encode(view: Result<Bytes, String>, cursors: &Cursors) -> Bytes {
    let (event, data) = match view {
        Ok(json) => ("message", json),
        Err(reason) => ("unavailable", serde_json::Value::from(reason).to_string().into()),
    };
    let id = serde_json::to_string(cursors).unwrap_or_default();
    let head = format!(
        "event: {event}\nid: {id}\nretry: {}\ndata: ",
        INTERVAL.as_millis()
    );
    [head.as_bytes(), &data, b"\n\n"].concat().into()
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use hyper::Request;
    use hyper::body::Incoming;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;
    use crate::admin::listener::{Options, Routes, serve_routes};

    /// Its views are larger than a socket's buffers.
    struct Flood(Viewers);

    impl Source for Flood {
        async fn next_view(&self, _: &mut Cursors) -> Result<Bytes, String> {
            Ok(vec![b'0'; 16 << 20].into())
        }
    }

    impl Routes for Flood {
        async fn respond(self: Arc<Self>, request: Request<Incoming>, closing: CancellationToken) -> Reply {
            self.0.stream(Arc::clone(&self), request.headers(), closing)
        }
    }

    async fn admitted(address: SocketAddr) -> Option<TcpStream> {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket
            .write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
            .await
            .unwrap();
        let mut status = [0; 12];
        socket.read_exact(&mut status).await.unwrap();
        status.ends_with(b"200").then_some(socket)
    }

    #[test]
    fn viewers_are_limited_until_one_leaves() {
        let flood = Arc::new(Flood(Viewers::new(64)));
        let open = || {
            flood
                .0
                .stream(Arc::clone(&flood), &HeaderMap::new(), CancellationToken::new())
        };
        let mut streams: Vec<Reply> = (0..VIEWERS_MAX).map(|_| open()).collect();
        assert_eq!(open().status(), StatusCode::SERVICE_UNAVAILABLE);
        streams.pop();
        assert_eq!(open().status(), StatusCode::OK);
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_stalled_viewer_loses_its_slot() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let options = Options {
            life_max: Duration::from_secs(1),
            ..Options::default()
        };
        tokio::spawn(serve_routes(
            listener,
            Flood(Viewers::new(2)),
            options,
            CancellationToken::new(),
        ));
        let _stalled = admitted(address).await.unwrap();
        let next = async {
            while admitted(address).await.is_none() {
                sleep(INTERVAL).await;
            }
        };
        timeout(Duration::from_secs(60), next).await.unwrap();
    }
}
