//! Checks and reads the requests that only `raftline dev` and its nodes accept.

use std::net::IpAddr;

use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, ORIGIN};
use hyper::{HeaderMap, Request};
use serde::de::DeserializeOwned;

use crate::base::limits::KEY_MAX_BYTES;

/// Holds a prefix and a key of the maximum length as arrays of numbers.
const BODY_MAX_BYTES: usize = 2 * "255,".len() * KEY_MAX_BYTES + 1024;

/// What the `Host` header may name. Other names could belong to a website that resolves them to this machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Hosts {
    Loopback,
    /// `localhost` or any IP address.
    AnyAddress,
}

/// Rejects requests that another website makes through the user's browser, directly or by DNS rebinding. Any port is
/// accepted in `Host`, so that the console works through a tunnel.
pub(crate) fn check_origin(headers: &HeaderMap, hosts: Hosts) -> Result<(), &'static str> {
    let host = headers
        .get(HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or_default();
    let with_port = host
        .rsplit_once(':')
        .filter(|(_, port)| port.parse::<u16>().is_ok());
    let name = with_port.map_or(host, |(name, _)| name);
    match hosts {
        _ if ["127.0.0.1", "localhost", "[::1]"].contains(&name) => {}
        Hosts::AnyAddress if name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() => {}
        Hosts::AnyAddress => return Err("the Host header must name an IP address or localhost"),
        Hosts::Loopback => return Err("the Host header must name 127.0.0.1 or localhost"),
    }
    if headers
        .get(ORIGIN)
        .is_some_and(|origin| *origin != format!("http://{host}"))
    {
        return Err("requests from other origins are not allowed");
    }
    Ok(())
}

pub(crate) async fn read_json<T: DeserializeOwned>(request: Request<Incoming>) -> Result<T, String> {
    // An HTML form cannot send this type, even in a browser that omits Origin.
    let content_type = request.headers().get(CONTENT_TYPE);
    if !content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/json")) {
        return Err("Content-Type must be application/json".into());
    }
    let body = Limited::new(request.into_body(), BODY_MAX_BYTES).collect().await;
    let body =
        body.map_err(|error| format!("cannot read a body of at most {BODY_MAX_BYTES} bytes: {error}"))?;
    serde_json::from_slice(&body.to_bytes()).map_err(|error| format!("invalid request: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_console_and_local_programs_pass() {
        for (host, origin, passes) in [
            ("127.0.0.1:7241", None, [true, true]),
            ("localhost:9", Some("http://localhost:9"), [true, true]),
            ("[::1]", None, [true, true]),
            ("192.0.2.1:9", Some("http://192.0.2.1:9"), [false, true]),
            ("[2001:db8::1]:9", None, [false, true]),
            ("192.0.2.1:9", Some("http://192.0.2.2:9"), [false, false]),
            ("192.0.2.1.example:9", None, [false, false]),
            ("localhost:9", Some("http://localhost:90"), [false, false]),
            ("localhost:9", Some("null"), [false, false]),
            (
                "localhost.example:9",
                Some("http://localhost.example:9"),
                [false, false],
            ),
            ("localhost:9@example", None, [false, false]),
            ("", None, [false, false]),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST, host.parse().unwrap());
            if let Some(origin) = origin {
                headers.insert(ORIGIN, origin.parse().unwrap());
            }
            let results =
                [Hosts::Loopback, Hosts::AnyAddress].map(|hosts| check_origin(&headers, hosts).is_ok());
            assert_eq!(results, passes, "{host} {origin:?}");
        }
    }
}
