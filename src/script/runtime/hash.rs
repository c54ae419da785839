//! The hash of long Lua strings, which the patch in `build.rs` calls.
#![allow(unsafe_code)]

use std::ffi::c_uint;

use xxhash_rust::xxh3::xxh3_64;

/// Costs about as much as copying the string, whereas Lua's own loop takes several cycles per byte.
///
/// # Safety
///
/// `bytes` must point to `len` initialized bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn raftline_hash_long_string(bytes: *const u8, len: usize) -> c_uint {
    // SAFETY: the caller guarantees it.
    xxh3_64(unsafe { std::slice::from_raw_parts(bytes, len) }) as c_uint
}
