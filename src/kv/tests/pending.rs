//! Predictions that pending entries leave a reply unchanged, compared with the replies after each entry.

use bytes::Bytes;

use crate::base::rng::Rng;
use crate::kv::{
    Budget, DbIndex, EvictKeys, ExpireDue, LogEntry, Mutation, PendingChanges, Read, Reply, ReturnOverdue,
    SettleOffer, SettleReceipts, Statement, Store, UpdateWaiters, User, Waiter, WaiterId, Write,
};

/// `K` is any key, `N` a small number, and `L` the ID of a lease.
const WRITES: &str = "SET K v|SET K v PX N0|SET K v LEASE L|DEL K|RENAME K K|COPY k1 k2 REPLACE|MOVE K 1|PEXPIRE K N0|\
    RPUSH K a b|RPUSH K a|RPUSH K a|LPOP K|RPOP K|LMOVE K K LEFT RIGHT|ZADD K N m|ZPOPMIN K|HSET K f v g v|\
    HPEXPIRE K N0 FIELDS 1 f|SADD K N|SUNIONSTORE K K K|SORT K ALPHA STORE K|XADD K * f v|XGROUP CREATE K g 0 MKSTREAM|\
    LEASE GRANT 1|LEASE KEEPALIVE L|LEASE REVOKE L|PUBLISH K K|RPUSH K a; LPOP K|DELPREFIX K";
const RARE_WRITES: &str = "FLUSHDB|SWAPDB 0 1";
const WAITS: &str = "BLPOP K 0|BLPOP K K 0|BRPOPLPUSH K K 0|BRPOPLPUSH K K 0|BZPOPMIN K 0|\
    XREADGROUP GROUP g c BLOCK 0 STREAMS K >";
const READS: &str = "GET K|MGET K K|EXISTS K|TYPE K|PTTL K|REV K|DUMP K|LRANGE K 0 -1|ZCARD K|HGETALL K|HLEN K|\
    SMEMBERS K|XINFO STREAM K FULL|XPENDING K g - + 9|SORT K ALPHA GET *|DBSIZE|LEASE INFO L";

struct Generator {
    rng: Rng,
    /// The state after all entries so far.
    store: Store,
    time_ms: u64,
    leases: Vec<u64>,
}

impl Generator {
    fn line(&mut self, templates: &str) -> String {
        let templates = Vec::from_iter(templates.split('|'));
        let template = templates[self.rng.below(templates.len() as u64) as usize];
        let word = |word: &str| match word {
            "K" => format!("k{}", self.rng.below(12)),
            "N" | "N0" => word.replace('N', &(1 + self.rng.below(9)).to_string()),
            "L" => self.leases.last().unwrap_or(&1).to_string(),
            _ => word.into(),
        };
        Vec::from_iter(template.split(' ').map(word)).join(" ")
    }

    fn read(&mut self) -> Read {
        let line = self.line(READS);
        match Statement::parse(&line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()) {
            Some(Ok(Statement::Read(read))) => read,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn mutation(&mut self) -> Mutation {
        let (id, applied) = (WaiterId::first_of(self.rng.below(4)), self.store.applied());
        let mut update = UpdateWaiters::default();
        match self.rng.below(24) {
            0..=2 => {
                let op = Mutation::parse(&self.line(WAITS)).blocking().unwrap();
                update.added.push(Waiter::new(id, DbIndex::ZERO, &*op));
            }
            3 => update.cancelled.push(id),
            4 => update.evicted.push(id.node),
            5 | 6 => {
                return self
                    .store
                    .waiters()
                    .offer_of(id)
                    .map_or(update.into(), |id| SettleOffer { id }.into());
            }
            7 | 8 => return ExpireDue { limit: 2 }.into(),
            9 => {
                let mut receipts = SettleReceipts::default();
                let list = if self.rng.one_in(2) {
                    &mut receipts.returned
                } else {
                    &mut receipts.confirmed
                };
                list.extend(applied.saturating_sub(5)..=applied);
                return receipts.into();
            }
            10 => {
                let keys = vec![(DbIndex::ZERO, self.line("K").into())];
                return EvictKeys {
                    chosen_at: applied,
                    keys,
                }
                .into();
            }
            11 if self.rng.one_in(4) => return ReturnOverdue {}.into(),
            12 if self.rng.one_in(4) => return Mutation::parse(&self.line(RARE_WRITES)),
            _ => return Mutation::parse(&self.line(WRITES)),
        }
        update.into()
    }

    /// Returns the next entry, and the state after it.
    fn entry(&mut self) -> (Bytes, Store) {
        self.time_ms += if self.rng.one_in(40) {
            1000
        } else {
            self.rng.below(10)
        };
        let entry = LogEntry::Write(Write::new(self.mutation(), None)).encode(self.time_ms);
        let leases = self.store.leases_len();
        self.store
            .replay(self.store.applied() + 1, entry.clone())
            .unwrap();
        if self.store.leases_len() > leases {
            self.leases.push(self.store.applied());
        }
        (entry, self.store.clone())
    }
}

fn reply(store: &Store, read: &Read, now_ms: u64) -> Reply {
    let db = store.db(DbIndex::ZERO);
    db.read_within(read, &User::ANONYMOUS, now_ms, &mut Budget::unlimited())
}

#[test]
#[ignore = "slow"]
fn no_pending_entry_changes_a_reply_that_is_predicted_to_stay() {
    let (mut unaffected, mut all) = (0, 0);
    for seed in 0..40 {
        let mut store = Store::at_latest_level();
        store.unconfirmed.set_patterns(b"*");
        let (rng, mut changes) = (Rng::new(seed), PendingChanges::default());
        let mut log = Generator {
            rng,
            store,
            time_ms: 1,
            leases: Vec::new(),
        };
        for _ in 0..100 {
            let applied = log.store.clone();
            changes.forget_through(applied.applied());
            let pending = Vec::from_iter((0..=log.rng.below(3)).map(|_| log.entry()));
            pending
                .iter()
                .for_each(|(entry, after)| changes.add(after.applied(), entry.clone()));
            for read in [(); 12].map(|()| log.read()) {
                all += 1;
                if !changes.may_change(applied.db(DbIndex::ZERO), &read) {
                    unaffected += 1;
                    let before = reply(&applied, &read, log.time_ms);
                    for (_, after) in &pending {
                        let index = after.applied();
                        assert_eq!(
                            reply(after, &read, log.time_ms),
                            before,
                            "seed {seed}, entry {index}: {read:?}"
                        );
                    }
                }
            }
        }
    }
    assert!(
        4 * unaffected > all,
        "only {unaffected} of {all} reads were unaffected"
    );
}

#[test]
fn the_entries_of_a_job_queue_leave_other_keys_unaffected() {
    let store = Store::at_latest_level();
    let op = Mutation::parse("BRPOPLPUSH queue active 0").blocking().unwrap();
    let entries = [
        UpdateWaiters {
            added: vec![Waiter::new(WaiterId::first_of(1), DbIndex::ZERO, &*op)],
            ..UpdateWaiters::default()
        }
        .into(),
        Mutation::parse("SADD queues queue; LPUSH queue job; PUBLISH events job"),
        SettleOffer {
            id: Default::default(),
        }
        .into(),
        SettleReceipts {
            confirmed: vec![1],
            ..SettleReceipts::default()
        }
        .into(),
        ExpireDue { limit: 9 }.into(),
    ];
    let mut changes = PendingChanges::default();
    for (index, mutation) in (1..).zip(entries) {
        changes.add(index, LogEntry::Write(Write::new(mutation, None)).encode(5));
    }
    let may_change = |key: &'static str| {
        let read = crate::kv::Query::Get(key.into()).into();
        changes.may_change(store.db(DbIndex::ZERO), &read)
    };
    assert_eq!(
        ["cached", "queue", "active", "queues"].map(may_change),
        [false, true, true, true]
    );
}
