//! Validates and compares addresses of the form `host:port`.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// Whether this is `host:port` with a port of at least `port_min`; the host is a name, an IPv4 address, or an IPv6
/// address in brackets.
pub(crate) fn is_address(text: &str, port_min: u16) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else {
        return false;
    };
    let host_is_good = match host.strip_prefix('[') {
        Some(rest) => rest
            .strip_suffix(']')
            .is_some_and(|host| host.parse::<Ipv6Addr>().is_ok()),
        // A host of only digits and dots must be a valid IPv4 address.
        None if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') => {
            host.parse::<Ipv4Addr>().is_ok()
        }
        None => {
            (1..=253).contains(&host.len())
                && host
                    .bytes()
                    .all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte))
        }
    };
    let digits = port.bytes().all(|byte| byte.is_ascii_digit());
    host_is_good && digits && port.parse::<u16>().is_ok_and(|port| port >= port_min)
}

/// Whether a tool's address names a Unix socket. A URL does not.
pub(crate) fn is_socket_path(text: &str) -> bool {
    text.contains('/') && !text.contains("://")
}

/// Splits `HOST:PORT`. The brackets around an IPv6 address are not part of the host.
pub(crate) fn split_address(address: &str) -> (&str, &str) {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, "0"));
    (host.trim_matches(['[', ']']), port)
}

/// Whether the host is `0.0.0.0` or `[::]`, which one can listen on but not connect to.
pub(crate) fn is_unspecified(text: &str) -> bool {
    text.parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().is_unspecified())
}

/// Whether listeners on both addresses would conflict: they have the same port, and the hosts are equal or one is a
/// wildcard that covers the other. `0.0.0.0` covers IPv4, and `[::]` covers all addresses. Port 0 never conflicts.
pub(crate) fn collide(one: &str, other: &str) -> bool {
    let port = |text: &str| text.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
    let is_ipv6 = |text: &str| text.starts_with('[');
    let covers = |one, other| is_unspecified(one) && (is_ipv6(one) || !is_ipv6(other));
    let same_port = port(one).is_some_and(|of_one: u16| of_one > 0 && port(other) == Some(of_one));
    same_port && (one == other || covers(one, other) || covers(other, one))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_addresses_are_parsed_and_invalid_ones_rejected() {
        for good in ["h:1", "10.0.0.1:7239", "[::1]:65535", "a-b.c_d:7"] {
            assert!(is_address(good, 1), "{good}");
        }
        for bad in [
            "",
            "h",
            "h:",
            ":7",
            "h:0",
            "h:65536",
            "::1:7",
            "[x]:7",
            "[::1:7",
            "a b:7",
            "h:+7",
            "999.1.1.1:7",
            "10.1:7",
        ] {
            assert!(!is_address(bad, 1), "{bad}");
        }
        assert!(is_address("h:0", 0));
        assert!(is_unspecified("0.0.0.0:7") && is_unspecified("[::]:7") && !is_unspecified("h:7"));
    }

    #[test]
    fn an_ipv6_host_has_no_brackets() {
        assert_eq!(split_address("[::1]:7238"), ("::1", "7238"));
        assert_eq!(split_address("db-1:7238"), ("db-1", "7238"));
    }

    #[test]
    fn address_collisions_are_detected() {
        let both_ways = |one, other| {
            assert_eq!(collide(one, other), collide(other, one));
            collide(one, other)
        };
        for other in ["0.0.0.0:7", "127.0.0.1:7", "h:7", "[::]:7"] {
            assert!(both_ways("0.0.0.0:7", other), "{other}");
        }
        assert!(
            both_ways("[::]:7", "[::1]:7") && both_ways("[::]:7", "127.0.0.1:7") && both_ways("h:7", "h:7")
        );
        assert!(!both_ways("0.0.0.0:7", "[::1]:7") && !both_ways("127.0.0.1:7", "127.0.0.2:7"));
        assert!(!both_ways("0.0.0.0:7", "0.0.0.0:8") && !both_ways("0.0.0.0:0", "0.0.0.0:0"));
    }
}
