//! Connects [`Command`] and [`Query`], the frozen enums of release 0.1.0, with operations and with [`Write`].
//!
//! New commands do not appear here.

use bytes::Bytes;

use crate::kv::apply::write::not_wrapped;
use crate::kv::ops::{Context, Cost, Feature, Operation, WriteOp};
use crate::kv::{
    Command, Db, DbIndex, DbMut, Dedup, FeatureLevel, Mutation, Query, Read, Reply, Scope, Statement, Step,
    Watch, Write,
};

/// Evaluates `$body` with `$op` bound to the command's operation. The dispatch is static and copies no field.
macro_rules! with_command {
    ($command:expr, $op:ident => $body:expr) => {
        with_command!($command, $op => $body;
            counters: Increment { key, by }, IncrementFloat { key, by };
            database: FlushAll {}, Bootstrap { cluster_id };
            deletion: Delete { keys }, DeleteIfEqual { key, old }, GetDelete { key }, GetExpire { key, at };
            expiry: Expire { key, at, condition }, Persist { key }, ExpireDue { limit };
            keys: Rename { from, to, if_absent }, Copy { from, to, replace };
            leases: GrantLease { ttl_ms }, RenewLease { id }, RevokeLease { id }, RenewLeases {};
            sessions: OpenSession { life_ms }, CloseSession { id };
            strings: Set { key, value, condition, expiry, answer }, Append { key, value }, MultiSet { pairs },
                MultiSetIfAbsent { pairs }, SetRange { key, value, offset };
        )
    };
    ($command:expr, $op:ident => $body:expr; $($family:ident: $($name:ident $fields:tt),*;)*) => {
        match $command {
            $($(Command::$name $fields => {
                let $op = $crate::kv::commands::base::$family::$name $fields;
                $body
            })*)*
            wrapper @ (Command::Once { .. } | Command::Seq { .. } | Command::Transaction { .. }) => {
                let $op = $crate::kv::apply::base::Wrapper(wrapper);
                $body
            }
        }
    };
}

/// The same for a query.
macro_rules! with_query {
    ($query:expr, $op:ident => $body:expr) => {
        with_query!($query, $op => $body;
            database: Size {};
            expiry: TimeToLive { key, milliseconds }, ExpireTime { key, milliseconds };
            leases: Lease(id);
            strings: Get(key), MultiGet(keys), Length(key), Slice { key, start, end };
            metadata: Exists(keys), Type(key), Revision(key), Revisions(keys);
        )
    };
    ($query:expr, $op:ident => $body:expr;
        $($family:ident: $($name:ident $(($only:ident))? $({ $($field:ident),* })?),*;)*
    ) => {
        match $query {
            $($(Query::$name $(($only))? $({ $($field),* })? => {
                let $op = $crate::kv::commands::base::$family::$name { $($only)? $($($field),*)? };
                $body
            })*)*
        }
    };
}

pub(in crate::kv) use {with_command, with_query};

/// `ONCE`, `SEQ` or a transaction as a [`Command`]. It runs as a [`Write`]; only a nested one is executed here.
#[derive(Debug)]
pub(in crate::kv) struct Wrapper<'a>(pub(in crate::kv) &'a Command);

impl Wrapper<'_> {
    fn into_scope(self) -> Scope<'static> {
        Scope::Internal
    }
}

impl Operation for Wrapper<'_> {
    fn feature(&self) -> Option<Feature> {
        None
    }

    fn scope(&self) -> Scope<'_> {
        Scope::Internal
    }

    fn size_hint(&self) -> usize {
        0
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.pop(); // A write starts with its own version byte.
        Write::from(self.0.clone()).encode(out);
    }
}

impl WriteOp for Wrapper<'_> {
    fn cost(&self, db: Db<'_>, is_next: bool) -> Cost {
        Write::from(self.0.clone()).mutation.cost(db, is_next)
    }

    fn execute(&self, _: &mut DbMut<'_>, _: &mut Context<'_>) -> Reply {
        not_wrapped()
    }
}

impl Command {
    #[inline]
    pub(in crate::kv) fn scope(&self) -> Scope<'_> {
        with_command!(self, op => op.into_scope())
    }

    /// The keys that it names, in order. A transaction names its watched keys, then those of its steps.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let command = self.unwrapped();
        let (watched, steps) = match command {
            Command::Transaction { watched, steps } => (&watched[..], &steps[..]),
            _ => (&[][..], &[][..]),
        };
        let watched = watched.iter().map(|(key, _)| key);
        let steps = steps.iter().flat_map(Step::keys);
        command.scope().keys().chain(watched).chain(steps)
    }
}

impl Query {
    #[inline]
    pub(crate) fn scope(&self) -> Scope<'_> {
        with_query!(self, op => op.into_scope())
    }

    /// The keys that it names, in order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.scope().keys()
    }
}

impl Step {
    /// The keys it names.
    pub fn keys(&self) -> Box<dyn Iterator<Item = &Bytes> + '_> {
        match self {
            Step::Write(command) => Box::new(command.keys()),
            Step::Read(query) => Box::new(query.keys()),
        }
    }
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
            return Mutation::Base(command);
        };
        let steps = steps.into_iter().map(|step| match step {
            Step::Write(command) => Statement::Write(command.into()),
            Step::Read(query) => Statement::Read(Read::Base(query)),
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

    /// Like [`Write::into_command`], for a node that has only database 0.
    pub(crate) fn into_base_command(mut self) -> Option<Command> {
        self.mutation.substitute(FeatureLevel::BASE);
        self.into_command()
    }
}

impl Mutation {
    /// Replaces the operations above `level` that have a substitute in release 0.1.0.
    pub(super) fn substitute(&mut self, level: FeatureLevel) {
        match self {
            Mutation::Extension(op) if op.feature().is_some_and(|feature| feature.level > level) => {
                if let Some(command) = op.base_substitute() {
                    *self = Mutation::Base(command);
                }
            }
            Mutation::Script(request) if level < FeatureLevel::V3 => request.is_select_rejected = false,
            Mutation::Transaction { steps, .. } => {
                for step in steps {
                    match step {
                        Statement::Write(write) => write.substitute(level),
                        Statement::Read(read) if level < FeatureLevel::V2 => {
                            if let Some(query) = read.to_query() {
                                *read = Read::Base(query);
                            }
                        }
                        Statement::Read(_) => {}
                    }
                }
            }
            _ => {}
        }
    }

    fn into_command(self) -> Option<Command> {
        match self {
            Mutation::Base(command) => Some(command),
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
            _ => None,
        }
    }
}
