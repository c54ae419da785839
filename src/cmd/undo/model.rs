//! A seeded application runs on two stores, of which one is flushed and then undone. A deleted key may differ between
//! them only if the plan reports it, and no newer record may change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use clap::Parser;

use super::Arguments;
use super::ids::Doubts;
use super::triage::Triage;
use crate::base::rng::Rng;
use crate::cmd::transfer::extract::read_state;
use crate::kv::{DbIndex, Deleted, Fate, LogEntry, Mutation, Statement, Store, ValueType, Watch, Write};

const SEEDS: u64 = 100;

/// How applications create and update the record `#`. Each `@` is a new value.
const RECORDS: [(&str, &str); 5] = [
    ("HSET user:# name @ seen @ role@ 1", "HSET user:# seen @"),
    (
        "HSET user:# name @; SADD user:#:group@ @; SADD roles:# @",
        "SADD roles:# @",
    ),
    (
        "HSET v1:user:# name @; HINCRBY v1:user:# visits 1",
        "HINCRBY v1:user:# visits 1",
    ),
    ("HSET user:#:profile field@ 1", "HSET user:#:profile field@ 1"),
    ("RPUSH job# @", "RPUSH job# @"),
];
const COUNTERS: [&str; 3] = ["INCR next", "HINCRBY ids user 1", "INCR tenant:1:next"];
/// How a count becomes an ID. The last has no digits, and needs one of the first four kinds of record.
const SPELLINGS: [fn(u64) -> String; 4] = [
    |count| count.to_string(),
    |count| format!("{count:05}"),
    |count| (1000 + count).to_string(),
    |count| "x".repeat(count as usize),
];

/// The elements of each key, which are sorted unless it is a list.
type Contents = BTreeMap<String, Vec<String>>;

#[derive(Parser)]
struct Options {
    #[command(flatten)]
    arguments: Arguments,
}

fn text(words: &[Bytes]) -> String {
    String::from_utf8(words.join(&b' ')).unwrap()
}

fn contents(store: &Store) -> Contents {
    let mut all = Contents::new();
    let read = read_state(&store.view(), &mut |record| {
        let mut elements = Vec::from_iter(record.items.chunks(record.width()).map(text));
        if record.kind != ValueType::List {
            elements.sort();
        }
        all.insert(text(&[record.key]), elements);
        Ok(())
    });
    read.map(|()| all).unwrap()
}

/// A transaction that watches a key, so that it may depend on its own counts, as a script can.
fn entry(commands: &str) -> Bytes {
    let parse =
        |line: &str| Statement::parse(&line.split(' ').map(|word| Bytes::from(word.to_owned())).collect());
    let steps = commands
        .split("; ")
        .map(|line| parse(line).unwrap().unwrap())
        .collect();
    let (db, key, revision) = (DbIndex::ZERO, "absent".into(), 0);
    let watched = vec![Watch { db, key, revision }];
    LogEntry::Write(Write::new(Mutation::Transaction { watched, steps }, None)).encode(1000)
}

struct World {
    rng: Rng,
    spell: fn(u64) -> String,
    is_atomic: bool,
    intact: Store,
    flushed: Option<Deleted>,
    /// The keys at the flush, and those before the undo.
    old: Contents,
    new: Contents,
}

impl World {
    /// After the flush, the application either creates records or updates the old ones.
    fn new(seed: u64, creates: bool) -> World {
        let mut rng = Rng::new(seed);
        let (kind, counter) = (rng.below(5) as usize, COUNTERS[rng.below(3) as usize]);
        let (create, update) = RECORDS[kind];
        let create = format!("{counter}; {create}; RPUSH queue #");
        let mut world = World {
            spell: SPELLINGS[rng.below(if kind < 4 { 4 } else { 3 }) as usize],
            is_atomic: rng.one_in(2),
            rng,
            intact: Store::at_latest_level(),
            flushed: None,
            old: Contents::new(),
            new: Contents::new(),
        };
        let records = 3 + world.rng.below(5);
        (1..=records).for_each(|count| world.run(&create, [count; 2]));
        // The latest records may be gone.
        let issued = records + world.rng.below(2);
        (records..issued).for_each(|_| world.run(counter, [0; 2]));
        world.run(
            "INCRBY logins 3; HSET product:1 price @; RPUSH sizes 1 2 3",
            [0; 2],
        );
        world.old = contents(&world.intact);
        world.flushed = Deleted::by(world.intact.clone(), entry("FLUSHDB")).unwrap();
        for count in 1..=1 + world.rng.below(records - 1) {
            let (known, has_login) = (1 + world.rng.below(records), world.rng.one_in(3));
            match creates {
                true if has_login => world.run(&format!("INCR logins; {create}"), [issued + count, count]),
                true => world.run(&create, [issued + count, count]),
                false => world.run(&format!("INCR logins; {update}"), [known; 2]),
            }
        }
        world.new = contents(world.flushed.as_ref().unwrap().current());
        world
    }

    /// `counts` gives the record's ID in the intact store and in the flushed one.
    fn run(&mut self, commands: &str, counts: [u64; 2]) {
        let commands = commands.replace('@', &format!("{}z", self.rng.below(1 << 30)));
        for commands in commands.split(if self.is_atomic { "\n" } else { "; " }) {
            let [intact, flushed] = counts.map(|count| entry(&commands.replace('#', &(self.spell)(count))));
            self.intact.replay(self.intact.applied() + 1, intact).unwrap();
            if let Some(deleted) = &mut self.flushed {
                deleted.follow(Some(flushed)).unwrap();
            }
        }
    }

    /// Returns the resulting keys, the names that the plan leaves out, and its doubts.
    fn undo(&mut self, options: &str) -> (Contents, String, String) {
        let Options { arguments } =
            Options::parse_from(format!("undo last --dry-run {options}").split_whitespace());
        let (deleted, mut doubts) = (self.flushed.as_mut().unwrap(), None);
        for _ in 0..super::ATTEMPTS_MAX {
            let Triage {
                extract, groups, ids, ..
            } = Triage::of(deleted, &arguments, arguments.id_use).unwrap();
            doubts = doubts.or(Doubts::of([&ids].into_iter(), true).map(|doubts| doubts.to_string()));
            let is_last = extract.id_counters.is_empty();
            let merges = if is_last {
                &extract.merges
            } else {
                &extract.id_counters
            };
            let mut commands = Vec::from_iter(
                merges
                    .iter()
                    .flat_map(|merge| &merge.commands)
                    .map(|one| text(one)),
            );
            for record in extract.records().unwrap().into_iter().filter(|_| is_last) {
                let add = match record.kind {
                    ValueType::Hash => "HSET",
                    ValueType::Set => "SADD",
                    ValueType::List => "RPUSH",
                    _ => "SET",
                };
                commands.push(format!(
                    "{add} staged {}; RENAME staged {}",
                    text(&record.items),
                    text(&[record.key])
                ));
            }
            commands.push(format!("DEL {}", deleted.marker()));
            deleted.follow(Some(entry(&commands.join("; ")))).unwrap();
            if is_last {
                let left_out = groups.get(&(0, Some(Fate::Colliding))).map(|group| group.names());
                return (
                    contents(deleted.current()),
                    left_out.unwrap_or_default(),
                    doubts.unwrap_or_default(),
                );
            }
        }
        panic!("the undo does not end");
    }

    #[track_caller]
    fn assert_reported(&self, result: &Contents, report: &str, seed: u64) {
        let intact = contents(&self.intact);
        for key in self.old.keys().filter(|key| result.get(*key) != intact.get(*key)) {
            assert!(
                report.contains(&format!("'{key}'")),
                "seed {seed}: {key} is not in {report}"
            );
        }
    }
}

#[test]
#[ignore = "slow"]
fn with_kept_ids_the_flush_leaves_no_trace() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, false);
        if seed % 2 == 0 {
            world.undo("--ids kept");
        }
        let (result, left_out, _) = world.undo("--merge --ids kept");
        assert_eq!(
            (result, left_out),
            (contents(&world.intact), String::new()),
            "seed {seed}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn with_reused_ids_no_record_is_mixed_and_the_others_return() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, true);
        if seed % 2 == 0 {
            world.undo("--ids reused");
        }
        let (result, left_out, _) = world.undo("--merge --ids reused");
        world.assert_reported(&result, &left_out, seed);
        for (key, intact) in contents(&world.intact)
            .iter()
            .filter(|(key, _)| world.old.contains_key(*key))
        {
            let id = ["user:", "v1:user:", "roles:", "job"]
                .iter()
                .find_map(|start| key.strip_prefix(start)?.split(':').next());
            if id.is_some_and(|id| world.new["queue"].contains(&id.into())) {
                assert_eq!(result.get(key), world.new.get(key), "seed {seed}: {key}");
            } else if key == "queue" {
                assert_eq!(
                    BTreeSet::from_iter(&result[key]),
                    BTreeSet::from_iter(&world.old[key]),
                    "seed {seed}"
                );
                assert_eq!(result[key].len(), world.old[key].len(), "seed {seed}");
            } else if key == "sizes" {
                // Its elements may refer to the records, or 1 to `tenant:1:next`.
                for size in intact {
                    let is_reused = world.new["queue"]
                        .iter()
                        .any(|id| id.trim_start_matches('0') == size);
                    let has_returned = result.get(key).is_some_and(|sizes| sizes.contains(size));
                    assert!(
                        has_returned != is_reused || size == "1" && !has_returned,
                        "seed {seed}: {size}"
                    );
                }
            } else if !key.contains("1:") || key.starts_with("user:") {
                // The 1 in `v1:` or `tenant:1:` could be an ID, so such keys only have to be reported.
                assert_eq!(result.get(key), Some(intact), "seed {seed}: {key}");
            }
        }
        assert_eq!(world.undo("--merge --ids reused").0, result, "seed {seed}");
    }
}

#[test]
#[ignore = "slow"]
fn without_an_answer_each_key_that_needs_one_is_named() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, seed % 2 == 0);
        let (result, _, doubts) = world.undo("--merge");
        world.assert_reported(&result, &doubts, seed);
    }
}
