//! Makes the tasks that a connection would.

use bytes::Bytes;

use crate::kv::{
    Command, DbIndex, Dedup, Error, Mutation, Query, SetEviction, SetRedeliverKeys, SetSettings, Statement,
    User, Write, err,
};
use crate::node::api::{Answers, ReadMode, Stamp, Task, Tasks};

impl Task {
    pub(super) fn command(command: Command) -> Task {
        Write::from(command).into()
    }

    pub(super) fn query(query: Query, mode: ReadMode) -> Task {
        Task::Read(query.into(), DbIndex::ZERO, User::ANONYMOUS, mode)
    }

    /// Parses a command of the state machine. `mode` applies if it is a read.
    pub(super) fn parse(args: &[&str], mode: ReadMode) -> Result<Task, Error> {
        Ok(match statement(args)? {
            Statement::Write(mutation) => Task::for_write(Write::new(mutation, None), mode),
            Statement::Read(read) => Task::Read(read, DbIndex::ZERO, User::ANONYMOUS, mode),
        })
    }

    /// Parses the commands between `MULTI` and `EXEC`.
    pub(super) fn transaction(commands: &[&[&str]]) -> Result<Task, Error> {
        let steps = commands
            .iter()
            .map(|args| statement(args))
            .collect::<Result<_, _>>()?;
        let watched = Vec::new();
        let write = Write::new(Mutation::Transaction { watched, steps }, None);
        Ok(write.into())
    }

    /// `CONFIG SET redeliver-keys`.
    pub(super) fn set_redeliver_keys(patterns: Bytes) -> Task {
        Write::new(SetRedeliverKeys { patterns }.into(), None).into()
    }

    /// `CONFIG SET cache-databases`.
    pub(super) fn set_cache_database(number: u16) -> Task {
        let cache = Some(DbIndex::new(number).into_iter().collect());
        let settings = SetSettings {
            cache,
            ..SetSettings::default()
        };
        Write::new(settings.into_mutation(), None).into()
    }

    /// `CONFIG SET cache-databases` with `maxmemory`.
    pub(super) fn set_limited_cache(number: u16, max_bytes: u64) -> Task {
        let cache = Some(DbIndex::new(number).into_iter().collect());
        let settings = SetEviction {
            others: SetSettings {
                cache,
                ..SetSettings::default()
            },
            policy: None,
            max_memory_bytes: Some(max_bytes),
        };
        Write::new(settings.into(), None).into()
    }

    /// Makes a blocking command wait, as it does when this client sends it outside a transaction.
    pub(super) fn blocking(self, client: u64) -> Task {
        let (db, command) = match &self {
            Task::Write(write) => (write.database(), write.mutation().blocking()),
            Task::Read(read, db, ..) => (*db, read.blocking()),
            _ => return self,
        };
        command.map_or(self, |command| Task::Block {
            client,
            db,
            command,
            permit: None,
            link: None,
            is_pinned: false,
        })
    }

    /// Runs a parsed command, or a transaction, in this database.
    pub(super) fn in_database(self, number: u16) -> Result<Task, Error> {
        let db = DbIndex::new(number).ok_or_else(DbIndex::out_of_range)?;
        Ok(match self {
            Task::Write(write) => Write::clone(&write).in_database(db).into(),
            Task::Script(write, mode) => Task::for_write(Write::clone(&write).in_database(db), mode),
            Task::Read(read, _, user, mode) => Task::Read(read, db, user, mode),
            Task::Block {
                client,
                command,
                permit,
                link,
                is_pinned,
                ..
            } => Task::Block {
                client,
                db,
                command,
                permit,
                link,
                is_pinned,
            },
            _ => return Err(err("only a parsed command has a database")),
        })
    }

    /// Puts a parsed write under `ONCE`.
    pub(super) fn once(self, token: Bytes, window_ms: u64) -> Task {
        self.with_dedup(Dedup::Once { token, window_ms })
    }

    /// Puts a parsed write under `SEQ`.
    pub(super) fn seq(self, session: u64, n: u64) -> Task {
        self.with_dedup(Dedup::Seq { session, n })
    }

    fn with_dedup(self, dedup: Dedup) -> Task {
        match &self {
            Task::Write(write) | Task::Script(write, _) => Write::new(write.mutation().clone(), Some(dedup))
                .in_database(write.database())
                .into(),
            _ => self,
        }
    }
}

impl Tasks {
    pub(super) fn untimed(requests: Vec<(u64, Task)>, answers: Answers) -> Tasks {
        Tasks::new(requests, answers, Stamp::default())
    }

    /// The same from a connection that has reads and writes in flight.
    pub(super) fn pipelined(requests: Vec<(u64, Task)>, answers: Answers) -> Tasks {
        let mut tasks = Tasks::untimed(requests, answers);
        (tasks.in_flight.reads, tasks.in_flight.writes) = (true, true);
        tasks
    }
}

fn statement(args: &[&str]) -> Result<Statement, Error> {
    let argv = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
    Statement::parse(&argv.collect()).unwrap_or_else(|| Err(err("the state machine has no such command")))
}
