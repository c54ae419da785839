//! Derives what peers must know from the clients' passwords, which the peer port would otherwise bypass.

use super::flags::Flags;
use crate::client::{DEFAULT_USER, sha256_hex};
use crate::config::{Extensions, Settings};
use crate::transport::JoinSecret;

/// Sets what peers prove, unless TLS replaces the proof. `cluster.secret_file` takes the place of the passwords.
pub(super) fn protect(flags: &Flags, settings: &mut Settings) {
    if settings.config.tls.peer.is_none() {
        let extensions = &mut settings.extensions;
        let derived = secret(flags, extensions);
        extensions.has_redis_password = derived.is_some();
        extensions.peer_secret = extensions.peer_secret.take().or(derived);
        // Also without a password, so that the members can be given one, or lose it, one at a time.
        extensions.stores_peer_secret = true;
    }
}

/// Nodes of different releases must come to the same result.
fn secret(flags: &Flags, extensions: &Extensions) -> Option<JoinSecret> {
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
    JoinSecret::new(derived.as_bytes())
}
