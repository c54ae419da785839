//! The file system that holds the servers' files. Its journal decides what a sync costs.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use rustix::fs::{major, minor};

pub static NAME: LazyLock<String> = LazyLock::new(|| name(&tempfile::env::temp_dir()));

fn name(dir: &Path) -> String {
    let found = Command::new("findmnt")
        .args(["-no", "FSTYPE", "-T"])
        .arg(dir)
        .output();
    let kinds = found.map_or(String::new(), |found| {
        String::from_utf8_lossy(&found.stdout).into()
    });
    // The last mount hides the earlier ones.
    match kinds.lines().last() {
        Some("ext4") => match has_journal(dir) {
            Some(true) => "ext4 with a journal",
            Some(false) => "ext4 without a journal",
            None => "ext4",
        },
        kind => kind.unwrap_or("unknown file system"),
    }
    .into()
}

fn has_journal(dir: &Path) -> Option<bool> {
    let number = fs::metadata(dir).ok()?.dev();
    let device = fs::read_link(format!("/sys/dev/block/{}:{}", major(number), minor(number))).ok()?;
    let task = Path::new("/sys/fs/ext4")
        .join(device.file_name()?)
        .join("journal_task");
    Some(fs::read_to_string(task).ok()?.trim() != "<none>")
}
