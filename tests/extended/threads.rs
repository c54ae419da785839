//! Raises the default number of test threads, for this suite only.
//!
//! The test runner uses one thread per core, but these tests mostly wait, and the launcher limits the number of active
//! clusters itself. Cargo has no setting for a single suite, so a constructor sets `RUST_TEST_THREADS` before `main`.
//! An explicit value or `--test-threads` takes precedence.
#![allow(unsafe_code)]

use std::env;

/// Threads for tests that wait for their first election or to run alone, which must not hold up the others.
const SPARE_THREADS: usize = 12;

// SAFETY: `.init_array` holds pointers to C functions, which the loader calls once before `main`.
#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = set_default;

extern "C" fn set_default() {
    if env::var_os("RUST_TEST_THREADS").is_none() {
        let threads = support::cluster::concurrency() + SPARE_THREADS;
        // SAFETY: no other thread exists before `main`.
        unsafe { env::set_var("RUST_TEST_THREADS", threads.to_string()) };
    }
}
