//! Chooses the node that `backup --stale` and `export --stale` read.
//!
//! The log that ends in the highest term, and then at the highest index, has every committed entry that any of the
//! others has (Raft 5.4.1). A node is skipped only if it is unreachable or has nothing to offer. Any other error stops
//! the command, because that node may have the newest writes.

use std::io;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::remote::{Affinity, Download, Link, Reply, Request, Skipped, request};
use super::{Failure, NodeArguments, warn};
use crate::base::words::counted;
use crate::net::TlsClient;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NoState(String);

struct Survivor<'a> {
    address: &'a str,
    link: Link,
    /// The term and the index of the last entry, and the commit index.
    position: [i64; 3],
}

/// Starts to read the state of the most up-to-date node, and says what that state may lack.
pub(super) async fn download(nodes: &NodeArguments, tool: &str) -> Result<Download, Failure> {
    let (login, tls) = nodes.credentials(tool)?;
    let (affinity, mut survivors) = (Affinity::anchored(&nodes.addr), Vec::new());
    for address in &nodes.addr {
        match examine(address, tls.as_ref(), login.as_ref(), &affinity).await {
            Ok(survivor) => survivors.push(survivor),
            Err(error) if error.is::<io::Error>() || error.is::<NoState>() => {
                warn(format_args!("skipping {address}: {error:#}"));
            }
            Err(error) => {
                let text = format!("nothing was saved; fix {address}, or remove it from --addr");
                return Err(error.context(text).into());
            }
        }
    }
    let compared = counted(survivors.len(), "node");
    let best = survivors.into_iter().max_by_key(|survivor| survivor.position);
    let Survivor {
        address,
        link,
        position,
    } = best.context("nothing was saved: no node in --addr has a usable state")?;
    let [term, last, commit] = position;
    warn(format_args!(
        "compared {compared}; reading {address}, whose log ends at entry {last} of term {term}; writes that reached \
         only other nodes are missing"
    ));
    if last > commit {
        let entries = counted(last.abs_diff(commit), "entry");
        warn(format_args!(
            "including {entries} that this node does not know to be committed, because clients may have seen them \
             succeed"
        ));
    }
    let download = Download::start(link, request!["RAFT", "BACKUP", "STALE"]).await;
    Ok(download.with_context(|| format!("nothing was saved: {address}"))?)
}

async fn examine<'a>(
    address: &'a str,
    tls: Option<&TlsClient>,
    login: Option<&Request>,
    affinity: &Affinity,
) -> Result<Survivor<'a>> {
    let mut link = Link::open(address, tls, login, CONNECT_TIMEOUT).await?;
    let info = link.call(&Affinity::request(), Some(REPLY_TIMEOUT)).await?;
    let reply = link
        .call(&request!["RAFT", "BACKUP", "POSITION"], Some(REPLY_TIMEOUT))
        .await?;
    if let (Some(b"CLUSTERDOWN"), Reply::Error(text)) = (reply.code(), &reply) {
        bail!(NoState(String::from_utf8_lossy(text).into()));
    }
    let [term, last, commit] = reply.into_array()?.map(Reply::into_integer);
    // The logs of two clusters cannot be compared.
    affinity
        .check_anchor(&mut link, address, &info, REPLY_TIMEOUT)
        .await?;
    if let Err(Skipped::Foreign(reason)) = affinity.admit(address, &info) {
        bail!(reason);
    }
    let position = [term?, last?, commit?];
    Ok(Survivor {
        address,
        link,
        position,
    })
}
