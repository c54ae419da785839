//! The SHA-1 digest that names a script.

use std::fmt;

use sha1::{Digest, Sha1};

/// A SHA-1 digest. Displayed in lowercase hexadecimal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Sha(pub(in crate::kv) [u8; 20]);

impl Sha {
    pub(crate) fn of(bytes: &[u8]) -> Sha {
        Sha(Sha1::digest(bytes).into())
    }

    /// Parses 40 hexadecimal digits in either case.
    pub(in crate::kv) fn parse(hex: &[u8]) -> Option<Sha> {
        let mut digits = hex.iter().map(|digit| char::from(*digit).to_digit(16));
        let mut sha = Sha::default();
        for byte in &mut sha.0 {
            *byte = (digits.next()?? * 16 + digits.next()??) as u8;
        }
        digits.next().is_none().then_some(sha)
    }
}

impl fmt::Display for Sha {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(out, "{byte:02x}"))
    }
}
