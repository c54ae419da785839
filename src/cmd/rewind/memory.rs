//! Keeps a rebuilt state from exhausting the memory that it shares with a node.
//!
//! An entry's result can depend on any key, so replaying needs the whole state. Once half of the container's or the
//! machine's memory is in use, the process starts again with its heap in a temporary file, which the kernel can page
//! out. If memory still runs short, the process exits before the kernel has to choose one to kill.

use std::env;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{self, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use indicatif::HumanBytes;

use super::Until;
use crate::base::platform::{self, MemoryUsage};
use crate::cmd::transfer::file::temporary;
use crate::cmd::warn;

/// Set for the second start. It holds the revision or the time, because an age would give a later one by then.
const ON_DISK: &str = "RAFTLINE_REWIND_ON_DISK";
const CHECK_INTERVAL: Duration = Duration::from_millis(5);
/// A tenth of the memory stays free, or at most this much.
const RESERVE_MAX_BYTES: u64 = 256 << 20;
/// The file is sparse. This bounds its address space and the allocator's tables.
const FILE_MAX_BYTES: u64 = 256 << 30;

/// Runs `rebuild`, which may be interrupted at any point and must therefore write nothing. `outcome` begins the
/// message with which the process exits.
pub(super) fn supervise<T>(
    mut until: Until,
    outcome: &str,
    rebuild: impl FnOnce(Until) -> Result<T>,
) -> Result<T> {
    let original = env::var(ON_DISK).ok().and_then(|text| text.parse().ok());
    if let Some(original) = original {
        static IS_MAPPED: AtomicBool = AtomicBool::new(false);
        if !IS_MAPPED.swap(true, Ordering::Relaxed) {
            platform::allocate_from_file(&heap_file(0)?).context("cannot map a temporary file")?;
        }
        if let Until::Time(time_ms) = &mut until {
            *time_ms = original;
        }
    }
    let mut obstacle = original.map(|_| "the state may use half of the free space in TMPDIR".to_owned());
    check(until, &mut obstacle)?;
    thread::scope(|scope| {
        let (_running, done) = mpsc::channel::<()>();
        // A single entry can allocate gigabytes, so checking between entries would be too late.
        thread::Builder::new().spawn_scoped(scope, move || {
            while done.recv_timeout(CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                if let Err(error) = check(until, &mut obstacle) {
                    warn(format_args!("{outcome}: {error:#}"));
                    process::exit(1);
                }
            }
        })?;
        rebuild(until)
    })
}

/// `obstacle` is the reason why starting again cannot help, once that is known.
fn check(until: Until, obstacle: &mut Option<String>) -> Result<()> {
    let Some(MemoryUsage { limit, free }) =
        platform::memory_usage().filter(|usage| usage.free < usage.limit / 2)
    else {
        return Ok(());
    };
    let obstacle = obstacle.get_or_insert_with(|| {
        let Err(error) = heap_file(free).and_then(|_| restart(until));
        format!("{error:#}")
    });
    ensure!(
        free >= (limit / 10).min(RESERVE_MAX_BYTES),
        "only {} of {} of memory is free, and {obstacle}; set TMPDIR to a disk with more space, or run the command \
         with more memory",
        HumanBytes(free),
        HumanBytes(limit)
    );
    Ok(())
}

/// Leaves half of the free space to the node, which may use the same disk.
fn heap_file(min_bytes: u64) -> Result<File> {
    let file = temporary()?;
    ensure!(platform::is_on_disk(&file), "TMPDIR is not on a disk");
    let space = rustix::fs::fstatvfs(&file)?;
    let bytes = (space.f_bavail.saturating_mul(space.f_frsize) / 2).min(FILE_MAX_BYTES);
    ensure!(bytes >= min_bytes, "TMPDIR has too little free space");
    file.set_len(bytes).context("cannot extend a temporary file")?;
    Ok(file)
}

/// The allocator reserves an arena in memory at its first use, and would fill that before the file.
fn restart(until: Until) -> Result<std::convert::Infallible> {
    let (Until::Revision(point) | Until::Time(point)) = until;
    warn(format_args!(
        "memory is short; rebuilding the state in {}, which is slower",
        env::temp_dir().display()
    ));
    let mut command = Command::new(platform::own_executable()?);
    command.args(env::args_os().skip(1));
    command
        .env(ON_DISK, point.to_string())
        .env("MIMALLOC_ARENA_RESERVE", "0");
    Err(command.exec()).context("the command cannot start again")
}
