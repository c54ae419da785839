//! Accepts client connections.

mod backlog;
mod memory;
mod threads;

use std::io::{self, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::OptionFuture;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use crate::net::{
    Accepted, Acceptor, KEEPALIVE_PROBES, SendQueue, SocketOptions, Sockets, Stream, Tls, unix,
};

use crate::base::limits::ALLOWANCE_BYTES;
use crate::base::platform::{TcpInput, has_hung_up, tcp_input};
use crate::client::protocol::codec::TLS;
use crate::client::service::Service;
use crate::client::{Ends, KEEPALIVE, StreamHooks, finish_serving, serve_stream};
use backlog::Backlog;
use memory::Admission;
use threads::Threads;

/// The timeout of the TLS handshake.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// How long a rejected client has to read the reason.
const REJECT_TIMEOUT: Duration = Duration::from_millis(100);

/// Libraries compare the whole text, so it cannot say that memory is the reason.
const TOO_MANY_CLIENTS: &str = "max number of clients reached";

/// Limits unsent data in the kernel. With more, writes to a slow reader could block for minutes and look like a stall.
/// A container is also charged for it, so it is what a connection may hold in the process without being counted.
const UNSENT_MAX_BYTES: u32 = ALLOWANCE_BYTES as u32;

/// The unanswered probes that close a connection without a blocking command, under the default keepalive. It is the
/// most that Linux accepts, and takes nearly nine minutes; Redis takes ten.
const IDLE_PROBES: u32 = 127;

/// Serves clients until `shutdown`, then completes the requests in flight. Returns when all connections are closed.
/// At most `max_connections + rejected_max + 1` connections are open, TLS handshakes included.
pub(crate) async fn serve_bounded(
    sockets: Sockets,
    service: Arc<Service>,
    rejected_max: usize,
    shutdown: CancellationToken,
) {
    let (plain_port, has_unix) = (sockets.plain_port, sockets.unix.is_some());
    let is_plain_port = |local: SocketAddr| Some(local.port()) == plain_port;
    let acceptor = Acceptor::over(sockets, service.options().max_connections);
    let (connections, rejection) = (TaskTracker::new(), TaskTracker::new());
    let mut threads = Threads::start(service.options().threads);
    let (mut admission, mut backlog) = (Admission::default(), Backlog::new());
    service.pauses.watch();
    let _closer = AbortOnDropHandle::new(tokio::spawn(memory::close_surplus(Arc::clone(&service))));
    loop {
        let (Accepted { stream, from, slot }, since) = tokio::select! {
            accepted = backlog.accept(&acceptor) => accepted,
            () = shutdown.cancelled() => break,
        };
        let path = has_unix.then(|| unix::path_of(&stream)).flatten();
        let is_plain = || path.is_some() || stream.local_addr().is_ok_and(is_plain_port);
        let tls = service.options().tls.clone().filter(|_| !is_plain());
        // CONFIG SET maxclients may have lowered the limit.
        let slot = slot.filter(|_| acceptor.open() <= service.settings.max_connections());
        let memory = shutdown.run_until_cancelled(admission.reserve(&service, tls.is_some()));
        let Some(slot) = slot.zip(memory.await.flatten()).map(Box::new) else {
            service.counters().on_rejected();
            if tls.is_some() {
                continue;
            }
            if rejection.len() < rejected_max {
                connections.spawn(rejection.track_future(reject(stream, TOO_MANY_CLIENTS)));
            } else if let Ok(mut stream) = stream.into_std() {
                // Does not block. A client that has already sent a request may see a reset instead.
                let _ = stream.write(format!("-ERR {TOO_MANY_CLIENTS}\r\n").as_bytes());
            }
            continue;
        };
        if path.is_none()
            && let Err(error) = configure(&stream, service.settings.keepalive_s())
        {
            tracing::debug!(client = %from, %error, "failed to set socket options");
        }
        let (runtime, stream) = match threads.assign(stream) {
            Ok(assigned) => assigned,
            Err(error) => {
                tracing::warn!(client = %from, %error, "failed to set up a client connection");
                continue;
            }
        };
        let (service, shutdown) = (Arc::clone(&service), shutdown.clone());
        // Boxed, so that an idle connection does not keep the variables of its setup.
        let served =
            Box::pin(set_up(service, stream, from, path, tls, since, shutdown)).then(OptionFuture::from);
        connections.spawn_on(served.map(|_| drop(slot)), &runtime);
    }
    drop(acceptor);
    connections.close();
    connections.wait().await;
    finish_serving(&service).await;
}

/// Sets the socket options. As in Redis, a dead host is found after about twice `keepalive_s`, and 0 means never.
fn configure(stream: &TcpStream, keepalive_s: u64) -> io::Result<()> {
    let options = SocketOptions {
        keepalive: Duration::from_secs(keepalive_s),
        // It would also end the connection of a live client that pauses with a full receive buffer.
        user_timeout: None,
        unsent_max_bytes: Some(UNSENT_MAX_BYTES),
    };
    // Telnet sends one byte of a Synch as urgent data. Without it, the other byte would look like text.
    let inline = SockRef::from(stream).set_out_of_band_inline(true);
    let interval = Duration::from_secs(keepalive_s.div_ceil(3));
    options.apply_with_interval(stream, interval).and(inline)
}

/// A dead host that waits would take a job, so it must be found soon. Any other may only be frozen for a while.
fn set_waiting(stream: &Stream, is_waiting: bool) {
    let probes = if is_waiting { KEEPALIVE_PROBES } else { IDLE_PROBES };
    if let Err(error) =
        SockRef::from(stream.socket()).set_tcp_keepalive(&TcpKeepalive::new().with_retries(probes))
    {
        tracing::debug!(%error, "failed to set the number of keepalive probes");
    }
}

/// Returns what serves the connection. `path` is that of the Unix socket, if the client has used it.
async fn set_up(
    service: Arc<Service>,
    stream: TcpStream,
    from: SocketAddr,
    path: Option<PathBuf>,
    tls: Option<Tls>,
    queued_since: Instant,
    shutdown: CancellationToken,
) -> Option<impl Future<Output = ()>> {
    // An operator who has chosen another time gets it for all connections.
    let spares_idle = path.is_none() && service.settings.keepalive_s() == KEEPALIVE.as_secs();
    let local = stream.local_addr().map(|local| local.to_string());
    let path = path.map(|path| format!("{}:0", path.display()));
    let ends = Ends {
        client: path.clone().unwrap_or_else(|| from.to_string()),
        local: path.clone().or(local.ok()).unwrap_or_default(),
    };
    // No request can precede the handshake.
    let queued_since = if tls.is_some() {
        Instant::now()
    } else {
        queued_since
    };
    let secured = tokio::select! {
        // Boxed, because the handshake is larger than the rest of the task.
        secured = Box::pin(secure(&service, tls, stream)) => secured,
        () = shutdown.cancelled() => None,
    };
    secured.map(|stream| {
        let mut hooks = StreamHooks::<Stream> {
            set_waiting: spares_idle.then_some(set_waiting),
            ..StreamHooks::default()
        };
        if path.is_some() {
            // On a Unix socket, a write either reaches the other side's buffer or fails.
            hooks.input = |_| Some(TcpInput::default());
        } else {
            hooks.send_queue = |stream| SendQueue::of(stream.socket());
            hooks.input = |stream| tcp_input(stream.socket());
        }
        if spares_idle {
            set_waiting(&stream, false);
        }
        serve_stream(service, stream, hooks, ends, queued_since, shutdown)
    })
}

/// Performs the TLS handshake, if TLS is configured. Returns `None` on failure.
async fn secure(service: &Service, tls: Option<Tls>, stream: TcpStream) -> Option<Stream> {
    let Some(tls) = tls else {
        return Some(Stream::Plain(stream));
    };
    let (pauses, start, mut first) = (&service.pauses, Instant::now(), [0]);
    let peeked = pauses.timeout(HANDSHAKE_MAX, stream.peek(&mut first)).await?;
    if matches!(peeked, Ok(1..)) && first != [TLS] {
        // A plaintext client could not read a TLS alert.
        reject(
            stream,
            "this port requires TLS: use raftline cli --ca FILE, or enable TLS in your client",
        )
        .await;
        return None;
    }
    // A probe can half-close after its first message, and still read the response.
    let had_closed = has_hung_up(&stream);
    let accept = async {
        peeked?;
        // A signature for a client that has given up in the queue would delay the others until they give up too.
        if !had_closed && has_hung_up(&stream) {
            return Err(io::Error::other("the client has closed the connection"));
        }
        tls.accept(stream).await
    };
    // The timeout continues only after the wait behind other handshakes.
    let left = HANDSHAKE_MAX.saturating_sub(pauses.elapsed(start));
    let secured = service.handshakes.run(pauses.timeout(left, accept)).await?;
    secured
        .inspect_err(|error| tracing::debug!(%error, "TLS handshake with a client failed"))
        .ok()
}

async fn reject(mut stream: TcpStream, why: &str) {
    let rejection = async {
        stream.write_all(format!("-ERR {why}\r\n").as_bytes()).await?;
        stream.shutdown().await?;
        // Closing a socket with unread input could lose the reply.
        while stream.read(&mut [0; 1024]).await? > 0 {}
        Ok::<_, io::Error>(())
    };
    // Best effort: the client may be gone.
    let _ = timeout(REJECT_TIMEOUT, rejection).await;
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt, BufReader};
    use tokio::net::TcpListener;

    use super::*;
    use crate::client::Options;
    use crate::client::testing::fake::Fake;
    use crate::kv::Reply;
    use crate::node::{Answer, Node, Outcome};

    async fn line(stream: &mut BufReader<TcpStream>) -> String {
        let mut line = String::new();
        stream.read_line(&mut line).await.unwrap();
        line
    }

    /// A service with this connection limit, and its listener.
    async fn service(max_connections: usize) -> (Fake, TcpListener, SocketAddr) {
        let options = Options {
            max_connections,
            ..Options::default()
        };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (Fake::start(options, Duration::ZERO), listener, address)
    }

    const REJECTED_MAX: usize = 64;

    #[tokio::test]
    async fn a_client_over_the_limit_gets_an_error_and_shutdown_disconnects_all() {
        let (fake, listener, address) = service(2).await;
        let served = tokio::spawn(serve_bounded(
            listener.into(),
            fake.service.clone(),
            REJECTED_MAX,
            fake.shutdown.clone(),
        ));
        let mut clients = Vec::new();
        for _ in 0..2 {
            let mut client = BufReader::new(TcpStream::connect(address).await.unwrap());
            client.write_all(b"PING\n").await.unwrap();
            assert_eq!(line(&mut client).await, "+PONG\r\n");
            clients.push(client);
        }
        let mut rejected = BufReader::new(TcpStream::connect(address).await.unwrap());
        assert_eq!(
            line(&mut rejected).await,
            "-ERR max number of clients reached\r\n"
        );
        assert_eq!(line(&mut rejected).await, "");
        assert_eq!(fake.service.counters().connections(), 2);
        assert_eq!(fake.service.counters().connections_rejected(), 1);
        fake.shutdown.cancel();
        for client in &mut clients {
            assert_eq!(client.read(&mut [0; 8]).await.unwrap(), 0);
        }
        drop(clients);
        served.await.unwrap();
    }

    #[tokio::test]
    async fn keepalive_follows_config_set() {
        let (fake, _listener, address) = service(1).await;
        assert!(fake.talk("CONFIG GET tcp-keepalive\n").await.ends_with("+12\r\n"));
        assert!(
            fake.talk("CONFIG SET tcp-keepalive 32768\n")
                .await
                .starts_with("-ERR ")
        );
        for (seconds, expected) in [(5, Some((5, 2))), (32_767, Some((32_767, 10_923))), (0, None)] {
            assert_eq!(
                fake.talk(format!("CONFIG SET tcp-keepalive {seconds}\n")).await,
                "+OK\r\n"
            );
            let stream = TcpStream::connect(address).await.unwrap();
            configure(&stream, fake.service.settings.keepalive_s()).unwrap();
            let socket = SockRef::from(&stream);
            let (idle, interval) = (socket.tcp_keepalive_time(), socket.tcp_keepalive_interval());
            let times = (idle.unwrap().as_secs(), interval.unwrap().as_secs());
            assert_eq!(socket.keepalive().unwrap().then_some(times), expected);
        }
    }

    #[tokio::test]
    async fn only_a_waiting_client_must_answer_probes_soon() {
        let (node, mut queue) = Node::channel(16);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, from) = listener.accept().await.unwrap();
        configure(&stream, KEEPALIVE.as_secs()).unwrap();
        let socket = SockRef::from(&stream).try_clone().unwrap();
        let await_probes = async |probes| {
            let reached = async {
                while socket.tcp_keepalive_retries().unwrap() != probes {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            };
            timeout(Duration::from_secs(60), reached).await.unwrap();
            assert_eq!(socket.tcp_keepalive_time().unwrap(), KEEPALIVE);
        };
        let served = set_up(
            Service::new(node, Options::default()),
            stream,
            from,
            None,
            None,
            Instant::now(),
            CancellationToken::new(),
        );
        tokio::spawn(served.then(OptionFuture::from));
        await_probes(127).await;
        client.write_all(b"BLPOP q 0\n").await.unwrap();
        let wait = queue.recv_tasks().await.unwrap();
        await_probes(3).await;
        let (outcome, at) = (Outcome::Reply(Reply::Nil), wait.at);
        wait.answers
            .send(Answer {
                ticket: 0,
                outcome,
                at,
            })
            .unwrap();
        await_probes(127).await;
    }

    #[tokio::test]
    async fn every_client_of_a_rejected_burst_gets_the_error() {
        let (fake, listener, address) = service(0).await;
        // All of them wait to be accepted before the first one is.
        let mut clients = Vec::new();
        for _ in 0..REJECTED_MAX + 10 {
            clients.push(BufReader::new(TcpStream::connect(address).await.unwrap()));
        }
        tokio::spawn(serve_bounded(
            listener.into(),
            fake.service.clone(),
            REJECTED_MAX,
            fake.shutdown.clone(),
        ));
        let mut told = 0;
        for client in &mut clients {
            told += usize::from(!line(client).await.is_empty());
        }
        assert_eq!(told, clients.len());
    }
}
