//! The requests that identify a library which sends no name.

/// The maximum number of requests in a handshake.
pub(crate) const HANDSHAKE_MAX: u64 = 10;

/// A request with which a library inspects the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// The `info` that ends the handshake of ioredis.
    Ready,
    /// The first request of StackExchange.Redis to a sentinel.
    Masters,
    /// Its second request.
    Replication,
}

impl Probe {
    /// The spelling is part of the identification.
    pub(crate) fn of(request: &[u8]) -> Option<Probe> {
        match request {
            b"*1\r\n$4\r\ninfo\r\n" => Some(Probe::Ready),
            b"*2\r\n$8\r\nSENTINEL\r\n$7\r\nMASTERS\r\n" => Some(Probe::Masters),
            b"*2\r\n$4\r\nINFO\r\n$11\r\nreplication\r\n" => Some(Probe::Replication),
            _ => None,
        }
    }
}
