//! The key patterns of a stored user.
//!
//! The store treats them as text. `~p` is stored as `p`, `%R~p` as `R p`, and `%W~p` as `W p`. No pattern contains a
//! space, so these forms are distinct.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::kv::KeyAccess;

pub(super) fn encode(access: KeyAccess, pattern: &[u8]) -> Bytes {
    match access {
        KeyAccess::READ => [b"R ", pattern].concat().into(),
        KeyAccess::WRITE => [b"W ", pattern].concat().into(),
        _ => Bytes::copy_from_slice(pattern),
    }
}

pub(super) fn decode(stored: &[u8]) -> (KeyAccess, String) {
    let (access, pattern) = match stored {
        [b'R', b' ', pattern @ ..] => (KeyAccess::READ, pattern),
        [b'W', b' ', pattern @ ..] => (KeyAccess::WRITE, pattern),
        pattern => (KeyAccess::BOTH, pattern),
    };
    (access, String::from_utf8_lossy(pattern).into_owned())
}

/// In the syntax of `ACL SETUSER`.
pub(super) fn show(stored: &Bytes) -> String {
    let (access, pattern) = decode(stored);
    format!("{}{pattern}", access.prefix())
}

/// Returns the patterns with full access, and the others. As in Redis, `%R~p %W~p` equals `~p`.
pub(super) fn split(stored: &[Bytes]) -> (Vec<String>, Vec<(KeyAccess, String)>) {
    let all: BTreeSet<_> = stored.iter().map(|one| decode(one)).collect();
    let (mut full, mut partial) = (Vec::new(), Vec::new());
    for (access, pattern) in stored.iter().map(|one| decode(one)) {
        match access {
            KeyAccess::BOTH => full.push(pattern),
            KeyAccess::READ if all.contains(&(KeyAccess::WRITE, pattern.clone())) => full.push(pattern),
            _ => partial.push((access, pattern)),
        }
    }
    (full, partial)
}
