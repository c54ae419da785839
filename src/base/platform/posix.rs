//! The types and calls that all systems share.

use std::collections::HashMap;
use std::mem::MaybeUninit;
use std::os::fd::BorrowedFd;
use std::ptr;
use std::time::{Duration, SystemTime};

use rustix::process::{Pid, Signal, getpid};

/// The resource usage of this process. A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ProcessStats {
    pub(crate) resident_bytes: Option<u64>,
    pub(crate) peak_resident_bytes: Option<u64>,
    pub(crate) virtual_bytes: Option<u64>,
    pub(crate) threads: Option<u64>,
    pub(crate) user_cpu: Option<Duration>,
    pub(crate) system_cpu: Option<Duration>,
    pub(crate) started: Option<SystemTime>,
}

/// A socket for which a poller waits. It always waits for input.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watched<'a> {
    pub(crate) socket: BorrowedFd<'a>,
    pub(crate) token: usize,
    /// Whether it also waits until the socket is writable.
    pub(crate) has_output: bool,
}

/// A socket that is readable or writable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ready {
    pub(crate) token: usize,
    /// Whether a read would return input, the end of the stream or an error.
    pub(crate) is_readable: bool,
}

/// The machine's name, which may include a domain.
pub(crate) fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Whether this process ignores the signal, as it does SIGHUP under `nohup`.
pub(crate) fn is_ignored(signal: Signal) -> bool {
    handler(signal.as_raw()) == Some(libc::SIG_IGN)
}

#[allow(unsafe_code)]
fn handler(signal: libc::c_int) -> Option<libc::sighandler_t> {
    let mut action = MaybeUninit::<libc::sigaction>::zeroed();
    // SAFETY: without a new action, the call only writes the current one. All zeroes are a valid value too.
    unsafe {
        (libc::sigaction(signal, ptr::null(), action.as_mut_ptr()) == 0)
            .then(|| action.assume_init().sa_sigaction)
    }
}

/// Lets SIGINT and SIGTERM end the first process of a container, to which the kernel applies no default action. Like
/// that action, this holds until the process installs a handler of its own.
#[allow(unsafe_code)]
pub(crate) fn exit_on_signals_as_init() {
    // A function can have several addresses, but a static has one value.
    static EXIT: extern "C" fn(libc::c_int) = exit;
    extern "C" fn exit(signal: libc::c_int) {
        // Tokio's handler also calls the one that it has replaced.
        if handler(signal) == Some(EXIT as libc::sighandler_t) {
            // SAFETY: ends the process without running any of its code.
            unsafe { libc::_exit(128 + signal) }
        }
    }
    if getpid().is_init() {
        for signal in [libc::SIGINT, libc::SIGTERM] {
            // SAFETY: the handler calls only `sigaction` and `_exit`, which are async-signal-safe.
            unsafe { libc::signal(signal, EXIT as libc::sighandler_t) };
        }
    }
}

/// Statistics with only the CPU times.
#[allow(unsafe_code)]
pub(super) fn cpu_times() -> ProcessStats {
    let mut usage = MaybeUninit::<libc::rusage>::zeroed();
    // SAFETY: the call writes one `rusage`. All zeroes are a valid value too.
    let usage =
        unsafe { (libc::getrusage(libc::RUSAGE_SELF, usage.as_mut_ptr()) == 0).then(|| usage.assume_init()) };
    let duration = |time: libc::timeval| {
        let seconds = Duration::from_secs(time.tv_sec.try_into().ok()?);
        Some(seconds + Duration::from_micros(time.tv_usec.try_into().ok()?))
    };
    ProcessStats {
        user_cpu: usage.and_then(|usage| duration(usage.ru_utime)),
        system_cpu: usage.and_then(|usage| duration(usage.ru_stime)),
        ..ProcessStats::default()
    }
}

/// The descendants of this process among pairs of a process and its parent. Parents precede their children.
pub(super) fn descendants(processes: impl Iterator<Item = (Pid, Pid)>) -> Vec<Pid> {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    for (pid, parent) in processes {
        children.entry(parent).or_default().push(pid);
    }
    let (mut parents, mut found) = (vec![getpid()], Vec::new());
    while let Some(parent) = parents.pop() {
        let children = children.remove(&parent).unwrap_or_default();
        found.extend(&children);
        parents.extend(children);
    }
    found
}

pub(super) fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok().filter(|pid| *pid > 0)?)
}
