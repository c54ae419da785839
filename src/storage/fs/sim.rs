//! An in-memory file system that simulates the worst behaviour of a real one.
//!
//! Unsynced writes can be read back, but a crash may lose any of their 512-byte sectors independently, so a write can
//! survive with holes. Directory entries not made durable by `sync_dir` may be lost too, newest first. As on Linux, a
//! failed sync loses its data although it stays readable, and the next sync succeeds. Directories themselves are
//! durable at once, and locks are always free.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use super::{File, Fs};
use crate::base::{lock, rng::Rng};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;

/// A simulated file system; clones are handles to the same one.
#[derive(Clone, Debug, Default)]
pub struct SimFs(Arc<Mutex<Disk>>);

/// An open simulated file. Its operations fail after a simulated crash or process kill.
#[derive(Debug)]
pub struct SimFile {
    disk: Arc<Mutex<Disk>>,
    id: u64,
    boot: u64,
}

#[derive(Debug, Default)]
struct Disk {
    files: BTreeMap<u64, Content>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    unsynced_names: Vec<NameChange>,
    dirs: BTreeSet<PathBuf>,
    /// Incremented to invalidate all open files.
    boot: u64,
    /// The number of writes, syncs and directory changes so far.
    operations: u64,
    syncs: u64,
    power_fails_at: Option<u64>,
    is_powered_off: bool,
    write_fails_at: Option<u64>,
    writes: u64,
    sync_fails_at: Option<u64>,
    free_space_bytes: Option<u64>,
    lacks_inodes: bool,
}

#[derive(Clone, Debug, Default)]
struct Content {
    seen: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

impl SimFs {
    /// Creates an empty disk of unlimited size.
    pub fn new() -> SimFs {
        SimFs::default()
    }

    /// Simulates a power failure and restart. The seed decides which unsynced data is lost. Invalidates all open files
    /// and clears injected failures.
    pub fn crash(&self, seed: u64) {
        let mut rng = Rng::new(seed);
        let mut disk = self.disk();
        disk.lose_names(&mut rng);
        for content in disk.files.values_mut() {
            content.lose(&mut rng);
        }
        disk.reboot();
    }

    /// Simulates killing the process. No data is lost, but all open files become invalid.
    pub fn kill_process(&self) {
        self.disk().reboot();
    }

    /// Cuts the power during the `n`-th change from now (1 is the next). That change and all later ones fail until
    /// [`SimFs::crash`].
    pub fn power_fails_at(&self, n: u64) {
        let mut disk = self.disk();
        disk.power_fails_at = Some(disk.operations + n);
    }

    /// Makes the `n`-th write from now (1 is the next) fail after writing half of its sectors.
    pub fn write_fails_at(&self, n: u64) {
        let mut disk = self.disk();
        disk.write_fails_at = Some(disk.writes + n);
    }

    /// Makes the `n`-th file sync from now (1 is the next) fail and lose the data that it should have saved.
    pub fn sync_fails_at(&self, n: u64) {
        let mut disk = self.disk();
        disk.sync_fails_at = Some(disk.syncs + n);
    }

    /// Sets the free space. `None` means unlimited.
    pub fn set_free_space_bytes(&self, bytes: Option<u64>) {
        self.disk().free_space_bytes = bytes;
    }

    /// Makes it impossible to create a file, whatever space is free.
    #[cfg(test)]
    pub(crate) fn set_lacks_inodes(&self, lacks_inodes: bool) {
        self.disk().lacks_inodes = lacks_inodes;
    }

    /// The number of changes so far: writes, syncs of files and directories, and changes to directory entries.
    pub fn operations(&self) -> u64 {
        self.disk().operations
    }

    /// The number of file syncs so far.
    pub fn syncs(&self) -> u64 {
        self.disk().syncs
    }

    /// Inverts bits of one byte, on disk and in memory, as a failing disk might. Returns `false` if there is no such
    /// byte.
    pub fn flip(&self, path: &Path, offset: usize, bits: u8) -> bool {
        let mut disk = self.disk();
        let Some(content) = disk.content_at(path) else {
            return false;
        };
        let Content { seen, durable, .. } = content;
        for bytes in [seen, durable] {
            let Some(byte) = bytes.get_mut(offset) else {
                return false;
            };
            *byte ^= bits;
        }
        true
    }

    /// Inverts one random bit, like [`SimFs::flip`], in a file that `which` selects. The choice depends only on the
    /// state of `rng`. Returns the file and offset, or `None` if all selected files are empty.
    pub fn flip_bit(&self, rng: &mut Rng, which: impl Fn(&Path) -> bool) -> Option<(PathBuf, usize)> {
        let files: Vec<(PathBuf, usize)> = {
            let disk = self.disk();
            let size = |id| {
                disk.files
                    .get(id)
                    .map_or(0, |c| c.seen.len().min(c.durable.len()))
            };
            let sizes = disk.names.iter().map(|(path, id)| (path.clone(), size(id)));
            sizes.filter(|(path, size)| *size > 0 && which(path)).collect()
        };
        let chosen = usize::try_from(rng.below(files.len().max(1) as u64)).ok()?;
        let (path, size) = files.into_iter().nth(chosen)?;
        let offset = usize::try_from(rng.below(size as u64)).ok()?;
        self.flip(&path, offset, 1 << rng.below(8))
            .then_some((path, offset))
    }

    /// Truncates a file, on disk and in memory. Returns `false` if it does not exist.
    pub fn truncate(&self, path: &Path, size_bytes: usize) -> bool {
        let mut disk = self.disk();
        let Some(content) = disk.content_at(path) else {
            return false;
        };
        content.seen.truncate(size_bytes);
        content.durable.truncate(size_bytes);
        true
    }

    /// An independent copy of the disk as it is now.
    pub fn copy(&self) -> SimFs {
        let disk = self.disk();
        let copy = Disk {
            files: disk.files.clone(),
            names: disk.names.clone(),
            durable_names: disk.durable_names.clone(),
            unsynced_names: disk.unsynced_names.clone(),
            dirs: disk.dirs.clone(),
            ..Disk::default()
        };
        SimFs(Arc::new(Mutex::new(copy)))
    }

    fn disk(&self) -> MutexGuard<'_, Disk> {
        lock(&self.0)
    }

    fn handle(&self, disk: &Disk, id: u64) -> SimFile {
        SimFile {
            disk: Arc::clone(&self.0),
            id,
            boot: disk.boot,
        }
    }
}

impl Disk {
    /// Counts a change. Fails if the power is cut during it, in which case the change may or may not survive.
    fn operation(&mut self) -> io::Result<()> {
        if self.is_powered_off {
            return Err(io::Error::other("simulated: no power"));
        }
        self.operations += 1;
        if self.power_fails_at == Some(self.operations) {
            self.is_powered_off = true;
            return Err(io::Error::other("simulated: the power fails"));
        }
        Ok(())
    }

    fn content_at(&mut self, path: &Path) -> Option<&mut Content> {
        let id = *self.names.get(path)?;
        self.files.get_mut(&id)
    }

    fn change_name(&mut self, change: NameChange) -> io::Result<()> {
        if self.is_powered_off {
            return self.operation();
        }
        change.apply(&mut self.names);
        self.unsynced_names.push(change);
        self.operation()
    }

    fn sync_names(&mut self, dir: &Path) {
        let changes = std::mem::take(&mut self.unsynced_names);
        for change in changes {
            if change.dir() == dir {
                change.apply(&mut self.durable_names);
            } else {
                self.unsynced_names.push(change);
            }
        }
    }

    /// Keeps a random prefix of each directory's unsynced changes, because a journal preserves their order.
    fn lose_names(&mut self, rng: &mut Rng) {
        let changes = std::mem::take(&mut self.unsynced_names);
        let mut lost: BTreeSet<PathBuf> = BTreeSet::new();
        for change in changes {
            if lost.contains(change.dir()) || rng.one_in(3) {
                lost.insert(change.dir().to_path_buf());
            } else {
                change.apply(&mut self.durable_names);
            }
        }
        self.names = self.durable_names.clone();
        let named: BTreeSet<u64> = self.names.values().copied().collect();
        self.files.retain(|id, _| named.contains(id));
    }

    fn reboot(&mut self) {
        self.boot += 1;
        self.is_powered_off = false;
        self.power_fails_at = None;
        self.write_fails_at = None;
        self.sync_fails_at = None;
    }

    fn take_space(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(free) = &mut self.free_space_bytes {
            *free = free
                .checked_sub(bytes)
                .ok_or_else(|| io::Error::from(io::ErrorKind::StorageFull))?;
        }
        Ok(())
    }
}

impl NameChange {
    fn dir(&self) -> &Path {
        let (NameChange::Create(path, _) | NameChange::Rename(_, path) | NameChange::Remove(path)) = self;
        path.parent().unwrap_or(Path::new(""))
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            NameChange::Create(path, id) => {
                names.insert(path.clone(), *id);
            }
            NameChange::Rename(from, to) => {
                if let Some(id) = names.remove(from) {
                    names.insert(to.clone(), id);
                }
            }
            NameChange::Remove(path) => {
                names.remove(path);
            }
        }
    }
}

impl Content {
    fn write(&mut self, bytes: &[u8], offset: usize) {
        put(&mut self.seen, bytes, offset);
        self.unsynced.push((offset, bytes.to_vec()));
    }

    fn sync(&mut self) {
        for (offset, bytes) in self.unsynced.drain(..) {
            put(&mut self.durable, &bytes, offset);
        }
    }

    /// Keeps all, none or a random subset of the unsynced sectors.
    fn lose(&mut self, rng: &mut Rng) {
        let (keep, of) = match rng.below(6) {
            0 => (0, 1),
            1 => (1, 1),
            2 => (1, 10),
            3 => (9, 10),
            _ => (1, 2),
        };
        for (start, bytes) in std::mem::take(&mut self.unsynced) {
            let mut offset = start;
            let mut rest = bytes.as_slice();
            while !rest.is_empty() {
                let in_sector = SECTOR_BYTES - offset % SECTOR_BYTES;
                let (sector, after) = rest.split_at(in_sector.min(rest.len()));
                if rng.below(of) < keep {
                    put(&mut self.durable, sector, offset);
                }
                offset += sector.len();
                rest = after;
            }
        }
        self.seen = self.durable.clone();
    }

    fn reread(&mut self) {
        self.seen = self.durable.clone();
        for (offset, bytes) in &self.unsynced {
            put(&mut self.seen, bytes, *offset);
        }
    }
}

/// Writes into a vector as into a file, extending it with zeroes if necessary.
fn put(content: &mut Vec<u8>, bytes: &[u8], offset: usize) {
    let end = offset.saturating_add(bytes.len());
    if content.len() < end {
        content.resize(end, 0);
    }
    if let Some(target) = content.get_mut(offset..end) {
        target.copy_from_slice(bytes);
    }
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        format!("{} is not there", path.display()),
    )
}

impl Fs for SimFs {
    type File = SimFile;
    type Lock = ();

    fn open(&self, path: &Path) -> io::Result<SimFile> {
        let disk = self.disk();
        let id = *disk.names.get(path).ok_or_else(|| not_found(path))?;
        Ok(self.handle(&disk, id))
    }

    fn create(&self, path: &Path) -> io::Result<SimFile> {
        let mut disk = self.disk();
        if disk.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if disk.lacks_inodes {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let id = disk.files.keys().next_back().map_or(0, |last| last + 1);
        disk.files.insert(id, Content::default());
        disk.change_name(NameChange::Create(path.to_path_buf(), id))?;
        Ok(self.handle(&disk, id))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        if !disk.names.contains_key(from) {
            return Err(not_found(from));
        }
        disk.change_name(NameChange::Rename(from.to_path_buf(), to.to_path_buf()))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        let size = disk.content_at(path).ok_or_else(|| not_found(path))?.seen.len();
        if let Some(free) = &mut disk.free_space_bytes {
            *free = free.saturating_add(size as u64);
        }
        disk.change_name(NameChange::Remove(path.to_path_buf()))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let disk = self.disk();
        if !disk.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let paths = disk.names.keys().chain(&disk.dirs);
        let in_dir = paths.filter(|path| path.parent() == Some(dir));
        let names = in_dir.filter_map(|path| path.file_name()?.to_str());
        let mut all: Vec<String> = names.map(str::to_owned).collect();
        all.sort();
        Ok(all)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        disk.operation()?;
        disk.sync_names(dir);
        Ok(())
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut disk = self.disk();
        for ancestor in dir.ancestors().filter(|path| !path.as_os_str().is_empty()) {
            disk.dirs.insert(ancestor.to_path_buf());
        }
        Ok(())
    }

    fn free_space_bytes(&self, _path: &Path) -> io::Result<u64> {
        Ok(self.disk().free_space_bytes.unwrap_or(u64::MAX))
    }

    fn lock(&self, _path: &Path) -> io::Result<Option<()>> {
        Ok(Some(()))
    }
}

impl SimFile {
    fn with<T>(&self, act: impl FnOnce(&mut Disk) -> io::Result<T>) -> io::Result<T> {
        let mut disk = lock(&self.disk);
        if disk.boot != self.boot {
            return Err(io::Error::other("simulated: opened by a process that is no more"));
        }
        act(&mut disk)
    }
}

fn content(disk: &mut Disk, id: u64) -> io::Result<&mut Content> {
    disk.files
        .get_mut(&id)
        .ok_or_else(|| io::ErrorKind::NotFound.into())
}

fn position(offset: u64) -> io::Result<usize> {
    usize::try_from(offset).map_err(|_| io::ErrorKind::FileTooLarge.into())
}

impl File for SimFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.with(|disk| {
            let start = position(offset)?;
            let seen = &content(disk, self.id)?.seen;
            let bytes = seen.get(start..start.saturating_add(buf.len()));
            buf.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn write_at(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.with(|disk| {
            if disk.is_powered_off {
                return disk.operation();
            }
            let offset = position(offset)?;
            disk.writes += 1;
            let fails = disk.write_fails_at == Some(disk.writes);
            let bytes = if fails {
                // A failed write also stops at a sector boundary.
                let end = (offset + bytes.len() / 2) / SECTOR_BYTES * SECTOR_BYTES;
                bytes.get(..end.saturating_sub(offset)).unwrap_or_default()
            } else {
                bytes
            };
            let size = content(disk, self.id)?.seen.len();
            let growth = offset.saturating_add(bytes.len()).saturating_sub(size);
            disk.take_space(growth as u64)?;
            content(disk, self.id)?.write(bytes, offset);
            disk.operation()?;
            if fails {
                return Err(io::Error::other("simulated: a failed write"));
            }
            Ok(())
        })
    }

    fn sync_data(&mut self) -> io::Result<()> {
        self.with(|disk| {
            disk.operation()?;
            disk.syncs += 1;
            let fails = disk.sync_fails_at == Some(disk.syncs);
            let content = content(disk, self.id)?;
            if fails {
                content.unsynced.clear();
                return Err(io::Error::other("simulated: a failed sync"));
            }
            content.sync();
            Ok(())
        })
    }

    fn size_bytes(&self) -> io::Result<u64> {
        self.with(|disk| Ok(content(disk, self.id)?.seen.len() as u64))
    }

    fn drop_cache(&self) -> io::Result<()> {
        self.with(|disk| {
            content(disk, self.id)?.reread();
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path() -> &'static Path {
        Path::new("d/f")
    }

    fn synced_file(fs: &SimFs, bytes: &[u8]) -> SimFile {
        fs.create_dir_all(Path::new("d")).unwrap();
        let mut file = fs.create(path()).unwrap();
        file.write_at(bytes, 0).unwrap();
        file.sync_data().unwrap();
        fs.sync_dir(Path::new("d")).unwrap();
        file
    }

    #[test]
    fn a_crash_keeps_what_was_synced_and_any_sectors_of_the_rest() {
        let mut kinds = BTreeSet::new();
        for seed in 0..100 {
            let fs = SimFs::new();
            let mut file = synced_file(&fs, &[1; 2048]);
            file.write_at(&[2; 1024], 512).unwrap();
            fs.crash(seed);
            assert!(file.size_bytes().is_err(), "an old handle is dead");
            let mut bytes = [0; 2048];
            fs.open(path()).unwrap().read_at(&mut bytes, 0).unwrap();
            assert!(
                bytes
                    .chunks(512)
                    .all(|sector| sector.iter().all(|b| *b == sector[0]))
            );
            assert_eq!((bytes[0], bytes[2047]), (1, 1));
            kinds.insert((bytes[512], bytes[1024]));
        }
        assert_eq!(kinds.len(), 4, "every subset is seen: {kinds:?}");
    }

    #[test]
    fn a_name_is_lost_unless_its_directory_was_synced() {
        let (mut kept, mut lost) = (0, 0);
        for seed in 0..20 {
            let fs = SimFs::new();
            synced_file(&fs, b"x");
            fs.create(Path::new("d/g")).unwrap();
            fs.crash(seed);
            let names = fs.list(Path::new("d")).unwrap();
            assert_eq!(names[0], "f");
            if names.len() == 2 { kept += 1 } else { lost += 1 }
        }
        assert!(kept > 0 && lost > 0);
    }

    #[test]
    fn a_failed_sync_loses_data_that_is_still_readable() {
        let fs = SimFs::new();
        let mut file = synced_file(&fs, b"old");
        file.write_at(b"new", 0).unwrap();
        fs.sync_fails_at(1);
        assert!(file.sync_data().is_err());
        let mut bytes = [0; 3];
        file.read_at(&mut bytes, 0).unwrap();
        assert_eq!(&bytes, b"new");
        file.sync_data().unwrap();
        file.drop_cache().unwrap();
        file.read_at(&mut bytes, 0).unwrap();
        assert_eq!(&bytes, b"old");
    }

    #[test]
    fn a_bit_can_be_flipped_in_a_chosen_file() {
        let fs = SimFs::new();
        drop(synced_file(&fs, &[0; 100]));
        drop(fs.create(Path::new("d/empty")).unwrap());
        let mut rng = Rng::new(1);
        assert_eq!(fs.flip_bit(&mut rng, |path| path != self::path()), None);
        let (flipped, offset) = fs.flip_bit(&mut rng, |_| true).unwrap();
        assert_eq!(flipped, path());
        for _ in 0..2 {
            let mut bytes = [0; 100];
            fs.open(path()).unwrap().read_at(&mut bytes, 0).unwrap();
            let ones: u32 = bytes.iter().map(|byte| byte.count_ones()).sum();
            assert!(ones == 1 && bytes[offset] != 0);
            fs.crash(1);
        }
    }

    #[test]
    fn failures_are_injected_on_request() {
        let fs = SimFs::new();
        let mut file = synced_file(&fs, b"old");
        fs.write_fails_at(2);
        file.write_at(b"a", 0).unwrap();
        assert!(file.write_at(b"b", 0).is_err());
        fs.set_free_space_bytes(Some(2));
        assert_eq!(
            file.write_at(b"1234567", 0).unwrap_err().kind(),
            io::ErrorKind::StorageFull
        );
        fs.power_fails_at(2);
        file.write_at(b"c", 0).unwrap();
        assert!(file.sync_data().is_err());
        assert!(file.write_at(b"d", 0).is_err());
        assert!(fs.rename(path(), Path::new("d/g")).is_err());
        fs.kill_process();
        assert_eq!(fs.list(Path::new("d")).unwrap(), ["f"]);
    }
}
