//! The messages about read leases.

use super::peer::{BadFrame, bad};
use super::proto::peer as proto;
use super::proto::peer::lease::Message as Kind;
use crate::raft::{Index, LeaseMessage, Term};

pub(super) fn to_proto(term: Term, message: LeaseMessage) -> proto::Lease {
    let message = match message {
        LeaseMessage::Request { id } => Kind::Request(id),
        LeaseMessage::Grant {
            id,
            last_index,
            hold_ms,
            is_distant,
        } => Kind::Grant(proto::LeaseGrant {
            id,
            last_index: last_index.0,
            hold_ms,
            is_distant,
        }),
        LeaseMessage::Receipt { index } => Kind::Receipt(index.0),
    };
    proto::Lease {
        term: term.0,
        message: Some(message),
    }
}

pub(super) fn from_proto(lease: proto::Lease) -> Result<(Term, LeaseMessage), BadFrame> {
    let message = match lease
        .message
        .ok_or_else(|| bad("a lease message unknown to this version"))?
    {
        Kind::Request(id) => LeaseMessage::Request { id },
        Kind::Grant(grant) => LeaseMessage::Grant {
            id: grant.id,
            last_index: Index(grant.last_index),
            hold_ms: grant.hold_ms,
            is_distant: grant.is_distant,
        },
        Kind::Receipt(index) => LeaseMessage::Receipt { index: Index(index) },
    };
    Ok((Term(lease.term), message))
}
