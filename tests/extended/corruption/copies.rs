//! Copies of a running node's data directory, whose files are from different moments.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use raftline::unstable::base::rng::Rng;
use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::files::copy;
use support::snapshots::small_log;
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually, write_all};

const WARNING: &str = "is a copy that was made before its node stopped";

/// Sets `n` to the next numbers, in entries of 1 kB.
struct Counter {
    client: Client,
    value: u64,
}

impl Counter {
    fn advance(&mut self, count: u64) {
        let line = |n| format!("MSET n {n} copy {n} padding {}", "p".repeat(1000));
        write_all(&mut self.client, (self.value + 1..=self.value + count).map(line));
        self.value += count;
    }
}

/// Copies as `cp -r` does, but in a random order, and calls `meanwhile` before each file and in the middle of it.
/// Returns the files that the node removed before they were read, for which `cp` reports an error.
fn copy_interleaved(
    from: &Path,
    to: &Path,
    rng: &mut Rng,
    meanwhile: &mut impl FnMut(&mut Rng),
) -> Vec<PathBuf> {
    fs::create_dir(to).unwrap();
    let mut missed = Vec::new();
    let mut paths = Vec::from_iter(fs::read_dir(from).unwrap().map(|entry| entry.unwrap().path()));
    paths.sort();
    while !paths.is_empty() {
        let path = paths.swap_remove(rng.below(paths.len() as u64) as usize);
        let target = to.join(path.file_name().unwrap());
        meanwhile(rng);
        if path.is_dir() {
            missed.extend(copy_interleaved(&path, &target, rng, meanwhile));
        } else if let Ok(bytes) = read_in_halves(&path, || meanwhile(rng)) {
            fs::write(target, bytes).unwrap();
        } else {
            missed.push(path);
        }
    }
    missed
}

fn read_in_halves(path: &Path, between: impl FnOnce()) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len() as usize];
    let middle = bytes.len() / 8192 * 4096;
    file.read_exact_at(&mut bytes[..middle], 0)?;
    between();
    file.read_exact_at(&mut bytes[middle..], middle as u64)?;
    Ok(bytes)
}

fn start_on(cluster: &mut Cluster, id: u64, copy: &Path) {
    cluster.kill_9(id);
    fs::remove_dir_all(cluster.data_folder(id)).unwrap();
    fs::rename(copy, cluster.data_folder(id)).unwrap();
    cluster.restart(id);
}

/// Copies the directory of a node, but its end mark only after ten more writes.
fn copy_with_later_mark(cluster: &Cluster, id: u64) -> PathBuf {
    let (dir, to) = (cluster.data_folder(id), cluster.folder().join("copy"));
    put(&mut cluster.client(id), "SET n 0");
    cluster.whole();
    copy(&dir, &to);
    (1..=10).for_each(|n| put(&mut cluster.client(id), &format!("SET n {n}")));
    let last = cluster.whole().last_index;
    let mark = wait_for("the end mark", SOON, || {
        let mark = fs::read(dir.join("log/end-mark.tmp")).unwrap();
        (u64::from_le_bytes(mark[24..32].try_into().unwrap()) >= last).then_some(mark)
    });
    fs::write(to.join("log/end-mark.tmp"), mark).unwrap();
    to
}

#[test]
fn a_single_node_starts_on_a_copy_and_says_what_it_lacks() {
    let mut cluster = Cluster::start(1);
    let copy = copy_with_later_mark(&cluster, 1);
    start_on(&mut cluster, 1, &copy);
    cluster.leader();
    assert_eq!(cluster.call(1, "GET n"), Reply::text("0"));
    cluster.told(1, &[WARNING, "lacks later ones, at least up to revision"]);
}

#[test]
fn a_member_resyncs_on_such_a_copy() {
    let mut cluster = Cluster::start(3);
    let id = cluster.follower();
    let copy = copy_with_later_mark(&cluster, id);
    start_on(&mut cluster, id, &copy);
    cluster.told(id, &["the log is corrupt", "does not vote"]);
    cluster.whole();
    assert_eq!(cluster.log_lines(id, &[WARNING]), 0);
}

#[test]
fn a_copy_of_a_node_that_has_got_members_is_not_taken_for_a_single_node() {
    let mut cluster = Cluster::start(1);
    put_eventually(&mut cluster.client(1), "RAFT SNAPSHOT");
    let (dir, to) = (cluster.data_folder(1), cluster.folder().join("copy"));
    let segment = "log/0000000001.log";
    let before = fs::read(dir.join(segment)).unwrap();
    let id = cluster.join();
    put_eventually(&mut cluster.client(1), &cluster.add_command(id));
    copy_with_later_mark(&cluster, 1);
    fs::write(to.join(segment), before).unwrap();
    start_on(&mut cluster, 1, &to);
    assert_eq!(cluster.ended(1).code(), Some(1));
    assert_eq!(cluster.log_lines(1, &[WARNING]), 0);
}

#[test]
fn a_corrupt_header_in_a_copy_stops_the_start() {
    let mut cluster = Cluster::builder(1)
        .set("storage", "segment_size = '64KiB'")
        .start();
    let (client, to) = (cluster.client(1), cluster.folder().join("copy"));
    Counter { client, value: 0 }.advance(300);
    copy(&cluster.data_folder(1), &to);
    let segment = to.join("log/0000000002.log");
    let mut bytes = fs::read(&segment).unwrap();
    bytes[30] ^= 1;
    fs::write(segment, bytes).unwrap();
    start_on(&mut cluster, 1, &to);
    assert_eq!(cluster.ended(1).code(), Some(1));
    cluster.told(1, &["invalid checksum"]);
}

#[test]
fn a_copy_in_any_order_starts_across_new_segments_and_snapshots() {
    for history in ["1h", "0"] {
        let mut cluster = small_log(1)
            .set("storage", &format!("history = {history:?}"))
            .start();
        for seed in 0..8 {
            let mut client = cluster.client(1);
            let value = client.call("INCRBY n 0").map(|reply| number(&reply)).unwrap();
            let mut counter = Counter { client, value };
            counter.advance(10);
            put(&mut counter.client, "RAFT SNAPSHOT");
            let (least, to) = (counter.value, cluster.folder().join("copy"));
            let mut write = |rng: &mut Rng| counter.advance(rng.below(4) * rng.below(8));
            let mut rng = Rng::new(seed);
            // Without the snapshot, and the log that it has replaced, no state can be rebuilt.
            let is_snapshot = |path: &PathBuf| path.extension().is_some_and(|end| end == "snapshot");
            let has_snapshots = (0..20).any(|_| {
                let _ = fs::remove_dir_all(&to);
                !copy_interleaved(&cluster.data_folder(1), &to, &mut rng, &mut write)
                    .iter()
                    .any(is_snapshot)
            });
            assert!(has_snapshots, "seed {seed}");
            start_on(&mut cluster, 1, &to);
            cluster.leader();
            let values = cluster.call(1, "MGET n copy").into_texts();
            assert_eq!(values[0], values[1], "seed {seed}");
            assert!(
                (least..=counter.value).contains(&values[0].parse().unwrap()),
                "seed {seed}"
            );
            wait_for("the warning", SOON, || {
                (cluster.log_lines(1, &[WARNING]) as u64 == seed + 1).then_some(())
            });
        }
    }
}

fn number(reply: &Reply) -> u64 {
    match reply {
        Reply::Integer(number) => number.unsigned_abs(),
        other => panic!("{other:?}"),
    }
}
