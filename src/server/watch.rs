//! Notices that a set of files has changed, and loads them once they are at rest.
//!
//! It polls, because file system events miss a replaced symbolic link further up the path, which is how Kubernetes
//! updates a secret, and changes on a network file system.

use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::time::Duration;

use tokio::task::spawn_blocking;

/// A change takes effect at the second poll after it.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Files that are only valid together.
pub(crate) struct Watch {
    paths: Vec<PathBuf>,
    /// The files at the last poll.
    seen: Vec<Option<Stamp>>,
    /// The files that are in use. Empty at first, since they may have changed after the node read them.
    loaded: Vec<Option<Stamp>>,
    /// Why the last attempt failed.
    error: Option<String>,
}

/// Differs after a file was written or replaced, or its permissions changed.
#[derive(Clone, Debug, PartialEq)]
struct Stamp {
    inode: (u64, u64),
    size: u64,
    changed: (i64, i64),
    /// Reading a pipe or a device could block for ever.
    is_special: bool,
}

/// One stamp for each path; `None` for a missing file.
fn stamps(paths: &[PathBuf]) -> Vec<Option<Stamp>> {
    let stamp = |path: &PathBuf| {
        let file = path.metadata().ok()?;
        Some(Stamp {
            inode: (file.dev(), file.ino()),
            size: file.size(),
            changed: (file.ctime(), file.ctime_nsec()),
            is_special: !file.is_file() && !file.is_dir(),
        })
    };
    paths.iter().map(stamp).collect()
}

impl Watch {
    pub(crate) fn new(paths: Vec<PathBuf>) -> Watch {
        Watch {
            paths,
            seen: Vec::new(),
            loaded: Vec::new(),
            error: None,
        }
    }

    /// Returns the result of `load` if the files are not those in use, and did not change from the previous poll until
    /// `load` returned. All file access is on a blocking thread.
    pub(crate) async fn poll<T: Send + 'static>(
        &mut self,
        load: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if self.paths.is_empty() {
            return None;
        }
        let (paths, seen) = (self.paths.clone(), self.seen.clone());
        let is_pending = seen != self.loaded && !seen.iter().flatten().any(|stamp| stamp.is_special);
        let polled = spawn_blocking(move || {
            let value = (is_pending && stamps(&paths) == seen).then(load);
            let now = stamps(&paths);
            (value.filter(|_| now == seen), now)
        });
        let (value, now) = polled.await.ok()?;
        self.seen = now;
        value
    }

    /// Records whether the last value from [`Watch::poll`] is now in use, and returns an error that is new. After an
    /// error each poll tries again, because a certificate may become valid without a change.
    pub(crate) fn record(&mut self, result: anyhow::Result<()>) -> Option<String> {
        let error = result.err().map(|error| format!("{error:#}"));
        self.loaded = match error {
            Some(_) => Vec::new(),
            None => self.seen.clone(),
        };
        let before = std::mem::replace(&mut self.error, error);
        self.error.clone().filter(|error| before.as_ref() != Some(error))
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    async fn read(watch: &mut Watch) -> Option<String> {
        let path = watch.paths[0].clone();
        watch.poll(|| fs::read_to_string(path).unwrap_or_default()).await
    }

    /// Checks that exactly the second poll returns `expected`, and accepts it.
    async fn expect(watch: &mut Watch, expected: &str) {
        assert_eq!(read(watch).await, None);
        assert_eq!(read(watch).await.as_deref(), Some(expected));
        assert_eq!(watch.record(Ok(())), None);
        assert!(read(watch).await.is_none() && !watch.has_failed());
    }

    #[tokio::test]
    async fn a_swapped_link_is_loaded_and_a_failure_is_retried() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        let swap = |name: &str| {
            symlink(name, path("next")).unwrap();
            fs::rename(path("next"), path("..data")).unwrap();
        };
        for name in ["a", "b"] {
            fs::create_dir(path(name)).unwrap();
            fs::write(path(name).join("key"), name).unwrap();
        }
        symlink("..data/key", path("key")).unwrap();
        let mut watch = Watch::new(vec![path("key")]);
        for name in ["a", "b"] {
            swap(name);
            expect(&mut watch, name).await;
        }

        swap("missing");
        assert_eq!(read(&mut watch).await, None);
        for is_new in [true, false] {
            assert_eq!(read(&mut watch).await.as_deref(), Some(""));
            assert_eq!(watch.record(Err(anyhow::anyhow!("empty"))).is_some(), is_new);
            assert!(watch.has_failed());
        }
        swap("b");
        expect(&mut watch, "b").await;
    }

    #[tokio::test]
    async fn a_special_file_is_never_read() {
        let mut watch = Watch::new(vec!["/dev/null".into()]);
        for _ in 0..3 {
            assert_eq!(read(&mut watch).await, None);
        }
    }

    #[tokio::test]
    async fn a_file_that_changes_while_it_is_read_is_read_again() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        let mut watch = Watch::new(vec![path.clone()]);
        assert_eq!(read(&mut watch).await, None);
        assert_eq!(watch.poll(|| fs::write(path, "1").unwrap()).await, None);
        assert_eq!(read(&mut watch).await.as_deref(), Some("1"));
        watch.record(Ok(()));
        fs::write(&file, "12").unwrap();
        expect(&mut watch, "12").await;
    }
}
