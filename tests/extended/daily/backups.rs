//! `backup --dir` with several shards or clusters. Of two shards, the first has the key `b` and the second the key `a`.

use std::fs;

use support::cluster::Cluster;
use support::wait::{SOON, wait_until};
use support::workload::put_eventually;

use super::{expect, run};

const BACKUP: &str = "raftline backup --dir d --keep 2";

/// The names in the directory, oldest first.
fn files(home: &Cluster) -> Vec<String> {
    let entries = fs::read_dir(home.folder().join("d")).unwrap();
    let mut names: Vec<_> = entries
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

/// The same without the times.
fn endings(home: &Cluster) -> Vec<String> {
    let ending = |name: &String| name.split_once('Z').unwrap().1.to_owned();
    files(home).iter().map(ending).collect()
}

fn back_up(home: &Cluster, cluster: &Cluster, options: &str, parts: &[&str]) {
    expect(
        home,
        &format!("{BACKUP} --addr {} {options}", cluster.client_address(1)),
        0,
        parts,
    );
}

#[test]
fn each_shard_keeps_its_backups_also_under_the_names_of_release_0_1_3() {
    let shards = Cluster::builder(1).start_shards(2);
    let home = &shards[0];
    expect(home, "mkdir d", 0, &[]);
    for (shard, year) in [(0, 2001), (0, 2002), (1, 2003), (1, 2004)] {
        let (slots, name) = (["0-8191", "8192-16383"][shard], "01-01T000000.000Z.raftline");
        expect(
            home,
            &format!("raftline backup --slots {slots} d/backup-{year}-{name}"),
            0,
            &[],
        );
    }
    let old = files(home);
    for _ in 0..3 {
        back_up(home, &shards[1], "--slots 8192-16383", &[]);
    }
    assert_eq!(files(home)[..2], old[..2]);
    back_up(home, home, "--slots 0-8191", &[]);
    assert_eq!(files(home)[0], old[1]);
    let (first, second) = (".slots-0-8191.raftline", ".slots-8192-16383.raftline");
    assert_eq!(endings(home), [".raftline", second, second, first]);
    expect(
        home,
        &format!("raftline inspect d/{}", old[1]),
        0,
        &["slots     0-8191\n"],
    );
}

#[test]
fn clusters_can_share_a_directory() {
    let shards = Cluster::builder(1).start_shards(1);
    let (home, other) = (Cluster::start(1), &shards[0]);
    for _ in 0..3 {
        back_up(&home, &home, "", &[]);
    }
    for _ in 0..3 {
        back_up(&home, other, "", &["of another cluster"]);
    }
    expect(&home, &format!("{BACKUP} --all-shards"), 0, &[]);
    let whole = ".slots-0-16383.raftline";
    assert_eq!(endings(&home), [".raftline", whole, whole, ".raftline"]);
    let (_, summary) = run(
        &home,
        1,
        &format!("raftline inspect --json d/{}", files(&home)[0]),
    );
    assert!(
        summary.contains("cluster_id") && !summary.contains("slots"),
        "{summary}"
    );
}

#[test]
fn one_command_backs_up_all_shards_and_deletes_nothing_if_one_fails() {
    let mut shards = Cluster::builder(1).start_shards(2);
    put_eventually(&mut shards[1].client(1), "SET a 1");
    let all = format!("{BACKUP} --all-shards");
    for command in [BACKUP, &all, BACKUP] {
        expect(
            &shards[0],
            command,
            0,
            &["0-8191.raftline: 0 keys", "16383.raftline: 1 key"],
        );
    }
    let (first, second) = (".slots-0-8191.raftline", ".slots-8192-16383.raftline");
    assert_eq!(endings(&shards[0]), [first, second, first, second]);
    for misuse in ["file", "--stale file", ""] {
        expect(
            &shards[0],
            &format!("raftline backup --all-shards {misuse}"),
            2,
            &[],
        );
    }

    shards[1].kill_9(1);
    let before = files(&shards[0]);
    expect(&shards[0], BACKUP, 1, &["incomplete", "slots 8192-16383"]);
    assert_eq!(files(&shards[0])[..4], before);
    assert_eq!(endings(&shards[0])[4..], [first]);
}

#[test]
fn a_file_with_one_shard_needs_its_slots() {
    let shards = Cluster::builder(1).start_shards(2);
    put_eventually(&mut shards[1].client(1), "SET a 1");
    let directory = format!(
        "backup --until $(raftline cli REV a) --data-dir {:?}",
        shards[1].data_folder(1)
    );
    for command in ["backup", "backup --stale", "export --stale", &directory] {
        let mut script = format!("raftline {command} --addr {} file", shards[1].client_address(1));
        expect(&shards[0], &script, 1, &["--slots", "8192-16383"]);
        expect(&shards[0], &format!("{script} --slots 8192-9000"), 1, &[]);
        assert!(!shards[0].folder().join("file").exists());
        script += " --slots 8192-16383; rm file";
        expect(&shards[0], &script, 0, &["file: 1 key"]);
    }
    expect(
        &shards[0],
        "raftline backup --slots 8192-16383 -",
        0,
        &["1 key as of"],
    );
}

#[test]
fn a_fenced_shard_is_missing_until_its_parts_serve_and_its_backups_outlast_it() {
    let mut shards = Cluster::builder(1).steady().start_shards(2);
    put_eventually(&mut shards[1].client(1), "SET a 1");
    put_eventually(&mut shards[1].client(1), "RAFT FENCE 8192-16383");
    let all = format!("{BACKUP} --all-shards");
    expect(&shards[0], &all, 1, &["incomplete", "slots 8192-16383"]);
    back_up(&shards[0], &shards[1], "--slots 8192-16383", &["fenced"]);
    let fenced = format!("d/{}", files(&shards[0]).pop().unwrap());
    expect(
        &shards[0],
        &format!("raftline inspect {fenced}"),
        0,
        &["8192-16383, fenced"],
    );
    let fields = r#""slots":"8192-16383","fenced":true"#;
    expect(
        &shards[0],
        &format!("raftline inspect --json {fenced}"),
        0,
        &[fields],
    );

    for slots in ["8192-12000", "12001-16383"] {
        let part = shards.add(slots);
        shards[part].kill_9(1);
        shards[part].wipe(1);
        let data = shards[part].data_folder(1);
        let restore = format!(
            "raftline restore {fenced} --slots {slots} --data-dir {}",
            data.display()
        );
        expect(&shards[0], &restore, 0, &[]);
        shards[part].restart(1);
    }
    // The job may still have the address of the fenced shard.
    for shard in [0, 1, 0] {
        let address = shards[shard].client_address(1);
        // Until a node knows the parts, an attempt saves the fenced shard again.
        let command = format!("raftline backup --dir attempts --addr {address}");
        wait_until("a backup of all slots", SOON, || {
            match run(&shards[0], 1, &command) {
                (0, output) if output.contains("12001-16383.raftline: 1 key") => Ok(()),
                other => Err(other),
            }
        });
        expect(
            &shards[0],
            &format!("{all} --addr {address}"),
            0,
            &["12001-16383.raftline: 1 key"],
        );
    }
    expect(&shards[0], &all, 0, &["1 backup of another cluster", &fenced]);
    let remaining = [
        "8192-16383",
        "0-8191",
        "12001-16383",
        "8192-12000",
        "0-8191",
        "12001-16383",
        "8192-12000",
    ];
    assert_eq!(
        endings(&shards[0]),
        remaining.map(|slots| format!(".slots-{slots}.raftline"))
    );
}

#[test]
fn older_backups_are_read_to_their_end_only_before_a_deletion() {
    let home = Cluster::start(1);
    back_up(&home, &home, "", &[]);
    let corrupt_newest = || {
        let path = home.folder().join("d").join(files(&home).pop().unwrap());
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(path, bytes).unwrap();
    };
    for (option, is_read) in [("", false), ("--keep 3", false), ("--keep 3", true)] {
        corrupt_newest();
        let script = format!("raftline backup --dir d {option} 2>&1 | grep 'it is corrupt'");
        expect(&home, &script, if is_read { 0 } else { 1 }, &[]);
    }
    assert_eq!(files(&home).len(), 3);
}
