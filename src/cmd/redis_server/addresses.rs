//! The addresses that `--bind` and protected mode leave to listen on.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};

use anyhow::{Context, Result, ensure};

use crate::net::preferred;

/// Resolves the values of `--bind`. One that starts with `-` is left out if this machine lacks the address.
pub(super) fn resolve(bind: &[String], port: u16) -> Result<Vec<SocketAddr>> {
    let mut addresses = Vec::new();
    for value in bind {
        let (host, is_optional) = value
            .strip_prefix('-')
            .map_or((&**value, false), |host| (host, true));
        let host = match host {
            "*" => "0.0.0.0",
            "::*" => "::",
            host => host,
        };
        let found = (host, port).to_socket_addrs().ok();
        match found.and_then(preferred) {
            Some(address) if is_optional && !is_available(address) => {}
            None if is_optional => {}
            found => addresses.push(found.with_context(|| format!("--bind: cannot resolve {host}"))?),
        }
    }
    ensure!(
        !addresses.is_empty(),
        "--bind: expected an address of this machine"
    );
    Ok(distinct(addresses))
}

/// What protected mode leaves of `addresses`. Redis accepts other connections only to reject them.
pub(super) fn loopback_only(addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let narrow = |address: &SocketAddr| {
        let ip = match address.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        };
        let narrowed = SocketAddr::new(ip, address.port());
        (ip.is_loopback() && (ip == address.ip() || is_available(narrowed))).then_some(narrowed)
    };
    distinct(addresses.iter().filter_map(narrow).collect())
}

/// Removes the addresses that another one includes, because both could not be bound.
fn distinct(mut addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    // The wildcard is the lowest address of its family.
    addresses.sort();
    addresses.dedup_by(|later, kept| {
        later == kept || (kept.ip().is_unspecified() && kept.is_ipv4() == later.is_ipv4())
    });
    addresses
}

fn is_available(mut address: SocketAddr) -> bool {
    address.set_port(0);
    TcpListener::bind(address).map_or_else(|error| error.kind() == ErrorKind::AddrInUse, |_| true)
}
