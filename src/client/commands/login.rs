//! The credentials in AUTH and HELLO.

use std::fmt;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The user for AUTH without a name, and for all clients if no users are configured.
pub(crate) const DEFAULT_USER: &str = "default";

/// The SHA-256 of a password. Comparison takes constant time.
#[derive(Clone, Copy)]
pub struct PasswordHash([u8; 32]);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    /// Whether the request named the user explicitly.
    pub(crate) is_named: bool,
    pub(crate) password: PasswordHash,
}

impl PasswordHash {
    /// Hashes a password.
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    /// Parses 64 hex digits, the format of sha256sum and Redis.
    pub fn parse(text: &str) -> Option<PasswordHash> {
        let mut hash = [0; 32];
        if text.len() != 2 * hash.len() || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        for (at, byte) in hash.iter_mut().enumerate() {
            *byte = u8::from_str_radix(text.get(2 * at..2 * at + 2)?, 16).ok()?;
        }
        Some(PasswordHash(hash))
    }
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &PasswordHash) -> bool {
        self.0.ct_eq(&other.0).into()
    }
}

impl Eq for PasswordHash {}

/// Redacted, because a weak password is easy to recover from its hash.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(…)")
    }
}
