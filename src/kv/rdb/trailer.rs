//! The version and the checksum that end a payload.

use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc, Table};

use super::primitives::BYTE_WORK;
use crate::kv::{Budget, Error};

pub(crate) static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// This and [`VALKEY_VERSION_MAX`] are the latest versions that a payload in the log can have.
const REDIS_VERSION_MAX: u16 = 15;

/// Valkey 9 numbers its versions from here, and gives some type bytes other meanings than Redis.
pub(crate) const VALKEY_VERSION: u16 = 80;
const VALKEY_VERSION_MAX: u16 = 81;
/// The header of a file has no space for a higher one.
const VERSION_MAX: u16 = 999;

pub(super) const TRAILER_BYTES: usize = 10;

/// Appends the trailer. A server accepts no version above its own, so it should be the lowest that has the encodings.
pub(crate) fn seal(mut body: Vec<u8>, version: u16) -> Bytes {
    body.extend(version.to_le_bytes());
    body.extend(CRC.checksum(&body).to_le_bytes());
    body.into()
}

/// Returns what precedes the trailer, and the version. Returns `None` for a wrong checksum or an impossible version.
pub(in crate::kv) fn open(payload: &[u8]) -> Option<(&[u8], u16)> {
    let (covered, sum) = payload.split_last_chunk()?;
    split(payload).filter(|_| CRC.checksum(covered) == u64::from_le_bytes(*sum))
}

/// Like [`open`], but ignores the checksum.
pub(super) fn split(payload: &[u8]) -> Option<(&[u8], u16)> {
    let (body, &[low, high, ..]) = payload.split_last_chunk::<TRAILER_BYTES>()?;
    let version = u16::from_le_bytes([low, high]);
    (version <= VERSION_MAX).then_some((body, version))
}

/// The version with which the log carries a payload of this one.
pub(super) fn logged(version: u16) -> u16 {
    match version < VALKEY_VERSION {
        true => version.min(REDIS_VERSION_MAX),
        false => version.min(VALKEY_VERSION_MAX),
    }
}

/// Gives an intact payload of a newer server the version that [`logged`] names, so that every member decodes it. A new
/// version adds type bytes, and does not change the meaning of the others.
pub(in crate::kv) fn for_log(payload: &Bytes, budget: &mut Budget) -> Result<Bytes, Error> {
    let is_newer = |&[low, high, ..]: &[u8; TRAILER_BYTES]| {
        let version = u16::from_le_bytes([low, high]);
        logged(version) != version
    };
    if !payload.last_chunk().is_some_and(is_newer) {
        return Ok(payload.clone());
    }
    budget.spend(2 * payload.len() * BYTE_WORK)?;
    Ok(open(payload).map_or_else(
        || payload.clone(),
        |(body, version)| seal(body.to_vec(), logged(version)),
    ))
}
