//! Small file systems for tests that fill a disk. Mounting one needs root.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::process::Command;

use support::cluster::Cluster;
use support::tools::skip;

/// A mounted tmpfs, unmounted on drop.
pub struct Tmpfs {
    dir: PathBuf,
}

impl Tmpfs {
    /// Whether this process can mount one. If not, the test is reported as skipped.
    pub fn is_available() -> bool {
        let dir = tempfile::tempdir().unwrap();
        let mounted = Tmpfs::mount(dir.path(), 1);
        mounted
            .map_err(|error| skip(&format!("cannot mount a tmpfs: {error}")))
            .is_ok()
    }

    /// Restarts node `id` with its data directory on a new file system of this size.
    pub fn under(cluster: &mut Cluster, id: u64, size_mib: u64) -> Tmpfs {
        cluster.terminate(id);
        let dir = cluster.data_folder(id);
        let moved = dir.with_extension("moved");
        fs::rename(&dir, &moved).unwrap();
        fs::create_dir(&dir).unwrap();
        let tmpfs = Tmpfs::mount(&dir, size_mib).unwrap();
        run(Command::new("cp")
            .args(["-a", "--sparse=never"])
            .arg(moved.join("."))
            .arg(&dir))
        .unwrap();
        cluster.restart(id);
        cluster.whole();
        tmpfs
    }

    pub fn mount(dir: &Path, size_mib: u64) -> io::Result<Tmpfs> {
        run(Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={size_mib}m"), "tmpfs"])
            .arg(dir))?;
        Ok(Tmpfs { dir: dir.into() })
    }

    /// Takes all free space, as another process would.
    pub fn fill(&self) {
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(self.dir.join("filler"))
            .unwrap();
        assert_eq!(
            io::copy(&mut io::repeat(1), &mut file).unwrap_err().kind(),
            ErrorKind::StorageFull
        );
    }

    /// Gives back what [`Tmpfs::fill`] took.
    pub fn free(&self) {
        fs::remove_file(self.dir.join("filler")).unwrap();
    }

    pub fn used_mib(&self) -> u64 {
        let stat = rustix::fs::statvfs(&self.dir).unwrap();
        ((stat.f_blocks - stat.f_bfree) * stat.f_frsize) >> 20
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        // Lazily, since the node may still be running.
        let _ = run(Command::new("umount").arg("-l").arg(&self.dir));
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())),
    }
}
