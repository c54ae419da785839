//! Names backups by their time, and deletes old ones.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use time::OffsetDateTime;

/// The name of a backup with all digits replaced by zero. Files with other names are never deleted.
const PATTERN: &str = "backup-0000-00-00T000000.000Z.raftline";

/// The path for a backup taken now. Names sort by time.
pub(super) fn next_file(directory: &Path) -> PathBuf {
    let now = OffsetDateTime::now_utc();
    let (hour, minute, second, milli) = now.to_hms_milli();
    directory.join(format!(
        "backup-{}T{hour:02}{minute:02}{second:02}.{milli:03}Z.raftline",
        now.date()
    ))
}

/// Deletes all but `keep` backups, and the remains of interrupted ones. `latest` stays even if the clock has gone back.
pub(super) fn prune(directory: &Path, latest: &Path, keep: usize) -> io::Result<()> {
    let mut others = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry
            .file_name()
            .to_string_lossy()
            .replace(|c: char| c.is_ascii_digit(), "0");
        match (name.strip_prefix(PATTERN), entry.path()) {
            (Some(""), path) if path != latest => others.push(path),
            (Some(".tmp"), path) if path.as_path() < latest => fs::remove_file(path)?,
            _ => {}
        }
    }
    others.sort();
    others
        .iter()
        .rev()
        .skip(keep.saturating_sub(1))
        .try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_backups_are_deleted() {
        let directory = tempfile::tempdir().unwrap();
        let of_year = |year| directory.path().join(PATTERN.replacen("0000", year, 1));
        let files = [
            (of_year("2001"), true),
            (of_year("2000").with_extension("raftline.tmp"), false),
            (of_year("2000").with_extension("raftline.gz"), true),
            (next_file(directory.path()), false),
            (of_year("9999"), true),
            (directory.path().join("monday.raftline"), true),
        ];
        files.iter().for_each(|(path, _)| fs::write(path, "").unwrap());
        prune(directory.path(), &files[0].0, 2).unwrap();
        for (path, stays) in files {
            assert_eq!(path.exists(), stays, "{path:?}");
        }
    }
}
