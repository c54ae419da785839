//! The frames of a join exchange, and the profile that they carry.

use bytes::Bytes;
use prost::Message;

use super::limits::PROFILE_MAX_BYTES;
use super::peer::{BadFrame, ClusterId, bad, cluster_id_from_proto, node_id_from_proto, printable};
use super::proto::peer as proto;
use crate::base::address::is_address;
use crate::raft::{Addresses, NodeId, Term};

/// One frame of the exchange: a nonce, or an encoded [`Profile`] with its MAC.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Join {
    pub(crate) nonce: Bytes,
    pub(crate) profile: Bytes,
    pub(crate) mac: Bytes,
    /// In the first frame: the exchange opens a link between shards.
    pub(crate) is_shard: bool,
}

impl Join {
    pub(super) fn to_proto(&self) -> proto::Join {
        let Join {
            nonce,
            profile,
            mac,
            is_shard,
        } = self.clone();
        proto::Join {
            nonce,
            profile,
            mac,
            is_shard,
        }
    }

    pub(super) fn from_proto(join: proto::Join) -> Join {
        let proto::Join {
            nonce,
            profile,
            mac,
            is_shard,
        } = join;
        Join {
            nonce,
            profile,
            mac,
            is_shard,
        }
    }
}

/// What a node with `cluster.auto_join` states about itself. Public for the simulator only.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Profile {
    pub(crate) cluster_name: String,
    pub(crate) cluster_id: Option<ClusterId>,
    pub(crate) node_id: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) addresses: Addresses,
    /// A hash of its initial members.
    pub(crate) initial_members: u64,
    /// It has no term and no log, and knows of no cluster.
    pub(crate) is_empty: bool,
    /// The incarnations of the initial members, by id, if it is one of these founders.
    pub(crate) founders: Vec<u64>,
    pub(crate) term: Term,
    /// The peer address of that term's leader.
    pub(crate) leader: Option<String>,
    /// In a request: it wants to become a member.
    pub(crate) asks_to_join: bool,
    /// In a request: its log has named its incarnation as a member.
    pub(crate) was_bound: bool,
    /// In a response: a committed membership has the requester's incarnation.
    pub(crate) is_admitted: bool,
    /// In a response: why the leader does not add the requester.
    pub(crate) obstacle: Option<String>,
}

impl Profile {
    pub(crate) fn encode(&self) -> Bytes {
        let profile = proto::Profile {
            cluster_name: self.cluster_name.clone(),
            cluster_id: self
                .cluster_id
                .map_or_else(Bytes::new, |id| Bytes::copy_from_slice(&id)),
            node_id: self.node_id.0,
            incarnation: self.incarnation,
            peer_address: self.addresses.peer.clone(),
            client_address: self.addresses.client.clone(),
            initial_members: self.initial_members,
            is_empty: self.is_empty,
            founders: self.founders.clone(),
            term: self.term.0,
            leader: self.leader.clone().unwrap_or_default(),
            asks_to_join: self.asks_to_join,
            was_bound: self.was_bound,
            is_admitted: self.is_admitted,
            obstacle: self.obstacle.as_deref().map(printable).unwrap_or_default(),
        };
        profile.encode_to_vec().into()
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Profile, BadFrame> {
        if bytes.len() > PROFILE_MAX_BYTES {
            return Err(bad(format!("a profile of more than {PROFILE_MAX_BYTES} bytes")));
        }
        let profile =
            proto::Profile::decode(bytes).map_err(|error| bad(format!("invalid profile: {error}")))?;
        let (peer, client) = (profile.peer_address, profile.client_address);
        if !is_address(&peer, 1) || !is_address(&client, 1) {
            return Err(bad("a profile with an address that is not HOST:PORT"));
        }
        Ok(Profile {
            cluster_name: profile.cluster_name,
            cluster_id: cluster_id_from_proto(&profile.cluster_id)?,
            node_id: node_id_from_proto(profile.node_id)?,
            incarnation: profile.incarnation,
            addresses: Addresses { peer, client },
            initial_members: profile.initial_members,
            is_empty: profile.is_empty,
            founders: profile.founders,
            term: Term(profile.term),
            leader: Some(profile.leader).filter(|leader| is_address(leader, 1)),
            asks_to_join: profile.asks_to_join,
            was_bound: profile.was_bound,
            is_admitted: profile.is_admitted,
            obstacle: Some(printable(&profile.obstacle)).filter(|text| !text.is_empty()),
        })
    }

    /// A profile in which every field is set.
    #[cfg(test)]
    pub(crate) fn example(id: u64) -> Profile {
        Profile {
            cluster_name: "prod".into(),
            cluster_id: Some([7; 16]),
            node_id: NodeId(id),
            incarnation: 11 * id,
            addresses: Addresses {
                peer: format!("h{id}:7239"),
                client: format!("h{id}:7238"),
            },
            initial_members: 5,
            is_empty: true,
            founders: vec![11, 22, 33],
            term: Term(3),
            leader: Some("h1:7239".into()),
            asks_to_join: true,
            was_bound: true,
            is_admitted: true,
            obstacle: Some("busy".into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_round_trips_unless_it_is_invalid() {
        let mut profile = Profile::example(2);
        assert_eq!(Profile::decode(profile.encode()).unwrap(), profile);
        profile.addresses.client = "h2:7238 VOTER".into();
        assert!(Profile::decode(profile.encode()).is_err());
        assert!(Profile::decode(Profile::example(0).encode()).is_err());
        assert!(Profile::decode(Bytes::from_static(&[0xff])).is_err());
        let long = Profile {
            founders: vec![1; PROFILE_MAX_BYTES],
            ..Profile::example(2)
        };
        assert!(Profile::decode(long.encode()).is_err());
    }
}
