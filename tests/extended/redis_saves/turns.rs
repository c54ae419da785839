//! Which copy a start serves after Redis has used the volume, after a kill, and after a restore.

use std::ops::Range;
use std::path::Path;
use std::{fs, thread};

use fastrand::Rng;
use support::client::Reply;
use support::datasets::Product;
use support::disk::kill_at_rename;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::volume::{APPEND_ONLY, BEHIND, PRODUCTS, Server, Volume, assert_exits};

const BOTH_CHANGED: &str = "raftline has writes that they lack";

fn remove_data_directory(volume: &Volume) {
    fs::remove_dir_all(volume.path("raftline")).unwrap();
}

/// The value of `k` in each copy. Every write appends a random number to it.
struct Model {
    seed: u64,
    rng: Rng,
    volume: Volume,
    is_append_only: bool,
    ours: String,
    files: String,
    /// Redis's files as the node last read or wrote them, and the value in them if it knows that.
    known: (Option<Vec<u8>>, Option<String>),
    /// The files that were there when the record began.
    superseded: Option<Vec<u8>>,
    /// The files from which the data directory was made, and those that were saved from it.
    own: Vec<Vec<u8>>,
    backups: Vec<(Volume, String)>,
}

impl Model {
    fn start_raftline(&mut self) -> Server {
        let content = self.volume.redis_content();
        if content.is_some() && content != self.known.0 && content != self.superseded {
            let is_saved = self.known.1.as_ref() == Some(&self.ours);
            // Only a directory that has moved explains its own earlier files.
            let is_own = self.own.iter().any(|own| Some(own) == content.as_ref());
            let has_conflict = !(is_saved || is_own && self.known == (None, None));
            if has_conflict {
                assert_exits(&self.volume, BOTH_CHANGED);
            }
            if has_conflict && self.rng.bool() {
                self.volume.restore(&Volume::new(&[]));
                self.files.clear();
            } else if has_conflict || is_saved {
                if has_conflict {
                    remove_data_directory(&self.volume);
                    self.superseded = None;
                }
                self.ours.clone_from(&self.files);
                self.own.clear();
                self.on_used();
            }
        }
        if self.volume.redis_content().is_none() {
            self.on_used();
        }
        self.volume.start(&raftline())
    }

    /// The node has read or written the files.
    fn on_used(&mut self) {
        self.known = (self.volume.redis_content(), Some(self.files.clone()));
        self.own.extend(self.known.0.clone());
    }

    fn run_raftline(&mut self) {
        let mut node = self.start_raftline();
        if self.ours != self.files && self.volume.redis_content() == self.known.0 {
            node.wait_for_log(BEHIND);
        }
        self.ours = self.work(&mut node, self.ours.clone(), false);
    }

    fn run_redis(&mut self, program: &Path) {
        self.work(&mut self.volume.start(program), self.files.clone(), true);
    }

    /// Returns the last value. The server has then stopped, or is to be killed.
    fn work(&mut self, server: &mut Server, mut value: String, is_redis: bool) -> String {
        assert_eq!(server.value(), value);
        for _ in 0..self.rng.u8(..6) {
            let suffix = format!("{},", self.rng.u32(..));
            let line = match self.rng.u8(..8) {
                0 => "SAVE",
                1 => "BGSAVE",
                2 => "DEL absent",
                3 if !is_redis => "RAFT SNAPSHOT",
                _ => {
                    value += &suffix;
                    &format!("APPEND k {suffix}")
                }
            };
            println!("seed {}:   {line}", self.seed);
            server.run(line);
            if line.ends_with("SAVE") || is_redis && self.is_append_only {
                self.files.clone_from(&value);
            }
            if line.ends_with("SAVE") {
                server.wait_for_info("rdb_bgsave_in_progress:0");
                self.backups.push((self.volume.backup(), value.clone()));
                (!is_redis).then(|| self.on_used());
            }
        }
        if self.rng.bool() {
            println!("seed {}:   stop", self.seed);
            server.stop();
            self.files.clone_from(&value);
            (!is_redis).then(|| self.on_used());
        }
        value
    }

    fn restore(&mut self) {
        if let Some((backup, value)) = self.rng.choice(&self.backups) {
            self.volume.restore(backup);
            self.files.clone_from(value);
        }
    }

    /// Moves to a copy of the volume, in which all times and inodes are new.
    fn migrate(&mut self) {
        let copy = self.volume.backup();
        copy.copy_from(&self.volume, ".");
        self.volume = copy;
    }

    /// Makes the data directory one of release 0.1.4, which had no record and saved nothing.
    fn upgrade(&mut self) {
        let content = self.volume.redis_content();
        if content.is_some() && fs::remove_file(self.volume.path("raftline/redis-record")).is_ok() {
            self.backups.clear();
            let mut node = self.volume.start(&raftline());
            assert_eq!(node.value(), self.ours);
            node.run("RAFT SNAPSHOT");
            (self.known, self.superseded) = ((content.clone(), None), content);
            self.own.clear();
        }
    }

    /// Runs a node with its data directory at `name`, which must leave Redis's files alone. Returns its last value.
    fn run_elsewhere(&mut self, name: &str, value: &str) -> String {
        let (mut volume, before) = (self.volume.alias(), self.volume.redis_content());
        let data_dir = volume.path(name).display().to_string();
        volume.variables.push(("RAFTLINE_NODE__DATA_DIR", data_dir));
        let (mut node, suffix) = (volume.start(&raftline()), format!("{},", self.rng.u32(..)));
        assert_eq!(node.value(), value);
        node.run(&format!("APPEND k {suffix}"));
        self.rng.bool().then(|| node.stop());
        assert!(volume.redis_content() == before);
        value.to_owned() + &suffix
    }

    /// Moves the data directory away for one run, and then back.
    fn move_directory(&mut self) {
        let [own, moved] = ["raftline", "moved"].map(|name| self.volume.path(name));
        if fs::rename(&own, &moved).is_ok() {
            self.ours = self.run_elsewhere("moved", &self.ours.clone());
            fs::rename(moved, own).unwrap();
            self.known = (None, None);
        }
    }

    /// Runs a new node that has the same `dir`.
    fn share_directory(&mut self) {
        let name = format!("neighbour-{}", self.rng.u32(..));
        self.run_elsewhere(&name, &self.files.clone());
    }
}

/// Runs the seeds at once, because they mostly wait for servers to start.
fn alternate(seeds: Range<u64>) {
    thread::scope(|scope| {
        for seed in seeds {
            let thread = thread::Builder::new().name(format!("seed {seed}"));
            thread.spawn_scoped(scope, move || run_seed(seed)).unwrap();
        }
    });
}

fn run_seed(seed: u64) {
    let product = PRODUCTS[seed as usize % 5];
    let Some(redis) = product.program() else { return };
    let is_append_only = seed % 2 == 1;
    let mut model = Model {
        seed,
        rng: Rng::with_seed(seed),
        volume: Volume::new(if is_append_only { APPEND_ONLY } else { &[] }),
        is_append_only,
        ours: String::new(),
        files: String::new(),
        known: (None, Some(String::new())),
        superseded: None,
        own: Vec::new(),
        backups: Vec::new(),
    };
    // Only its own files show that a server needs a single append-only file.
    if product == Product::Redis62 {
        model.run_redis(&redis);
        model.run_raftline();
    }
    for _ in 0..16 {
        let others = ["restore", "restore", "migrate", "upgrade", "move", "share"];
        let step = model
            .rng
            .choice([&["raftline"; 6][..], &["Redis"; 4], &others].concat())
            .unwrap();
        println!("seed {seed}: {step}");
        match step {
            "raftline" => model.run_raftline(),
            "Redis" => model.run_redis(&redis),
            "restore" => model.restore(),
            "upgrade" => model.upgrade(),
            "move" => model.move_directory(),
            "share" => model.share_directory(),
            _ => model.migrate(),
        }
    }
}

#[test]
fn redis_and_raftline_alternate_on_one_volume() {
    alternate(0..10);
}

#[test]
#[ignore = "slow"]
fn redis_and_raftline_alternate_with_many_seeds() {
    (10..70)
        .step_by(10)
        .for_each(|first| alternate(first..first + 10));
}

/// A volume on which Redis has set `k` to `old`.
pub fn used_by(redis: &Path, flags: &'static [&'static str]) -> Volume {
    let volume = Volume::new(flags);
    let mut server = volume.start(redis);
    server.run("SET k old");
    server.stop();
    volume
}

#[test]
#[ignore = "slow"]
fn a_stop_that_is_killed_at_any_step_leaves_both_copies_usable() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    for flags in [&[], APPEND_ONLY] {
        let original = used_by(&redis, flags);
        for step in 1.. {
            let volume = original.backup();
            let mut node = volume.start(&raftline());
            node.run("SET k new");
            let Some(_tracer) = kill_at_rename(node.process.0.id(), step) else {
                return;
            };
            if node.terminate().success() {
                assert!(step > 6, "{step}");
                break;
            }
            let in_files = volume.backup().start(&redis).value();
            let mut node = volume.start(&raftline());
            assert_eq!(node.value(), "new");
            if in_files != "new" {
                assert_eq!(in_files, "old");
                node.wait_for_log(BEHIND);
            }
            node.stop();
            assert_eq!(node.log().contains(BEHIND), in_files == "old");
            assert_eq!(volume.start(&redis).value(), "new");
            let kept = fs::read(volume.path("before-raftline/dump.rdb")).unwrap();
            assert_eq!(kept, fs::read(original.path("dump.rdb")).unwrap());
        }
    }
}

#[test]
fn expiry_settings_and_restarts_are_no_changes_but_a_function_or_a_delivery_is() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let backup = used_by(&redis, &[]);
    for (line, is_change) in [
        ("CONFIG SET notify-keyspace-events KEA", false),
        ("XREADGROUP GROUP g c STREAMS s >", true),
        (
            r##"FUNCTION LOAD "#!lua name=l\nredis.register_function('f', function() end)""##,
            true,
        ),
    ] {
        let volume = Volume::new(&[]);
        let mut node = volume.start(&raftline());
        for line in [
            "XADD s * a b",
            "XGROUP CREATE s g 0",
            "SET brief 1 PX 400",
            "SAVE",
        ] {
            node.run(line);
        }
        wait_for("the expiry", SOON, || {
            (node.run("DBSIZE") == Reply::Integer(1)).then_some(())
        });
        drop(node);
        volume.start(&raftline()).run(line);
        volume.restore(&backup);
        match is_change {
            true => assert_exits(&volume, BOTH_CHANGED),
            false => assert_eq!(volume.start(&raftline()).value(), "old"),
        }
    }
}

#[test]
fn a_volume_without_a_record_serves_its_data_directory_and_gets_one() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    let volume = Volume::new(&[]);
    volume.start(&raftline()).run("SET k new");
    fs::remove_file(volume.path("raftline/redis-record")).unwrap();
    volume.restore(&used_by(&redis, &[]));
    let node = volume.start(&raftline());
    assert_eq!(node.value(), "new");
    node.wait_for_log(BEHIND);
    drop(node);
    let mut server = volume.start(&redis);
    server.run("SET k later");
    server.stop();
    assert_exits(&volume, BOTH_CHANGED);
}

/// A running node that has saved `k`, and an archive of its volume.
fn archived() -> (Volume, Server, Volume) {
    let (volume, archive) = (Volume::new(APPEND_ONLY), Volume::new(APPEND_ONLY));
    let mut node = volume.start(&raftline());
    node.run("SET k saved");
    node.run("SAVE");
    wait_for("the end mark", SOON, || {
        volume.path("raftline/log/end-mark.tmp").exists().then_some(())
    });
    archive.copy_from(&volume, ".");
    (volume, node, archive)
}

#[test]
fn an_archive_whose_log_is_older_than_its_end_mark_starts() {
    let (volume, mut node, archive) = archived();
    node.run("SET k later");
    node.stop();
    archive.copy_from(&volume, "raftline/log/end-mark.tmp");
    assert_eq!(archive.start(&raftline()).value(), "saved");
}

#[test]
fn an_archive_over_a_newer_volume_is_rejected() {
    for line in ["SAVE", "RAFT SNAPSHOT"] {
        let (volume, mut node, archive) = archived();
        node.run("FLUSHALL");
        node.run(line);
        drop(node);
        volume.copy_from(&archive, ".");
        assert_exits(&volume, "mixes files from different times");
        remove_data_directory(&volume);
        assert_eq!(volume.start(&raftline()).value(), "saved");
    }
}
