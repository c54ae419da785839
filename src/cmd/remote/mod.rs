//! The client that all subcommands share.
//!
//! `caller` chooses the node for each command and retries it on others, and `affinity` checks that they all belong to
//! one cluster. `link` is a connection, `resp` encodes requests and decodes replies, and `convert` turns replies into
//! the types that a subcommand expects. The load generator uses `skip` instead, which finds the end of a reply without
//! decoding it. `shards` lists the shards, `download` reads a backup, `replication` an RDB file, and `http` talks to
//! the admin port.

mod affinity;
mod caller;
mod convert;
mod download;
pub(super) mod http;
mod link;
pub(super) mod replication;
mod resp;
mod shards;
mod skip;

pub(super) use affinity::{Affinity, Skipped};
pub(super) use caller::{Caller, Unreachable, name};
pub(super) use download::{BackupDenied, Download};
pub(super) use link::{Link, REQUIRES_TLS, Request, request};
pub(super) use resp::{Decoder, REPLY_MAX_BYTES, Reply, encode_request, encode_requests};
pub(super) use shards::Shard;
pub(super) use skip::{ReplyKind, skip_reply};
