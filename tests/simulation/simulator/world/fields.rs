//! The hash workload: clients set fields with TTLs in several databases, and swap two of those.
//!
//! At the end, every field that kept its TTL must be gone. Every acknowledged field whose TTL was removed must exist
//! once, in its database or the one swapped with it. The state hash covers snapshots and replays of these states.

use bytes::Bytes;
use raftline::kv::{Code, Reply};
use raftline::unstable::base::rng::Rng;

use super::{Event, MS, World};
use crate::simulator::connection::Pending;
use crate::simulator::request::{Request, arguments};

/// No other workload uses these databases.
const SWAPPED: [u16; 2] = [3, 4];
const APART: u16 = 5;

const TTL_MAX_MS: u64 = 1000;

pub struct Fields {
    rng: Rng,
    /// The database and the reply of each request. Request `n` sets the fields `kept{n}` and `brief{n}`.
    requests: Vec<(u16, Pending)>,
}

impl Fields {
    pub fn new(seed: u64) -> Fields {
        Fields {
            rng: Rng::new(seed ^ u64::from_le_bytes(*b"hash ttl")),
            requests: Vec::new(),
        }
    }
}

impl World {
    pub(super) fn begin_fields(&mut self) {
        if self.fields.rng.one_in(3) {
            self.at(100 * MS, Event::SetFields);
        }
    }

    pub(super) fn on_set_fields(&mut self) {
        if self.is_over {
            return;
        }
        let (ids, number, rng) = (self.targets(), self.fields.requests.len(), &mut self.fields.rng);
        let (kept, brief) = (format!("kept{number}"), format!("brief{number}"));
        let (ttl, [first, second]) = (
            (1 + rng.below(TTL_MAX_MS)).to_string(),
            SWAPPED.map(|db| db.to_string()),
        );
        let steps: [&[&str]; 4] = [
            &["HSET", "fields", &kept, "v", &brief, "v"],
            &["HPEXPIRE", "fields", &ttl, "FIELDS", "2", &kept, &brief],
            &["HPERSIST", "fields", "FIELDS", "1", &kept],
            &["SWAPDB", &first, &second],
        ];
        let db = [SWAPPED[0], SWAPPED[1], APART][rng.below(3) as usize];
        let steps = steps.into_iter().take(3 + usize::from(rng.one_in(5)));
        let request = Request::transaction(steps.map(arguments)).in_database(db);
        let (id, pause_us) = (ids[rng.below(ids.len() as u64) as usize], rng.below(300 * MS));
        let pending = self.submit(id, request);
        self.fields.requests.push((db, pending));
        self.at(self.lull_until.max(self.now + pause_us), Event::SetFields);
    }

    /// Runs when the cluster has settled. Returns the number of fields that have expired.
    pub(super) fn check_fields(&mut self) -> usize {
        if self.fields.requests.is_empty() {
            return 0;
        }
        self.run_until(self.now + TTL_MAX_MS * MS);
        let mut found = Vec::new();
        for db in SWAPPED.into_iter().chain([APART]) {
            if let Reply::List(names) = self.read_settled("HKEYS fields", 0, db) {
                found.extend(names.into_iter().map(|name| (db == APART, name)));
            }
        }
        let expired = found.len();
        for (number, (db, pending)) in self.fields.requests.iter().enumerate() {
            let own = (*db == APART, Reply::Value(Bytes::from(format!("kept{number}"))));
            let copies = found.extract_if(.., |field| *field == own).count();
            let outcome = pending.reply();
            let expected = match &outcome {
                Some(Reply::Error(error)) if error.code != Code::UnknownResult => 0..=0,
                Some(Reply::Error(_)) | None => 0..=1,
                Some(_) => 1..=1,
            };
            assert!(
                expected.contains(&copies),
                "hash fields: kept{number} exists {copies} times after {outcome:?}"
            );
        }
        assert!(
            found.is_empty(),
            "hash fields: {found:?} have outlived their TTL or left their database"
        );
        expired
    }
}
