//! The `raftline` binary.

use std::ffi::{c_int, c_long};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

// The system's allocator stalls the one thread that writes while another one drops a copy of the map.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(feature = "mutants")]
compile_error!("the `mutants` feature injects known bugs and is only for examples/mutants.rs");

fn main() -> ExitCode {
    give_memory_back_in_time();
    use_small_pages();
    raftline::cmd::run()
}

/// What is freed goes back to the system once a minute. Under load the log in memory grows and shrinks by some hundred
/// megabytes every few seconds, and where that goes back at once, the kernel clears the same pages again and again.
///
/// Left to itself the allocator does it while somebody asks for memory: the thread that serves all clients would wait
/// for it, and a node without anything to do would keep all it ever had. So a thread does nothing else.
/// `MIMALLOC_PURGE_DELAY` in the environment still wins.
#[allow(unsafe_code)]
fn give_memory_back_in_time() {
    const PURGE_DELAY: c_int = 15; // mi_option_purge_delay, which has no name in the crate
    const NEVER_MS: c_long = 24 * 60 * 60 * 1000; // 0 and less switch it off for the thread too
    const EVERY: Duration = Duration::from_secs(60);
    // SAFETY: sets a number, and no other thread runs yet.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, NEVER_MS) }
    let purge = || {
        raftline::node::yield_to_requests();
        loop {
            thread::sleep(EVERY);
            // SAFETY: may be called by any thread at any time.
            unsafe { libmimalloc_sys::mi_collect(true) }
        }
    };
    // Without it, memory goes back once a day.
    let _ = thread::Builder::new().name("memory".into()).spawn(purge);
}

/// The thread that first touches a page clears it. With those of 2 MiB that stopped a node for 100 ms and more while it
/// took much memory at once, writes waited half as long again at the 99th percentile, and an idle node took twice the
/// memory. Where this is refused, it is slower at worst.
fn use_small_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
