//! The commands that the frozen [`Operation`] cannot express, and the batches of real connections.

use bytes::Bytes;

use crate::base::slot::SlotRange;
use crate::kv::{
    DbIndex, Dedup, Error, Fence, Mutation, Reply, SetEviction, SetRedeliverKeys, SetSettings,
    SettleReceipts, Statement, User, Write, err,
};
use crate::node::api::{Answers, Operation, ReadMode, Task, Tasks};

/// An operation of any feature level. For tests only; not part of the stable API.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct AnyOperation(pub(in crate::node) Task);

impl AnyOperation {
    /// Parses a command of the state machine. `mode` applies if it is a read.
    pub fn parse(args: &[&str], mode: ReadMode) -> Result<AnyOperation, Error> {
        Ok(AnyOperation(match statement(args)? {
            Statement::Write(mutation) => Task::for_write(Write::new(mutation, None), mode),
            Statement::Read(read) => Task::Read(read, DbIndex::ZERO, User::ANONYMOUS, mode),
        }))
    }

    /// Parses the commands between `MULTI` and `EXEC`.
    pub fn transaction(commands: &[&[&str]]) -> Result<AnyOperation, Error> {
        let steps = commands
            .iter()
            .map(|args| statement(args))
            .collect::<Result<_, _>>()?;
        let watched = Vec::new();
        let write = Write::new(Mutation::Transaction { watched, steps }, None);
        Ok(AnyOperation(write.into()))
    }

    /// `CONFIG SET redeliver-keys`.
    pub fn set_redeliver_keys(patterns: Bytes) -> AnyOperation {
        AnyOperation(Write::new(SetRedeliverKeys { patterns }.into(), None).into())
    }

    /// `RAFT FENCE`; `None` if the range is invalid.
    pub fn fence(range: &str) -> Option<AnyOperation> {
        let slots = SlotRange::parse(range)?;
        Some(AnyOperation(Write::new(Fence { slots }.into(), None).into()))
    }

    /// `CONFIG SET cache-databases`.
    pub fn set_cache_database(number: u16) -> AnyOperation {
        let cache = Some(DbIndex::new(number).into_iter().collect());
        let settings = SetSettings {
            cache,
            ..SetSettings::default()
        };
        AnyOperation(Write::new(settings.into_mutation(), None).into())
    }

    /// `CONFIG SET cache-databases` with `maxmemory`.
    pub fn set_limited_cache(number: u16, max_bytes: u64) -> AnyOperation {
        let cache = Some(DbIndex::new(number).into_iter().collect());
        let settings = SetEviction {
            others: SetSettings {
                cache,
                ..SetSettings::default()
            },
            policy: None,
            max_memory_bytes: Some(max_bytes),
        };
        AnyOperation(Write::new(settings.into(), None).into())
    }

    /// Removes the receipt from a reply, as a connection does. Returns the write that confirms the reply's delivery,
    /// or else returns its elements.
    pub fn settle(reply: &mut Reply, is_delivered: bool) -> Option<AnyOperation> {
        let mut settle = SettleReceipts::default();
        match is_delivered {
            true => settle.confirmed.push(reply.take_receipt()?),
            false => settle.returned.push(reply.take_receipt()?),
        }
        Some(AnyOperation(Write::new(settle.into(), None).into()))
    }

    /// Makes a blocking command wait, as it does when this client sends it outside a transaction.
    pub fn blocking(self, client: u64) -> AnyOperation {
        let (db, command) = match &self.0 {
            Task::Write(write) => (write.database(), write.mutation().blocking()),
            Task::Read(read, db, ..) => (*db, read.blocking()),
            _ => return self,
        };
        command.map_or(self, |command| {
            AnyOperation(Task::Block {
                client,
                db,
                command,
                permit: None,
                link: None,
                is_pinned: false,
            })
        })
    }

    /// Runs a parsed command, or a transaction, in this database.
    pub fn in_database(self, number: u16) -> Result<AnyOperation, Error> {
        let db = DbIndex::new(number).ok_or_else(DbIndex::out_of_range)?;
        Ok(AnyOperation(match self.0 {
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
        }))
    }

    /// Puts a parsed write under `ONCE`.
    pub fn once(self, token: Bytes, window_ms: u64) -> AnyOperation {
        self.with_dedup(Dedup::Once { token, window_ms })
    }

    /// Puts a parsed write under `SEQ`.
    pub fn seq(self, session: u64, n: u64) -> AnyOperation {
        self.with_dedup(Dedup::Seq { session, n })
    }

    fn with_dedup(self, dedup: Dedup) -> AnyOperation {
        match &self.0 {
            Task::Write(write) | Task::Script(write, _) => AnyOperation(
                Write::new(write.mutation().clone(), Some(dedup))
                    .in_database(write.database())
                    .into(),
            ),
            _ => self,
        }
    }
}

impl From<Operation> for AnyOperation {
    fn from(operation: Operation) -> AnyOperation {
        AnyOperation(match operation {
            // As a connection submits it.
            Operation::Write(command) => Write::from(command).into(),
            other => other.into(),
        })
    }
}

/// The requests that a connection has submitted together. For tests only; not part of the stable API.
#[doc(hidden)]
#[derive(Debug)]
pub struct AnyBatch(pub(in crate::node) Tasks);

impl AnyBatch {
    /// Makes the node reply to `answers`. Returns where the connection expects the replies.
    pub fn redirect(&mut self, answers: Answers) -> Answers {
        std::mem::replace(&mut self.0.answers, answers)
    }
}

fn statement(args: &[&str]) -> Result<Statement, Error> {
    let argv = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_bytes()));
    Statement::parse(&argv.collect()).unwrap_or_else(|| Err(err("the state machine has no such command")))
}
