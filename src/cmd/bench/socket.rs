//! A server under load, and a socket to it with or without TLS.

use std::fmt;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};
use std::{slice, thread};

use anyhow::{Context, ensure};
use bytes::{Bytes, BytesMut};
use tokio_rustls::rustls::ClientConnection;

use crate::base::slot::SlotRange;
use crate::cmd::remote::{
    Affinity, Decoder, REQUIRES_TLS, Reply, Request, Skipped, encode_requests, request,
};
use crate::cmd::warn;
use crate::net::TlsClient;

/// The time limit for connecting, and for a blocking read.
const TIMEOUT: Duration = Duration::from_secs(5);
const IDENTIFY_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug)]
pub(super) struct Server {
    /// `HOST:PORT` as given, which the certificate must match.
    name: String,
    address: SocketAddr,
    tls: Option<TlsClient>,
    /// The AUTH request that starts each connection.
    login: Option<Request>,
    affinity: Affinity,
    /// The slots of the keys that it gets; `None` without shards.
    pub(super) slots: Option<SlotRange>,
}

/// Works in blocking and non-blocking mode. Unlike `rustls::Stream`, it reads while writes are pending: a server
/// stops reading until its replies are taken.
#[derive(Debug)]
pub(super) struct Socket {
    tcp: TcpStream,
    tls: Option<Box<ClientConnection>>,
}

impl Server {
    pub(super) fn new(
        name: &str,
        address: SocketAddr,
        tls: Option<&TlsClient>,
        login: Option<&Request>,
        affinity: &Affinity,
    ) -> Server {
        Server {
            name: name.into(),
            address,
            tls: tls.cloned(),
            login: login.cloned(),
            affinity: affinity.clone(),
            slots: affinity.slots(),
        }
    }

    pub(super) fn login(&self) -> Option<&Request> {
        self.login.as_ref()
    }

    /// Sends one request on a new connection, and returns its reply, which must be a string.
    pub(super) fn call(&self, request: &Request) -> anyhow::Result<Bytes> {
        self.exchange(&mut self.reconnect()?, request)?.into_bytes()
    }

    /// Selects a database on a new socket. Waits for the reply, because requests that were pipelined behind a rejected
    /// SELECT would run in database 0.
    pub(super) fn select(&self, socket: &mut Socket, database: u32) -> anyhow::Result<()> {
        if database != 0 {
            self.exchange(socket, &request!["SELECT", database.to_string()])
                .with_context(|| format!("cannot select database {database}"))?;
        }
        Ok(())
    }

    /// Logs in on a blocking socket, sends one request, and returns its reply.
    fn exchange(&self, socket: &mut Socket, request: &Request) -> anyhow::Result<Reply> {
        self.pipeline(socket, slice::from_ref(request))
    }

    /// Like [`Server::exchange`] for several requests. Returns the last reply, or the first error.
    pub(super) fn pipeline(&self, socket: &mut Socket, requests: &[Request]) -> anyhow::Result<Reply> {
        socket.write_all(&encode_requests(self.login.iter().chain(requests)))?;
        socket.flush()?;
        let (mut decoder, mut input, mut chunk) = (Decoder::default(), BytesMut::new(), [0; 4096]);
        let mut receive = || loop {
            if let Some(reply) = decoder.decode(&mut input)? {
                return reply.into_result();
            }
            let count = socket.read(&mut chunk).context("no reply")?;
            ensure!(count > 0, "the server closed the connection");
            input.extend_from_slice(chunk.get(..count).unwrap_or_default());
        };
        self.login
            .iter()
            .chain(requests)
            .try_fold(Reply::Nil, |_, _| receive())
    }

    /// Binds the run to this server's cluster, unless it is bound already. A server that fails the request, as a proxy
    /// may, counts as one without a cluster. Fails if the server says that it requires TLS.
    pub(super) fn identify(&self) -> anyhow::Result<()> {
        if !self.affinity.is_bound() {
            let info = self
                .connect()
                .and_then(|mut socket| self.exchange(&mut socket, &Affinity::request()));
            if let Err(error) = &info {
                ensure!(
                    !error.to_string().contains(REQUIRES_TLS),
                    "{}: {error}",
                    self.name
                );
            }
            self.affinity.admit(&self.name, &info.unwrap_or(Reply::Nil)).ok();
        }
        Ok(())
    }

    /// Whether the load must stay away from this server. A member of a new cluster gets time to learn the cluster's ID.
    pub(super) fn is_skipped(&self) -> bool {
        let start = Instant::now();
        while self.affinity.is_bound() {
            match self.reconnect().map_err(anyhow::Error::downcast) {
                Err(Ok(Skipped::Foreign(_))) => return true,
                Err(Ok(reason)) if start.elapsed() >= TIMEOUT => {
                    warn(format_args!("skipping {}: {reason}", self.name));
                    return true;
                }
                Err(Ok(Skipped::Unconfirmed(_))) => thread::sleep(IDENTIFY_INTERVAL),
                Ok(_) | Err(Err(_)) => break,
            }
        }
        false
    }

    /// Like [`Server::connect`], but fails if the address does not lead to the run's cluster.
    pub(super) fn reconnect(&self) -> anyhow::Result<Socket> {
        let mut socket = self.connect()?;
        if self.affinity.is_bound() {
            let info = self.exchange(&mut socket, &Affinity::request())?;
            self.affinity.admit(&self.name, &info)?;
        }
        Ok(socket)
    }

    /// Opens a blocking socket.
    pub(super) fn connect(&self) -> anyhow::Result<Socket> {
        let mut tcp = connect(self.address)?;
        let tls = self
            .tls
            .as_ref()
            .map(|tls| tls.handshake(&mut tcp, &self.name).map(Box::new));
        let tls = tls
            .transpose()
            .with_context(|| format!("cannot connect to {}", self.name))?;
        Ok(Socket { tcp, tls })
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)
    }
}

pub(super) fn connect(address: SocketAddr) -> anyhow::Result<TcpStream> {
    let tcp = TcpStream::connect_timeout(&address, TIMEOUT)
        .with_context(|| format!("cannot connect to {address}"))?;
    tcp.set_nodelay(true)?;
    tcp.set_read_timeout(Some(TIMEOUT))?;
    Ok(tcp)
}

impl Socket {
    pub(super) fn tcp(&self) -> &TcpStream {
        &self.tcp
    }
}

impl Read for Socket {
    /// Leaves no decrypted data behind if `buffer` holds 64 KiB, so the caller can wait for the TCP socket.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(tls) = &mut self.tls else {
            return self.tcp.read(buffer);
        };
        loop {
            match tls.reader().read(buffer) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(0),
                read => return read,
            }
            tls.read_tls(&mut self.tcp)?;
            tls.process_new_packets().map_err(io::Error::other)?;
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) => tls.writer().write(bytes),
            None => self.tcp.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.tcp)?;
        }
        Ok(())
    }
}
