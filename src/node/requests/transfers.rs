//! Requests that wait for a leadership transfer.

use super::errors::not_leader;
use crate::kv::{Code, Reply};
use crate::node::cluster::unfit_successor;
use crate::node::context::{Context, Host, Origin};
use crate::raft::{NodeId, Ticks, TransferError};
use crate::transport::Report;

/// The pending RAFT TRANSFER requests. The caller bounds them by `max_pending`.
#[derive(Debug)]
pub(crate) struct Transfers<C>(Vec<PendingTransfer<C>>);

#[derive(Debug)]
struct PendingTransfer<C> {
    target: Option<NodeId>,
    deadline: Ticks,
    origin: Origin<C>,
    /// It was requested during another transfer, and is attempted if that one fails.
    is_queued: bool,
}

impl<C> Transfers<C> {
    pub(crate) fn new() -> Self {
        Transfers(Vec::new())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn deadline(&self) -> Option<Ticks> {
        self.0.iter().map(|transfer| transfer.deadline).min()
    }

    /// Waits for the transfer that is already in progress.
    pub(crate) fn join(&mut self, deadline: Ticks, origin: Origin<C>) {
        self.0.push(PendingTransfer {
            target: None,
            deadline,
            origin,
            is_queued: true,
        });
    }

    pub(crate) fn start(
        &mut self,
        cx: &mut Context,
        health: &Report,
        target: Option<NodeId>,
        deadline: Ticks,
        origin: Origin<C>,
        host: &mut impl Host<CallId = C>,
    ) {
        if let Some(error) = target.and_then(|target| unfit_successor(cx, health, target)) {
            return origin.reply(error, host);
        }
        match cx.raft.transfer(target) {
            Ok(()) if target == Some(cx.raft.id()) => origin.reply(Reply::Ok, host),
            Ok(()) => self.0.push(PendingTransfer {
                target,
                deadline,
                origin,
                is_queued: false,
            }),
            Err(TransferError::NotLeader) => origin.reply(not_leader(), host),
            Err(TransferError::NoSuchVoter) => {
                let text = match target {
                    Some(id) => format!("node {id} is not a voter of this cluster; see RAFT MEMBERS"),
                    None => "there is no other voter to transfer leadership to".into(),
                };
                origin.reply(Reply::error(Code::Err, text), host);
            }
        }
    }

    /// Replies when a transfer has ended or the request times out: back-to-back transfers may hide the end.
    pub(crate) fn advance(&mut self, cx: &mut Context, health: &Report, host: &mut impl Host<CallId = C>) {
        let (own, now, in_progress) = (cx.raft.id(), cx.now.ticks, cx.raft.is_transferring());
        let leader = cx.raft.leader();
        for transfer in std::mem::take(&mut self.0) {
            let reply = match leader {
                _ if transfer.deadline > now && (in_progress || leader.is_none()) => {
                    self.0.push(transfer);
                    continue;
                }
                _ if in_progress => Reply::error(
                    Code::UnknownResult,
                    "the leadership transfer is still in progress; check RAFT STATUS for the outcome",
                ),
                None => Reply::error(
                    Code::UnknownResult,
                    "the leader stepped down, but no new leader is known yet",
                ),
                Some(leader) if leader != own && transfer.target.is_none_or(|target| target == leader) => {
                    Reply::Ok
                }
                // The previous transfer may have targeted a node that is down.
                Some(leader) if leader == own && transfer.is_queued && transfer.deadline > now => {
                    self.start(cx, health, None, transfer.deadline, transfer.origin, host);
                    continue;
                }
                Some(leader) => Reply::error(
                    Code::TryAgain,
                    format!(
                        "the leadership transfer did not complete within an election timeout; node {leader} leads"
                    ),
                ),
            };
            transfer.origin.reply(reply, host);
        }
    }

    pub(crate) fn stop(&mut self, host: &mut impl Host<CallId = C>) {
        for transfer in std::mem::take(&mut self.0) {
            let text = "the node is shutting down before leadership was transferred";
            transfer.origin.reply(Reply::error(Code::TryAgain, text), host);
        }
    }
}
