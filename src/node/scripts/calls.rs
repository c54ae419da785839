//! Serves `redis.call`: parses a command, checks the caller's permissions, and runs it on the draft.

use std::sync::Mutex;
use std::task::Poll;

use super::scan::scan;
use super::timer::Timer;
use crate::kv::{
    Args, Argv, Code, CommandSpec, DbIndex, Draft, Error, Grants, Reply, ScanStep, Scope, Statement, err,
    flush_after_rejected_select, parse_integer,
};
use crate::node::api::scan_cursor::Cursors;
use crate::node::feeds::Broker;
use crate::script;

/// What one script can reach.
pub struct Calls<'a, 'd> {
    pub draft: &'a mut Draft<'d>,
    pub timer: &'a mut Timer,
    pub grants: Option<&'a Grants>,
    pub broker: &'a Broker,
    pub cursors: &'a Mutex<Cursors>,
    pub is_read_only: bool,
    /// Whether the script's last `SELECT` failed.
    pub is_select_rejected: bool,
}

impl Calls<'_, '_> {
    fn parse(&self, spec: &CommandSpec<Statement>, argv: &Argv) -> Result<Statement, Error> {
        let not_allowed = || err("This Redis command is not allowed from script");
        if !spec.takes(argv.len()) {
            return Err(wrong_arity());
        }
        if spec.group == "scripting" {
            return Err(not_allowed());
        }
        let statement = (spec.parse)(&Args::new(spec, argv)?)?;
        self.authorize(spec, Some(&statement))?;
        match &statement {
            Statement::Write(write) if !write.may_be_step() => Err(not_allowed()),
            Statement::Write(write) if self.is_select_rejected && write.flushes_current_database() => {
                Err(flush_after_rejected_select())
            }
            Statement::Write(_) if self.is_read_only => {
                Err(err("Write commands are not allowed from read-only scripts."))
            }
            _ => Ok(statement),
        }
    }

    fn authorize(&self, spec: &CommandSpec<Statement>, statement: Option<&Statement>) -> Result<(), Error> {
        let Some(grants) = self.grants else {
            return Ok(());
        };
        grants.check_command(spec.name)?;
        statement.map_or(Ok(()), |statement| {
            grants.check_scope(statement.scope())?;
            grants.check_scope_in(self.draft.selected(), statement.scope())
        })
    }

    fn execute(&mut self, statement: Statement) -> Result<Reply, Error> {
        let Scope::Channel { name, is_sharded, .. } = statement.scope() else {
            return self.timer.command(|| self.draft.execute(statement));
        };
        // The store knows no subscribers. Counting them can take long, so it is subject to the script's time limits.
        let mut count = self.broker.receivers(name, is_sharded);
        let receivers = loop {
            self.timer.poll()?;
            if let Poll::Ready(receivers) = count.advance() {
                break receivers;
            }
        };
        self.draft
            .execute(statement)
            .map(|_| Reply::Integer(receivers as i64))
    }

    /// Returns the database that `SELECT` names, if the caller may use it.
    fn parse_select(&self, argv: &Argv) -> Result<DbIndex, Error> {
        let text = argv.get(1).filter(|_| argv.len() == 2).ok_or_else(wrong_arity)?;
        let number = parse_integer(text).ok_or_else(|| err("value is not an integer or out of range"))?;
        let db = DbIndex::new(number).ok_or_else(DbIndex::out_of_range)?;
        self.grants.map_or(Ok(()), |grants| grants.check_database(db))?;
        Ok(db)
    }

    /// Runs a command that needs neither keys nor permissions.
    fn stateless(&self, argv: &Argv) -> Option<Reply> {
        Some(match (argv.get(0)?.to_ascii_uppercase().as_slice(), argv.len()) {
            (b"TIME", 1) => {
                let offset_micros = self.draft.store().clock_offset_ms().saturating_mul(1000);
                let now = self.timer.now_micros().saturating_add_signed(offset_micros);
                let parts = [now / 1_000_000, now % 1_000_000];
                Reply::List(parts.map(|part| Reply::Value(part.to_string().into())).into())
            }
            (b"PING", 1) => Reply::Text("PONG".into()),
            (b"PING" | b"ECHO", 2) => Reply::Value(argv.owned(1)?),

            (b"TIME" | b"PING" | b"ECHO", _) => Reply::Error(wrong_arity()),
            _ => return None,
        })
    }
}

impl script::Host for Calls<'_, '_> {
    fn call(&mut self, argv: Argv) -> Result<Reply, Error> {
        if is_select(&argv) {
            let selected = self.parse_select(&argv).and_then(|db| self.draft.select(db));
            self.is_select_rejected = selected.is_err();
            return Ok(selected.map_or_else(Reply::Error, |()| Reply::Ok));
        }
        let Some(spec) = Statement::spec(&argv) else {
            let unknown = || Reply::Error(err("Unknown Redis command called from script"));
            return Ok(self.stateless(&argv).unwrap_or_else(unknown));
        };
        match self.parse(spec, &argv) {
            Ok(_) if spec.name == "SCAN" => {
                let step = ScanStep::parse(&Args::new(spec, &argv)?)?;
                scan(
                    &self.draft.store().view().select(self.draft.selected()),
                    &step,
                    self.cursors,
                    self.timer,
                )
            }
            Ok(statement) => self.execute(statement),
            Err(error) => Ok(Reply::Error(error)),
        }
    }

    fn is_permitted(&mut self, argv: Argv) -> Option<bool> {
        if is_select(&argv) {
            return Some(
                !self
                    .parse_select(&argv)
                    .is_err_and(|error| error.code == Code::NoPerm),
            );
        }
        let Some(spec) = Statement::spec(&argv) else {
            return self.stateless(&argv).map(|_| true);
        };
        Some(
            self.authorize(spec, Statement::parse(&argv)?.ok().as_ref())
                .is_ok(),
        )
    }

    fn interrupt(&mut self) -> Option<Error> {
        self.timer.poll().err()
    }
}

fn is_select(argv: &Argv) -> bool {
    argv.get(0)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"SELECT"))
}

fn wrong_arity() -> Error {
    err("Wrong number of args calling Redis command from script")
}
