//! The credentials in AUTH and HELLO.

use std::fmt;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The user of whom AUTH gives the password alone, and who everybody is where there are no users.
pub(crate) const DEFAULT_USER: &str = "default";

/// The SHA-256 of a password. To compare two takes the same time, whatever they are.
#[derive(Clone, Copy)]
pub struct PasswordHash([u8; 32]);

/// What AUTH says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Login {
    pub(crate) user: Bytes,
    /// The user was named, and is not `default` for want of a name.
    pub(crate) is_named: bool,
    pub(crate) password: PasswordHash,
}

impl PasswordHash {
    /// Of a password.
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Sha256::digest(password).into())
    }

    /// From 64 hex digits, as sha256sum prints them and Redis keeps them.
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

/// Whoever has the hash of a weak password soon has the password: it belongs in no log.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(…)")
    }
}
