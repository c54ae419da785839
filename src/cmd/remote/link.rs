//! A connection from a subcommand to a server.

use std::fmt;
use std::io;
use std::pin::pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use rustix::net::{RecvFlags, recv};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::resp::{BadReply, Decoder, Head, Reply, encode_requests};

use crate::base::address::is_socket_path;
use crate::net::{Endpoint, Resolver, SocketOptions, Stream, TlsClient};

/// A command name and its arguments.
pub(in crate::cmd) type Request = Vec<Bytes>;

/// Builds a request from values that convert to `Bytes`.
macro_rules! request {
    ($($arg:expr),+ $(,)?) => { Vec::from([$(bytes::Bytes::from($arg)),+]) };
}
pub(in crate::cmd) use request;

/// The number of requests that a node accepts while the client reads no replies.
const PIPELINE_DEPTH: usize = 256;

/// How long it may take to detect a dead host on an idle connection.
const KEEPALIVE: Duration = Duration::from_secs(10);
/// How long a node may take to verify a password.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of one read.
const READ_BYTES: usize = 64 << 10;

const CLOSED: &str = "the node closed the connection";
/// Part of the error that a port with TLS gives to a client without it.
pub(in crate::cmd) const REQUIRES_TLS: &str = "this port requires TLS";
/// The start of the TLS alert with which some servers respond to plain text.
const TLS_ALERT: [u8; 2] = [0x15, 0x03];

/// A connection.
#[derive(Debug)]
pub(in crate::cmd) struct Link {
    stream: Stream,
    input: BytesMut,
    decoder: Decoder,
    /// Whether the connection has no TLS, and nothing has arrived on it yet.
    may_need_tls: bool,
    /// See [`Link::watch_silence`].
    alarm: Option<(Duration, CancellationToken)>,
}

impl Link {
    /// Connects to `host:port`, with TLS if `tls` is given, or to a Unix socket.
    ///
    /// # Errors
    /// An I/O error, or `TimedOut` after `limit`. The DNS lookup does not count toward it.
    pub(in crate::cmd) async fn connect(
        address: &str,
        tls: Option<&TlsClient>,
        limit: Duration,
    ) -> io::Result<Link> {
        Link::connect_to(&Resolver::default().resolve(address).await?, tls, limit).await
    }

    /// Like [`Link::connect`], for a name that is resolved.
    pub(in crate::cmd) async fn connect_to(
        endpoint: &Endpoint<'_>,
        tls: Option<&TlsClient>,
        limit: Duration,
    ) -> io::Result<Link> {
        Link::begin(endpoint.connect(limit).await?, endpoint.name, tls, limit).await
    }

    /// Like [`Link::connect`], on a stream that is connected to `address`. `limit` is for the TLS handshake.
    pub(in crate::cmd) async fn begin(
        stream: TcpStream,
        address: &str,
        tls: Option<&TlsClient>,
        limit: Duration,
    ) -> io::Result<Link> {
        // A node's Unix socket has neither TCP's options nor TLS.
        if is_socket_path(address) {
            return Ok(Link::new(Stream::Plain(stream)));
        }
        let options = SocketOptions {
            keepalive: KEEPALIVE / 2,
            user_timeout: Some(KEEPALIVE),
            unsent_max_bytes: None,
        };
        options.apply(&stream)?;
        let stream = match tls {
            Some(tls) => timeout(limit, tls.connect(stream, address)).await.map_err(|_| {
                timed_out(format_args!(
                    "TLS handshake timed out after {limit:?}; the server is stalled, or has no TLS on this port"
                ))
            })??,
            None => Stream::Plain(stream),
        };
        Ok(Link::new(stream))
    }

    pub(in crate::cmd) fn new(stream: Stream) -> Link {
        Link {
            may_need_tls: matches!(stream, Stream::Plain(_)),
            stream,
            input: BytesMut::new(),
            decoder: Decoder::default(),
            alarm: None,
        }
    }

    /// Connects, then sends the AUTH request if there is one. Fails if the server rejects it.
    pub(in crate::cmd) async fn open(
        address: &str,
        tls: Option<&TlsClient>,
        login: Option<&Request>,
        limit: Duration,
    ) -> anyhow::Result<Link> {
        Link::connect(address, tls, limit).await?.log_in(login).await
    }

    /// Sends the AUTH request if there is one. Fails if the server rejects it.
    pub(in crate::cmd) async fn log_in(mut self, login: Option<&Request>) -> anyhow::Result<Link> {
        if let Some(login) = login {
            self.call(login, Some(LOGIN_TIMEOUT)).await?.into_result()?;
        }
        Ok(self)
    }

    /// Cancels `alarm` once no bytes have arrived for `limit` while a reply is awaited. The wait itself goes on.
    pub(in crate::cmd) fn watch_silence(&mut self, limit: Duration, alarm: CancellationToken) {
        self.alarm = Some((limit, alarm));
    }

    /// Sends one request and returns its reply.
    pub(in crate::cmd) async fn call(
        &mut self,
        request: &Request,
        limit: Option<Duration>,
    ) -> io::Result<Reply> {
        self.send(std::slice::from_ref(request)).await?;
        self.receive(limit).await
    }

    /// Sends requests.
    ///
    /// # Errors
    /// The connection is lost; some of the requests may have arrived.
    pub(in crate::cmd) async fn send(&mut self, requests: &[Request]) -> io::Result<()> {
        self.stream.write_all(&encode_requests(requests)).await?;
        self.stream.flush().await
    }

    /// Sends any part of encoded requests. Passes on the replies that arrive meanwhile, because a node stops reading
    /// from a client that does not.
    pub(in crate::cmd) async fn send_raw(
        &mut self,
        bytes: &[u8],
        on_reply: &mut dyn FnMut(Reply),
    ) -> anyhow::Result<()> {
        let (mut reader, mut writer) = tokio::io::split(&mut self.stream);
        let mut sending = pin!(async {
            writer.write_all(bytes).await?;
            writer.flush().await
        });
        loop {
            self.input.reserve(READ_BYTES);
            tokio::select! {
                biased;
                count = reader.read_buf(&mut self.input) => anyhow::ensure!(count? > 0, CLOSED),
                sent = &mut sending => return Ok(sent?),
            }
            while let Some(reply) = self.decoder.decode(&mut self.input)? {
                on_reply(reply);
            }
        }
    }

    /// Sends requests and returns their replies. After an error, the connection is unusable.
    pub(in crate::cmd) async fn pipeline(
        &mut self,
        requests: &[Request],
        limit: Option<Duration>,
    ) -> io::Result<Vec<Reply>> {
        let mut replies = Vec::with_capacity(requests.len());
        for batch in requests.chunks(PIPELINE_DEPTH) {
            self.send(batch).await?;
            for _ in batch {
                replies.push(self.receive(limit).await?);
            }
        }
        Ok(replies)
    }

    /// Receives the next reply. Fails if no bytes arrive for `limit`; `None` waits indefinitely.
    ///
    /// # Errors
    /// The connection is lost or timed out, or the server does not speak RESP. The connection is then unusable.
    pub(in crate::cmd) async fn receive(&mut self, limit: Option<Duration>) -> io::Result<Reply> {
        self.receive_as(limit, Decoder::decode).await
    }

    /// Receives the head of the next reply.
    ///
    /// # Errors
    /// As for [`Link::receive`].
    pub(in crate::cmd) async fn receive_head(&mut self, limit: Option<Duration>) -> io::Result<Head> {
        self.receive_as(limit, Decoder::decode_head).await
    }

    async fn receive_as<T>(
        &mut self,
        limit: Option<Duration>,
        decode: fn(&mut Decoder, &mut BytesMut) -> Result<Option<T>, BadReply>,
    ) -> io::Result<T> {
        loop {
            let decoded = decode(&mut self.decoder, &mut self.input)
                .map_err(|bad| io::Error::new(io::ErrorKind::InvalidData, bad))?;
            if let Some(reply) = decoded {
                return Ok(reply);
            }
            self.receive_bytes(limit).await?;
        }
    }

    /// The bytes that have arrived and are not yet decoded, for a protocol that is not only RESP.
    pub(in crate::cmd) fn input(&mut self) -> &mut BytesMut {
        &mut self.input
    }

    /// Adds at least one byte to the input. Cancelling it loses nothing.
    ///
    /// # Errors
    /// The connection is lost or timed out.
    pub(in crate::cmd) async fn receive_bytes(&mut self, limit: Option<Duration>) -> io::Result<()> {
        let reading = self.read();
        let count = match limit {
            Some(limit) => timeout(limit, reading)
                .await
                .map_err(|_| timed_out(format_args!("no reply within {limit:.1?}")))??,
            None => reading.await?,
        };
        if std::mem::take(&mut self.may_need_tls) && self.input.starts_with(&TLS_ALERT) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, REQUIRES_TLS));
        }
        match count {
            0 => Err(io::Error::new(io::ErrorKind::UnexpectedEof, CLOSED)),
            _ => Ok(()),
        }
    }

    async fn read(&mut self) -> io::Result<usize> {
        self.input.reserve(READ_BYTES);
        let mut reading = pin!(self.stream.read_buf(&mut self.input));
        if let Some((limit, alarm)) = &self.alarm {
            match timeout(*limit, &mut reading).await {
                Ok(count) => return count,
                Err(_) => alarm.cancel(),
            }
        }
        reading.await
    }

    /// Whether the server has closed the connection or sent unsolicited data. Check this before sending a request,
    /// while it is still certain that the request was not executed.
    pub(in crate::cmd) fn is_stale(&self) -> bool {
        let mut byte = [0u8; 1];
        let flags = RecvFlags::PEEK | RecvFlags::DONTWAIT;
        let peeked = recv(self.stream.socket(), &mut byte, flags);
        !self.input.is_empty() || peeked != Err(rustix::io::Errno::AGAIN)
    }
}

fn timed_out(text: fmt::Arguments<'_>) -> io::Error {
    io::Error::new(io::ErrorKind::TimedOut, text.to_string())
}
