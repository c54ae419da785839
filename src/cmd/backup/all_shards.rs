//! `--all-shards`: backs up each shard, in the order of their slots.

use anyhow::{Result, anyhow, ensure};

use super::{CONNECT_TIMEOUT, Client, Target, Wanted};
use crate::base::slot::SlotRange;
use crate::cmd::remote::{Affinity, Download, Shard, request};
use crate::cmd::retention::{Directory, NewBackup};
use crate::cmd::warn;

/// Fails unless every slot gets a backup. A missing or failed shard does not keep the others from theirs.
pub(super) fn back_up(
    client: &Client,
    addresses: &[String],
    directory: &Directory,
) -> Result<Vec<NewBackup>> {
    let (affinity, target) = (Affinity::default(), Target::Directory(directory));
    let Some(shards) = discover(client, addresses, &affinity)? else {
        let backup = client.back_up(addresses, &affinity, target, Wanted::Unsharded)?;
        return Ok(Vec::from_iter(backup));
    };
    let mut problems = Vec::from_iter(
        Shard::check_coverage(&shards)
            .err()
            .map(|error| error.to_string()),
    );
    let mut written = Vec::new();
    for Shard { slots, addresses, .. } in shards {
        match client.back_up(
            &addresses,
            &affinity.for_shard(slots),
            target,
            Wanted::Owner(slots),
        ) {
            Ok(backup) => written.extend(backup),
            Err(error) => {
                warn(format_args!("shard {slots}: {error:#}"));
                problems.push(format!("the shard with slots {slots} failed"));
            }
        }
    }
    if problems.is_empty() {
        return Ok(written);
    }
    let problems = problems.join("; ");
    Err(anyhow!(
        "the backup is incomplete, so no earlier one was deleted: {problems}"
    ))
}

/// Whether other shards have replaced that of the first address. A scheduled job must then not save its old keys.
pub(super) fn has_replaced_shard(client: &Client, addresses: &[String]) -> bool {
    let affinity = Affinity::anchored(addresses);
    let check = async |address: &str| {
        let mut link = client.connect(address, &affinity).await?;
        let Some(slots) = affinity.slots() else {
            return anyhow::Ok(false);
        };
        if !Shard::is_replaced(link.call(&request!["STATUS"], None).await?)? {
            return Ok(false);
        }
        // After `split --separate`, the node does not list the new shards.
        let shards = Shard::list(&mut link, CONNECT_TIMEOUT).await?;
        Ok(shards.iter().any(|shard| slots.contains(shard.slots.first)))
    };
    let is_replaced = addresses.iter().find_map(|address| {
        let checking = async { tokio::time::timeout(CONNECT_TIMEOUT, check(address)).await };
        client.runtime.block_on(checking).ok()?.ok()
    }) == Some(true);
    if is_replaced {
        warn("--addr starts in a shard that was replaced, so all current shards are backed up instead");
    }
    is_replaced
}

/// The shards that the first working node lists, or `None` for a cluster without shards.
fn discover(client: &Client, addresses: &[String], affinity: &Affinity) -> Result<Option<Vec<Shard>>> {
    let mut problems = Vec::new();
    for address in addresses {
        match client.runtime.block_on(list(client, address, affinity)) {
            Ok(shards) => return Ok(shards),
            Err(error) => problems.push(format!("{address}: {error:#}")),
        }
    }
    Err(anyhow!("{}", problems.join("\n")).context("no backup was made: cannot list the shards"))
}

async fn list(client: &Client, address: &str, affinity: &Affinity) -> Result<Option<Vec<Shard>>> {
    let mut link = client.connect(address, affinity).await?;
    ensure!(
        !affinity.is_pending(),
        "the node is starting, or has not joined a cluster yet"
    );
    let listed = Shard::list(&mut link, Download::TIMEOUT).await;
    if affinity.slots().is_some() {
        return listed.map(Some);
    }
    // A new shard lists the others before its own slots are in its log. An unsharded cluster may reject the command.
    Ok(listed
        .ok()
        .filter(|shards| shards.iter().any(|shard| shard.slots != SlotRange::ALL)))
}
