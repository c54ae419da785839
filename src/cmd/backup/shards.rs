//! Finds the shards that a backup covers.

use anyhow::{Result, anyhow, bail, ensure};

use super::{Client, Target, Wanted};
use crate::base::slot::SlotRange;
use crate::cmd::remote::{Affinity, Download, Shard, request};
use crate::cmd::retention::{Directory, NewBackup};
use crate::cmd::warn;

/// What the first working node knows of the shards.
struct Layout {
    /// Those that own slots, in the order of their slots.
    owners: Vec<Shard>,
    /// The slots of its own shard, if that owns them no longer but may still have the only copy of their keys.
    fenced: Option<SlotRange>,
}

/// Fails unless every slot gets a backup. A missing or failed shard does not keep the others from theirs.
pub(super) fn back_up_all(
    client: &Client,
    addresses: &[String],
    directory: &Directory,
) -> Result<Vec<NewBackup>> {
    let (affinity, target) = (Affinity::default(), Target::Directory(directory));
    let Some(Layout { owners, fenced }) = discover(client, addresses, &affinity)? else {
        let backup = client.back_up(addresses, &affinity, target, Wanted::Unsharded)?;
        return Ok(Vec::from_iter(backup));
    };
    let mut problems = Vec::from_iter(
        Shard::check_coverage(&owners)
            .err()
            .map(|error| error.to_string()),
    );
    let mut written = Vec::new();
    let mut save = |slots, addresses: &[String], affinity: &Affinity, wanted| match client
        .back_up(addresses, affinity, target, wanted)
    {
        Ok(backup) => written.extend(backup),
        Err(error) => {
            warn(format_args!("shard {slots}: {error:#}"));
            problems.push(format!("the shard with slots {slots} failed"));
        }
    };
    for Shard { slots, addresses, .. } in owners {
        save(
            slots,
            &addresses,
            &affinity.for_shard(slots),
            Wanted::Owner(slots),
        );
    }
    if let Some(slots) = fenced {
        save(slots, addresses, &affinity, Wanted::Named(fenced));
    }
    let problems = problems.join("; ");
    ensure!(
        problems.is_empty(),
        "the backup is incomplete, so no earlier one was deleted: {problems}"
    );
    Ok(written)
}

/// Backs up the shard with these slots. Without any, one shard or an unsharded cluster must have all keys.
pub(super) fn back_up_one(
    client: &Client,
    addresses: &[String],
    slots: Option<SlotRange>,
    target: Target<'_>,
) -> Result<Option<NewBackup>> {
    let (affinity, wanted) = (Affinity::default(), Wanted::Named(slots));
    let owners = discover(client, addresses, &affinity)?.map_or(Vec::new(), |layout| layout.owners);
    match slots {
        None if owners.iter().any(|shard| !shard.is_own) => {
            let ranges = Vec::from_iter(owners.iter().map(|shard| shard.slots.to_string())).join(", ");
            bail!(
                "no backup was made: a file holds only one shard; pass --dir to back up all, or name one with \
                 --slots: {ranges}"
            )
        }
        Some(slots) if affinity.slots().is_some_and(|own| own != slots) => {
            let owner = owners.iter().find(|shard| shard.slots == slots);
            let addresses = owner.map_or(addresses, |shard| &shard.addresses);
            client.back_up(addresses, &affinity.for_shard(slots), target, wanted)
        }
        _ => client.back_up(addresses, &affinity, target, wanted),
    }
}

/// Returns `None` for a cluster without shards. Binds `affinity` to the cluster of the first working node.
fn discover(client: &Client, addresses: &[String], affinity: &Affinity) -> Result<Option<Layout>> {
    let (mut problems, mut is_starting) = (Vec::new(), false);
    for address in addresses {
        match client.runtime.block_on(ask(client, address, affinity)) {
            Ok(None) if affinity.is_pending() => is_starting = true,
            Ok(layout) => return Ok(layout),
            Err(error) => problems.push(format!("{address}: {error:#}")),
        }
    }
    match is_starting {
        // If such a node turns out to be in a shard, its state shows that.
        true => Ok(None),
        false => Err(anyhow!("{}", problems.join("\n")).context("no backup was made")),
    }
}

async fn ask(client: &Client, address: &str, affinity: &Affinity) -> Result<Option<Layout>> {
    let mut link = client.connect(address, affinity).await?;
    let listed = Shard::list(&mut link, Download::TIMEOUT).await;
    let Some(slots) = affinity.slots() else {
        // A new shard lists the others before its own slots are in its log. An unsharded cluster may reject this.
        let is_sharded = |shards: &Vec<Shard>| shards.iter().any(|shard| shard.slots != SlotRange::ALL);
        let Some(owners) = listed.ok().filter(is_sharded) else {
            return Ok(None);
        };
        ensure!(
            !affinity.is_pending(),
            "the node is starting, or has not joined a cluster yet"
        );
        return Ok(Some(Layout { owners, fenced: None }));
    };
    let owners = listed?;
    let is_covered = owners.iter().any(|shard| shard.is_own)
        || Shard::is_replaced(link.call(&request!["STATUS"], Some(Download::TIMEOUT)).await?)
            .unwrap_or(false);
    let fenced = (!is_covered).then_some(slots);
    Ok(Some(Layout { owners, fenced }))
}
