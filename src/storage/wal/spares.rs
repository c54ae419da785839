//! A pool of preallocated files (spares) that become log segments.
//!
//! A segment is zero-filled before use, which takes too long for an append to wait, so [`SparePreparer`] keeps one
//! ready on its own thread. Obsolete segments are recycled without erasure: their sectors carry a lower segment number,
//! which marks them as stale.
//!
//! Preallocation shares the disk with the log, and all nodes switch segments at about the same entry. It is therefore
//! paced by the log: it pauses when well ahead, and takes larger steps under heavy writes.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::WalOptions;
use super::segment::{Name, write};
use crate::base::lock;
use crate::storage::datadir::{Fsync, has_size, has_space, sync_dir};
use crate::storage::error::DiskError;
use crate::storage::fs::Fs;

/// The minimum and maximum zeroed per sync. An append may have to wait behind one step.
const STEP_BYTES: u64 = 256 * 1024;
const STEP_MAX_BYTES: u64 = 4 * 1024 * 1024;

/// The pause between steps while ahead of the log: 64 MiB take 13 s.
const REST: Duration = Duration::from_millis(50);

/// How many times faster a spare should grow than the log fills its segment.
const LEAD: u64 = 2;

/// How many files are kept ready.
const WANTED: usize = 1;

/// The maximum number of recycled segments kept. By default a snapshot frees four or five while one spare is ready, so
/// a lower limit would delete one file and zero-fill another after every snapshot.
const RECYCLED_MAX: usize = 6;

/// The spares of one log, shared between the log and the thread that makes them.
#[derive(Debug, Default)]
pub(crate) struct Pool {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    ready: Vec<PathBuf>,
    /// The number of the next spare, larger than that of any spare there is.
    next: u32,
    closed: bool,
    /// Free space in the active segment; 0 until the log reports it.
    free_bytes: u64,
    /// Wake the paused preparer when free space falls to this.
    wake_at_free_bytes: Option<u64>,
}

impl Pool {
    /// A pool of these files.
    pub(crate) fn new(ready: Vec<PathBuf>, next: u32) -> Arc<Pool> {
        let state = State {
            ready,
            next,
            ..State::default()
        };
        Arc::new(Pool {
            state: Mutex::new(state),
            changed: Condvar::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Takes a spare, if one is ready.
    pub(crate) fn take(&self) -> Option<PathBuf> {
        let taken = self.state().ready.pop();
        self.changed.notify_all();
        taken
    }

    /// Returns an unused spare name.
    pub(crate) fn reserve(&self, dir: &Path) -> PathBuf {
        let mut state = self.state();
        let number = state.next;
        state.next = number.saturating_add(1);
        Name::spare(dir, number)
    }

    /// Returns a name for a recycled segment, to pass to [`Pool::put`]; `None` if the pool is full.
    pub(crate) fn reserve_for_recycled(&self, dir: &Path) -> Option<PathBuf> {
        let enough = self.state().ready.len() >= RECYCLED_MAX;
        (!enough).then(|| self.reserve(dir))
    }

    /// Adds a spare, durable under its name.
    pub(crate) fn put(&self, spare: PathBuf) {
        self.state().ready.push(spare);
        self.changed.notify_all();
    }

    /// Forgets the spares for which `keep` returns `false`.
    pub(crate) fn retain(&self, keep: impl Fn(&PathBuf) -> bool) {
        self.state().ready.retain(keep);
        self.changed.notify_all();
    }

    /// Removes and returns the spares beyond `WANTED`.
    pub(crate) fn release(&self) -> Vec<PathBuf> {
        let mut state = self.state();
        let kept = WANTED.min(state.ready.len());
        state.ready.split_off(kept)
    }

    /// Reports the space left in the active segment after a write.
    pub(crate) fn note_free_space(&self, free_bytes: u64) {
        let mut state = self.state();
        state.free_bytes = free_bytes;
        if state.wake_at_free_bytes.take_if(|at| free_bytes <= *at).is_some() {
            self.changed.notify_all();
        }
    }

    /// Waits until the active segment's free space falls to `free_bytes`, or for `most`. Returns the free space.
    fn rest(&self, free_bytes: u64, most: Duration) -> u64 {
        let mut state = self.state();
        state.wake_at_free_bytes = Some(free_bytes);
        let has_time = |state: &mut State| !state.closed && state.free_bytes > free_bytes;
        let waited = self.changed.wait_timeout_while(state, most, has_time);
        waited.unwrap_or_else(PoisonError::into_inner).0.free_bytes
    }

    fn is_closed(&self) -> bool {
        self.state().closed
    }

    /// Ends the thread that makes spares, at its next step.
    pub(crate) fn close(&self) {
        self.state().closed = true;
        self.changed.notify_all();
    }
}

/// Preallocates the next segment in the background. There is one per log.
pub struct SparePreparer<F: Fs> {
    fs: F,
    options: WalOptions,
    /// The free space that a new spare must leave.
    reserve_bytes: u64,
    pool: Arc<Pool>,
    /// The directory stays locked until nothing writes to it any more.
    _lock: Arc<F::Lock>,
}

impl<F: Fs> SparePreparer<F> {
    pub(crate) fn new(fs: F, options: &WalOptions, pool: Arc<Pool>, lock: Arc<F::Lock>) -> Self {
        SparePreparer {
            fs,
            options: options.clone(),
            reserve_bytes: 0,
            pool,
            _lock: lock,
        }
    }

    /// Makes no spare that would leave less than `bytes` free.
    pub(crate) fn leave_free(&mut self, bytes: u64) {
        self.reserve_bytes = bytes;
    }

    /// Keeps a spare ready until the storage is dropped. Run it on its own thread, and join that before reopening the
    /// directory, because it holds the lock.
    ///
    /// # Errors
    /// Preallocation failed and the partial file was removed. The log is unaffected, and allocates synchronously while
    /// no spare is ready. The call may be retried.
    pub fn run(&self) -> Result<(), DiskError> {
        loop {
            {
                let state = self.pool.state();
                let lacks_none = |state: &mut State| !state.closed && state.ready.len() >= WANTED;
                let waited = self.pool.changed.wait_while(state, lacks_none);
                if waited.unwrap_or_else(PoisonError::into_inner).closed {
                    return Ok(());
                }
            }
            match self.prepare_resting(REST) {
                Err(_) if self.pool.is_closed() => return Ok(()),
                done => done?,
            };
        }
    }

    /// Creates a spare if one is missing, and returns whether it did. This writes a whole segment.
    ///
    /// # Errors
    /// See [`SparePreparer::run`].
    pub fn prepare(&self) -> Result<bool, DiskError> {
        self.prepare_resting(Duration::ZERO)
    }

    fn prepare_resting(&self, rest: Duration) -> Result<bool, DiskError> {
        if self.pool.state().ready.len() >= WANTED {
            return Ok(false);
        }
        let (dir, size_bytes) = (&self.options.dir, self.options.segment_size_bytes);
        // Leave the remaining space to the log, and to a snapshot that frees more. Both need some above the reserve.
        let left_bytes = size_bytes.max(self.reserve_bytes.saturating_add(size_bytes / 2));
        if !has_space(&self.fs, dir, size_bytes.saturating_add(left_bytes)) {
            let full = io::Error::from(io::ErrorKind::StorageFull);
            return Err(DiskError::with("create a spare segment in", dir)(full));
        }
        let mut free_before = self.pool.state().free_bytes;
        let next_step = |done_bytes: u64| {
            let free = self.pool.rest(size_bytes - done_bytes / LEAD, rest);
            step_beside(std::mem::replace(&mut free_before, free).saturating_sub(free))
        };
        let path = make(&self.fs, &self.options, size_bytes, next_step, &self.pool)?;
        self.pool.put(path);
        Ok(true)
    }
}

impl<F: Fs> std::fmt::Debug for SparePreparer<F> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SparePreparer")
            .field("dir", &self.options.dir)
            .finish_non_exhaustive()
    }
}

/// The next step's size, given what the log wrote during the last one. The disk alternates between the two, so smaller
/// steps than the log's would never finish in time.
fn step_beside(logged_bytes: u64) -> u64 {
    (LEAD * logged_bytes / STEP_BYTES * STEP_BYTES).clamp(STEP_BYTES, STEP_MAX_BYTES)
}

/// Creates a spare synchronously, without adding it to the pool.
pub(crate) fn make_now<F: Fs>(
    fs: &F,
    options: &WalOptions,
    size_bytes: u64,
    pool: &Pool,
) -> Result<PathBuf, DiskError> {
    // One sync at the end is the fastest; the caller waits for it anyway.
    make(fs, options, size_bytes, |_| STEP_MAX_BYTES, pool)
}

/// `next_step` maps the bytes written so far to the size of the next write.
fn make<F: Fs>(
    fs: &F,
    options: &WalOptions,
    size_bytes: u64,
    next_step: impl FnMut(u64) -> u64,
    pool: &Pool,
) -> Result<PathBuf, DiskError> {
    let path = pool.reserve(&options.dir);
    // A temporary name, so that recovery removes a partial file.
    let tmp = path.with_extension("tmp");
    let made = write_zeroes(fs, &tmp, size_bytes, &options.fsync, next_step, pool)
        .and_then(|()| fs.rename(&tmp, &path).map_err(DiskError::with("rename", &tmp)))
        .map_err(DiskError::retryable_if_full)
        .and_then(|()| sync_dir(fs, &options.dir, options.fsync.is_on()));
    if let Err(error) = made {
        // Gives the space back on a full disk. If that fails too, the next start removes it.
        for name in [&tmp, &path] {
            let _ = fs.remove(name);
        }
        return Err(error);
    }
    Ok(path)
}

/// Syncs after each step, so that the log's next batch never waits behind much data in the disk's queue.
fn write_zeroes<F: Fs>(
    fs: &F,
    path: &Path,
    size_bytes: u64,
    fsync: &Fsync,
    mut next_step: impl FnMut(u64) -> u64,
    pool: &Pool,
) -> Result<(), DiskError> {
    let mut file = fs.create(path).map_err(DiskError::with("create", path))?;
    // One zeroed allocation is cheaper than a growing one, whose pages would all be written.
    let zeroes = vec![0; STEP_MAX_BYTES.min(size_bytes) as usize];
    let mut at = 0;
    while at < size_bytes {
        let step = next_step(at).min(size_bytes - at) as usize;
        let step = zeroes.get(..step).unwrap_or(&zeroes);
        if pool.is_closed() {
            let closed = io::Error::other("the storage was closed");
            return Err(DiskError::with("finish", path)(closed));
        }
        write(&mut file, step, at, fsync.is_on()).map_err(DiskError::with("write", path))?;
        at += step.len() as u64;
    }
    Ok(())
}

/// Finds reusable spares from an earlier process and removes the rest.
pub(crate) fn find<F: Fs>(
    fs: &F,
    dir: &Path,
    size_bytes: u64,
    names: &[String],
) -> Result<Arc<Pool>, DiskError> {
    let (mut ready, mut next) = (Vec::new(), 1);
    for name in names {
        let path = dir.join(name);
        let keep = match Name::parse(name) {
            Some(Name::Spare(number)) => {
                next = next.max(number.saturating_add(1));
                // Discard it if it is unreadable or segment_size has changed.
                has_size(fs, &path, size_bytes)
            }
            Some(Name::Temporary) => false,
            _ => continue,
        };
        if keep {
            ready.push(path);
        } else {
            fs.remove(&path).map_err(DiskError::with("remove", &path))?;
        }
    }
    Ok(Pool::new(ready, next))
}

#[cfg(test)]
mod tests {
    use std::thread::{self, JoinHandle};
    use std::time::Instant;

    use super::*;
    use crate::storage::fs::{File, SimFs};

    fn preparer(fs: &SimFs) -> SparePreparer<SimFs> {
        let dir = Path::new("log");
        fs.create_dir_all(dir).unwrap();
        let options = WalOptions {
            dir: dir.into(),
            segment_size_bytes: 1 << 20,
            fsync: Fsync::new(true),
        };
        SparePreparer::new(fs.clone(), &options, Pool::new(Vec::new(), 1), Arc::new(()))
    }

    #[test]
    fn one_spare_is_kept_ready_and_found_again() {
        let fs = SimFs::new();
        let preparer = preparer(&fs);
        assert!(preparer.prepare().unwrap());
        assert!(!preparer.prepare().unwrap());
        fs.crash(1);
        let names = fs.list(Path::new("log")).unwrap();
        let pool = find(&fs, Path::new("log"), 1 << 20, &names).unwrap();
        let path = pool.take().unwrap();
        assert_eq!(fs.open(&path).unwrap().size_bytes().unwrap(), 1 << 20);
        assert!(pool.take().is_none());
    }

    #[test]
    fn an_unfinished_spare_or_one_of_another_size_is_removed() {
        let fs = SimFs::new();
        let preparer = preparer(&fs);
        preparer.prepare().unwrap();
        fs.create(Path::new("log/0000000007.tmp")).unwrap();
        let names = fs.list(Path::new("log")).unwrap();
        find(&fs, Path::new("log"), 1 << 21, &names).unwrap();
        assert!(fs.list(Path::new("log")).unwrap().is_empty());
    }

    #[test]
    fn a_spare_that_fails_on_a_full_disk_leaves_no_file_and_can_be_retried() {
        let fs = SimFs::new();
        let preparer = preparer(&fs);
        fs.set_free_space_bytes(Some(700_000));
        assert!(preparer.prepare().unwrap_err().is_full());
        let made = make_now(&fs, &preparer.options, 1 << 20, &preparer.pool);
        assert!(made.unwrap_err().is_full());
        assert!(fs.list(Path::new("log")).unwrap().is_empty());
        assert_eq!(fs.free_space_bytes(Path::new("log")).unwrap(), 700_000);
        fs.set_free_space_bytes(None);
        assert!(preparer.prepare().unwrap());
    }

    /// A preparer whose pauses never time out, and a log that has just started a segment.
    fn resting() -> (Arc<Pool>, JoinHandle<Result<bool, DiskError>>) {
        let preparer = preparer(&SimFs::new());
        let pool = Arc::clone(&preparer.pool);
        pool.note_free_space(1 << 20);
        (
            pool,
            thread::spawn(move || preparer.prepare_resting(Duration::MAX)),
        )
    }

    fn wait_until(what: &str, is_so: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(60);
        while !is_so() {
            assert!(Instant::now() < deadline, "never: {what}");
            thread::yield_now();
        }
    }

    #[test]
    fn a_spare_grows_with_the_log_and_is_ready_before_half_of_the_segment_is_used() {
        let (pool, thread) = resting();
        for free_bytes in [896 << 10, 768 << 10, 640 << 10] {
            wait_until("it rests", || pool.state().wake_at_free_bytes == Some(free_bytes));
            assert!(pool.state().ready.is_empty());
            pool.note_free_space(free_bytes);
        }
        wait_until("it is done", || thread.is_finished());
        assert!(pool.take().is_some());
    }

    #[test]
    fn a_log_that_takes_large_steps_does_not_outrun_the_spare() {
        for logged_bytes in [0, 512, 200 << 10, 300 << 10, 1 << 20, STEP_MAX_BYTES - 512] {
            let step = step_beside(logged_bytes);
            assert!(
                logged_bytes < step && step <= STEP_MAX_BYTES,
                "{logged_bytes}: {step}"
            );
        }
        assert_eq!(step_beside(4096), STEP_BYTES, "short appends wait behind little");
    }

    #[test]
    fn closing_the_pool_interrupts_a_pause() {
        let (pool, thread) = resting();
        wait_until("it rests", || pool.state().wake_at_free_bytes == Some(896 << 10));
        pool.close();
        wait_until("it ends", || thread.is_finished());
        assert!(thread.join().unwrap().is_err());
    }

    #[test]
    fn the_thread_fills_the_pool_and_ends_with_it() {
        let fs = SimFs::new();
        let preparer = preparer(&fs);
        let pool = Arc::clone(&preparer.pool);
        let thread = thread::spawn(move || preparer.run());
        for _ in 0..3 {
            let state = pool.state();
            let _ready = pool
                .changed
                .wait_while(state, |state| state.ready.is_empty())
                .unwrap();
            drop(_ready);
            assert!(pool.take().is_some());
        }
        pool.close();
        thread.join().unwrap().unwrap();
    }
}
