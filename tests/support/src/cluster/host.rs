//! Allocates loopback addresses.

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU16, Ordering};

use socket2::{Domain, Socket, Type};

use crate::wait::{SOON, wait_for};

const PORTS: u16 = 64;

/// 64 unused ports on one loopback address.
pub struct Host {
    addresses: Vec<SocketAddr>,
    /// Keeps other processes from a [fixed](Host::fixed) host.
    _lock: Option<TcpListener>,
}

impl Host {
    /// Derives the IP address from the process ID and the ports from a counter, so that neither other tests nor
    /// outgoing connections from 127.0.0.1 take a port while its node is down.
    pub fn reserve() -> Host {
        const FIRST_PORT: u16 = 10_000;
        static RESERVED: AtomicU16 = AtomicU16::new(0);
        let [_, high, middle, low] = std::process::id().to_be_bytes();
        let ip = Ipv4Addr::new(127, 64 + high % 64, middle, low);
        loop {
            // A long suite starts over, when its first hosts have ended.
            let first = FIRST_PORT
                + RESERVED.fetch_add(1, Ordering::Relaxed) % ((u16::MAX - FIRST_PORT) / PORTS) * PORTS;
            if let Some(host) = Host::probe(ip, first..first + PORTS) {
                return host;
            }
        }
    }

    /// The same addresses in every run, for a stored log that names its members. Waits while another run has them.
    pub(super) fn fixed(number: u8) -> Host {
        const LOCK_PORT: u16 = 9_999;
        let ip = Ipv4Addr::new(127, 63, 0, number);
        let lock = wait_for("a fixed host", 10 * SOON, || {
            TcpListener::bind((ip, LOCK_PORT)).ok()
        });
        Host {
            addresses: (1..=PORTS).map(|n| (ip, LOCK_PORT + n).into()).collect(),
            _lock: Some(lock),
        }
    }

    /// Ports on 127.0.0.1, below the range from which outgoing connections get theirs.
    pub(super) fn localhost() -> Host {
        const FIRST_PORT: u16 = 14_000;
        const BLOCKS: u16 = 256;
        static RESERVED: AtomicU16 = AtomicU16::new(0);
        // Concurrent runs start their search at different ports.
        let start = (std::process::id() % u32::from(BLOCKS)) as u16;
        let probe = |_| {
            let block = start.wrapping_add(RESERVED.fetch_add(1, Ordering::Relaxed)) % BLOCKS;
            let first = FIRST_PORT + block * PORTS;
            Host::probe(Ipv4Addr::LOCALHOST, first..first + PORTS)
        };
        (0..BLOCKS).find_map(probe).expect("no free ports")
    }

    /// Binds all ports at once, without listening. A child that another thread is spawning briefly inherits these
    /// sockets, and a listening one would keep its port busy.
    fn probe(ip: Ipv4Addr, ports: impl Iterator<Item = u16>) -> Option<Host> {
        let bind = |port| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from((ip, port)).into()).ok()?;
            socket.set_reuse_address(true).unwrap();
            Some(socket)
        };
        let sockets: Vec<Socket> = ports.map(bind).collect::<Option<_>>()?;
        let address = |socket: &Socket| socket.local_addr().unwrap().as_socket().unwrap();
        Some(Host {
            addresses: sockets.iter().map(address).collect(),
            _lock: None,
        })
    }

    /// Address number `n`, from 0.
    pub fn address(&self, n: u64) -> SocketAddr {
        self.addresses[n as usize]
    }
}
