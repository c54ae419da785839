//! Deduplicates retried writes by token (`ONCE`) or by session and sequence number (`SEQ`).

pub(super) mod cached_reply;
pub(super) mod once;
pub(super) mod session;
