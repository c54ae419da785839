//! What a node uses in each cycle of the endurance run, and whether that keeps growing.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use support::cluster::Cluster;
use support::process::resident_bytes;

/// With fewer cycles, growth cannot be told from warming up.
pub const CYCLES_MIN: usize = 4;

/// In MiB.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub resident: u64,
    pub disk: u64,
    /// Keys and values outside the cache, which would hide their growth by shrinking.
    pub data: u64,
    pub cache: u64,
}

impl Usage {
    pub fn of(cluster: &Cluster, id: u64) -> Usage {
        let metrics = cluster.http(id, "/metrics");
        let metric = |name| crate::metric(&metrics, name) as u64;
        let cache = metric("raftline_cache_bytes");
        Usage {
            resident: resident_bytes(cluster.pid(id)) >> 20,
            disk: disk_bytes(&cluster.data_folder(id)) >> 20,
            data: metric("raftline_bytes").saturating_sub(cache) >> 20,
            cache: cache >> 20,
        }
    }
}

/// Files can vanish during the scan.
fn disk_bytes(path: &Path) -> u64 {
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let below: u64 = entries.map(|entry| disk_bytes(&entry.path())).sum();
    below + fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512)
}

/// Panics if the peaks of the last two cycles both exceed those of the first half by more than a tolerance.
pub fn assert_bounded(cycles: &[Vec<Usage>]) {
    let check = |name: &str, percent: u64, of: fn(&Usage) -> u64| {
        let peaks: Vec<u64> = cycles
            .iter()
            .filter_map(|samples| samples.iter().map(of).max())
            .collect();
        println!("peak {name} in each cycle, MiB: {peaks:?}");
        if peaks.len() >= CYCLES_MIN {
            let early = peaks[..peaks.len().div_ceil(2)].iter().max().unwrap();
            let late = peaks[peaks.len() - 2..].iter().min().unwrap();
            assert!(late * 100 <= early * (100 + percent), "the {name} keeps growing");
        }
    };
    check("resident memory", 5, |usage| usage.resident);
    check("data size", 1, |usage| usage.data);
    check("disk usage", 15, |usage| usage.disk);
}
