//! The calls for macOS, in terms of POSIX. `linux` documents what each item is for.

use std::collections::HashSet;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, io, thread};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use rustix::time::{ClockId, clock_gettime};

use super::posix::{ProcessStats, Ready, Watched, cpu_times, descendants, parse_pid};

/// How often a process checks that its parent still runs.
const PARENT_INTERVAL: Duration = Duration::from_millis(100);

/// On macOS, `O_DSYNC` does not flush the drive's cache, so each durable write needs a separate sync.
pub(crate) fn reopen_direct(_: &File) -> Option<File> {
    None
}

/// Does nothing. After a failed sync, a restarted node may therefore read data that has not reached the disk.
pub(crate) fn drop_cache(_: &File) -> io::Result<()> {
    Ok(())
}

pub(crate) fn open_files() -> Option<usize> {
    fs::read_dir("/dev/fd").ok().map(Iterator::count)
}

/// Does nothing: macOS has no transparent huge pages.
pub(crate) fn disable_huge_pages() {}

/// Unknown, so `limits.max_resident_memory` has no default.
pub(crate) fn available_memory_bytes() -> Option<u64> {
    None
}

/// Unknown.
pub(crate) fn machine_memory_bytes() -> Option<u64> {
    None
}

/// Unknown, so `backup --until` always works in memory.
pub(crate) fn memory_usage() -> Option<super::MemoryUsage> {
    None
}

/// Unknown, so no file replaces memory.
pub(crate) fn is_on_disk(_: &File) -> bool {
    false
}

pub(crate) fn allocate_from_file(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Cannot be opened: POSIX reports only the peak.
#[derive(Debug)]
pub(crate) enum ResidentMemory {}

impl ResidentMemory {
    pub(crate) fn open() -> io::Result<ResidentMemory> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn bytes(&mut self) -> io::Result<u64> {
        match *self {}
    }

    pub(crate) fn anonymous_bytes(&mut self) -> io::Result<u64> {
        match *self {}
    }
}

/// On macOS, `CLOCK_MONOTONIC` includes sleep. `Instant` uses `CLOCK_UPTIME_RAW`, which does not.
pub(crate) fn time_with_suspend() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

pub(crate) fn process_stats() -> ProcessStats {
    cpu_times()
}

/// Always false, because there are no leases. A save can then replace a file to which Redis still appends.
pub(crate) fn is_open_for_writing(_: &Path) -> bool {
    false
}

/// Does nothing, because `setpriority` would slow down the whole process.
pub(crate) fn lower_thread_priority(_: i32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, so the name stays that of the executable.
#[cfg(not(target_os = "linux"))]
pub(crate) fn set_process_name(_: &str) {}

pub(crate) fn own_executable() -> io::Result<PathBuf> {
    env::current_exe()
}

/// A thread watches for the new parent that an orphan gets.
pub(crate) fn exit_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            thread::sleep(PARENT_INTERVAL);
        }
        kill_process(getpid(), Signal::KILL).ok();
    };
    thread::Builder::new()
        .name("parent".into())
        .spawn(watch)
        .map(drop)
}

/// Without a subreaper, an orphan leaves the process tree. It is still tracked if it was listed before that.
#[derive(Debug)]
pub(crate) struct Descendants {
    listed: HashSet<Pid>,
}

impl Descendants {
    pub(crate) fn track() -> io::Result<Descendants> {
        Ok(Descendants {
            listed: HashSet::new(),
        })
    }

    pub(crate) fn list(&mut self) -> Vec<Pid> {
        let Some(running) = running_processes() else {
            return self.listed.iter().copied().collect();
        };
        let pids = running.iter().map(|(pid, _)| *pid);
        let known: HashSet<Pid> = pids.filter(|pid| self.listed.contains(pid)).collect();
        let found = descendants(running.into_iter().map(|(pid, parent)| {
            let is_root = known.contains(&pid) && !known.contains(&parent);
            (pid, if is_root { getpid() } else { parent })
        }));
        self.listed = found.iter().copied().collect();
        found
    }

    pub(crate) fn has_orphans(&mut self) -> bool {
        !self.listed.is_empty() && !self.list().is_empty()
    }
}

/// Each process with its parent, except zombies and `ps` itself.
fn running_processes() -> Option<Vec<(Pid, Pid)>> {
    let mut ps = Command::new("/bin/ps");
    ps.args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "state="]);
    let ps = ps.stdin(Stdio::null()).stdout(Stdio::piped()).spawn().ok()?;
    let own = Pid::from_child(&ps);
    let output = ps
        .wait_with_output()
        .ok()
        .filter(|output| output.status.success())?;
    let parse = |line: &str| {
        let mut fields = line.split_whitespace();
        let (pid, parent) = (parse_pid(fields.next()?)?, parse_pid(fields.next()?)?);
        (pid != own && !fields.next()?.starts_with('Z')).then_some((pid, parent))
    };
    Some(
        String::from_utf8_lossy(&output.stdout)
            .lines()
            .filter_map(parse)
            .collect(),
    )
}

/// Does nothing. A dead peer is then detected by keepalive probes, or by the system's retransmission timeout.
pub(crate) fn limit_tcp_output(_: &impl AsFd, _: Option<Duration>, _: Option<u32>) -> io::Result<()> {
    Ok(())
}

/// Unknown, so a reply counts as delivered once it is written.
pub(crate) fn unacknowledged_bytes(_: &impl AsFd) -> Option<u64> {
    None
}

pub(crate) fn unsent_bytes(_: &impl AsFd) -> Option<u64> {
    None
}

pub(crate) fn tcp_input(_: &impl AsFd) -> Option<super::TcpInput> {
    None
}

/// May miss a close that follows unread input.
pub(crate) fn has_hung_up(socket: &impl AsFd) -> bool {
    match recv(socket, &mut [0u8; 1], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((bytes, _)) => bytes == 0,
        Err(error) => ![Errno::AGAIN, Errno::INTR].contains(&error),
    }
}

pub(crate) fn abstract_socket_address(_: &[u8]) -> io::Result<SocketAddr> {
    let message = "abstract socket names need Linux";
    Err(io::Error::new(io::ErrorKind::Unsupported, message))
}

/// Passes all sockets to `poll` for each wait, so it is slower with many of them.
pub(crate) struct Poller(());

impl Poller {
    pub(crate) fn new() -> io::Result<Poller> {
        Ok(Poller(()))
    }

    pub(crate) fn add(&self, _: Watched<'_>) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn update(&self, _: Watched<'_>) -> io::Result<()> {
        Ok(())
    }

    pub(crate) fn wait<'a>(
        &mut self,
        all: impl Iterator<Item = Watched<'a>>,
        timeout: Duration,
        ready: &mut Vec<Ready>,
    ) -> io::Result<()> {
        let interest = |watched: Watched<'a>| {
            let mut flags = PollFlags::IN;
            flags.set(PollFlags::OUT, watched.has_output);
            (watched.token, PollFd::from_borrowed_fd(watched.socket, flags))
        };
        let (tokens, mut sockets): (Vec<_>, Vec<_>) = all.map(interest).unzip();
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        match poll(&mut sockets, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        for (token, flags) in tokens.into_iter().zip(sockets.iter().map(PollFd::revents)) {
            if !flags.is_empty() {
                let is_readable = flags.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR);
                ready.push(Ready { token, is_readable });
            }
        }
        Ok(())
    }
}
