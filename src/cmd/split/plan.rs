//! Finds the new shards and the old one, and checks them.

use anyhow::{Result, bail, ensure};
use futures::future::try_join_all;
use indicatif::HumanBytes;

use super::copy::Size;
use super::nodes::{Credentials, Node, Rejected, any, require, survey};
use crate::base::slot::SlotRange;
use crate::kv::{FeatureLevel, Split};
use crate::node::SplitInfo;
use crate::transport::ClusterId;

pub(super) struct Plan<'a> {
    pub(super) slots: SlotRange,
    /// The ID of the old shard.
    pub(super) source: ClusterId,
    pub(super) old: Vec<Node<'a>>,
    /// What the old shard said when it was found.
    pub(super) info: SplitInfo,
    /// In the order of their slots.
    pub(super) parts: Vec<Part<'a>>,
}

/// A new shard.
pub(super) struct Part<'a> {
    pub(super) slots: SlotRange,
    pub(super) cluster: String,
    /// The first receives the copy.
    pub(super) members: Vec<Node<'a>>,
}

impl<'a> Plan<'a> {
    /// The old shard is the one that has the slots of all new nodes together.
    pub(super) async fn find(
        old: &[String],
        new: &[String],
        credentials: &'a Credentials,
    ) -> Result<Plan<'a>> {
        let (mut parts, mut unreachable) = (Vec::new(), None);
        for (address, info) in new.iter().zip(survey(&mut Node::all(new, credentials)).await) {
            match info {
                Ok(info) => add_part(&mut parts, address, info, credentials)?,
                Err(error) if error.is::<Rejected>() => return Err(error),
                Err(error) => unreachable = Some(error),
            }
        }
        parts.sort_by_key(|part| part.slots);
        match (Plan::for_parts(old, parts, credentials).await, unreachable) {
            // A split that has begun can finish without some nodes.
            (Ok(plan), _) if plan.has_begun() => Ok(plan),
            (_, Some(error)) => Err(error),
            (result, None) => result,
        }
    }

    async fn for_parts(
        old: &[String],
        parts: Vec<Part<'a>>,
        credentials: &'a Credentials,
    ) -> Result<Plan<'a>> {
        let slots = Split::join(parts.iter().map(|part| part.slots)).map_err(Rejected)?;
        require!(
            parts.len() > 1,
            "a split needs at least two parts, but all new nodes have slots {slots}: name a node of each part"
        );
        let mut old = Node::all(&find_old(old, slots, credentials).await?, credentials);
        let info = any(&mut old, async |node| node.current_info().await).await?;
        let Some(source) = info.cluster_id.filter(|_| held_slots(&info) == slots) else {
            bail!("the members of the shard with slots {slots} have changed");
        };
        Ok(Plan {
            slots,
            source,
            old,
            info,
            parts,
        })
    }

    /// Whether an earlier run has fenced the old shard.
    pub(super) fn has_begun(&self) -> bool {
        self.info.source == Some(self.source)
    }

    /// Fails unless every new node is ready for its copy. Returns what the members of each part said.
    pub(super) async fn check(&mut self, is_separate: bool) -> Result<Vec<Vec<SplitInfo>>> {
        let (old, slots) = (&self.info, self.slots);
        require!(
            old.level >= FeatureLevel::FLOOR.0,
            "the old shard is at feature level {}, and a split needs level {}: upgrade all its nodes, and remove \
             cluster.max_feature_level",
            old.level,
            FeatureLevel::FLOOR
        );
        check_unowned(old, slots)?;
        let joins_others = slots != SlotRange::ALL && !is_separate;
        let cluster = match self.parts.first() {
            Some(part) if !joins_others => part.cluster.clone(),
            _ => old.cluster.clone(),
        };
        let mut all = Vec::new();
        for part in &mut self.parts {
            let infos = try_join_all(part.members.iter_mut().map(Node::info)).await?;
            for (node, info) in part.members.iter().zip(&infos) {
                let address = &node.address;
                require!(
                    info.cluster == cluster,
                    "{address} has cluster.name {:?}, not {cluster:?}: correct it, or pass --separate if all new \
                     nodes form another deployment",
                    info.cluster
                );
                require!(
                    info.allowed_level >= old.level,
                    "{address} allows only feature level {}, and the old shard has level {}: upgrade it, or remove \
                     cluster.max_feature_level",
                    info.allowed_level,
                    old.level
                );
                part.check_empty(address, info)?;
            }
            if joins_others {
                part.check_seeds(&infos, old)?;
            }
            all.push(infos);
        }
        self.check_users().await?;
        Ok(all)
    }

    /// Fails unless every new node has the old shard's configured users. Salted passwords cannot be compared.
    async fn check_users(&mut self) -> Result<()> {
        let wanted = any(&mut self.old, async |node| node.configured_users().await).await?;
        for part in &mut self.parts {
            for node in &mut part.members {
                let found = node.configured_users().await?;
                if let Some(user) = wanted.difference(&found).next() {
                    bail!(Rejected(format!(
                        "the configuration of {} lacks this user of the old shard, or gives it other rules: {}",
                        node.address,
                        user.escape_ascii()
                    )));
                }
            }
        }
        Ok(())
    }
}

fn held_slots(info: &SplitInfo) -> SlotRange {
    info.slots.unwrap_or(SlotRange::ALL)
}

fn add_part<'a>(
    parts: &mut Vec<Part<'a>>,
    address: &str,
    info: SplitInfo,
    credentials: &'a Credentials,
) -> Result<()> {
    let Some(slots) = info.slots else {
        bail!(Rejected(format!(
            "{address} has no shard.slots, or has keys from before that setting"
        )));
    };
    ensure!(
        !info.members.is_empty(),
        "{address} has not met all of cluster.members yet"
    );
    let has_member = |part: &Part<'_>| {
        part.members
            .iter()
            .any(|node| info.members.contains(&node.address))
    };
    if !parts.iter().any(has_member) {
        parts.push(Part {
            slots,
            members: Node::all(&info.members, credentials),
            cluster: info.cluster,
        });
    }
    Ok(())
}

/// Returns the members of the shard that has exactly these slots, which may be one that the addresses only know of.
async fn find_old(addresses: &[String], slots: SlotRange, credentials: &Credentials) -> Result<Vec<String>> {
    let (mut others, mut failure) = (Vec::new(), None);
    for mut node in Node::all(addresses, credentials) {
        match node.info().await {
            Ok(info) if info.cluster_id.is_none() => {}
            Ok(info) if held_slots(&info) == slots => return Ok(info.members),
            Ok(info) => {
                if let Some(shard) = info.shards.iter().find(|shard| shard.slots == slots) {
                    return Ok(shard.members.clone());
                }
                others.push(held_slots(&info));
                others.extend(info.shards.iter().map(|shard| shard.slots));
            }
            Err(error) if error.is::<Rejected>() => return Err(error),
            Err(error) => failure = Some(error),
        }
    }
    others.sort();
    others.dedup();
    let others: Vec<_> = others.iter().map(SlotRange::to_string).collect();
    match failure {
        Some(error) if others.is_empty() => Err(error),
        None if others.is_empty() => bail!("no node in --addr belongs to a cluster"),
        _ => bail!(Rejected(format!(
            "the new nodes have slots {slots}, which must be those of one shard, but --addr leads to slots {}",
            others.join(", ")
        ))),
    }
}

/// Fails if the old shard knows another owner of these slots, such as one from `raftline restore --slots`.
pub(super) fn check_unowned(old: &SplitInfo, slots: SlotRange) -> Result<()> {
    for shard in old
        .shards
        .iter()
        .filter(|shard| !shard.is_fenced && Some(shard.id) != old.cluster_id)
    {
        require!(
            shard.slots.last < slots.first || slots.last < shard.slots.first,
            "the shard at {} already owns slots {}",
            shard.members.join(","),
            shard.slots
        );
    }
    Ok(())
}

impl Part<'_> {
    /// The address of the member that receives the copy.
    pub(super) fn receiver(&self) -> &str {
        self.members.first().map_or("", |node| &node.address)
    }

    /// Fails unless this member can found the part.
    pub(super) fn check_empty(&self, address: &str, info: &SplitInfo) -> Result<()> {
        require!(
            info.awaits_split && info.cluster_id.is_none(),
            "{address} is not waiting for a split: start all nodes of its shard with shard.await_split = true and \
             empty data directories"
        );
        if let Some(obstacle) = &info.obstacle {
            bail!("{address} is not ready, because {obstacle}");
        }
        require!(
            info.slots == Some(self.slots)
                && info
                    .members
                    .iter()
                    .eq(self.members.iter().map(|node| &node.address)),
            "{address} differs from the other members of its shard in shard.slots or cluster.members"
        );
        Ok(())
    }

    /// Fails unless the other shards will learn of this part, whichever member is down.
    fn check_seeds(&self, infos: &[SplitInfo], old: &SplitInfo) -> Result<()> {
        for (node, info) in self.members.iter().zip(infos) {
            ensure!(
                old.shards.iter().any(|shard| info.reached.contains(&shard.id)),
                "{} has reached no shard of the old deployment: check shard.seeds, the peer CA and the secret{}",
                node.address,
                info.seed_error
                    .as_ref()
                    .map(|error| format!(" ({error})"))
                    .unwrap_or_default()
            );
        }
        Ok(())
    }

    /// Fails unless every member can hold the keys, and a quarter more for growth and for the allocator.
    pub(super) fn check_capacity(&self, infos: &[SplitInfo], size: Size) -> Result<()> {
        for (node, info) in self.members.iter().zip(infos) {
            for (needed, free, limit) in [
                (size.memory_bytes, info.memory_bytes, "limits.max_resident_memory"),
                (size.data_bytes, info.data_bytes, "limits.max_memory"),
                // A new cluster writes two snapshots.
                (
                    size.data_bytes.saturating_mul(2),
                    Some(info.disk_bytes),
                    "the disk",
                ),
            ] {
                let (needed, free) = (needed.saturating_add(needed / 4), free.unwrap_or(u64::MAX));
                require!(
                    needed <= free,
                    "slots {} need {}, but {limit} leaves {} on {}",
                    self.slots,
                    HumanBytes(needed),
                    HumanBytes(free),
                    node.address
                );
            }
        }
        Ok(())
    }
}
