//! Accepts inbound connections, performs their handshakes, and keeps the newest connection of each node.
//!
//! Anyone who can reach the port can open connections, so each kind has a bound (see `limits`). The oldest handshake
//! makes way for a new one, so that slow callers cannot keep a member out. Each member has one connection. Some
//! non-members are admitted too, because a joining node is dialed by a leader that it has never heard of.
//!
//! Without TLS or a `password`, anyone who knows the cluster's name can impersonate any member.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::connection::{Connection, Link, Side};
use super::event::Permit;
use super::handshake::{self, Established, HandshakeError};
use super::members::Refusal;
use super::{join, password, shards, stored_secret};
use crate::base::platform;
use crate::base::words::nonzero;
use crate::net::{Accepted, Acceptor, Stream};
use crate::wire::packet::Packet;

/// Accepts connections until shutdown.
pub(super) async fn accept(shared: Arc<Shared>, listener: TcpListener) {
    // The acceptor only counts: the limit changes with the membership.
    let acceptor = Acceptor::new(listener, usize::MAX);
    let drain = shared.drain.clone();
    loop {
        let accepted = tokio::select! {
            biased;
            () = drain.cancelled() => return,
            accepted = acceptor.accept() => accepted,
        };
        let limits = shared.state().inbound_limits();
        if acceptor.open() > limits.connections {
            shared.on_rejected(accepted.from, "too many connections");
            continue;
        }
        let abort = shared.state().begin_handshake(limits.handshakes);
        shared.tasks.spawn(serve(Arc::clone(&shared), accepted, abort));
    }
}

/// A peer that has lost its connection redials once. This many replacements in a row indicate two processes.
const DUPLICATE_REPLACEMENTS_MIN: u32 = 3;

/// Performs the handshake and serves the connection until it ends. Cancelling `abort` ends the handshake.
async fn serve(shared: Arc<Shared>, accepted: Accepted, abort: CancellationToken) {
    let (stream, from, _slot) = (accepted.stream, accepted.from, accepted.slot);
    let greeted = tokio::select! {
        biased;
        () = shared.drain.cancelled() => return,
        () = abort.cancelled() => Err(HandshakeError::TimedOut),
        greeted = greet(&shared, stream, from) => greeted,
    };
    abort.cancel();
    match greeted {
        Ok(Some((established, permit))) => keep(&shared, from, established, permit).await,
        Ok(None) => {}
        Err(HandshakeError::Malformed(reason)) => shared.on_malformed(&from.to_string(), &reason),
        Err(HandshakeError::Corrupt) => shared.on_corrupt(&from.to_string()),
        Err(HandshakeError::Join(reason)) => shared.on_join_rejected(from, &reason),
        Err(error) => {
            shared.on_rejected(from, &error.to_string());
            if let HandshakeError::Rejected { peer, reason } | HandshakeError::Wiped { peer, reason } = &error
            {
                shared.state().incidents.on_rejected(*peer, from.ip(), reason);
            }
            if let HandshakeError::Wiped { peer, .. } = error {
                shared.report_refusal(peer, Refusal::Wiped).await;
            }
        }
    }
}

/// Performs the handshake, and reserves capacity for the disconnect event. Returns `None` after a join exchange, or if
/// the event receiver was dropped.
async fn greet(
    shared: &Shared,
    stream: TcpStream,
    from: SocketAddr,
) -> Result<Option<(Established, Permit)>, HandshakeError> {
    shared.options.socket().apply(&stream)?;
    let Some(permit) = shared.events.reserve_event().await else {
        return Ok(None);
    };
    let handshake = async {
        let mut stream = match &shared.options.tls {
            Some(tls) => tls.accept(stream).await?,
            None => Stream::Plain(stream),
        };
        let first = handshake::read_packet(&mut stream).await?;
        let password = &shared.password;
        if let (Packet::Join(opening), Some(stored)) = (&first.0, &password.stored)
            && opening.profile == stored_secret::OPENING
        {
            let responded = stored_secret::respond(shared, stored, stream, opening);
            return responded.await.map(|()| None);
        }
        match first {
            (Packet::Join(opening), _)
                if opening.profile == password::OPENING && password.accepts_proofs() =>
            {
                password
                    .accept(&mut stream, &opening, shared.options.node_id)
                    .await?;
                let (hello, unread) = handshake::read_packet(&mut stream).await?;
                handshake::accept(&shared.identity(), stream, hello, unread)
                    .await
                    .map(Some)
            }
            (Packet::Join(opening), _) if opening.is_shard => {
                shards::respond(shared, stream, &opening).await.map(|()| None)
            }
            (Packet::Join(opening), _) => join::respond(shared, stream, &opening).await.map(|()| None),
            (first, unread) => handshake::accept(&shared.identity_without_proof(), stream, first, unread)
                .await
                .map(Some),
        }
    };
    let handshake = timeout(shared.options.handshake_time_max(), handshake).await;
    let Some(established) = handshake.map_err(|_| HandshakeError::TimedOut)?? else {
        return Ok(None);
    };
    shared.notice_survivor(&established.info, from);
    // Peers keep redialing while this process is paused. An attempt that they abandoned must neither replace their
    // current connection nor look like a duplicate process.
    if platform::has_hung_up(established.stream.socket()) {
        return Err(HandshakeError::Abandoned);
    }
    Ok(Some((established, permit)))
}

async fn keep(shared: &Arc<Shared>, from: SocketAddr, established: Established, permit: Permit) {
    let Established { stream, unread, info } = established;
    let peer = info.claim.node_id;
    let link = Link::new(shared, Side::Accepted, info, shared.kill.child_token());
    if !shared.state().keep_inbound(&link) {
        shared.on_rejected(from, "too many connections from nodes that are not members");
        return;
    }
    if link.replacements.load(Ordering::Relaxed) >= DUPLICATE_REPLACEMENTS_MIN {
        let text = format!(
            "node {peer} keeps connecting while already connected: two processes are running with the data \
             directory of node {peer}, or with copies of it. Stop one of them immediately, or acknowledged \
             writes may be lost"
        );
        if let Some(suppressed) = shared.log_duplicate.allow() {
            tracing::error!(%from, suppressed = nonzero(suppressed), "{text}");
        }
        shared.state().incidents.on_duplicate(peer, text);
    }
    shared.notice_data(&link);
    shared.close_if_unfit(&link);
    shared.counters.connections_opened.add(1);
    tracing::debug!(%peer, %from, "accepted a connection from the peer");
    let end = Connection::new(shared, &link).run(stream, unread, permit).await;
    shared.state().drop_inbound(&link);
    shared.on_end(&format!("node {peer} at {from}"), &end);
    tracing::debug!(%peer, %from, reason = %end, "the peer's connection has ended");
}

impl Shared {
    fn on_join_rejected(&self, from: SocketAddr, reason: &str) {
        self.counters.handshakes_refused.add(1);
        if let Some(suppressed) = self.log_join_rejected.allow() {
            tracing::warn!(target: "raftline::audit", address = %from, reason, suppressed, "join rejected");
        }
    }

    /// Counts and logs a rejected connection.
    fn on_rejected(&self, from: SocketAddr, reason: &str) {
        self.counters.handshakes_refused.add(1);
        if let Some(suppressed) = self.log_rejected.allow() {
            tracing::warn!(%from, reason, suppressed = nonzero(suppressed), "connection refused");
        }
    }
}
