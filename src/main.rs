//! The `raftline` binary.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::{c_int, c_long};
use std::process::ExitCode;
use std::thread;
use std::time::Duration;

use mimalloc::MiMalloc;

// The system allocator stalls the writing thread while another thread drops a copy of the map.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

// See build.rs. Only the binary links it, so an embedder keeps its own build of mimalloc.
#[allow(unsafe_code)]
#[link(name = "mimalloc_patched", kind = "static", modifiers = "+whole-archive")]
unsafe extern "C" {}

/// mimalloc, without its aligned allocation where every block is aligned anyway. That pads a size that is not a power
/// of two, often into the next size class, so that a value of 48 bytes would take 64.
struct Allocator;

/// Whether the alignment that `malloc` guarantees is enough: 16 bytes, or less for a smaller block.
fn is_ordinary(layout: Layout) -> bool {
    layout.align() <= layout.size().min(16)
}

// SAFETY: all blocks come from mimalloc, which frees and resizes them alike. `is_ordinary` ensures their alignment.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        match is_ordinary(layout) {
            true => unsafe { libmimalloc_sys::mi_malloc(layout.size()).cast() },
            false => unsafe { MiMalloc.alloc(layout) },
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        match is_ordinary(layout) {
            true => unsafe { libmimalloc_sys::mi_zalloc(layout.size()).cast() },
            false => unsafe { MiMalloc.alloc_zeroed(layout) },
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[cfg(feature = "mutants")]
compile_error!("the `mutants` feature injects known bugs and is only for the `mutants` example");

fn main() -> ExitCode {
    give_memory_back_in_time();
    use_small_pages();
    raftline::unstable::cmd::run()
}

/// Returns freed memory to the system once a minute. Under load, the in-memory log grows and shrinks by hundreds of
/// megabytes every few seconds; returning that at once would make the kernel zero the same pages repeatedly. A node
/// that nears its limit on resident memory, or has become quiet, has it returned sooner.
///
/// By default, the allocator purges during allocations. That would delay the thread that serves all clients, and an
/// idle node would never release anything, so a dedicated thread does it. `MIMALLOC_PURGE_DELAY` in the environment
/// still takes precedence.
#[allow(unsafe_code)]
fn give_memory_back_in_time() {
    const PURGE_DELAY: c_int = 15; // mi_option_purge_delay, which has no name in the crate
    const NEVER_MS: c_long = 24 * 60 * 60 * 1000; // 0 and less switch it off for the thread too
    const EVERY: Duration = Duration::from_secs(60);
    const PAUSE: Duration = Duration::from_millis(50);
    // SAFETY: sets a number, and no other thread runs yet.
    unsafe { libmimalloc_sys::mi_option_set_default(PURGE_DELAY, NEVER_MS) }
    let purge = || {
        raftline::unstable::node::yield_to_requests();
        loop {
            thread::sleep(PAUSE);
            raftline::unstable::server::wait_for_memory_pressure(EVERY);
            // SAFETY: may be called by any thread at any time.
            unsafe { libmimalloc_sys::mi_collect(true) }
        }
    };
    // If the thread cannot start, memory is returned once a day.
    let _ = thread::Builder::new().name("memory".into()).spawn(purge);
}

/// Disables transparent huge pages. The thread that first touches a page zeroes it. With 2 MiB pages, that stalled a
/// fast-growing node for 100 ms or more, raised the p99 write latency by half, and doubled the memory of an idle node.
/// If the call fails, the node is at worst slower.
fn use_small_pages() {
    raftline::unstable::base::disable_huge_pages();
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    #[allow(unsafe_code)]
    fn only_blocks_of_up_to_128_kib_share_pages() {
        // A block in a shared page is rounded up to a size class, and any other to a page of the system.
        // SAFETY: only computes with a number.
        let rounded = |bytes| unsafe { libmimalloc_sys::mi_good_size(bytes) };
        assert_eq!(rounded(120_000), 128 << 10);
        assert_eq!(
            rounded(288 << 10),
            (288_usize << 10).next_multiple_of(rustix::param::page_size())
        );
    }

    #[test]
    fn scattered_blocks_that_another_thread_frees_are_reused() {
        let allocate = |count| (0..count).map(|_| vec![1_u8; 480]).collect::<Vec<_>>();
        let mut values = allocate(100_000);
        let freed: Vec<_> = values.iter_mut().step_by(20).map(std::mem::take).collect();
        let gaps: BTreeSet<_> = freed.iter().map(Vec::as_ptr).collect();
        // mimalloc ignores a thread that has never allocated.
        std::thread::spawn(move || drop((std::hint::black_box(allocate(1)), freed)))
            .join()
            .unwrap();
        let reused = allocate(5000)
            .iter()
            .filter(|value| gaps.contains(&value.as_ptr()))
            .count();
        assert!(reused > 4500, "{reused}");
    }
}
