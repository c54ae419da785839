//! The client side of RESP, shared by all subcommands that talk to a server.
//!
//! `resp` encodes requests and decodes replies, `convert` turns replies into the types that a caller expects, and
//! `link` is a connection. The load generator uses `skip` instead, which finds the end of a reply without decoding it.
//! `caller` chooses the node for each command, and retries it on others.
//! `affinity` checks that all connections of a subcommand lead to the same cluster, and `download` reads a backup.

mod affinity;
mod caller;
mod convert;
mod download;
mod link;
mod resp;
mod skip;

pub(super) use affinity::{Affinity, Skipped};
pub(super) use caller::{Caller, Unreachable, name};
pub(super) use download::{BackupDenied, Download};
pub(super) use link::{Link, REQUIRES_TLS, Request, request};
pub(super) use resp::{Decoder, REPLY_MAX_BYTES, Reply, encode_request, encode_requests};
pub(super) use skip::{ReplyKind, skip_reply};
