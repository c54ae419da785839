//! The messages about read leases and commits in memory.

use super::peer::{BadFrame, bad};
use super::proto::peer as proto;
use super::proto::peer::lease::Message as Kind;
use super::proto::peer::memory::Message as MemoryKind;
use crate::raft::{EntryId, Index, LeaseMessage, MemoryMessage, Term};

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
        LeaseMessage::Memory(message) => Kind::Memory(proto::Memory {
            message: Some(memory_to_proto(message)),
        }),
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
        Kind::Memory(memory) => {
            let kind = memory
                .message
                .ok_or_else(|| bad("a message about commits unknown to this version"))?;
            LeaseMessage::Memory(memory_from_proto(kind))
        }
    };
    Ok((Term(lease.term), message))
}

fn memory_to_proto(message: MemoryMessage) -> MemoryKind {
    let numbered = |number, Index(index)| proto::NumberedIndex { number, index };
    match message {
        MemoryMessage::AskReceipts { session } => MemoryKind::AskReceipts(session),
        MemoryMessage::Receipt { session, index } => MemoryKind::Receipt(numbered(session, index)),
        MemoryMessage::Commit { index } => MemoryKind::Commit(index.0),
        MemoryMessage::AskLastIndex { id } => MemoryKind::AskLastIndex(id),
        MemoryMessage::LastIndex { id, index } => MemoryKind::LastIndex(numbered(id, index)),
        MemoryMessage::DoubtingVote { round } => MemoryKind::DoubtingVote(round),
        MemoryMessage::AskConsent { round, last_log } => MemoryKind::AskConsent(proto::RequestVote {
            round,
            last_log_index: last_log.index.0,
            last_log_term: last_log.term.0,
            leadership_transfer: false,
        }),
        MemoryMessage::Consent { round } => MemoryKind::Consent(round),
    }
}

fn memory_from_proto(kind: MemoryKind) -> MemoryMessage {
    match kind {
        MemoryKind::AskReceipts(session) => MemoryMessage::AskReceipts { session },
        MemoryKind::Receipt(receipt) => MemoryMessage::Receipt {
            session: receipt.number,
            index: Index(receipt.index),
        },
        MemoryKind::Commit(index) => MemoryMessage::Commit { index: Index(index) },
        MemoryKind::AskLastIndex(id) => MemoryMessage::AskLastIndex { id },
        MemoryKind::LastIndex(last) => MemoryMessage::LastIndex {
            id: last.number,
            index: Index(last.index),
        },
        MemoryKind::DoubtingVote(round) => MemoryMessage::DoubtingVote { round },
        MemoryKind::AskConsent(request) => MemoryMessage::AskConsent {
            round: request.round,
            last_log: EntryId {
                term: Term(request.last_log_term),
                index: Index(request.last_log_index),
            },
        },
        MemoryKind::Consent(round) => MemoryMessage::Consent { round },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_about_commits_in_memory_round_trips() {
        let (index, term) = (Index(7), Term(5));
        let last_log = EntryId { term, index };
        for message in [
            MemoryMessage::AskReceipts { session: 1 },
            MemoryMessage::Receipt { session: 1, index },
            MemoryMessage::Commit { index },
            MemoryMessage::AskLastIndex { id: 2 },
            MemoryMessage::LastIndex { id: 2, index },
            MemoryMessage::DoubtingVote { round: 3 },
            MemoryMessage::AskConsent { round: 3, last_log },
            MemoryMessage::Consent { round: 3 },
        ] {
            let message = LeaseMessage::Memory(message);
            assert_eq!(
                from_proto(to_proto(Term(9), message)).unwrap(),
                (Term(9), message)
            );
        }
    }
}
