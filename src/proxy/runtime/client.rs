//! Runs one client's relay on its two sockets.

use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{sleep_until, timeout};

use super::memory::Share;
use super::pacing::Place;
use super::referral::Referrals;
use super::shared::Proxy;
use crate::base::limits::ALLOWANCE_BYTES;
use crate::net::{SendQueue, SocketOptions, Stream};
use crate::proxy::choice::ClusterId;
use crate::proxy::identity;
use crate::proxy::relay::{Close, Relay, Step};
use crate::wire::link::TOKEN_BYTES;

/// The size of one read. The buffer is on the stack, so an idle client has none.
const READ_BYTES: usize = 32 << 10;

/// A client's dead host is found after four times this.
const KEEPALIVE: Duration = Duration::from_secs(15);

/// How long input is discarded after the last reply. Closing with unread input could lose that.
const LINGER: Duration = Duration::from_secs(1);

enum Upstream<'a> {
    None,
    Dialing(BoxFuture<'a, io::Result<Stream>>),
    Open(Stream),
}

struct Client<'a> {
    proxy: &'a Proxy,
    socket: TcpStream,
    is_tcp: bool,
    relay: Relay,
    upstream: Upstream<'a>,
    /// From when it should resume until its new link serves it.
    place: Option<Place<'a>>,
    share: Share,
    /// The cluster of the first leader that the relay has seen.
    cluster_id: Option<ClusterId>,
    referrals: Referrals<'a>,
}

pub(super) async fn serve(proxy: Arc<Proxy>, socket: TcpStream) {
    let mut token = [0; TOKEN_BYTES];
    if let Err(error) = getrandom::fill(&mut token) {
        return tracing::error!(%error, "cannot generate a token for a client");
    }
    let options = SocketOptions {
        keepalive: KEEPALIVE,
        user_timeout: None,
        unsent_max_bytes: Some(ALLOWANCE_BYTES as u32),
    };
    proxy.counts().clients += 1;
    let mut client = Client {
        proxy: &proxy,
        is_tcp: options.apply(&socket).is_ok(),
        socket,
        relay: Relay::new(token),
        upstream: Upstream::None,
        place: None,
        share: proxy.memory.share(),
        cluster_id: None,
        referrals: Referrals::default(),
    };
    client.relay.origin = Some(identity::origin_of(&client.socket));
    proxy.on_closed(client.run().await);
    (client.referrals, client.place) = Default::default();
    if client.socket.shutdown().await.is_ok() {
        let _ = timeout(
            LINGER,
            tokio::io::copy(&mut client.socket, &mut tokio::io::sink()),
        )
        .await;
    }
}

impl Client<'_> {
    async fn run(&mut self) -> Close {
        let proxy = self.proxy;
        let (mut changed, mut timer) = (pin!(proxy.changed.notified()), pin!(sleep_until(proxy.started)));
        poll_fn(|cx| {
            while changed.as_mut().poll(cx).is_ready() {
                changed.set(proxy.changed.notified());
            }
            let now_ms = proxy.started.elapsed().as_millis() as u64;
            if let Some(close) = self.work(cx, now_ms) {
                return Poll::Ready(close);
            }
            let deadlines = [self.relay.deadline_ms(), self.share.deadline_ms(now_ms)];
            if let Some(deadline_ms) = deadlines.into_iter().flatten().min() {
                timer
                    .as_mut()
                    .reset(proxy.started + Duration::from_millis(deadline_ms));
                if timer.as_mut().poll(cx).is_ready() {
                    cx.waker().wake_by_ref();
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Works until both sockets make it wait, which Tokio also has them do after a task's share of time.
    fn work(&mut self, cx: &mut Context<'_>, now_ms: u64) -> Option<Close> {
        let view = self.proxy.view();
        self.cluster_id = self
            .cluster_id
            .or(view.leader.ok().map(|leader| leader.cluster_id));
        if self.cluster_id.is_some() && self.cluster_id != view.cluster_id {
            self.upstream = Upstream::None;
            return Some(Close::OtherCluster);
        }
        if view.is_stopping {
            self.relay.stop();
        }
        loop {
            self.count_buffers(now_ms);
            while let Some(step) = self.relay.advance(now_ms, view.leader) {
                match step {
                    Step::Dial(failures) => {
                        self.place = (failures > 0).then(|| self.proxy.pacing.join(self.relay.is_idle()));
                        self.upstream = Upstream::Dialing(dial(self.proxy, failures).boxed());
                    }
                    Step::HangUp => self.upstream = Upstream::None,
                    // A write to a Unix socket either reaches the client's buffer or fails.
                    Step::Report if !self.is_tcp => self.relay.report(SendQueue::default()),
                    Step::Report => self.relay.report(SendQueue::of(&self.socket)),
                    Step::Finish(close) => return Some(close),
                }
            }
            self.place.take_if(|_| !self.relay.is_opening());
            // The client goes first, so that nothing is sent again for one that has closed.
            if !self.move_client_bytes(cx) && !self.move_frames(cx, now_ms) {
                self.referrals.poll(self.proxy, &view, &self.relay, cx);
                return None;
            }
            for notice in std::mem::take(&mut self.relay.notices) {
                self.proxy.on_notice(notice);
            }
        }
    }

    fn count_buffers(&mut self, now_ms: u64) {
        self.share.set_output(self.relay.output_bytes(), now_ms);
        let room = self
            .share
            .set(self.relay.bytes(), self.relay.needs_turn(), now_ms);
        if !std::mem::replace(&mut self.relay.room, room).is_full
            && room.is_full
            && self.proxy.log_limit.allow().is_some()
        {
            tracing::warn!(
                bytes = self.proxy.memory.bytes(),
                "the clients' buffers exceed --max-buffered"
            );
        }
    }

    /// Returns whether anything has happened.
    fn move_client_bytes(&mut self, cx: &mut Context<'_>) -> bool {
        let (relay, mut socket) = (&mut self.relay, Pin::new(&mut self.socket));
        if !relay.output().is_empty()
            && let Poll::Ready(written) = socket.as_mut().poll_write(cx, relay.output())
        {
            match written {
                Ok(bytes @ 1..) => relay.on_written(bytes),
                _ => relay.on_client_gone(),
            }
            return true;
        }
        relay.wants_input()
            && poll_chunk(socket, cx, |read| match read {
                Ok([]) => relay.on_input_ended(),
                Ok(bytes) => relay.on_input(bytes),
                Err(_) => relay.on_client_gone(),
            })
            .is_ready()
    }

    /// The same for the link.
    fn move_frames(&mut self, cx: &mut Context<'_>, now_ms: u64) -> bool {
        if let Some(place) = &mut self.place {
            let is_queued = self
                .proxy
                .pacing
                .poll(place, self.relay.is_idle(), cx)
                .is_pending();
            self.relay.set_queued(is_queued, now_ms);
            if is_queued {
                return false;
            }
        }
        let moved = match &mut self.upstream {
            Upstream::None => Poll::Pending,
            Upstream::Dialing(dialing) => dialing
                .poll_unpin(cx)
                .map_ok(|stream| self.upstream = Upstream::Open(stream)),
            Upstream::Open(stream) => exchange(Pin::new(stream), &mut self.relay, cx, now_ms),
        };
        if let Poll::Ready(Err(error)) = &moved {
            match error.kind() == io::ErrorKind::InvalidData && self.proxy.log_limit.allow().is_some() {
                true => tracing::warn!(%error, "the leader has not accepted a link"),
                false => tracing::debug!(%error, "link ended"),
            }
            self.upstream = Upstream::None;
            self.relay.on_link_lost();
        }
        moved.is_ready()
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.proxy.counts().clients -= 1;
    }
}

async fn dial(proxy: &Proxy, failures: usize) -> io::Result<Stream> {
    let _permit = proxy.dials.acquire().await;
    proxy
        .connect(&proxy.target(failures).ok_or(io::ErrorKind::NotConnected)?)
        .await
}

/// Does one read or write on the link.
fn exchange(
    mut stream: Pin<&mut Stream>,
    relay: &mut Relay,
    cx: &mut Context<'_>,
    now_ms: u64,
) -> Poll<io::Result<()>> {
    if relay.frames().is_empty() {
        // TLS may have buffered some of them.
        let _ = stream.as_mut().poll_flush(cx)?;
    } else if let Poll::Ready(bytes) = stream.as_mut().poll_write(cx, relay.frames())? {
        relay.on_sent(bytes);
        return Poll::Ready(if bytes > 0 {
            Ok(())
        } else {
            Err(io::ErrorKind::WriteZero.into())
        });
    }
    if !relay.wants_frames() {
        return Poll::Pending;
    }
    poll_chunk(stream, cx, |read| match read? {
        [] => Err(io::ErrorKind::UnexpectedEof.into()),
        bytes => relay
            .on_frames(bytes, now_ms)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)),
    })
}

fn poll_chunk<T>(
    stream: Pin<&mut impl AsyncRead>,
    cx: &mut Context<'_>,
    take: impl FnOnce(io::Result<&[u8]>) -> T,
) -> Poll<T> {
    let mut bytes = [const { MaybeUninit::uninit() }; READ_BYTES];
    let mut buffer = ReadBuf::uninit(&mut bytes);
    stream
        .poll_read(cx, &mut buffer)
        .map(|read| take(read.map(|()| buffer.filled())))
}
