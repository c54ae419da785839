//! The first two frames of a connection, which agree on the version, the cluster and the nodes. A rejection includes
//! the remedy, because an operator will read it.
//!
//! Nothing else is read or written before both sides have agreed, so no message of another cluster, or
//! meant for another node, reaches the core. While one side does not know the cluster's
//! id, the name decides alone, except on a restored node (`restored`). `members` decides which nodes and data
//! directories are admitted.
//!
//! Without TLS, a peer's node id is not authenticated.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use tokio::io::AsyncWriteExt;
use tokio_util::codec::{Encoder, FramedRead};

use super::Options;
use super::codec::{CodecError, FrameDecoder, FrameEncoder, Outgoing};
use super::members::{Claim, Members};
use super::restored::Restored;
use crate::kv::FeatureLevel;
use crate::net::Stream;
use crate::raft::{NodeId, Term};
use crate::wire::checksum::Mismatch;
use crate::wire::member::Release;
use crate::wire::packet::{Introduction, Packet};
use crate::wire::peer::{ClusterId, Frame, Hello, VERSION_MAX, VERSION_MIN, Welcome};

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    /// The socket failed or the other side hung up.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The handshake took too long.
    #[error("the handshake timed out")]
    TimedOut,
    /// The peer closed the connection before this node responded.
    #[error("the peer disconnected before the handshake response was sent")]
    Abandoned,
    /// The peer violated the protocol.
    #[error("it does not speak the peer protocol: {0}")]
    Malformed(String),
    /// The other side's frame was altered in transit, so nothing in it is used.
    #[error("{Mismatch}")]
    Corrupt,
    /// The peer rejects this node.
    #[error("rejected by the peer: {reason}")]
    RejectedByPeer {
        /// The reason, for the operator.
        reason: String,
        /// See [`Frame::Refused`].
        is_stranger: bool,
    },
    /// This node rejects the other side of a join exchange.
    #[error("{0}")]
    Join(String),
    /// This node rejects the peer.
    #[error("rejected: {reason}")]
    Rejected { peer: NodeId, reason: String },
    /// This node rejects the peer because its data directory is not the one that the member had.
    #[error("rejected: {reason}")]
    Wiped {
        /// The node id that the peer claims.
        peer: NodeId,
        /// The reason, for the operator.
        reason: String,
    },
}

impl From<CodecError> for HandshakeError {
    fn from(error: CodecError) -> HandshakeError {
        // A TLS record header looks like the length of a very long frame.
        const TLS: [usize; 2] = [0x1603, 0x1503];
        match error {
            CodecError::Io(error) => HandshakeError::Io(error),
            CodecError::Corrupt(_) => HandshakeError::Corrupt,
            CodecError::TooLong { len_bytes, .. } if TLS.contains(&(len_bytes >> 16)) => {
                HandshakeError::Malformed(
                    "the peer uses TLS, but this node does not: set the same tls.peer on all nodes".into(),
                )
            }
            error => HandshakeError::Malformed(error.to_string()),
        }
    }
}

/// What the handshake established about the peer.
#[derive(Clone, Debug)]
pub(super) struct PeerInfo {
    /// Its identity and log position at the time of the handshake.
    pub(super) claim: Claim,
    pub(super) cluster_id: Option<ClusterId>,
    /// The largest frame that it accepts.
    pub(super) frame_max_bytes: u32,
    pub(super) release: Release,
    /// See [`Introduction::origin`].
    pub(super) origin: Option<u64>,
    /// Whether our side of the handshake included the cluster's id.
    pub(super) has_our_id: bool,
}

/// A connection that has completed its handshake.
pub(super) struct Established {
    pub(super) stream: Stream,
    /// The bytes that the handshake read beyond the peer's first frame.
    pub(super) unread: Bytes,
    pub(super) info: PeerInfo,
}

/// Why this node rejects a peer.
#[derive(Debug)]
struct Rejection {
    reason: String,
    /// The peer is not a member, or has a different incarnation.
    is_stranger: bool,
    /// The peer is a member, but has a different data directory than before.
    is_wiped: bool,
}

impl From<String> for Rejection {
    fn from(reason: String) -> Rejection {
        Rejection {
            reason,
            is_stranger: false,
            is_wiped: false,
        }
    }
}

impl Rejection {
    /// Converts this into the error for `peer`.
    fn into_error(self, peer: NodeId) -> HandshakeError {
        let Rejection { reason, is_wiped, .. } = self;
        if is_wiped {
            HandshakeError::Wiped { peer, reason }
        } else {
            HandshakeError::Rejected { peer, reason }
        }
    }
}

/// What this node presents in a handshake and checks the peer against.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) cluster_name: String,
    pub(super) cluster_id: Option<ClusterId>,
    pub(super) node_id: NodeId,
    pub(super) incarnation: u64,
    pub(super) frame_max_bytes: u32,
    pub(super) members: Arc<Members>,
    /// The feature level that a peer must support.
    pub(super) required_level: u32,
    /// The peer has not proved the `password`, and is rejected if it supports this feature level.
    pub(super) unproven_from_level: Option<u32>,
}

impl Identity {
    /// Combines `options` with the currently known cluster id and members.
    pub(super) fn new(options: &Options, cluster_id: Option<ClusterId>, members: Arc<Members>) -> Identity {
        Identity {
            cluster_name: options.cluster_name.clone(),
            cluster_id,
            node_id: options.node_id,
            incarnation: options.incarnation,
            frame_max_bytes: options.frame_max_bytes,
            members,
            required_level: FeatureLevel::FLOOR.0,
            unproven_from_level: None,
        }
    }

    fn hello(&self, to: NodeId) -> Hello {
        Hello {
            version_min: VERSION_MIN,
            version_max: VERSION_MAX,
            cluster_name: self.cluster_name.clone(),
            cluster_id: self.cluster_id,
            node_id: self.node_id,
            incarnation: self.incarnation,
            to_node_id: to,
            frame_max_bytes: self.frame_max_bytes,
            membership_index: self.members.index(),
            last_log_term: self.members.last_log_term(),
        }
    }

    /// Returns the response to `hello`, or the reason to reject it.
    fn welcome(&self, hello: &Hello) -> Result<Welcome, Rejection> {
        let (own, theirs) = (self.node_id, hello.node_id);
        if hello.version_min > VERSION_MAX || hello.version_max < VERSION_MIN {
            return Err(format!(
                "node {own} speaks versions {VERSION_MIN} to {VERSION_MAX} of the peer protocol and \
                 node {theirs} speaks {} to {}: upgrade the older one",
                hello.version_min, hello.version_max
            )
            .into());
        }
        if hello.cluster_name != self.cluster_name {
            return Err(format!(
                "node {own} belongs to cluster {:?}, but node {theirs} belongs to cluster {:?}: check \
                 cluster.name and the addresses in cluster.members on both",
                self.cluster_name, hello.cluster_name
            )
            .into());
        }
        self.check_cluster_id(hello.cluster_id, theirs)?;
        if theirs == own && hello.incarnation == self.incarnation && hello.to_node_id != own {
            return Err(format!(
                "node {own} has reached itself at the address of node {}: check cluster.members",
                hello.to_node_id
            )
            .into());
        }
        if theirs == own {
            return Err(format!("both sides are node {own}: check node.id on both").into());
        }
        if hello.to_node_id != own {
            return Err(format!(
                "node {theirs} meant to reach node {} and reached node {own}: check the addresses of both in \
                 cluster.members",
                hello.to_node_id
            )
            .into());
        }
        self.check_member(&hello.claim())?;
        Ok(Welcome {
            version: VERSION_MAX.min(hello.version_max),
            cluster_id: self.cluster_id,
            node_id: own,
            incarnation: self.incarnation,
            frame_max_bytes: self.frame_max_bytes,
            membership_index: self.members.index(),
            last_log_term: self.members.last_log_term(),
        })
    }

    /// Checks that `welcome` is acceptable and comes from `peer`, the node that was dialed.
    fn check_welcome(&self, welcome: &Welcome, peer: NodeId) -> Result<(), Rejection> {
        if welcome.node_id != peer {
            return Err(format!(
                "reached node {} instead of node {peer}: check the addresses of both in cluster.members",
                welcome.node_id
            )
            .into());
        }
        if !(VERSION_MIN..=VERSION_MAX).contains(&welcome.version) {
            return Err(format!(
                "it chose version {} of the peer protocol, which was not offered",
                welcome.version
            )
            .into());
        }
        self.check_cluster_id(welcome.cluster_id, peer)?;
        self.check_member(&welcome.claim())
    }

    fn restored(&self) -> Option<Restored> {
        self.members.restored().filter(|_| self.cluster_id.is_none())
    }

    fn greeting(&self, frame: Frame) -> Packet {
        let (release, origin) = (Release::current(), self.restored().map(Restored::origin));
        Packet::Greeting(Box::new(frame), Introduction { release, origin })
    }

    /// Checks everything that can make a peer unfit after the handshake. `cluster_id` is its latest known id.
    pub(super) fn check_peer(&self, peer: &PeerInfo, cluster_id: Option<ClusterId>) -> Result<(), String> {
        self.check_cluster_id(cluster_id, peer.claim.node_id)?;
        self.check_restored(None, peer.origin, peer.claim.node_id)?;
        self.check_level(peer)
    }

    fn check_restored(&self, id: Option<ClusterId>, origin: Option<u64>, peer: NodeId) -> Result<(), String> {
        let (own, last_term) = (self.node_id, self.members.last_log_term());
        let Some(conflict) = self
            .restored()
            .and_then(|restored| restored.conflict(last_term, id, origin))
        else {
            return Ok(());
        };
        Err(format!(
            "node {own} and node {peer} belong to two clusters that are both named {:?}: {conflict}. Stop the node \
             whose data you do not want, move its data directory aside, and restore it again or start it empty",
            self.cluster_name
        ))
    }

    /// Precedes the other checks, whose errors describe the cluster and can mark a member as wiped. A release
    /// below the floor may know neither the proof nor this version of the protocol, so it is told to upgrade first.
    fn check_password(&self, peer: &PeerInfo) -> Result<(), Rejection> {
        match self.unproven_from_level {
            _ if peer.release.max_level < FeatureLevel::FLOOR.0 => Ok(self.check_level(peer)?),
            None => Ok(()),
            Some(level) if peer.release.max_level < level => Ok(self.check_level(peer)?),
            Some(_) => Err(format!(
                "node {} has not proved that it has the password of node {}: give both the same cluster.secret_file, \
                 or as redis-server the same --requirepass or users. If one runs an earlier release, upgrade it, or \
                 give the other the cluster's feature level as cluster.max_feature_level",
                peer.claim.node_id, self.node_id
            )
            .into()),
        }
    }

    fn check_level(&self, peer: &PeerInfo) -> Result<(), String> {
        let (id, own, required) = (peer.claim.node_id, self.node_id, self.required_level);
        let (version, supported) = (&peer.release.version, peer.release.max_level);
        if supported >= required {
            return Ok(());
        }
        if supported < FeatureLevel::FLOOR.0 {
            let (current, previous) = (Release::current().version, Release::PREVIOUS);
            return Err(format!(
                "node {id} runs raftline {version}, and node {own} runs {current}, which needs {previous} or later: \
                 upgrade node {id}. To leave {version}, stop all nodes and start them with {current}, or upgrade one \
                 node at a time to {previous} first. Node {own} can return to its earlier release only if it has never \
                 had a leader with {previous} or later"
            ));
        }
        Err(format!(
            "node {id} runs raftline {version}, which supports feature level {supported}, but the cluster is at \
             feature level {required}: upgrade node {id}"
        ))
    }

    /// A node that dials must show a certificate that it could also be dialed with. Its host is unknown if it is
    /// not a member or has a newer membership, in which it may have moved.
    fn check_certificate(&self, stream: &Stream, claim: &Claim) -> Result<(), String> {
        let peer = claim.node_id;
        let Some(certificates) = stream.peer_certificates() else {
            return Ok(());
        };
        let host = self
            .members
            .peer(peer)
            .filter(|_| !self.members.is_behind(claim))
            .map_or(Ok(()), |address| certificates.check_host(address));
        let checked = host.and_then(|()| certificates.check_for_clients());
        checked.map_err(|reason| format!("the certificate does not identify node {peer}: {reason}"))
    }

    fn check_member(&self, claim: &Claim) -> Result<(), Rejection> {
        match self.members.rejection(claim) {
            Some(reason) => Err(Rejection {
                reason,
                is_stranger: true,
                is_wiped: self.members.refuses_wiped(claim),
            }),
            None => Ok(()),
        }
    }

    fn check_cluster_id(&self, theirs: Option<ClusterId>, peer: NodeId) -> Result<(), String> {
        // A side that does not know its id yet fits any cluster.
        let Some((ours, theirs)) = self
            .cluster_id
            .zip(theirs)
            .filter(|(ours, theirs)| ours != theirs)
        else {
            return self.check_restored(theirs, None, peer);
        };
        Err(format!(
            "node {} and node {peer} belong to two clusters that are both named {:?} (ids {:032x} and {:032x}): \
             check the addresses in cluster.members. To move a node to the other cluster, first check which cluster \
             has the keys that you want to keep (STATUS), then move the node's data directory aside: do not delete it",
            self.node_id,
            self.cluster_name,
            u128::from_be_bytes(ours),
            u128::from_be_bytes(theirs)
        ))
    }
}

impl Hello {
    pub(super) fn claim(&self) -> Claim {
        Claim {
            node_id: self.node_id,
            incarnation: self.incarnation,
            membership_index: self.membership_index,
            last_log_term: self.last_log_term,
        }
    }
}

impl Welcome {
    pub(super) fn claim(&self) -> Claim {
        Claim {
            node_id: self.node_id,
            incarnation: self.incarnation,
            membership_index: self.membership_index,
            last_log_term: self.last_log_term,
        }
    }
}

/// Only release 0.1.0 does not introduce itself.
fn release_and_origin(introduction: Option<Introduction>) -> (Release, Option<u64>) {
    introduction.map_or_else(|| (Release::new("0.1.0", 1), None), |it| (it.release, it.origin))
}

/// Runs the dialing side of the handshake.
pub(super) async fn dial(
    us: &Identity,
    peer: NodeId,
    mut stream: Stream,
) -> Result<Established, HandshakeError> {
    write_frame(&mut stream, us.greeting(Frame::Hello(us.hello(peer)))).await?;
    let (frame, introduction, unread) = read_frame(&mut stream).await?;
    let (release, origin) = release_and_origin(introduction);
    let welcome = match frame {
        Frame::Welcome(welcome) => welcome,
        Frame::Refused { reason, is_stranger } => {
            return Err(HandshakeError::RejectedByPeer { reason, is_stranger });
        }
        other => return Err(unexpected(other.name(), "Welcome")),
    };
    let info = PeerInfo {
        claim: welcome.claim(),
        cluster_id: welcome.cluster_id,
        frame_max_bytes: welcome.frame_max_bytes,
        release,
        origin,
        has_our_id: us.cluster_id.is_some(),
    };
    us.check_password(&info)
        .and_then(|()| us.check_welcome(&welcome, peer))
        .map_err(|rejection| rejection.into_error(peer))?;
    us.check_peer(&info, info.cluster_id)
        .map_err(|reason| HandshakeError::Rejected { peer, reason })?;
    Ok(Established { stream, unread, info })
}

/// Runs the accepting side of the handshake, from the peer's first packet on. A rejected peer is told the reason.
pub(super) async fn accept(
    us: &Identity,
    mut stream: Stream,
    first: Packet,
    unread: Bytes,
) -> Result<Established, HandshakeError> {
    let (frame, introduction) = into_frame(first)?;
    let (release, origin) = release_and_origin(introduction);
    let Frame::Hello(hello) = frame else {
        return Err(unexpected(frame.name(), "Hello"));
    };
    let info = PeerInfo {
        claim: hello.claim(),
        cluster_id: hello.cluster_id,
        frame_max_bytes: hello.frame_max_bytes,
        release,
        origin,
        has_our_id: us.cluster_id.is_some(),
    };
    let welcome = us.check_password(&info).and_then(|()| {
        let welcome = us.welcome(&hello)?;
        us.check_peer(&info, info.cluster_id)?;
        us.check_certificate(&stream, &info.claim)?;
        Ok(welcome)
    });
    match welcome {
        Ok(welcome) => write_frame(&mut stream, us.greeting(Frame::Welcome(welcome))).await?,
        Err(mut rejection) => {
            if rejection.is_wiped && origin.is_some() {
                rejection.reason = format!(
                    "node {} was restored separately from the cluster of node {}, so they belong to two clusters. Stop \
                     the node whose data you do not want and move its data directory aside",
                    hello.node_id, us.node_id
                );
            }
            let refused = Frame::Refused {
                reason: rejection.reason.clone(),
                is_stranger: rejection.is_stranger,
            };
            write_frame(&mut stream, refused.into()).await?;
            stream.shutdown().await?;
            return Err(rejection.into_error(hello.node_id));
        }
    }
    Ok(Established { stream, unread, info })
}

/// Runs the accepting side for a node that is still loading its data. Only an empty node gets a response.
pub(super) async fn reject_while_loading(
    options: &Options,
    mut stream: Stream,
) -> Result<(), HandshakeError> {
    let (frame, ..) = read_frame(&mut stream).await?;
    let own = options.node_id;
    if let Frame::Hello(hello) = frame
        && (&hello.cluster_name, hello.to_node_id) == (&options.cluster_name, own)
        && (hello.cluster_id, hello.last_log_term) == (None, Term(0))
    {
        let refused = Frame::Refused {
            reason: format!("node {own} has data and is still loading it"),
            is_stranger: true,
        };
        write_frame(&mut stream, refused.into()).await?;
    }
    Ok(stream.shutdown().await?)
}

pub(super) fn unexpected(found: &str, expected: &str) -> HandshakeError {
    HandshakeError::Malformed(format!("received {found}, expected {expected}"))
}

pub(super) async fn write_frame(stream: &mut Stream, packet: Packet) -> Result<(), HandshakeError> {
    let mut buffer = BytesMut::new();
    FrameEncoder::for_handshake().encode(&Outgoing::new(0, packet), &mut buffer)?;
    stream.write_all(&buffer).await?;
    Ok(stream.flush().await?)
}

/// Returns the peer's first frame, its introduction, and the bytes read beyond that frame.
async fn read_frame(stream: &mut Stream) -> Result<(Frame, Option<Introduction>, Bytes), HandshakeError> {
    let (packet, unread) = read_packet(stream).await?;
    let (frame, introduction) = into_frame(packet)?;
    Ok((frame, introduction, unread))
}

pub(super) async fn read_packet(stream: &mut Stream) -> Result<(Packet, Bytes), HandshakeError> {
    let mut frames = FramedRead::new(stream, FrameDecoder::for_handshake());
    let first = frames.next().await;
    let (_, packet) = first.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))??;
    Ok((packet, Bytes::copy_from_slice(frames.read_buffer())))
}

fn into_frame(packet: Packet) -> Result<(Frame, Option<Introduction>), HandshakeError> {
    match packet {
        Packet::Frame(frame) => Ok((frame, None)),
        Packet::Greeting(frame, introduction) => Ok((*frame, Some(introduction))),
        Packet::Report(_) | Packet::Lease(..) | Packet::Founded(_) | Packet::Join(_) => {
            Err(unexpected(packet.name(), "a handshake"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Addresses, EntryId, Index, Membership};

    fn node(id: u64) -> Identity {
        Identity::new(&Options::new("prod", NodeId(id)), None, Arc::default())
    }

    fn of_cluster(id: u64, cluster: u8) -> Identity {
        Identity {
            cluster_id: Some([cluster; 16]),
            ..node(id)
        }
    }

    #[test]
    fn two_nodes_of_one_cluster_agree() {
        for (a, b) in [
            (node(1), node(2)),
            (of_cluster(1, 7), node(2)),
            (node(1), of_cluster(2, 7)),
            (of_cluster(1, 7), of_cluster(2, 7)),
        ] {
            let welcome = b.welcome(&a.hello(NodeId(2))).unwrap();
            a.check_welcome(&welcome, NodeId(2)).unwrap();
            assert_eq!(welcome.version, VERSION_MAX);
        }
    }

    #[test]
    fn trap_3_39_two_clusters_with_the_same_name_reject_each_other() {
        let reason = of_cluster(2, 8)
            .welcome(&of_cluster(1, 7).hello(NodeId(2)))
            .unwrap_err()
            .reason;
        assert!(
            reason.contains("two clusters") && reason.contains("0707"),
            "{reason}"
        );
        let welcome = of_cluster(2, 8).welcome(&node(1).hello(NodeId(2))).unwrap();
        assert!(
            of_cluster(1, 7).check_welcome(&welcome, NodeId(2)).is_err(),
            "the dialer looks too"
        );
    }

    #[test]
    fn trap_3_45_the_address_of_another_node_is_detected() {
        let reason = node(3).welcome(&node(1).hello(NodeId(2))).unwrap_err().reason;
        assert!(
            reason.contains("meant to reach node 2 and reached node 3"),
            "{reason}"
        );
        let welcome = node(3).welcome(&node(1).hello(NodeId(3))).unwrap();
        let reason = node(1).check_welcome(&welcome, NodeId(2)).unwrap_err().reason;
        assert!(reason.contains("reached node 3 instead of node 2"), "{reason}");
        let reason = node(2).welcome(&node(2).hello(NodeId(2))).unwrap_err().reason;
        assert!(reason.contains("both sides are node 2"), "{reason}");
    }

    /// A misdirected node of another cluster must not be mistaken for the member with the same id.
    #[test]
    fn only_a_node_of_this_cluster_is_a_wiped_member() {
        let entry = EntryId {
            term: Term(1),
            index: Index(1),
        };
        let membership = Membership {
            addresses: [(NodeId(1), Addresses::default())].into(),
            incarnations: [(NodeId(1), 77)].into(),
            ..Membership::default()
        };
        let here = Identity {
            members: Arc::new(Members::new(entry, entry.term, membership)),
            ..of_cluster(2, 7)
        };
        for (stranger, is_wiped) in [(of_cluster(1, 8), false), (of_cluster(1, 7), true)] {
            let hello = stranger.hello(NodeId(2));
            let refused = here.welcome(&hello).unwrap_err().into_error(hello.node_id);
            assert_eq!(matches!(refused, HandshakeError::Wiped { .. }), is_wiped);
        }
    }

    #[test]
    fn other_names_and_versions_are_rejected() {
        let other = Identity {
            cluster_name: "test".into(),
            ..node(1)
        };
        let reason = node(2).welcome(&other.hello(NodeId(2))).unwrap_err().reason;
        assert!(
            reason.contains("\"prod\"") && reason.contains("\"test\""),
            "{reason}"
        );
        let newer = Hello {
            version_min: 8,
            version_max: 9,
            ..node(1).hello(NodeId(2))
        };
        let reason = node(2).welcome(&newer).unwrap_err().reason;
        assert!(reason.contains("8 to 9: upgrade the older one"), "{reason}");
        let welcome = Welcome {
            version: 9,
            ..node(2).welcome(&node(1).hello(NodeId(2))).unwrap()
        };
        assert!(node(1).check_welcome(&welcome, NodeId(2)).is_err());
    }
}
