//! The version and the checksum that end a payload.

use bytes::Bytes;

/// The latest version of Redis 8.
const REDIS_VERSION_MAX: u16 = 15;

/// Valkey 9 numbers its versions from here, and gives some type bytes other meanings than Redis.
pub(super) const VALKEY_VERSION: u16 = 80;
const VALKEY_VERSION_MAX: u16 = 81;

pub(super) const TRAILER_BYTES: usize = 10;

/// Appends the trailer. A server accepts no version above its own, so it should be the lowest that has the encodings.
pub(in crate::kv) fn seal(mut body: Vec<u8>, version: u16) -> Bytes {
    body.extend(version.to_le_bytes());
    body.extend(checksum(&body).to_le_bytes());
    body.into()
}

/// Returns what precedes the trailer, and the version. Returns `None` for a wrong checksum or an unknown version.
pub(in crate::kv) fn open(payload: &[u8]) -> Option<(&[u8], u16)> {
    let (covered, sum) = payload.split_last_chunk()?;
    let (body, version) = covered.split_last_chunk()?;
    let version = u16::from_le_bytes(*version);
    let is_known = matches!(version, 0..=REDIS_VERSION_MAX | VALKEY_VERSION..=VALKEY_VERSION_MAX);
    (is_known && checksum(covered) == u64::from_le_bytes(*sum)).then_some((body, version))
}

/// CRC-64/REDIS.
#[expect(clippy::indexing_slicing, reason = "the table has an entry for every byte")]
fn checksum(bytes: &[u8]) -> u64 {
    const REFLECTED_POLYNOMIAL: u64 = 0x95ac_9329_ac4b_c9b5;
    static TABLE: std::sync::LazyLock<[u64; 256]> = std::sync::LazyLock::new(|| {
        let shift = |crc: u64, _| (crc >> 1) ^ ((crc & 1) * REFLECTED_POLYNOMIAL);
        std::array::from_fn(|byte| (0..8).fold(byte as u64, shift))
    });
    let table = &*TABLE;
    let step = |crc: u64, byte: &u8| table[usize::from(crc as u8 ^ byte)] ^ (crc >> 8);
    bytes.iter().fold(0, step)
}
