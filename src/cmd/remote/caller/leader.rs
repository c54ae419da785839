//! Finds the leader among a caller's addresses.

use std::io;
use std::time::Duration;

use tokio::time::timeout;

use super::Caller;
use crate::base::address::split_address;
use crate::cmd::remote::{Affinity, Link};

/// Any node can serve the caller, so a slow one is not worth more.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

enum Role {
    Leader,
    /// With the host and the port of its leader.
    Follower(String, String),
    Unknown,
}

impl Caller {
    /// Moves to the leader, if it has one of the addresses and accepts a connection. Most clients are connected there.
    pub(in crate::cmd) async fn prefer_leader(&mut self) {
        let Some(link) = self.link.as_mut().filter(|_| self.addresses.len() > 1) else {
            return;
        };
        let leader = match role_of(link).await {
            Ok(Role::Follower(host, port)) => (host, port),
            Ok(Role::Leader | Role::Unknown) => return,
            Err(_) => return self.abandon(),
        };
        // The list may have another name for the leader's host.
        let named = self.addresses.iter().position(|address| {
            let (host, port) = split_address(address);
            (host, port) == (&leader.0, &leader.1)
        });
        let others = (0..self.addresses.len()).filter(|at| *at != self.at);
        for at in Vec::from_iter(others.filter(|at| named.is_none_or(|named| named == *at))) {
            if let Ok(Ok(mut opened)) = timeout(PROBE_TIMEOUT, self.open(at, false, self.limit)).await
                && matches!(role_of(&mut opened.link).await, Ok(Role::Leader))
            {
                self.adopt(opened);
                return;
            }
        }
    }
}

async fn role_of(link: &mut Link) -> io::Result<Role> {
    let info = link.call(&Affinity::request(), Some(PROBE_TIMEOUT)).await?;
    let page = String::from_utf8_lossy(info.as_string().map_or(&[], |page| &page[..]));
    let field = |name: &str| page.lines().find_map(|line| line.strip_prefix(name));
    Ok(
        match (field("role:"), field("master_host:"), field("master_port:")) {
            (Some("master"), ..) => Role::Leader,
            (_, Some(host), Some(port)) if !host.is_empty() => Role::Follower(host.into(), port.into()),
            _ => Role::Unknown,
        },
    )
}
