//! How an empty node learns that its cluster exists, so that it does not found another.
//!
//! A member proves it by naming a cluster id or a restored backup in its handshake, or by rejecting the node on behalf
//! of its cluster. A member with much data takes longer to load it than the others take to elect a leader, so it
//! rejects empty nodes in that way until it can serve them.
//!
//! The node records that fact. From then on it does not campaign, and votes only for a node with a log. Members that
//! cannot be reached have no effect, so an empty majority can found a new cluster.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::{StreamExt, stream};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::connection::Link;
use super::handshake::{self, HandshakeError, PeerInfo};
use super::{Event, Options, Shared, Transport};
use crate::net::{Acceptor, Stream};
use crate::raft::{NodeId, Term};

/// The maximum number of concurrent handshakes while loading.
const HANDSHAKES_MAX: usize = 8;

impl Transport {
    /// Sends [`Event::ClusterExists`] for what an earlier run has learned.
    pub(crate) fn set_cluster_exists(&self) {
        self.shared.set_cluster_exists();
    }

    /// Completes when [`Event::ClusterExists`] is sent.
    pub(crate) fn until_cluster_exists(&self) -> impl Future<Output = ()> + use<> {
        self.shared.cluster_exists.clone().cancelled_owned()
    }
}

impl Shared {
    /// Takes note if the peer has said that it has data.
    pub(super) fn notice_data(&self, link: &Link) {
        if link.peer_cluster_id().is_some() || link.peer.origin.is_some() {
            self.on_peer_with_data(link.peer.claim.node_id);
        }
    }

    /// With `cluster.auto_join` or TLS, any node of an existing cluster counts, because it need not be an initial
    /// member. It hangs up as soon as it sees that this node is wiped. Without TLS this is unauthenticated, but an
    /// error only prevents a founding.
    pub(super) fn notice_survivor(&self, peer: &PeerInfo, from: SocketAddr) {
        let is_empty = {
            let state = self.state();
            (state.joins.is_some() || self.options.tls.is_some())
                && state.cluster_id.is_none()
                && state.membership.last_log_term() == Term(0)
        };
        if is_empty && peer.cluster_id.is_some() && !self.cluster_exists.is_cancelled() {
            tracing::info!(peer = %peer.claim.node_id, %from, "a peer has data, so this node will not found a cluster");
            self.set_cluster_exists();
        }
    }

    /// Only a member counts, and only for a node that has no data itself.
    pub(super) fn on_peer_with_data(&self, peer: NodeId) {
        let members = Arc::clone(&self.state().membership);
        if members.contains(peer) && members.last_log_term() == Term(0) && self.cluster_id().is_none() {
            self.set_cluster_exists();
        }
    }

    fn set_cluster_exists(&self) {
        if !self.cluster_exists.is_cancelled() {
            self.cluster_exists.cancel();
            self.events.push(Event::ClusterExists, None);
        }
    }
}

/// Tells empty nodes that this node is loading data, and disconnects all others. Runs until it is dropped.
pub(crate) async fn respond_while_loading(listener: TcpListener, options: Options) {
    let (acceptor, options) = (&Acceptor::new(listener, usize::MAX), &options);
    stream::repeat(())
        .then(|()| acceptor.accept())
        .for_each_concurrent(HANDSHAKES_MAX, |accepted| async move {
            // The peer dials again, and the transport then reports what is wrong with it.
            let _ = timeout(options.handshake_timeout, respond(accepted.stream, options)).await;
        })
        .await;
}

async fn respond(stream: TcpStream, options: &Options) -> Result<(), HandshakeError> {
    let stream = match &options.tls {
        Some(tls) => tls.accept(stream).await?,
        None => Stream::Plain(stream),
    };
    handshake::reject_while_loading(options, stream).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Addresses, EntryId, Membership};
    use crate::transport::{Event, Members};

    /// Dials node 1 while it loads, and returns whether node 2 then knows that its cluster exists.
    async fn learns(cluster_name: &str, last_log_term: Term) -> bool {
        let loading = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = Addresses {
            peer: loading.local_addr().unwrap().to_string(),
            ..Addresses::default()
        };
        let membership = Membership {
            addresses: [(NodeId(1), addresses)].into(),
            ..Membership::default()
        };
        tokio::spawn(respond_while_loading(loading, Options::new("prod", NodeId(1))));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let members = Members::new(EntryId::default(), last_log_term, membership);
        let (_transport, mut events) =
            Transport::start(Options::new(cluster_name, NodeId(2)), listener, members, 7);
        let mut notices = Vec::new();
        events.recv_many(&mut notices, 1).await;
        match &notices[0] {
            Event::ClusterExists => true,
            Event::Refused { refusal, .. } if !refusal.is_of_stranger() => false,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn a_loading_member_tells_only_the_empty_nodes_of_its_cluster() {
        assert!(learns("prod", Term(0)).await);
        assert!(!learns("prod", Term(3)).await);
        assert!(!learns("test", Term(0)).await);
    }
}
