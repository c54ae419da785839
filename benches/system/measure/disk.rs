//! Measures the disk alone, as a lower bound on write latency.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use support::wait::let_pass;

use crate::zeroed_file;

/// How long it takes to write so many bytes and sync them, again and again with a pause between, each behind the last
/// one: what a node does to its log with one write at a time.
pub fn floor(folder: &Path, bytes: usize, time: Duration, pause: Duration) -> Vec<Duration> {
    // Like a segment, it is begun again from the front when it is full.
    const FILE_BYTES: usize = 64 << 20;
    let path = folder.join("floor");
    let file = zeroed_file(path.clone(), FILE_BYTES).unwrap();
    let block = vec![7; bytes];
    let (begin, mut times) = (Instant::now(), vec![]);
    for n in 0.. {
        if begin.elapsed() >= time {
            break;
        }
        let start = Instant::now();
        file.write_all_at(&block, (n % (FILE_BYTES / bytes) * bytes) as u64)
            .unwrap();
        file.sync_data().unwrap();
        times.push(start.elapsed());
        let_pass(pause);
    }
    std::fs::remove_file(path).unwrap();
    times
}
