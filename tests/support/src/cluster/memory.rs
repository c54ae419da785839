//! Caps a node's memory as a container would, with a cgroup.
//!
//! The group is a child of this process's own, so all outer limits still apply, and no existing group is changed.
//! Version 2 therefore works only where that group already delegates the memory controller.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::tools::skip;

/// The most memory that a node may use.
pub(super) struct MemoryCap {
    pub bytes: u64,
    /// Without one, the cap can only be compared with the process's peak.
    pub group: Option<Cgroup>,
}

impl MemoryCap {
    pub fn new(bytes: u64) -> MemoryCap {
        static WARNING: Once = Once::new();
        let group = Cgroup::create(bytes).inspect_err(|error| {
            let line = format!("NOTE: cannot create a memory cgroup ({error}); checking VmHWM instead\n");
            // Unlike eprintln!, this is not captured by the test runner.
            WARNING.call_once(|| drop(io::stderr().write_all(line.as_bytes())));
        });
        MemoryCap {
            bytes,
            group: group.ok(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    V1,
    V2,
}

/// Removed on drop, by which time its processes must have exited.
#[derive(Debug)]
pub struct Cgroup {
    directory: PathBuf,
    version: Version,
}

impl Cgroup {
    /// Like [`create`](Self::create), but reports the test as skipped where that fails.
    pub fn create_or_skip(bytes: u64) -> Option<Cgroup> {
        let group = Cgroup::create(bytes);
        group
            .inspect_err(|error| skip(&format!("cannot create a memory cgroup: {error}")))
            .ok()
    }

    /// Fails where this process may not limit the memory of a child group.
    pub fn create(bytes: u64) -> io::Result<Cgroup> {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let pid = process::id().to_string();
        let groups = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, version) = own_group(&groups).ok_or(io::ErrorKind::Unsupported)?;
        // In a container, the same path can name another group.
        let members = fs::read_to_string(parent.join("cgroup.procs"))?;
        if !members.lines().any(|member| member == pid) {
            return Err(io::Error::other("this process's group is not mounted"));
        }
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let directory = parent.join(format!("raftline-test-{pid}-{number}"));
        fs::create_dir(&directory)?;
        let group = Cgroup { directory, version };
        let (limit, swap) = match version {
            Version::V1 => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::V2 => ("memory.max", "memory.swap.max"),
        };
        group.set(limit, bytes)?;
        // A kernel without swap may lack the file.
        let _ = group.set(swap, 0);
        match group.wrap(&Command::new("true")).output()?.status.success() {
            true => Ok(group),
            false => Err(io::Error::other("no process may join it")),
        }
    }

    fn set(&self, name: &str, value: u64) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).open(self.directory.join(name))?;
        file.write_all(value.to_string().as_bytes())
    }

    /// Runs the program and arguments of `command` in the group. It joins first, since a node reads its cap at startup.
    pub fn wrap(&self, command: &Command) -> Command {
        let mut shell = Command::new("sh");
        shell
            .args(["-ec", r#"echo $$ > "$0"; exec "$@""#])
            .arg(self.directory.join("cgroup.procs"))
            .arg(command.get_program())
            .args(command.get_args());
        shell
    }

    /// Whether the kernel has ever killed a process of the group for lack of memory.
    pub fn has_oom_kill(&self) -> bool {
        let name = match self.version {
            Version::V1 => "memory.oom_control",
            Version::V2 => "memory.events",
        };
        let events = fs::read_to_string(self.directory.join(name)).unwrap();
        let kills = events.lines().find_map(|line| line.strip_prefix("oom_kill "));
        kills.is_some_and(|kills| kills != "0")
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.directory);
    }
}

/// The directory of the group that accounts for this process's memory, given `/proc/self/cgroup`.
fn own_group(groups: &str) -> Option<(PathBuf, Version)> {
    let find = |controller: &str, version| {
        groups.lines().find_map(|line| {
            let (name, path) = line.split_once(':')?.1.split_once(":/")?;
            (name == controller).then(|| (Path::new("/sys/fs/cgroup").join(name).join(path), version))
        })
    };
    find("memory", Version::V1).or_else(|| find("", Version::V2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_is_the_process_s_own_group() {
        let v1 = ("/sys/fs/cgroup/memory/a/b".into(), Version::V1);
        assert_eq!(own_group("0::/c\n4:memory:/a/b\n"), Some(v1));
        assert_eq!(
            own_group("0::/c\n"),
            Some(("/sys/fs/cgroup/c".into(), Version::V2))
        );
        assert_eq!(own_group("1:cpu:/\n"), None);
    }

    #[test]
    fn the_kernel_enforces_the_cap_and_the_group_is_removed() {
        let Some(group) = MemoryCap::new(32 << 20).group else {
            return;
        };
        for (buffer, fits) in [("bs=1M", true), ("bs=64M", false)] {
            let mut dd = Command::new("dd");
            dd.args(["if=/dev/zero", "of=/dev/null", "count=1", buffer]);
            assert_eq!(group.wrap(&dd).output().unwrap().status.success(), fits);
            assert_eq!(group.has_oom_kill(), !fits);
        }
        let directory = group.directory.clone();
        drop(group);
        assert!(!directory.exists());
    }
}
