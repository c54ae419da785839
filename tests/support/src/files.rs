//! Copies directories that a running node may be changing.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use crate::wait::{SOON, wait_until};

/// Copies a file or directory over `to`, as `cp -rT` does.
///
/// Even an idle node renames and removes files, which makes `cp` fail. This opens every file before it copies any, and
/// starts again if one has vanished since it was listed.
pub fn copy(from: &Path, to: &Path) {
    assert!(from.exists(), "{} does not exist", from.display());
    let opened = wait_until("a complete list of files", SOON, || match open_all(from, to) {
        Err(error) if error.kind() != ErrorKind::NotFound => panic!("{}: {error}", from.display()),
        result => result,
    });
    for (mut source, target) in opened {
        let metadata = source.metadata().unwrap();
        if metadata.is_dir() {
            fs::create_dir_all(&target).unwrap();
        } else {
            io::copy(&mut source, &mut File::create(&target).unwrap()).unwrap();
        }
        fs::set_permissions(target, metadata.permissions()).unwrap();
    }
}

/// Opens `from` and everything below it, parents first. Each comes with the path of its copy.
fn open_all(from: &Path, to: &Path) -> io::Result<Vec<(File, PathBuf)>> {
    let source = File::open(from)?;
    let is_directory = source.metadata()?.is_dir();
    let mut opened = vec![(source, to.to_owned())];
    if is_directory {
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            opened.extend(open_all(&from.join(&name), &to.join(&name))?);
        }
    }
    Ok(opened)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::meanwhile;

    #[test]
    fn a_file_that_keeps_being_renamed_is_copied() {
        let from = tempfile::tempdir().unwrap();
        let log = from.path().join("log");
        fs::create_dir(&log).unwrap();
        fs::write(log.join("a"), "data").unwrap();
        let rename = |_| {
            fs::rename(log.join("a"), log.join("b")).unwrap();
            fs::rename(log.join("b"), log.join("a")).unwrap();
        };
        meanwhile(1, rename, || {
            for _ in 0..100 {
                let to = tempfile::tempdir().unwrap();
                copy(from.path(), to.path());
                let read = |name| fs::read_to_string(to.path().join(name));
                assert_eq!(read("log/a").or_else(|_| read("log/b")).unwrap(), "data");
            }
        });
    }
}
