//! The SHA-1 digest that names a script.

use std::fmt;

use hex::FromHex;
use sha1::{Digest, Sha1};

/// A SHA-1 digest. Displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Sha(pub(in crate::kv) [u8; 20]);

impl Sha {
    pub(crate) fn of(bytes: &[u8]) -> Sha {
        Sha(Sha1::digest(bytes).into())
    }

    /// Parses 40 hexadecimal digits in either case.
    pub(in crate::kv) fn parse(digits: &[u8]) -> Option<Sha> {
        FromHex::from_hex(digits).ok().map(Sha)
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&hex::encode(self.0))
    }
}
