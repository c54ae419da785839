//! The table of the proxies that watch any member.

use std::fmt;
use std::time::Duration;

use indicatif::HumanDuration;

use super::table::{cell, write_table};
use crate::node::{Proxies, ProxyView};

const COLUMNS: [&str; 7] = [
    "PROXY",
    "ADDRESS",
    "CLAIMED HOST",
    "CLAIMED VERSION",
    "CLIENTS",
    "REACHES",
    "CONNECTED FOR",
];

/// Writes nothing without a proxy.
pub(super) fn write(out: &mut fmt::Formatter<'_>, proxies: &Proxies) -> fmt::Result {
    if !proxies.is_empty() {
        write_table(out, COLUMNS, proxies.listed.iter().map(cells))?;
    }
    match proxies.unlisted {
        0 => Ok(()),
        count => writeln!(out, "proxies that are not listed: {count}\n"),
    }
}

/// A row starts with `proxy`, so that no script takes it for a member's.
fn cells(proxy: &ProxyView) -> [String; COLUMNS.len()] {
    let details = proxy.details.clone().unwrap_or_default();
    [
        format!("proxy {}", cell(proxy.id.as_ref())),
        cell(Some(details.address)),
        cell(details.claimed_host),
        cell(details.claimed_version),
        proxy.clients.to_string(),
        Vec::from_iter(proxy.nodes.iter().map(u64::to_string)).join(","),
        HumanDuration(Duration::from_millis(proxy.connected_ms)).to_string(),
    ]
}
