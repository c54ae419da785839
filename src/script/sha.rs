//! The SHA-1 digest that names a script.

use std::fmt;

use sha1::{Digest, Sha1};

use crate::base::escape::hex_digit;

/// A SHA-1 digest. Displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Sha([u8; 20]);

impl Sha {
    pub(crate) fn of(bytes: &[u8]) -> Sha {
        Sha(Sha1::digest(bytes).into())
    }

    /// Parses 40 hexadecimal digits of either case.
    pub(crate) fn parse(hex: &[u8]) -> Option<Sha> {
        let hex: &[u8; 40] = hex.try_into().ok()?;
        let mut digest = [0; 20];
        for (byte, &[high, low]) in digest.iter_mut().zip(hex.as_chunks().0) {
            *byte = hex_digit(high)? << 4 | hex_digit(low)?;
        }
        Some(Sha(digest))
    }

    pub(crate) fn as_bytes(&self) -> &[u8; 20] {
        &self.0
    }
}

impl From<[u8; 20]> for Sha {
    fn from(digest: [u8; 20]) -> Sha {
        Sha(digest)
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_bytes()
            .iter()
            .try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}
