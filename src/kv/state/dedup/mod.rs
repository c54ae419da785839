//! Deduplicates retried writes by token (`ONCE`) or by session and sequence number (`SEQ`).

pub(in crate::kv) mod cached_reply;
pub(in crate::kv) mod once;
pub(in crate::kv) mod session;
