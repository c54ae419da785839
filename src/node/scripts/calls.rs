//! Serves `redis.call`: parses a command, checks the caller's permissions, and runs it on the draft.

use std::sync::Mutex;
use std::task::Poll;

use super::report::Report;
use super::scan::scan;
use super::server::{self, Request, not_allowed};
use super::timer::Timer;
use crate::kv::{
    Args, Argv, CommandInfo, CommandSpec, Draft, Error, Grants, KeyAccess, Reply, ScanStep, Scope, Statement,
    err, flag, flush_after_rejected_select, key_in_channel,
};
use crate::node::api::scan_cursor::Cursors;
use crate::node::feeds::{Broker, CallCounts, ClientCommands};
use crate::node::memory::Recency;
use crate::script;

/// What one script can reach.
pub(crate) struct Calls<'a, 'd> {
    pub draft: &'a mut Draft<'d>,
    pub timer: &'a mut Timer,
    pub grants: Option<&'a Grants>,
    pub broker: &'a Broker,
    pub commands: &'a ClientCommands,
    pub recency: &'a Recency,
    pub cursors: &'a Mutex<Cursors>,
    pub report: &'a mut Report,
    pub tally: &'a mut Tally,
    pub is_read_only: bool,
    /// Whether the last `SELECT`, of the script or of its connection, failed.
    pub is_select_rejected: bool,
}

/// The calls of each command during one run. They count only if it completes, because an aborted run may be repeated.
#[derive(Debug, Default)]
pub(crate) struct Tally(Vec<(&'static str, CallCounts)>);

impl Tally {
    pub(crate) fn publish(self, commands: &ClientCommands) {
        if let Some(table) = commands.table() {
            self.0
                .into_iter()
                .for_each(|(name, calls)| table.count(name, calls));
        }
    }

    fn on_executed(&mut self, name: &'static str, reply: &Reply) {
        let failed = u64::from(matches!(reply, Reply::Error(_)));
        self.update(name, |calls| {
            calls.executed += 1;
            calls.failed += failed;
        });
    }

    fn on_rejected(&mut self, name: &'static str, error: Error) -> Reply {
        self.update(name, |calls| calls.rejected += 1);
        Reply::Error(error)
    }

    /// A script calls few different commands. Comparing addresses is enough, because a duplicate row does no harm.
    fn update(&mut self, name: &'static str, update: impl FnOnce(&mut CallCounts)) {
        match self.0.iter_mut().find(|(known, _)| std::ptr::eq(*known, name)) {
            Some((_, calls)) => update(calls),
            None => {
                let mut calls = CallCounts::default();
                update(&mut calls);
                self.0.push((name, calls));
            }
        }
    }
}

impl Calls<'_, '_> {
    fn parse(&self, spec: &CommandSpec<Statement>, argv: &Argv) -> Result<Statement, Error> {
        if !spec.takes(argv.len()) {
            return Err(wrong_arity());
        }
        let sub = spec.subcommand_of(argv).filter(|sub| sub.takes(argv.len()));
        if spec.has(flag::NO_SCRIPT) || sub.is_some_and(|sub| sub.has(flag::NO_SCRIPT)) {
            return Err(not_allowed());
        }
        let statement = spec.parse(argv)?;
        self.authorize(spec, argv, Some(statement.scope()))?;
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

    fn authorize<A>(
        &self,
        spec: &CommandSpec<A>,
        argv: &Argv,
        scope: Option<Scope<'_>>,
    ) -> Result<(), Error> {
        let Some(grants) = self.grants else {
            return Ok(());
        };
        grants.check_command(spec.name, argv.get(1))?;
        scope.map_or(Ok(()), |scope| {
            grants.check_request(spec, argv, scope)?;
            grants.check_scope_in(self.draft.selected(), scope)
        })
    }

    fn execute(&mut self, statement: Statement) -> Result<Reply, Error> {
        if self.recency.is_active() {
            let (store, db) = (self.draft.store(), self.draft.selected());
            match &statement {
                Statement::Read(read) => self.recency.touch(store, db, read.used_keys(false)),
                Statement::Write(write) => self.recency.touch(store, db, write.used_keys(store)),
            }
        }
        let Scope::Channel { name, is_sharded, .. } = statement.scope() else {
            return self.timer.command(|| self.draft.execute(statement));
        };
        // The store knows no subscribers. Counting them can take long, so it is subject to the script's time limits.
        let count = self.broker.receivers_among(self.timer.audience, name, is_sharded);
        let receivers = complete(self.timer, count)?;
        Ok(match self.draft.execute(statement)? {
            Reply::Error(error) => Reply::Error(error),
            _ => Reply::Integer(receivers as i64),
        })
    }

    /// Looks up a command that only connections can run.
    fn client_command(&self, argv: &Argv) -> Option<&'static CommandInfo> {
        self.commands.table()?.find(argv.get(0)?)
    }

    /// Parses a command that the state machine does not have.
    fn parse_server(&self, spec: &CommandSpec<Request>, argv: &Argv) -> Result<Request, Error> {
        if !spec.takes(argv.len()) {
            return Err(wrong_arity());
        }
        let request = spec.parse(argv)?;
        self.authorize_server(spec, argv, Some(&request))?;
        Ok(request)
    }

    /// `request` is `None` if the arguments are invalid.
    fn authorize_server(
        &self,
        spec: &CommandSpec<Request>,
        argv: &Argv,
        request: Option<&Request>,
    ) -> Result<(), Error> {
        let scope = match request {
            Some(Request::Describe(describe)) => Some(Scope::Key(&describe.key)),
            _ => None,
        };
        self.authorize(spec, argv, scope)?;
        match (request, self.grants) {
            (Some(Request::Select(Ok(db))), Some(grants)) => grants.check_database(*db),
            _ => Ok(()),
        }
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
            Request::Select(db) => db
                .and_then(|db| self.draft.select(db))
                .map_or_else(Reply::Error, |()| Reply::Ok),
            // A script's writes reach the log only when it ends, so they have no copies yet.
            Request::Wait { is_synced: false, .. } => Reply::Integer(0),
            Request::Wait { is_synced: true, .. } => Reply::List(vec![Reply::Integer(0); 2]),
            Request::Info(sections) => server::info(self.draft.store(), self.draft.selected(), &sections),
            Request::Describe(describe) => {
                let reply = self.execute(describe.to_read().into())?;
                self.recency.describe(&describe, self.draft.selected(), reply)
            }
            Request::Topics(query) => {
                let grants = self.grants;
                let is_visible = |channel: &[u8]| grants.is_none_or(|grants| may_inspect(grants, channel));
                complete(self.timer, query.start(self.broker, is_visible))?
            }
        })
    }

    fn dispatch_server(&mut self, argv: &Argv) -> Result<Reply, Error> {
        let Some(spec) = server::find(argv) else {
            return Ok(Reply::Error(server::rejection(self.client_command(argv), argv)));
        };
        let reply = match self.parse_server(spec, argv) {
            Ok(request) => self
                .serve(request)
                .inspect(|reply| self.tally.on_executed(spec.name, reply))?,
            Err(error) => self.tally.on_rejected(spec.name, error),
        };
        if spec.name == "SELECT" {
            self.is_select_rejected = reply != Reply::Ok;
        }
        Ok(reply)
    }

    fn dispatch(&mut self, argv: &Argv) -> Result<Reply, Error> {
        let Some(spec) = Statement::spec(argv) else {
            return self.dispatch_server(argv);
        };
        let result = match self.parse(spec, argv) {
            Ok(statement) if spec.name == "SCAN" => {
                let step = ScanStep::parse(&Args::new(spec, argv)?)?;
                self.draft.check_due(statement.scope())?;
                scan(
                    &self.draft.store().view().select(self.draft.selected()),
                    &step,
                    self.cursors,
                    self.timer,
                )
            }
            Ok(statement) => self.execute(statement),
            Err(error) => return Ok(self.tally.on_rejected(spec.name, error)),
        };
        result.inspect(|reply| self.tally.on_executed(spec.name, reply))
    }
}

impl script::Host for Calls<'_, '_> {
    fn call(&mut self, mut argv: Argv) -> Result<Reply, Error> {
        if let Some(renames) = self.commands.renames()
            && let Some(sent) = argv.get(0)
        {
            match renames.resolve(sent) {
                None => return Ok(Reply::Error(server::rejection(None, &argv))),
                Some(name) if name != sent => {
                    argv = [name.to_vec().into()]
                        .into_iter()
                        .chain(argv.iter().skip(1))
                        .collect()
                }
                Some(_) => {}
            }
        }
        let reply = self.dispatch(&argv)?;
        self.draft.store().check_step(&reply)?;
        if self.report.is_wanted() {
            self.report.record(self.draft.selected(), &argv, &reply);
        }
        Ok(reply)
    }

    fn is_permitted(&mut self, argv: Argv) -> Option<bool> {
        if let Some(spec) = Statement::spec(&argv) {
            let statement = spec.parse(&argv).ok();
            let scope = statement.as_ref().map(Statement::scope);
            return Some(self.authorize(spec, &argv, scope).is_ok());
        }
        let Some(spec) = server::find(&argv) else {
            let name = self.client_command(&argv)?.name;
            return Some(
                self.grants
                    .is_none_or(|grants| grants.check_command(name, argv.get(1)).is_ok()),
            );
        };
        let request = spec.parse(&argv).ok();
        Some(self.authorize_server(spec, &argv, request.as_ref()).is_ok())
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
                && grants.check_command("GET", None).is_ok()
                && grants.check_key(key, KeyAccess::READ).is_ok()
        }
        None => grants.check_channel(channel).is_ok(),
    }
}

fn wrong_arity() -> Error {
    err("Wrong number of args calling Redis command from script")
}
