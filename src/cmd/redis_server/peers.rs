//! Derives what peers must know from the clients' passwords, which the peer port would otherwise bypass.

use super::flags::Flags;
use crate::client::{DEFAULT_USER, sha256_hex};
use crate::config::Settings;
use crate::transport::JoinSecret;

/// Nodes of different releases must come to the same result.
pub(super) fn secret(flags: &Flags, settings: &Settings) -> Option<JoinSecret> {
    let extensions = &settings.extensions;
    if settings.config.tls.peer.is_some() || extensions.allow_plaintext_peers {
        return None;
    }
    let declared = || {
        extensions
            .user_limits
            .values()
            .filter_map(|limits| limits.declared.as_ref())
    };
    let passwords = match &flags.password {
        Some(password) if declared().all(|user| user.name != DEFAULT_USER) => vec![password.clone()],
        // All of them, so that a user with few rights cannot act as a member.
        _ => declared().flat_map(|user| user.hashes.clone()).collect(),
    };
    if passwords.is_empty() {
        return None;
    }
    // The prefix keeps the secret apart from the hashes that ACL commands show.
    let derived = sha256_hex(&[b"raftline peers ".as_slice(), &passwords.concat()].concat());
    extensions
        .join_secret
        .clone()
        .or(JoinSecret::new(derived.as_bytes()))
}
