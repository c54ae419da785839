//! Derives what peers must know from the clients' passwords, which the peer port would otherwise bypass.

use super::flags::Flags;
use crate::client::{DEFAULT_USER, sha256_hex};
use crate::config::Config;
use crate::transport::JoinSecret;

/// Sets what peers prove, unless TLS replaces the proof. `cluster.secret_file` takes the place of the passwords.
pub(super) fn protect(flags: &Flags, config: &mut Config) {
    if config.tls.peer.is_none() {
        let derived = secret(flags, config);
        config.launch.has_redis_password = derived.is_some();
        config.launch.peer_secret = config.launch.peer_secret.take().or(derived);
        // Also without a password, so that the members can be given one, or lose it, one at a time.
        config.launch.stores_peer_secret = true;
    }
}

/// Nodes of different releases must come to the same result.
fn secret(flags: &Flags, config: &Config) -> Option<JoinSecret> {
    let declared = config.auth.declared();
    let passwords = match &flags.password {
        Some(password) if !declared.contains_key(DEFAULT_USER) => vec![password.clone()],
        // All of them, so that a user with few rights cannot act as a member.
        _ => declared.values().flat_map(|user| user.hashes.clone()).collect(),
    };
    if passwords.is_empty() {
        return None;
    }
    // The prefix keeps the secret apart from the hashes that ACL commands show.
    let derived = sha256_hex(&[b"raftline peers ".as_slice(), &passwords.concat()].concat());
    JoinSecret::new(derived.as_bytes())
}
