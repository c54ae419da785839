//! The reference model for feature level 2: owners and `DELPREFIX`.

use super::*;

impl Model {
    pub(super) fn user(&self) -> User {
        self.user.clone().unwrap_or(User::ANONYMOUS)
    }

    /// The user's own use of a token, else the ownerless one, else for "ops" any use for the same command.
    pub(super) fn token(&self, token: &[u8], command: &Command) -> Option<&(i64, Command, Reply)> {
        let of = |owner: User| {
            self.tokens
                .get(&(token.to_vec(), owner))
                .filter(|row| row.0 > self.time)
        };
        let creates = matches!(command, Command::GrantLease { .. } | Command::OpenSession { .. });
        let same_command = users()
            .into_iter()
            .filter(|user| user.has_all_keys() || !creates)
            .filter_map(of)
            .find(|row| row.1 == *command);
        of(self.user())
            .or(of(User::ANONYMOUS))
            .or(same_command.filter(|_| self.user().has_all_keys()))
    }

    pub(super) fn denial(&self, command: &Command) -> Option<Reply> {
        let check = |exists: bool, id: &u64, is_ownerless_allowed: bool| {
            let is_allowed = self
                .owners
                .get(id)
                .map_or(is_ownerless_allowed, |owner| *owner == self.user());
            (exists && !is_allowed && !self.user().has_all_keys()).then(|| Reply::error(Code::NoPerm, ""))
        };
        let lease = |id, is_ownerless_allowed| check(self.leases.contains_key(id), id, is_ownerless_allowed);
        let session = |id| check(self.sessions.contains_key(id), id, true);
        match command {
            Command::Set {
                expiry: SetExpiry::Lease(id),
                ..
            }
            | Command::RenewLease { id } => lease(id, true),
            Command::RevokeLease { id } => lease(id, false),
            Command::CloseSession { id } => session(id),
            Command::Once { command, .. } => self.denial(command),
            Command::Seq {
                session: id, command, ..
            } => session(id).or(self.denial(command)),
            Command::Transaction { steps, .. } => steps.iter().find_map(|step| match step {
                Step::Write(command) => self.denial(command),
                Step::Read(Query::Lease(id)) => lease(id, false),
                Step::Read(_) => None,
            }),
            _ => None,
        }
    }

    /// Random ids rarely exist. Replaces each with the next one that does.
    fn use_existing_ids(&self, command: &mut Command) {
        fn next<V>(table: &BTreeMap<u64, V>, id: &mut u64) {
            *id = table.range(*id..).next().map_or(*id, |(next, _)| *next);
        }
        match command {
            Command::Set {
                expiry: SetExpiry::Lease(id),
                ..
            }
            | Command::RenewLease { id }
            | Command::RevokeLease { id } => next(&self.leases, id),
            Command::CloseSession { id } | Command::Seq { session: id, .. } => next(&self.sessions, id),
            Command::Once { command, .. } => self.use_existing_ids(command),
            Command::Transaction { steps, .. } => {
                for step in steps {
                    if let Step::Write(command) = step {
                        self.use_existing_ids(command);
                    }
                }
            }
            _ => {}
        }
    }

    fn delete_prefix(&mut self, time_ms: u64, delete: &DeletePrefix) -> Reply {
        self.time = self.time.max(time_ms as i64);
        let mut count = 0;
        for key in self.rows.clone().keys() {
            if key.starts_with(&delete.prefix) && Some(count) != delete.limit {
                count += u64::from(self.take(key).is_some());
            }
        }
        Reply::Integer(count as i64)
    }
}

fn users() -> [User; 3] {
    [
        User::new("app", false),
        User::new("ops", true),
        User::new("pay", false),
    ]
}

fn restored(store: &Store) -> Store {
    let mut restore = Restore::new();
    store
        .view()
        .chunks_of(100)
        .for_each(|chunk| restore.push(chunk).unwrap());
    restore.finish().unwrap()
}

/// Raises the level midway, so that ownerless and owned items coexist. Returns the number of denied writes.
fn run(seed: u64) -> usize {
    const RAISED_AT: u64 = 10;
    let (mut rng, mut store, mut model) = (Rng::new(seed), Store::new(), Model::default());
    let mut denied = 0;
    for index in 1..=400 {
        let time_ms = 1000 + 2 * index;
        if index == RAISED_AT {
            store.apply_control(index, 0, &Control::RaiseLevel(FeatureLevel::V2));
            continue;
        }
        model.user = (index > RAISED_AT).then(|| users()[rng.below(3) as usize].clone());
        model.owners.extend(model.user.clone().map(|user| (index, user)));
        let (expected, write) = if index > RAISED_AT && rng.one_in(20) {
            let delete = DeletePrefix {
                prefix: ["1", "10", "long", "longlonglonglong1"][rng.below(4) as usize].into(),
                limit: rng.one_in(2).then(|| rng.below(4)),
            };
            (
                model.delete_prefix(time_ms, &delete),
                Write::new(Mutation::from(delete), None),
            )
        } else {
            let mut command = any_command(&mut rng, time_ms);
            model.use_existing_ids(&mut command);
            (model.apply(index, time_ms, &command), command.into())
        };
        let entry = LogEntry::Write(write.by(&model.user()));
        let mut reply = store.replay(index, entry.encode(time_ms)).unwrap();
        if let Reply::Error(Error {
            code: Code::NoPerm,
            text,
        }) = &mut reply
        {
            *text = "".into();
            denied += 1;
        }
        assert_eq!(reply, expected, "seed {seed}, index {index}, {entry:?}");
        if index % 50 == 0 {
            store.check_keys();
            store.leases.check();
            store.sessions.check();
            store.tokens.check();
            store = restored(&store);
            assert_eq!(rows(&store.view()), live_rows(&model));
        }
    }
    denied
}

#[test]
#[ignore = "slow"]
fn owners_and_prefix_deletion_agree_with_the_model() {
    assert!((0..60).map(run).sum::<usize>() > 100);
}
