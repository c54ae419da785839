//! The memory that this process uses, and the memory that it may use.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::ptr::null_mut;

use crate::base::platform::MemoryUsage;

/// Disables transparent huge pages for this process, if the kernel allows it.
pub fn disable_huge_pages() {
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Measures the resident memory of this process.
#[derive(Debug)]
pub(crate) struct ResidentMemory {
    /// Stays open, so that measuring needs no file descriptor.
    statm: File,
}

impl ResidentMemory {
    pub(crate) fn open() -> io::Result<ResidentMemory> {
        let statm = File::open("/proc/self/statm")?;
        let mut memory = ResidentMemory { statm };
        memory.bytes().map(|_| memory)
    }

    /// One system call, because the event loop measures up to a hundred times a second.
    pub(crate) fn bytes(&mut self) -> io::Result<u64> {
        self.read().map(|(resident, _)| resident)
    }

    /// Without the pages of files, such as the program, which the kernel can drop.
    pub(crate) fn anonymous_bytes(&mut self) -> io::Result<u64> {
        self.read()
            .map(|(resident, shared)| resident.saturating_sub(shared))
    }

    fn read(&self) -> io::Result<(u64, u64)> {
        // The file starts with the total, the resident and the shared size, in pages. Each has at most 20 digits.
        let mut text = [b' '; 64];
        self.statm.read_at(&mut text, 0)?;
        let mut sizes = str::from_utf8(&text).unwrap_or_default().split(' ').skip(1);
        let mut next = || Some(sizes.next()?.parse::<u64>().ok()? * rustix::param::page_size() as u64);
        Ok(next().zip(next()).ok_or(io::ErrorKind::InvalidData)?)
    }
}

/// The smallest of the machine's memory and the limits of this process's cgroup and its ancestors.
pub(crate) fn available_memory_bytes() -> Option<u64> {
    available_bytes(read_file)
}

fn read_file(path: &Path) -> Option<String> {
    fs::read_to_string(path).ok()
}

fn available_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<u64> {
    usages(read).iter().map(|usage| usage.limit).min()
}

/// The memory of the machine, whatever a cgroup allows.
pub(crate) fn machine_memory_bytes() -> Option<u64> {
    Some(machine_usage(&read_file).limit)
}

/// Of the machine and these cgroups, the one with the least free memory.
pub(crate) fn memory_usage() -> Option<MemoryUsage> {
    usages(read_file).into_iter().min_by_key(|usage| usage.free)
}

/// A sandbox can hide `/proc/meminfo`, as systemd's `ProcSubset=pid` does. `sysinfo(2)` has the same total, but does
/// not tell how much of the page cache is available.
fn machine_usage(read: &impl Fn(&Path) -> Option<String>) -> MemoryUsage {
    let info = read("/proc/meminfo".as_ref()).unwrap_or_default();
    let limit = kibibytes_after(&info, "MemTotal:").unwrap_or_else(|| {
        let system = rustix::system::sysinfo();
        u64::try_from(u128::from(system.totalram) * u128::from(system.mem_unit)).unwrap_or(u64::MAX)
    });
    MemoryUsage {
        limit,
        free: kibibytes_after(&info, "MemAvailable:").unwrap_or(limit),
    }
}

fn usages(read: impl Fn(&Path) -> Option<String>) -> Vec<MemoryUsage> {
    let text = |path: &Path| read(path).unwrap_or_default();
    let [groups, mounts] = ["/proc/self/cgroup", "/proc/self/mountinfo"].map(|path| text(path.as_ref()));
    let dirs = mounts.lines().filter_map(|mount| cgroup_dirs(mount, &groups));
    let limited = dirs.flatten().filter_map(|dir| {
        let stat = text(&dir.join("memory.stat"));
        // Version 2 writes `max` for no limit. Version 1 also reports the ancestors that a container cannot see.
        let v2 = number_after(&text(&dir.join("memory.max")), "");
        // Above this, the kernel throttles the process so much that it cannot serve.
        let high = number_after(&text(&dir.join("memory.high")), "");
        let v1 = number_after(&text(&dir.join("memory.limit_in_bytes")), "");
        let inherited = number_after(&stat, "hierarchical_memory_limit ");
        Some(cgroup_usage(
            [v2, high, v1, inherited].into_iter().flatten().min()?,
            &stat,
        ))
    });
    limited.chain([machine_usage(&read)]).collect()
}

/// `stat` is the content of `memory.stat`.
fn cgroup_usage(limit: u64, stat: &str) -> MemoryUsage {
    let bytes = |v1, v2| number_after(stat, v1).or(number_after(stat, v2)).unwrap_or(0);
    MemoryUsage {
        limit,
        free: limit.saturating_sub(bytes("total_rss ", "anon ") + bytes("total_shmem ", "shmem ")),
    }
}

/// Whether the kernel can drop the pages of this file from memory.
pub(crate) fn is_on_disk(file: &File) -> bool {
    const TMPFS_AND_RAMFS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    rustix::fs::fstatfs(file).is_ok_and(|system| !TMPFS_AND_RAMFS.contains(&(system.f_type as u32)))
}

/// Gives a file to mimalloc as arenas, for the rest of the process. It must have no name and hold only zeroes, and
/// the caller must not change it afterwards.
#[allow(unsafe_code)]
pub(crate) fn allocate_from_file(file: &File) -> io::Result<()> {
    // mimalloc rejects an arena of 16 GiB or under 32 MiB.
    const ARENA_BYTES: usize = 4 << 30;
    let bytes = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let (is_committed, is_pinned, is_zero, any_node, is_exclusive) = (true, true, true, -1, false);
    // SAFETY: the mapping is new and never unmapped, and only the allocator gets its address.
    let arenas = unsafe {
        let start = libc::mmap(null_mut(), bytes, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Reading ahead would evict the pages in use.
        libc::madvise(start, bytes, libc::MADV_RANDOM);
        let add = |offset: &usize| {
            let (start, bytes) = (start.byte_add(*offset), (bytes - offset).min(ARENA_BYTES));
            libmimalloc_sys::mi_manage_os_memory_ex(
                start,
                bytes,
                is_committed,
                is_pinned,
                is_zero,
                any_node,
                is_exclusive,
                null_mut(),
            )
        };
        (0..bytes).step_by(ARENA_BYTES).take_while(add).count()
    };
    (arenas > 0)
        .then_some(())
        .ok_or_else(|| io::Error::other("the allocator rejected the file"))
}

/// If this line of `mountinfo` mounts a hierarchy that can limit memory, the directories in it of this process's cgroup
/// and its ancestors. `groups` is the content of `/proc/self/cgroup`.
fn cgroup_dirs(mount: &str, groups: &str) -> Option<Vec<PathBuf>> {
    let (mount, source) = mount.split_once(" - ")?;
    let has = |list: &str, name: &str| list.split(',').any(|item| item == name);
    let controller = match source.split(' ').collect::<Vec<_>>()[..] {
        ["cgroup2", ..] => "",
        ["cgroup", _, options] if has(options, "memory") => "memory",
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        has(controllers, controller).then_some(Path::new(path))
    })?;
    let mut fields = mount.split(' ').skip(3).map(unescape);
    let (root, mount_point) = (fields.next()?, fields.next()?);
    // A container may see only its own part of the hierarchy.
    let visible = group.strip_prefix(root).ok()?;
    Some(visible.ancestors().map(|dir| mount_point.join(dir)).collect())
}

/// Decodes a path in `mountinfo`. The names of systemd's cgroups often contain a backslash.
fn unescape(field: &str) -> PathBuf {
    field.replace("\\040", " ").replace("\\134", "\\").into()
}

/// In bytes.
pub(super) fn kibibytes_after(text: &str, prefix: &str) -> Option<u64> {
    number_after(text, prefix).map(|kibibytes| kibibytes << 10)
}

pub(super) fn number_after(text: &str, prefix: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(prefix))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_cache_counts_as_free_in_both_versions() {
        let (limit, free) = (100, 30);
        for stat in [
            "anon 60\nfile 35\nshmem 10\nfile_dirty 2\nfile_writeback 3\nanon_thp 9",
            "rss 1\nshmem 1\ntotal_rss 60\ntotal_shmem 10\ntotal_dirty 2\ntotal_writeback 3",
        ] {
            assert_eq!(cgroup_usage(limit, stat), MemoryUsage { limit, free });
        }
    }

    const UNLIMITED_V1: &str = "9223372036854771712\n";

    /// The available bytes on a machine with 1,024,000. `files` are below `/cg`.
    fn available(groups: &str, mounts: &str, files: &[(&str, &str)]) -> Option<u64> {
        available_bytes(|path| {
            let text = match path.to_str().unwrap() {
                "/proc/meminfo" => "MemTotal:       1000 kB\nMemFree:  10 kB\n",
                "/proc/self/cgroup" => groups,
                "/proc/self/mountinfo" => mounts,
                _ => {
                    files
                        .iter()
                        .find(|(name, _)| Path::new("/cg").join(name) == path)?
                        .1
                }
            };
            Some(text.into())
        })
    }

    #[test]
    fn the_smallest_limit_of_a_v2_cgroup_and_its_ancestors_applies() {
        let mounts =
            "22 1 8:1 / / rw - ext4 /dev/sda rw\n30 22 0:26 / /cg rw shared:4 - cgroup2 cgroup2 rw\n";
        let files = [
            ("pods/memory.max", "500\n"),
            ("pods/a/memory.max", "max\n"),
            ("pods/a/b/memory.max", "700\n"),
            ("pods/c/memory.max", "100\n"),
        ];
        assert_eq!(available("0::/pods/a/b\n", mounts, &files), Some(500));
        assert_eq!(available("0::/pods/c\n", mounts, &files), Some(100));
        assert_eq!(available("0::/other\n", mounts, &files), Some(1_024_000));
        assert_eq!(available("0::/\n", mounts, &[("memory.max", "300\n")]), Some(300));
        for (max, high, expected) in [
            ("max", "200", 200),
            ("300", "200", 200),
            ("300", "400", 300),
            ("300", "max", 300),
        ] {
            let files = [("memory.max", max), ("memory.high", high)];
            assert_eq!(available("0::/unit\n", mounts, &files), Some(expected));
        }
    }

    #[test]
    fn a_v1_cgroup_is_found_on_a_host_and_in_a_container() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/a\\x2db/c\n0::/\n";
        let host = "31 22 0:27 / /cg/memory rw - cgroup cgroup rw,memory\n";
        let files = [
            ("memory/memory.limit_in_bytes", UNLIMITED_V1),
            ("memory/a\\x2db/memory.limit_in_bytes", "400\n"),
        ];
        assert_eq!(available(groups, host, &files), Some(400));
        let container = "31 22 0:27 /a\\134x2db/c /cg/memory ro - cgroup cgroup rw,memory\n";
        assert_eq!(available(groups, container, &files), Some(1_024_000));
        let stat = [("memory/memory.stat", "rss 1\nhierarchical_memory_limit 400\n")];
        assert_eq!(available(groups, container, &stat), Some(400));
    }

    #[test]
    fn resident_memory_agrees_with_the_status_file() {
        let reported =
            || kibibytes_after(&fs::read_to_string("/proc/self/status").unwrap(), "VmRSS:").unwrap();
        let mut memory = ResidentMemory::open().unwrap();
        // Other tests allocate meanwhile.
        assert!((0..1000).any(|_| memory.bytes().unwrap().abs_diff(reported()) < 1 << 20));
    }

    #[test]
    fn without_proc_the_kernel_reports_the_same_total() {
        assert_eq!(available_bytes(|_| None), machine_memory_bytes());
    }
}
