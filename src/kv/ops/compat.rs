//! Converts between [`Command`], the closed set of writes of release 0.1.0, and [`Write`].

use crate::kv::{Command, Dedup, Mutation, Read, Reply, Statement, Step, Store, Write};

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
        Mutation::Transaction {
            watched,
            steps: steps.collect(),
        }
    }
}

impl Write {
    /// The write as a [`Command`], without its user. Returns `None` if it uses a command that 0.1.0 lacks.
    pub fn into_command(self) -> Option<Command> {
        let command = self.mutation.into_command()?;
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

impl Mutation {
    fn into_command(self) -> Option<Command> {
        match self {
            Mutation::Base(command) => Some(command),
            Mutation::Transaction { watched, steps } => {
                let steps = steps.into_iter().map(|step| match step {
                    Statement::Write(mutation) => mutation.into_command().map(Step::Write),
                    Statement::Read(Read::Base(query)) => Some(Step::Read(query)),
                    Statement::Read(_) => None,
                });
                let steps = steps.collect::<Option<_>>()?;
                Some(Command::Transaction { watched, steps })
            }
            _ => None,
        }
    }
}

impl Store {
    /// Whether a reply to this command is cached at `time_ms`, so that it would change nothing.
    pub fn is_repeat(&self, command: &Command, time_ms: u64) -> bool {
        self.is_retry(&command.clone().into(), time_ms)
    }

    /// A hash that a command under `ONCE` or `SEQ` shares with its retries; `None` for other commands.
    pub fn repeat_of(command: &Command) -> Option<u64> {
        Write::from(command.clone()).retry_id()
    }

    /// The number of value bytes that would be cached for retries of this command.
    pub fn remembered_bytes(&self, command: &Command) -> usize {
        self.cached_bytes(&command.clone().into())
    }

    /// The error with which a leader rejects a transaction that would revoke more than
    /// [`LEASE_KEYS_MAX`](crate::kv::LEASE_KEYS_MAX) keys.
    pub fn refusal_to_revoke(&self, command: &Command) -> Option<Reply> {
        self.revocation_error(&command.clone().into())
    }
}
