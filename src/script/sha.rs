//! The SHA-1 digest that names a script.

use std::fmt;

use sha1::{Digest, Sha1};

/// A SHA-1 digest. Displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Sha([u8; 20]);

impl Sha {
    pub(crate) fn of(bytes: &[u8]) -> Sha {
        Sha(Sha1::digest(bytes).into())
    }
}

impl From<[u8; 20]> for Sha {
    fn from(digest: [u8; 20]) -> Sha {
        Sha(digest)
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}
