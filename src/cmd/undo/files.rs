//! The history of a node as a read-only file system, over `RAFT BACKUP FILES` and `RAFT BACKUP READ`.

use std::cell::RefCell;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::runtime::Runtime;

use crate::base::lock;
use crate::cmd::remote::{Link, Reply, Request, request};
use crate::storage::fs::{File, Fs};
use crate::storage::history_files::PART_MAX_BYTES;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// What one round trip fetches, except at the start of a file, where the reader often needs only the header.
const READ_AHEAD_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct RemoteFs {
    runtime: Arc<Runtime>,
    /// After the first failure, its description.
    link: Arc<Mutex<Result<Link, String>>>,
}

impl RemoteFs {
    pub(super) fn new(runtime: Arc<Runtime>, link: Link) -> RemoteFs {
        let link = Arc::new(Mutex::new(Ok(link)));
        RemoteFs { runtime, link }
    }

    /// Why the connection has failed. The reader skips some files that it cannot read, and would name another cause.
    pub(super) fn failure(&self) -> Option<String> {
        lock(&self.link).as_ref().err().cloned()
    }

    /// Returns the elements of each reply.
    fn ask(&self, requests: &[Request]) -> io::Result<Vec<Vec<Reply>>> {
        let mut state = lock(&self.link);
        let link = state.as_mut().map_err(|text| io::Error::other(text.clone()))?;
        let replies = self
            .runtime
            .block_on(link.pipeline(requests, Some(REPLY_TIMEOUT)));
        let replies = replies.inspect_err(|error| *state = Err(error.to_string()))?;
        let elements = |reply: Reply| match reply {
            Reply::Nil => Err(io::ErrorKind::NotFound.into()),
            reply => reply.into_list().map_err(io::Error::other),
        };
        replies.into_iter().map(elements).collect()
    }

    /// Returns the size of a file, and the bytes that it has in this range.
    fn read(&self, name: &Bytes, offset: u64, length: usize) -> io::Result<(u64, Vec<u8>)> {
        let part = |at: usize| {
            let (offset, length) = (offset + at as u64, (length - at).min(PART_MAX_BYTES));
            request![
                "RAFT",
                "BACKUP",
                "READ",
                name.clone(),
                offset.to_string(),
                length.to_string()
            ]
        };
        let requests: Vec<_> = (0..length.max(1)).step_by(PART_MAX_BYTES).map(part).collect();
        let (mut size_bytes, mut bytes) = (0, Vec::with_capacity(length));
        for reply in self.ask(&requests)? {
            let [Reply::Integer(size), Reply::Value(part)] = reply.as_slice() else {
                return Err(io::Error::other("unexpected reply to RAFT BACKUP READ"));
            };
            size_bytes = size.unsigned_abs();
            bytes.extend_from_slice(part);
        }
        Ok((size_bytes, bytes))
    }
}

/// The node looks a file up by its name alone.
fn name_of(path: &Path) -> Bytes {
    Bytes::copy_from_slice(path.file_name().unwrap_or_default().as_encoded_bytes())
}

fn read_only<T>() -> io::Result<T> {
    Err(io::ErrorKind::ReadOnlyFilesystem.into())
}

impl Fs for RemoteFs {
    type File = RemoteFile;
    type Lock = ();

    fn open(&self, path: &Path) -> io::Result<RemoteFile> {
        let name = name_of(path);
        Ok(RemoteFile {
            size_bytes: self.read(&name, 0, 0)?.0,
            fs: self.clone(),
            name,
            window: RefCell::default(),
        })
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let names = self.ask(&[request!["RAFT", "BACKUP", "FILES", name_of(dir)]])?;
        let names = names.iter().flatten().filter_map(Reply::as_string);
        Ok(names.map(|name| String::from_utf8_lossy(name).into()).collect())
    }

    fn create(&self, _path: &Path) -> io::Result<RemoteFile> {
        read_only()
    }

    fn rename(&self, _from: &Path, _to: &Path) -> io::Result<()> {
        read_only()
    }

    fn remove(&self, _path: &Path) -> io::Result<()> {
        read_only()
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        read_only()
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        read_only()
    }

    fn free_space_bytes(&self, _path: &Path) -> io::Result<u64> {
        read_only()
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<()>> {
        read_only()
    }
}

pub(super) struct RemoteFile {
    fs: RemoteFs,
    name: Bytes,
    size_bytes: u64,
    /// The offset and the bytes of the last download.
    window: RefCell<(u64, Vec<u8>)>,
}

impl RemoteFile {
    fn copy_from_window(&self, buf: &mut [u8], offset: u64) -> Option<()> {
        let (start, bytes) = &*self.window.borrow();
        let at = usize::try_from(offset.checked_sub(*start)?).ok()?;
        buf.copy_from_slice(bytes.get(at..)?.get(..buf.len())?);
        Some(())
    }
}

impl File for RemoteFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if self.copy_from_window(buf, offset).is_some() {
            return Ok(());
        }
        let ahead = self
            .size_bytes
            .saturating_sub(offset)
            .min(READ_AHEAD_BYTES as u64);
        let length = buf.len().max(if offset == 0 { 0 } else { ahead as usize });
        self.window
            .replace((offset, self.fs.read(&self.name, offset, length)?.1));
        let copied = self.copy_from_window(buf, offset);
        copied.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.size_bytes)
    }

    fn write_at(&mut self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        read_only()
    }

    fn sync_data(&mut self) -> io::Result<()> {
        read_only()
    }

    fn drop_cache(&self) -> io::Result<()> {
        Ok(())
    }
}
