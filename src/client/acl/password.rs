//! Password hashes: Argon2id, and the unsalted SHA-256 that Redis uses.

use std::fmt;

use argon2::password_hash::phc::{Output, Salt};
use argon2::{ARGON2ID_IDENT, Argon2, Params, PasswordHasher, Version};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// The highest Argon2id costs that a node accepts. They bound the memory and time of one verification.
const MEMORY_MAX_KIB: u32 = 256 << 10;
const PASSES_MAX: u32 = 10;
const LANES_MAX: u32 = 16;

/// A shorter hash would match wrong passwords too often.
const OUTPUT_MIN_BYTES: usize = 16;

/// The hash of a password. Comparison takes constant time.
#[derive(Clone, Copy)]
pub struct PasswordHash(Scheme);

#[derive(Clone, Copy)]
enum Scheme {
    Sha256([u8; 32]),
    Argon2id(Argon2id),
}

#[derive(Clone, Copy, PartialEq)]
struct Argon2id {
    memory_kib: u32,
    passes: u32,
    lanes: u32,
    salt: Salt,
    /// Compares in constant time.
    output: Output,
}

impl PasswordHash {
    /// Hashes a password with SHA-256.
    pub fn of(password: &[u8]) -> PasswordHash {
        PasswordHash(Scheme::Sha256(Sha256::digest(password).into()))
    }

    /// Parses an Argon2id hash in PHC format, or a SHA-256 hash as 64 hex digits.
    pub fn parse(text: &str) -> Option<PasswordHash> {
        if text.starts_with('$') {
            return Argon2id::parse(text).map(Scheme::Argon2id).map(PasswordHash);
        }
        let mut hash = [0; 32];
        hex::decode_to_slice(text, &mut hash).ok()?;
        Some(PasswordHash(Scheme::Sha256(hash)))
    }

    /// Hashes a password with Argon2id and a random salt. Returns the text for a configuration file.
    pub(crate) fn generate(password: &[u8]) -> Result<String, argon2::password_hash::Error> {
        Ok(Argon2::default().hash_password(password)?.to_string())
    }

    /// Bytes that differ for different hashes, and are as secret as the hash.
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        match &self.0 {
            Scheme::Sha256(hash) => hash.to_vec(),
            Scheme::Argon2id(hash) => {
                let costs = [hash.memory_kib, hash.passes, hash.lanes].map(u32::to_le_bytes);
                let salt: &[u8] = &hash.salt;
                [costs.as_flattened(), salt, hash.output.as_bytes()].concat()
            }
        }
    }

    /// Whether [`PasswordHash::verify`] is too slow for a thread that serves clients.
    pub(super) fn is_slow(&self) -> bool {
        matches!(self.0, Scheme::Argon2id(_))
    }

    /// Whether this is the hash of `password`.
    pub(super) fn verify(&self, password: &[u8]) -> Result<bool, argon2::Error> {
        match &self.0 {
            Scheme::Sha256(_) => Ok(*self == PasswordHash::of(password)),
            Scheme::Argon2id(hash) => hash.verify(password),
        }
    }
}

impl Argon2id {
    fn parse(text: &str) -> Option<Argon2id> {
        let phc = argon2::PasswordHash::new(text).ok()?;
        let cost = |name: &str, max| phc.params.get_decimal(name).filter(|cost| *cost <= max);
        let hash = Argon2id {
            memory_kib: cost("m", MEMORY_MAX_KIB)?,
            passes: cost("t", PASSES_MAX)?,
            lanes: cost("p", LANES_MAX)?,
            salt: phc.salt?,
            output: phc.hash.filter(|output| output.len() >= OUTPUT_MIN_BYTES)?,
        };
        let is_supported = phc.algorithm == ARGON2ID_IDENT
            && phc.version == Some(Version::V0x13.into())
            && phc.params.iter().count() == 3;
        (is_supported && hash.params().is_ok()).then_some(hash)
    }

    fn params(&self) -> Result<Params, argon2::Error> {
        Params::new(self.memory_kib, self.passes, self.lanes, Some(self.output.len()))
    }

    fn verify(&self, password: &[u8]) -> Result<bool, argon2::Error> {
        let mut output = vec![0; self.output.len()];
        Argon2::from(self.params()?).hash_password_into(password, &self.salt, &mut output)?;
        Ok(output.ct_eq(self.output.as_bytes()).into())
    }
}

/// The text that [`PasswordHash::parse`] reads as the SHA-256 hash of this password.
pub(crate) fn sha256_hex(password: &[u8]) -> String {
    hex::encode(Sha256::digest(password))
}

impl PartialEq for PasswordHash {
    fn eq(&self, other: &PasswordHash) -> bool {
        match (&self.0, &other.0) {
            (Scheme::Sha256(one), Scheme::Sha256(other)) => one.ct_eq(other).into(),
            (Scheme::Argon2id(one), Scheme::Argon2id(other)) => one == other,
            _ => false,
        }
    }
}

impl Eq for PasswordHash {}

/// Redacted, because a weak password is easy to recover from its hash.
impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordHash(…)")
    }
}

/// The hash of "secret" at a low cost, computed by the reference implementation, libargon2.
#[cfg(test)]
pub(crate) const CHEAP_HASH: &str =
    "$argon2id$v=19$m=64,t=1,p=2$cmFmdGxpbmU$iD2qg1yXce00MXkz4CN0J00lX4sxQfn4FUw75rUFazk";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_from_the_reference_implementation_verifies() {
        let hash = PasswordHash::parse(CHEAP_HASH).unwrap();
        assert_eq!(hash.verify(b"secret"), Ok(true));
        assert_eq!(hash.verify(b"secret\n"), Ok(false));
    }

    #[test]
    fn unsupported_and_excessive_parameters_are_rejected() {
        for (from, to) in [
            ("argon2id", "argon2i"),
            ("v=19", "v=16"),
            ("m=64", "m=262145"),
            ("m=64", "m=8"),
            ("t=1", "t=0"),
            ("t=1", "t=11"),
            ("p=2", "p=4294967295"),
            ("p=2", "p=2,data=YWJj"),
        ] {
            assert_eq!(PasswordHash::parse(&CHEAP_HASH.replace(from, to)), None, "{to}");
        }
        for end in 0..CHEAP_HASH.rfind('$').unwrap() + 20 {
            assert_eq!(PasswordHash::parse(&CHEAP_HASH[..end]), None, "{end}");
        }
    }
}
