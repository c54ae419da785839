//! Converts [`Command`] and [`Query`] to operations and back. New commands do not appear here.

use std::sync::Arc;

use crate::kv::apply::write::not_wrapped;
use crate::kv::commands::generic::{deletion, expiry, keys, metadata};
use crate::kv::commands::strings::counters;
use crate::kv::commands::{database, leases, sessions, strings};
use crate::kv::ops::flags::{NO_DEDUP, OpFlags};
use crate::kv::ops::scope::invalid_key;
use crate::kv::ops::{Cost, Feature, Operation, WriteOp, statement};
use crate::kv::{
    Budget, Command, Db, DbIndex, DbMut, Dedup, Error, LogEntry, Mutation, Query, Read, Reply, Scope,
    SizeLimits, Statement, Step, User, Watch, Write,
};

/// Defines the conversions between each variant of an enum and the operation that has the same name and fields.
macro_rules! conversions {
    ($enum:ident, $kind:ident, $to_op:ident, $from_op:ident $(, $other:pat => $otherwise:expr)?;
        $($module:ident: $($name:ident $(($only:ident))? $({ $($field:ident),* })?),*;)*
    ) => {
        fn $to_op(variant: $enum) -> $kind {
            match variant {
                $($($enum::$name $(($only))? $({ $($field),* })? => {
                    $module::$name { $($only)? $($($field),*)? }.into()
                })*)*
                $($other => $otherwise,)?
            }
        }

        fn $from_op(op: &$kind) -> Option<$enum> {
            $($(if let Some($module::$name { $($only)? $($($field),*)? }) = op.as_op::<$module::$name>() {
                return Some($enum::$name $((Clone::clone($only)))? $({ $($field: Clone::clone($field)),* })?);
            })*)*
            None
        }
    };
}

conversions! {
    Command, Mutation, mutation_of, command_of,
        nested @ (Command::Once { .. } | Command::Seq { .. } | Command::Transaction { .. }) => {
            Mutation::Op(Arc::new(Nested(nested)))
        };
    statement: Set { key, value, condition, expiry, answer };
    strings: Append { key, value }, MultiSet { pairs }, MultiSetIfAbsent { pairs }, SetRange { key, value, offset };
    counters: Increment { key, by }, IncrementFloat { key, by };
    database: FlushAll {}, Bootstrap { cluster_id };
    deletion: Delete { keys }, DeleteIfEqual { key, old }, GetDelete { key }, GetExpire { key, at };
    expiry: Expire { key, at, condition }, Persist { key }, ExpireDue { limit };
    keys: Rename { from, to, if_absent }, Copy { from, to, replace };
    leases: GrantLease { ttl_ms }, RenewLease { id }, RevokeLease { id }, RenewLeases {};
    sessions: OpenSession { life_ms }, CloseSession { id };
}

conversions! {
    Query, Read, read_of, query_of;
    statement: Get(key);
    strings: MultiGet(keys), Length(key), Slice { key, start, end };
    database: Size {};
    expiry: TimeToLive { key, milliseconds }, ExpireTime { key, milliseconds };
    leases: Lease(id);
    metadata: Exists(keys), Type(key), Revision(key), Revisions(keys);
}

/// `ONCE` or `SEQ` inside another command. A [`Command`] can express that, and the store rejects it.
#[derive(Debug)]
struct Nested(Command);

impl Operation for Nested {
    fn feature(&self) -> Option<Feature> {
        None
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Internal
    }

    fn flags(&self) -> OpFlags {
        NO_DEDUP
    }

    fn size_hint(&self) -> usize {
        0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.pop(); // A write starts with its own version byte.
        Write::from(self.0.clone()).encode(out);
    }
}

impl WriteOp for Nested {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        Write::from(self.0.clone()).mutation.cost(db, is_next)
    }

    fn run(&self, _: &mut DbMut<'_>, _: &mut Budget, _: &User) -> Result<Reply, Error> {
        Ok(not_wrapped())
    }

    fn validation_error(&self, limits: &SizeLimits) -> Option<Reply> {
        self.0.keys().find_map(|key| invalid_key(key, limits))
    }
}

impl From<Query> for Read {
    fn from(query: Query) -> Read {
        read_of(query)
    }
}

impl Read {
    fn to_query(&self) -> Option<Query> {
        match self {
            Read::Barrier => Some(Query::BARRIER),
            read => query_of(read),
        }
    }
}

impl Query {
    /// The equivalent of [`Read::Barrier`].
    pub(crate) const BARRIER: Query = Query::Size;
}

impl From<Command> for Write {
    fn from(command: Command) -> Write {
        let (command, dedup) = match command {
            Command::Once {
                token,
                window_ms,
                command,
            } => (*command, Some(Dedup::Once { token, window_ms })),
            Command::Seq { session, n, command } => (*command, Some(Dedup::Seq { session, n })),
            command => (command, None),
        };
        Write::new(command.into(), dedup)
    }
}

impl From<Command> for Mutation {
    fn from(command: Command) -> Mutation {
        let Command::Transaction { watched, steps } = command else {
            return mutation_of(command);
        };
        let steps = steps.into_iter().map(|step| match step {
            Step::Write(command) => Statement::Write(command.into()),
            Step::Read(query) => Statement::Read(query.into()),
        });
        let watch = |(key, revision)| Watch {
            db: DbIndex::ZERO,
            key,
            revision,
        };
        Mutation::Transaction {
            watched: watched.into_iter().map(watch).collect(),
            steps: steps.collect(),
        }
    }
}

impl Write {
    /// The write as a [`Command`], without its user. Returns `None` if it uses a command or a database that
    /// 0.1.0 lacks.
    pub fn into_command(self) -> Option<Command> {
        let command = self
            .mutation
            .into_command()
            .filter(|_| self.db == DbIndex::ZERO)?;
        let Some(dedup) = self.dedup else {
            return Some(command);
        };
        let command = Box::new(command);
        Some(match *dedup {
            Dedup::Once { token, window_ms } => Command::Once {
                token,
                window_ms,
                command,
            },
            Dedup::Seq { session, n } => Command::Seq { session, n, command },
        })
    }
}

impl LogEntry {
    /// A copy of the command that the entry executes, if release 0.1.0 has it. See [`Write::into_command`].
    pub fn command(&self) -> Option<Command> {
        self.write()?.clone().into_command()
    }

    /// For the simulator's checker: a script's write commands of release 0.1.0, as a transaction.
    pub(crate) fn script_command(&self) -> Option<Command> {
        let mut write = self.write()?.clone();
        let writes = write
            .mutation
            .effects()?
            .writes
            .iter()
            .filter(|write| write.is_base());
        let (watched, steps) = (
            Vec::new(),
            writes.map(|write| Statement::Write(write.into_owned())).collect(),
        );
        write.mutation = Mutation::Transaction { watched, steps };
        write.into_command()
    }
}

impl Mutation {
    pub(crate) fn into_command(self) -> Option<Command> {
        match self {
            Mutation::Transaction { watched, steps } => {
                let steps = steps.into_iter().map(|step| match step {
                    Statement::Write(mutation) => mutation.into_command().map(Step::Write),
                    Statement::Read(read) => read.to_query().map(Step::Read),
                });
                let steps = steps.collect::<Option<_>>()?;
                let pair = |watch: Watch| (watch.db == DbIndex::ZERO).then_some((watch.key, watch.revision));
                let watched = watched.into_iter().map(pair).collect::<Option<_>>()?;
                Some(Command::Transaction { watched, steps })
            }
            single => command_of(&single).or_else(|| Some(single.as_op::<Nested>()?.0.clone())),
        }
    }
}
