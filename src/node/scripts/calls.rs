//! Serves `redis.call`: parses a command, checks the caller's permissions, and runs it on the draft.

use std::sync::Mutex;
use std::task::Poll;

use super::report::Report;
use super::scan::scan;
use super::server::{self, Request, not_allowed};
use super::timer::Timer;
use crate::kv::{
    Args, Argv, Code, CommandSpec, DbIndex, Draft, Error, Grants, Reply, ScanStep, Scope, Statement, err,
    flush_after_rejected_select, key_in_channel, parse_integer,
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
    pub report: &'a mut Report,
    pub is_read_only: bool,
    /// Whether the last `SELECT`, of the script or of its connection, failed.
    pub is_select_rejected: bool,
}

impl Calls<'_, '_> {
    fn parse(&self, spec: &CommandSpec<Statement>, argv: &Argv) -> Result<Statement, Error> {
        if !spec.takes(argv.len()) {
            return Err(wrong_arity());
        }
        if spec.group == "scripting" {
            return Err(not_allowed());
        }
        let statement = (spec.parse)(&Args::new(spec, argv)?)?;
        self.authorize(spec.name, Some(statement.scope()))?;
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

    fn authorize(&self, name: &str, scope: Option<Scope<'_>>) -> Result<(), Error> {
        let Some(grants) = self.grants else {
            return Ok(());
        };
        grants.check_command(name)?;
        scope.map_or(Ok(()), |scope| {
            grants.check_scope(scope)?;
            grants.check_scope_in(self.draft.selected(), scope)
        })
    }

    fn execute(&mut self, statement: Statement) -> Result<Reply, Error> {
        let Scope::Channel { name, is_sharded, .. } = statement.scope() else {
            return self.timer.command(|| self.draft.execute(statement));
        };
        // The store knows no subscribers. Counting them can take long, so it is subject to the script's time limits.
        let mut count = self.broker.receivers(name, is_sharded);
        let receivers = complete(self.timer, || count.advance())?;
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

    /// Parses a command that the state machine does not have.
    fn parse_server(&self, argv: &Argv) -> Result<Request, Error> {
        let spec = server::find(argv).ok_or_else(|| server::rejection(argv))?;
        if !spec.takes(argv.len()) {
            return Err(wrong_arity());
        }
        let request = (spec.parse)(&Args::new(spec, argv)?)?;
        match &request {
            Request::Reply(_) | Request::Time => {}
            Request::Describe(describe) => self.authorize(spec.name, Some(Scope::Key(&describe.key)))?,
            Request::Info(_) | Request::Topics(_) | Request::Slot(_) => self.authorize(spec.name, None)?,
        }
        Ok(request)
    }

    fn serve(&mut self, request: Request) -> Result<Reply, Error> {
        Ok(match request {
            Request::Reply(reply) => reply,
            Request::Time => {
                let offset_micros = self.draft.store().clock_offset_ms().saturating_mul(1000);
                let now = self.timer.now_micros().saturating_add_signed(offset_micros);
                let parts = [now / 1_000_000, now % 1_000_000];
                Reply::List(parts.map(|part| Reply::Value(part.to_string().into())).into())
            }
            Request::Slot(slot) => Reply::Integer(slot.into()),
            Request::Info(sections) => server::info(self.draft.store(), &sections),
            Request::Describe(describe) => describe.finish(self.execute(describe.to_read().into())?),
            Request::Topics(query) => {
                let grants = self.grants;
                let is_visible = |channel: &[u8]| grants.is_none_or(|grants| may_inspect(grants, channel));
                complete(self.timer, query.start(self.broker, is_visible))?
            }
        })
    }

    fn dispatch(&mut self, argv: &Argv) -> Result<Reply, Error> {
        if is_select(argv) {
            let selected = self.parse_select(argv).and_then(|db| self.draft.select(db));
            self.is_select_rejected = selected.is_err();
            return Ok(selected.map_or_else(Reply::Error, |()| Reply::Ok));
        }
        let Some(spec) = Statement::spec(argv) else {
            return match self.parse_server(argv) {
                Ok(request) => self.serve(request),
                Err(error) => Ok(Reply::Error(error)),
            };
        };
        match self.parse(spec, argv) {
            Ok(_) if spec.name == "SCAN" => {
                let step = ScanStep::parse(&Args::new(spec, argv)?)?;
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
}

impl script::Host for Calls<'_, '_> {
    fn call(&mut self, argv: Argv) -> Result<Reply, Error> {
        let reply = self.dispatch(&argv)?;
        self.draft.store().check_step(&reply)?;
        if self.report.is_wanted() {
            self.report.record(self.draft.selected(), &argv, &reply);
        }
        Ok(reply)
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
            let name = server::find(&argv).map(|spec| spec.name);
            let name = name.or_else(|| server::excluded_name(&argv))?;
            let is_denied = self
                .parse_server(&argv)
                .is_err_and(|error| error.code == Code::NoPerm);
            return Some(!is_denied && self.authorize(name, None).is_ok());
        };
        let statement = Statement::parse(&argv)?.ok();
        Some(
            self.authorize(spec.name, statement.as_ref().map(Statement::scope))
                .is_ok(),
        )
    }

    fn interrupt(&mut self) -> Option<Error> {
        self.timer.poll().err()
    }

    fn set_preparing(&mut self, is_preparing: bool) {
        self.timer.set_preparing(is_preparing);
    }
}

/// Runs `advance` until it is ready, within the script's time limits.
fn complete<T>(timer: &mut Timer, mut advance: impl FnMut() -> Poll<T>) -> Result<T, Error> {
    loop {
        timer.poll()?;
        if let Poll::Ready(result) = advance() {
            return Ok(result);
        }
    }
}

/// Whether `PUBSUB` may show this channel. The channel of a key's notifications reveals the key's name.
fn may_inspect(grants: &Grants, channel: &[u8]) -> bool {
    match key_in_channel(channel) {
        Some(key) => {
            grants.covers_notifications_on(channel)
                && grants.check_command("GET").and(grants.check_key(key)).is_ok()
        }
        None => grants.check_channel(channel).is_ok(),
    }
}

fn is_select(argv: &Argv) -> bool {
    argv.get(0)
        .is_some_and(|name| name.eq_ignore_ascii_case(b"SELECT"))
}

fn wrong_arity() -> Error {
    err("Wrong number of args calling Redis command from script")
}
