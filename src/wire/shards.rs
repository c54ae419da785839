//! What the nodes of different shards tell each other.

use bytes::Bytes;
use prost::Message;

use super::member::Release;
use super::peer::{BadFrame, ClusterId, bad, cluster_id_from_proto, node_id_from_proto};
use super::proto::peer as proto;
use crate::base::address::is_address;
use crate::base::limits::SHARDS_MAX;
use crate::base::slot::SlotRange;
use crate::kv::FeatureLevel;
use crate::raft::NodeId;

/// These bound what decoding allocates. A record of three members takes a few hundred bytes.
const RECORD_MAX_BYTES: usize = 64 << 10;
const POLL_MAX_BYTES: usize = 1 << 20;

/// A shard as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardRecord {
    pub(crate) id: ClusterId,
    pub(crate) slots: SlotRange,
    pub(crate) is_fenced: bool,
    pub(crate) term: u64,
    /// It may be down.
    pub(crate) leader: Option<NodeId>,
    pub(crate) members: Vec<ShardMember>,
    pub(crate) applied: u64,
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Of the functions, the stored users and the replicated settings.
    pub(crate) digests: [u64; 3],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShardMember {
    pub(crate) id: NodeId,
    pub(crate) peer: String,
    pub(crate) client: String,
    pub(crate) is_voter: bool,
    pub(crate) is_up: bool,
}

/// A poll or its response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardPoll {
    pub(crate) own: Option<ShardRecord>,
    /// A hash of the IDs of the shards that the sender has accepted.
    pub(crate) known: u64,
    pub(crate) others: Vec<ShardRecord>,
    /// Whether the sender's shard belongs to a deployment that has had all slots.
    pub(crate) is_established: bool,
    /// Whether the sender counts the receiver's shard as part of its deployment.
    pub(crate) knows_receiver: bool,
}

/// The log holds the other shards of a deployment in the format of a poll. The result is never empty.
pub(crate) fn encode_roster(others: Vec<ShardRecord>) -> Bytes {
    let poll = ShardPoll {
        others,
        is_established: true,
        ..ShardPoll::default()
    };
    poll.encode().into()
}

pub(crate) fn decode_roster(bytes: Bytes) -> Result<Vec<ShardRecord>, BadFrame> {
    ShardPoll::decode(bytes).map(|poll| poll.others)
}

pub(crate) fn encode_hello(cluster_name: String, peer_address: String) -> Bytes {
    let hello = proto::ShardHello {
        cluster_name,
        peer_address,
        release: Some(Release::current().to_proto()),
    };
    hello.encode_to_vec().into()
}

/// Returns the cluster's name and the peer address. Fails for a release below the floor. Up to 0.1.7 a hello names
/// none, so a shard of 0.1.4 to 0.1.6 passes: it speaks exactly as 0.1.7 does.
pub(crate) fn decode_hello(bytes: Bytes) -> Result<(String, String), BadFrame> {
    let hello: proto::ShardHello = decode(bytes, RECORD_MAX_BYTES)?;
    match hello.release.map(|it| Release::new(&it.version, it.max_level)) {
        Some(Release { version, max_level }) if max_level < FeatureLevel::FLOOR.0 => Err(bad(format!(
            "the other shard runs raftline {version}: upgrade it to {} or later",
            Release::PREVIOUS
        ))),
        _ => Ok((hello.cluster_name, hello.peer_address)),
    }
}

fn decode<T: Message + Default>(bytes: Bytes, max_bytes: usize) -> Result<T, BadFrame> {
    if bytes.len() > max_bytes {
        return Err(bad(format!("a shard's message of more than {max_bytes} bytes")));
    }
    T::decode(bytes).map_err(|error| bad(format!("invalid message from a shard: {error}")))
}

impl ShardPoll {
    /// Omits the other shards that do not fit.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut bytes = 2 * RECORD_MAX_BYTES;
        let others = self.others.iter().map(ShardRecord::encode).take_while(|record| {
            bytes += record.len();
            bytes <= POLL_MAX_BYTES
        });
        let poll = proto::ShardPoll {
            own: self.own.as_ref().map(ShardRecord::encode).unwrap_or_default(),
            known: self.known,
            others: others.collect(),
            is_established: Some(self.is_established),
            knows_receiver: self.knows_receiver,
        };
        poll.encode_to_vec()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<ShardPoll, BadFrame> {
        let poll: proto::ShardPoll = decode(bytes, POLL_MAX_BYTES)?;
        if !poll.own.is_empty() && poll.is_established.is_none() {
            return Err(bad(format!(
                "the other shard runs raftline 0.1.3: upgrade it to {} or later",
                Release::PREVIOUS
            )));
        }
        let others = poll.others.into_iter().take(SHARDS_MAX).map(ShardRecord::decode);
        Ok(ShardPoll {
            own: (!poll.own.is_empty())
                .then(|| ShardRecord::decode(poll.own))
                .transpose()?,
            known: poll.known,
            others: others.collect::<Result<_, _>>()?,
            is_established: poll.is_established.unwrap_or(false),
            knows_receiver: poll.knows_receiver,
        })
    }
}

impl ShardRecord {
    fn encode(&self) -> Bytes {
        let members = self.members.iter().map(|member| proto::ShardMember {
            id: member.id.0,
            peer_address: member.peer.clone(),
            client_address: member.client.clone(),
            is_voter: member.is_voter,
            is_up: member.is_up,
        });
        let [functions, users, settings] = self.digests;
        let record = proto::ShardRecord {
            cluster_id: Bytes::copy_from_slice(&self.id),
            first_slot: self.slots.first.into(),
            last_slot: self.slots.last.into(),
            is_fenced: self.is_fenced,
            term: self.term,
            leader: self.leader.map_or(0, |id| id.0),
            members: members.collect(),
            applied: self.applied,
            keys: self.keys,
            data_bytes: self.bytes,
            functions,
            users,
            settings,
        };
        record.encode_to_vec().into()
    }

    fn decode(bytes: Bytes) -> Result<ShardRecord, BadFrame> {
        let record: proto::ShardRecord = decode(bytes, RECORD_MAX_BYTES)?;
        if record.members.is_empty() {
            return Err(bad("a shard without members"));
        }
        let members = record.members.into_iter().map(|member| {
            if !is_address(&member.peer_address, 1) || !is_address(&member.client_address, 1) {
                return Err(bad("a shard with an address that is not HOST:PORT"));
            }
            Ok(ShardMember {
                id: node_id_from_proto(member.id)?,
                peer: member.peer_address,
                client: member.client_address,
                is_voter: member.is_voter,
                is_up: member.is_up,
            })
        });
        let slots = SlotRange::new(record.first_slot.into(), record.last_slot.into());
        Ok(ShardRecord {
            id: cluster_id_from_proto(&record.cluster_id)?.ok_or_else(|| bad("a shard without an id"))?,
            slots: slots.ok_or_else(|| bad("a shard with an invalid range of slots"))?,
            is_fenced: record.is_fenced,
            term: record.term,
            leader: node_id_from_proto(record.leader).ok(),
            members: members.collect::<Result<_, _>>()?,
            applied: record.applied,
            keys: record.keys,
            bytes: record.data_bytes,
            digests: [record.functions, record.users, record.settings],
        })
    }

    /// Three running members, of which the first leads.
    #[cfg(test)]
    pub(crate) fn example(number: u8, slots: &str) -> ShardRecord {
        let members = (1..=3).map(|id| ShardMember {
            id: NodeId(id),
            peer: format!("s{number}n{id}:2"),
            client: format!("s{number}n{id}:1"),
            is_voter: true,
            is_up: true,
        });
        ShardRecord {
            id: [number; 16],
            slots: SlotRange::parse(slots).unwrap(),
            is_fenced: false,
            term: 7,
            leader: Some(NodeId(1)),
            members: members.collect(),
            applied: 8,
            keys: 9,
            bytes: 10,
            digests: [1, 2, 3],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_below_the_floor_is_told_to_upgrade() {
        let own = ShardRecord::example(1, "0-99").encode();
        let poll = proto::ShardPoll {
            own,
            ..Default::default()
        };
        let error = ShardPoll::decode(poll.encode_to_vec().into()).unwrap_err();
        assert!(error.to_string().contains("0.1.3: upgrade it"), "{error}");
        for (release, is_admitted) in [(None, true), (Some(Release::new("0.1.6", 7).to_proto()), false)] {
            let hello = proto::ShardHello {
                release,
                ..Default::default()
            };
            assert_eq!(decode_hello(hello.encode_to_vec().into()).is_ok(), is_admitted);
        }
    }

    #[test]
    fn a_poll_round_trips_unless_it_is_invalid() {
        let poll = ShardPoll {
            own: Some(ShardRecord::example(1, "0-9")),
            known: 5,
            others: vec![ShardRecord::example(2, "10-16383")],
            is_established: false,
            knows_receiver: true,
        };
        assert_eq!(ShardPoll::decode(poll.encode().into()).unwrap(), poll);
        let faults: [fn(&mut ShardRecord); 4] = [
            |record| record.slots.last += 1,
            |record| record.members.clear(),
            |record| record.members[0].client = "a:1\r\n".into(),
            |record| record.members = vec![record.members[0].clone(); 5000],
        ];
        for fault in faults {
            let mut poll = poll.clone();
            fault(&mut poll.others[0]);
            assert!(ShardPoll::decode(poll.encode().into()).is_err());
        }
    }
}
