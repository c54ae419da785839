//! Requests between nodes, encoded as one kind byte followed by the arguments.

use bytes::{Buf, BufMut, Bytes, TryGetError};

use crate::kv::{Confirmation, WaiterChanges};
use crate::node::api::{MembershipChange, Silence};
use crate::raft::{Addresses, Index, NodeId};

/// A request that is forwarded to the leader, or that the leader sends to a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PeerRequest {
    /// Transfer leadership to this voter, or to the most up-to-date one.
    Transfer(Option<NodeId>),
    Change(MembershipChange),
    /// Compare the states of all members.
    Verify,
    /// Return the state hash at this index. Any member serves it.
    HashAt(Index),
    /// Confirm that the cluster can do without this member while it resyncs.
    Spare(NodeId),
    /// Set the cluster's time to the voters' wall clocks.
    SyncTime,
    /// Count the followers that have this index.
    Replication(Index),
    /// Add and remove a node's blocked clients.
    Waiters(WaiterChanges),
    /// Record the time and the count of the uses of keys on a member. Any member serves it.
    Uses(Bytes),
    /// Return a page of all such records, from this segment on. Any member serves it.
    UsesFrom(u8),
    /// Tell whether the cluster was working during this time. Any member serves it.
    WentOn(Silence),
    /// Update the copy of a member's subscriptions.
    Topics(TopicsUpdate),
    /// Keep this confirmation of pops until the log has it. Any member serves it, from feature level 9.
    Confirm(Confirmation),
}

/// A page of `feeds::shared_topics`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TopicsUpdate {
    pub from: NodeId,
    /// As in the member's write streams.
    pub sender: u64,
    pub number: u64,
    pub is_first: bool,
    pub rows: Bytes,
}

const UNORDERED_WRITE: u8 = 1;
const TRANSFER: u8 = 2;
const ADD: u8 = 3;
const PROMOTE: u8 = 4;
const REMOVE: u8 = 5;
const VERIFY: u8 = 6;
const HASH_AT: u8 = 7;
const SPARE: u8 = 8;
const SYNC_TIME: u8 = 9;
const REPLICATION: u8 = 20;
const WAITERS: u8 = 21;
const USES: u8 = 23;
const USES_FROM: u8 = 24;
const WENT_ON: u8 = 25;
const TOPICS: u8 = 26;
const CONFIRM: u8 = 27;
/// A diagnostic call, which `diagnostics` decodes and serves even under overload.
pub(crate) const PROBE: u8 = 32;
/// A request about clients and subscriptions, which the driver passes to the client layer.
pub(crate) const CENSUS: u8 = 33;

const ADDRESS_MAX_BYTES: usize = 1024;

impl PeerRequest {
    pub(crate) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        match self {
            PeerRequest::Transfer(target) => put_head(&mut bytes, TRANSFER, target.map_or(0, |id| id.0)),
            PeerRequest::Change(MembershipChange::Add { id, addresses, voter }) => {
                put_head(&mut bytes, ADD, id.0);
                bytes.put_u8(u8::from(*voter));
                bytes.put_slice(addresses.peer.as_bytes());
                bytes.put_u8(b' ');
                bytes.put_slice(addresses.client.as_bytes());
            }
            PeerRequest::Change(MembershipChange::Promote(id)) => put_head(&mut bytes, PROMOTE, id.0),
            PeerRequest::Change(MembershipChange::Remove(id)) => put_head(&mut bytes, REMOVE, id.0),
            PeerRequest::Waiters(changes) => {
                bytes.put_u8(WAITERS);
                changes.write_to(&mut bytes);
            }
            PeerRequest::Uses(records) => {
                bytes.put_u8(USES);
                bytes.put_slice(records);
            }
            PeerRequest::UsesFrom(segment) => put_head(&mut bytes, USES_FROM, (*segment).into()),
            PeerRequest::WentOn(time) => {
                put_head(&mut bytes, WENT_ON, time.start_ago_ms);
                bytes.put_u64(time.end_ago_ms);
            }
            PeerRequest::Topics(update) => {
                put_head(&mut bytes, TOPICS, update.from.0);
                bytes.put_u64(update.sender);
                bytes.put_u64(update.number);
                bytes.put_u8(update.is_first.into());
                bytes.put_slice(&update.rows);
            }
            PeerRequest::Confirm(Confirmation { sent, delivered }) => {
                put_head(&mut bytes, CONFIRM, sent.len() as u64);
                sent.iter()
                    .chain(delivered)
                    .for_each(|receipt| bytes.put_u64(*receipt));
            }
            PeerRequest::Verify => bytes.put_u8(VERIFY),
            PeerRequest::SyncTime => bytes.put_u8(SYNC_TIME),
            PeerRequest::Replication(index) => put_head(&mut bytes, REPLICATION, index.0),
            PeerRequest::HashAt(index) => put_head(&mut bytes, HASH_AT, index.0),
            PeerRequest::Spare(id) => put_head(&mut bytes, SPARE, id.0),
        }
        bytes.into()
    }

    /// Decodes a request. The error says what is malformed.
    pub(crate) fn decode(bytes: &Bytes) -> Result<PeerRequest, String> {
        let id = || number(bytes).map(NodeId);
        match bytes.first() {
            Some(&TRANSFER) => Ok(PeerRequest::Transfer(Some(id()?).filter(|id| id.0 > 0))),
            Some(&ADD) => add(bytes.get(1..).unwrap_or_default()),
            Some(&PROMOTE) => Ok(PeerRequest::Change(MembershipChange::Promote(id()?))),
            Some(&REMOVE) => Ok(PeerRequest::Change(MembershipChange::Remove(id()?))),
            Some(&WAITERS) => WaiterChanges::from_bytes(&bytes.slice(1..))
                .map(PeerRequest::Waiters)
                .map_err(|error| error.to_string()),
            Some(&USES) => Ok(PeerRequest::Uses(bytes.slice(1..))),
            Some(&USES_FROM) => u8::try_from(number(bytes)?)
                .map(PeerRequest::UsesFrom)
                .map_err(|error| error.to_string()),
            Some(&WENT_ON) => went_on(bytes.get(1..).unwrap_or_default()),
            Some(&TOPICS) => topics(bytes.slice(1..)).map_err(|error| error.to_string()),
            Some(&CONFIRM) => confirm(bytes.get(1..).unwrap_or_default())
                .ok_or_else(|| "a confirmation requires a count and 8-byte receipts".into()),
            Some(&VERIFY) => Ok(PeerRequest::Verify),
            Some(&SYNC_TIME) => Ok(PeerRequest::SyncTime),
            Some(&REPLICATION) => Ok(PeerRequest::Replication(Index(number(bytes)?))),
            Some(&HASH_AT) => Ok(PeerRequest::HashAt(Index(number(bytes)?))),
            Some(&SPARE) => Ok(PeerRequest::Spare(id()?)),
            Some(kind) => Err(format!("unknown forwarded request kind {kind}")),
            None => Err("empty forwarded request".into()),
        }
    }
}

/// Whether it is a write outside a stream, which release 0.1.7 sends while it has applied only feature level 1.
pub(crate) fn is_unordered_write(request: &Bytes) -> bool {
    request.first() == Some(&UNORDERED_WRITE)
}

/// Such a request needs no capacity, and an overloaded node that rejected it would cause repeats.
pub(crate) fn is_confirmation(request: &Bytes) -> bool {
    request.first() == Some(&CONFIRM)
}

/// Whether any member serves the request, not only the leader.
pub(crate) fn is_for_any_member(request: &Bytes) -> bool {
    matches!(
        request.first(),
        Some(&(HASH_AT | USES | USES_FROM | WENT_ON | CONFIRM))
    )
}

fn topics(mut bytes: Bytes) -> Result<PeerRequest, TryGetError> {
    Ok(PeerRequest::Topics(TopicsUpdate {
        from: NodeId(bytes.try_get_u64()?),
        sender: bytes.try_get_u64()?,
        number: bytes.try_get_u64()?,
        is_first: bytes.try_get_u8()? != 0,
        rows: bytes,
    }))
}

fn confirm(bytes: &[u8]) -> Option<PeerRequest> {
    let ([count, receipts @ ..], []) = bytes.as_chunks() else {
        return None;
    };
    let (sent, delivered) = receipts.split_at_checked(u64::from_be_bytes(*count).try_into().ok()?)?;
    let [sent, delivered] =
        [sent, delivered].map(|list| list.iter().copied().map(u64::from_be_bytes).collect());
    Some(PeerRequest::Confirm(Confirmation { sent, delivered }))
}

/// Appends the kind and the first argument.
fn put_head(bytes: &mut Vec<u8>, kind: u8, number: u64) {
    bytes.put_u8(kind);
    bytes.put_u64(number);
}

/// Decodes an argument list that consists of one number.
fn number(request: &Bytes) -> Result<u64, String> {
    let number = request.get(1..).and_then(|rest| rest.try_into().ok());
    number
        .map(u64::from_be_bytes)
        .ok_or_else(|| "this kind of forwarded request requires an 8-byte number".into())
}

fn went_on(mut bytes: &[u8]) -> Result<PeerRequest, String> {
    match (bytes.try_get_u64(), bytes.try_get_u64()) {
        (Ok(start_ago_ms), Ok(end_ago_ms)) => Ok(PeerRequest::WentOn(Silence {
            start_ago_ms,
            end_ago_ms,
        })),
        _ => Err("this kind of forwarded request requires two 8-byte numbers".into()),
    }
}

fn add(bytes: &[u8]) -> Result<PeerRequest, String> {
    let malformed = || "RAFT ADD requires a node id and two addresses".to_owned();
    let (id, rest) = bytes.split_first_chunk::<8>().ok_or_else(malformed)?;
    let (voter, rest) = rest.split_first().ok_or_else(malformed)?;
    if rest.len() > ADDRESS_MAX_BYTES {
        return Err(malformed());
    }
    let text = std::str::from_utf8(rest).map_err(|_| malformed())?;
    let (peer, client) = text.split_once(' ').ok_or_else(malformed)?;
    let id = NodeId(u64::from_be_bytes(*id));
    if id.0 == 0 || peer.is_empty() || client.is_empty() {
        return Err(malformed());
    }
    let addresses = Addresses {
        peer: peer.into(),
        client: client.into(),
    };
    let voter = *voter != 0;
    Ok(PeerRequest::Change(MembershipChange::Add {
        id,
        addresses,
        voter,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwarded_requests_round_trip() {
        let requests = [
            PeerRequest::Transfer(None),
            PeerRequest::Transfer(Some(NodeId(7))),
            PeerRequest::Change(MembershipChange::Add {
                id: NodeId(4),
                addresses: Addresses {
                    peer: "h:1".into(),
                    client: "h:2".into(),
                },
                voter: true,
            }),
            PeerRequest::Change(MembershipChange::Promote(NodeId(4))),
            PeerRequest::Change(MembershipChange::Remove(NodeId(4))),
            PeerRequest::Verify,
            PeerRequest::SyncTime,
            PeerRequest::HashAt(Index(9)),
            PeerRequest::Replication(Index(9)),
            PeerRequest::Spare(NodeId(3)),
            PeerRequest::Waiters(WaiterChanges::default()),
            PeerRequest::Uses(Bytes::from_static(&[1; 13])),
            PeerRequest::UsesFrom(9),
            PeerRequest::Confirm(Confirmation {
                sent: vec![7],
                delivered: vec![5, 6],
            }),
            PeerRequest::WentOn(Silence {
                start_ago_ms: 7,
                end_ago_ms: 2,
            }),
        ];
        for request in requests {
            assert_eq!(PeerRequest::decode(&request.encode()), Ok(request));
        }
    }

    #[test]
    fn invalid_forwarded_requests_are_rejected() {
        for bytes in [
            &b""[..],
            &[99],
            &[TRANSFER, 1],
            &[UNORDERED_WRITE, 255, 255],
            &[REMOVE],
            &[WAITERS, 1],
            &[WENT_ON, 0, 0, 0, 0, 0, 0, 0, 4, 0],
            &[ADD, 1],
            &[CONFIRM, 0, 0, 0, 0, 0, 0, 0, 1],
            &[CONFIRM, 0, 0, 0, 0, 0, 0, 0, 0, 7],
            &[ADD, 0, 0, 0, 0, 0, 0, 0, 4, 0, b'h', b' '],
        ] {
            assert!(
                PeerRequest::decode(&Bytes::copy_from_slice(bytes)).is_err(),
                "{bytes:?}"
            );
        }
    }
}
