//! This process: its clock, statistics, parent and descendants.

use std::ffi::CString;
use std::io::Read;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};
use std::{env, fs, io};

use rustix::param::clock_ticks_per_second;
use rustix::process::{
    Pid, Signal, getpid, set_child_subreaper, set_parent_process_death_signal, setpriority_process,
};
use rustix::thread::{SecureComputingMode, secure_computing_mode, set_name};
use rustix::time::{ClockId, clock_gettime};

use super::memory::{kibibytes_after, number_after};
use crate::base::platform::posix::{ProcessStats, cpu_times, descendants, parse_pid};

/// Numbers of fields in `/proc/PID/stat`, counted from 1 as in proc(5).
const STAT_PARENT: usize = 4;
const STAT_START_TIME: usize = 22;

/// A monotonic clock that, unlike `Instant`, advances while the machine is suspended.
pub(crate) fn time_with_suspend() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32)
}

pub(crate) fn process_stats() -> ProcessStats {
    // Computed once, so that a step of the wall clock does not look like a restart.
    static STARTED: LazyLock<Option<SystemTime>> = LazyLock::new(start_time);
    // The file has no size, so `fs::read` would start with a few bytes, and take several more system calls.
    let mut status = Vec::with_capacity(4096);
    let _ = fs::File::open("/proc/self/status").and_then(|file| file.take(u64::MAX).read_to_end(&mut status));
    let status = String::from_utf8_lossy(&status);
    ProcessStats {
        resident_bytes: kibibytes_after(&status, "VmRSS:"),
        peak_resident_bytes: kibibytes_after(&status, "VmHWM:"),
        virtual_bytes: kibibytes_after(&status, "VmSize:"),
        threads: number_after(&status, "Threads:"),
        started: *STARTED,
        ..cpu_times()
    }
}

fn start_time() -> Option<SystemTime> {
    let ticks: u64 = stat_field("self", STAT_START_TIME)?.parse().ok()?;
    let after_boot = Duration::from_secs(ticks).checked_div(clock_ticks_per_second().try_into().ok()?)?;
    SystemTime::now().checked_sub(time_with_suspend().saturating_sub(after_boot))
}

fn stat_field(process: &str, number: usize) -> Option<String> {
    let stat = fs::read(format!("/proc/{process}/stat")).ok()?;
    // The format is `pid (name) state parent …`, and the name can contain any bytes.
    let fields = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
    fields.split_whitespace().nth(number - 3).map(str::to_owned)
}

/// Sets the nice value of the calling thread alone. Fails under a systemd unit for Redis or Valkey that filters system
/// calls, because Debian's kills the process for this one.
pub(crate) fn lower_thread_priority(nice: i32) -> io::Result<()> {
    let is_server = env::args_os()
        .next()
        .is_some_and(|name| name.as_encoded_bytes().ends_with(b"-server"));
    if is_server
        && env::var_os("INVOCATION_ID").is_some()
        && matches!(secure_computing_mode(), Ok(SecureComputingMode::Filter))
    {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    Ok(setpriority_process(None, nice)?)
}

/// Sets the name that `ps` and `pgrep` show. Call it on the main thread.
pub(crate) fn set_process_name(name: &str) {
    if let Ok(name) = CString::new(name) {
        let _ = set_name(&name);
    }
}

/// A path that runs this program, even if its file has been replaced.
pub(crate) fn own_executable() -> io::Result<PathBuf> {
    Ok("/proc/self/exe".into())
}

/// Has this process killed when its current parent exits.
pub(crate) fn exit_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// The processes that this one starts, directly or not.
#[derive(Debug)]
pub(crate) struct Descendants(());

impl Descendants {
    /// Makes this process a subreaper, so that even a daemon remains its descendant.
    pub(crate) fn track() -> io::Result<Descendants> {
        set_child_subreaper(Some(getpid()))?;
        Ok(Descendants(()))
    }

    /// Parents precede their children.
    pub(crate) fn list(&mut self) -> Vec<Pid> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        descendants(entries.filter_map(|entry| {
            let name = entry.file_name().into_string().ok()?;
            Some((parse_pid(&name)?, parse_pid(&stat_field(&name, STAT_PARENT)?)?))
        }))
    }

    /// Whether any is left although this process has no children. A subreaper adopts them all.
    pub(crate) fn has_orphans(&mut self) -> bool {
        false
    }
}
