//! A read-only view of the real file system, for inspecting a data directory as startup would.

use std::fs;
use std::io;
use std::path::Path;

use super::real::{RealLock, lock_if_free, read_at};
use super::{File, Fs, RealFs};

/// The real file system, except that writes, renames and removals are ignored.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrozenFs;

/// A file of [`FrozenFs`]. `None` stands for a newly created file, which stays empty.
#[derive(Debug)]
pub struct FrozenFile(Option<fs::File>);

impl Fs for FrozenFs {
    type File = FrozenFile;
    /// `None` if there is no lock file, as may happen in a copy of a directory.
    type Lock = Option<RealLock>;

    fn open(&self, path: &Path) -> io::Result<FrozenFile> {
        fs::File::open(path).map(|file| FrozenFile(Some(file)))
    }

    fn create(&self, _path: &Path) -> io::Result<FrozenFile> {
        Ok(FrozenFile(None))
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealFs.list(dir)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_space_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(u64::MAX)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Option<RealLock>>> {
        match fs::File::open(path) {
            Ok(file) => Ok(lock_if_free(file)?.map(Some)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(None)),
            Err(error) => Err(error),
        }
    }
}

impl File for FrozenFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        match &self.0 {
            Some(file) => read_at(file, buf, offset),
            None => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_at(&mut self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Ok(())
    }

    fn sync_data(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.0.as_ref().map_or(Ok(0), |file| Ok(file.metadata()?.len()))
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
}
