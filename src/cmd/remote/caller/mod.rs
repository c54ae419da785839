//! Sends commands to a cluster over one connection at a time: to the first address that responds, and to the next when
//! that connection is lost. [`Attempts`] decides whether a command is retried, and [`Affinity`] where.
//!
//! Writes are wrapped in ONCE, so a retry cannot execute them twice. `commands` knows which commands write, and
//! `session` tracks the state of the connection. EXEC is not retried if keys were watched and its outcome is unknown.

mod attempts;
mod batches;
mod commands;
mod leader;
mod overdue;
mod routes;
mod session;

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::attempts::{Attempts, Next, Outcome, Safety};
use self::commands::{Commands, Plan};
use self::overdue::{Completed, Overdue};
use self::routes::Routes;
pub(in crate::cmd) use self::session::name;
use self::session::{Session, database_of};
use super::{Affinity, Link, REQUIRES_TLS, Reply, Request, request};
use crate::base::escape::lookalike;
use crate::base::words::plain_error;
use crate::net::{Resolver, TlsClient};

/// How long one node may take to accept a connection, and to complete the handshake before the next is tried too.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for one node's reply to a retryable command before the next is tried too. Slightly longer than the
/// default `limits.request_timeout`, within which a working node replies.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
/// The start of the error for a connection that cannot select its database.
const CANNOT_SELECT: &str = "cannot select database";

/// A cluster and the connection to one of its nodes.
#[derive(Debug)]
pub(in crate::cmd) struct Caller {
    addresses: Vec<String>,
    /// `None`: plain TCP.
    tls: Option<TlsClient>,
    affinity: Affinity,
    /// The address that is in use, or tried next.
    at: usize,
    link: Option<Link>,
    /// Set by RESET or HELLO 2. In RESP2, events cannot be distinguished from replies.
    speaks_resp2: bool,
    commands: Commands,
    session: Session,
    routes: Routes,
    tokens: Tokens,
    /// How long a command may take with all its attempts.
    limit: Duration,
    /// How long one node may be silent before a retryable command goes to the next.
    attempt_limit: Duration,
    /// See [`Caller::await_scripts`].
    script_time: Option<Duration>,
    /// Whether to report failed attempts.
    is_verbose: bool,
}

/// No node can be reached.
#[derive(Debug)]
pub(in crate::cmd) struct Unreachable {
    /// Each address with its error.
    failures: Vec<(String, String)>,
}

/// How an attempt failed.
enum Failed {
    /// Before the request was sent.
    NotConnected(io::Error),
    /// After the request was sent.
    Lost(io::Error),
}

/// The overdue attempts of one command.
#[derive(Default)]
struct InFlight {
    dials: Overdue,
    requests: Overdue,
}

/// Generates ONCE tokens that no other client uses.
#[derive(Debug)]
struct Tokens {
    prefix: u64,
    count: u64,
}

impl Caller {
    /// Connects to the first address that accepts the connection, `auth` and `database`. There must be at least one
    /// address.
    ///
    /// # Errors
    /// No address accepts them.
    pub(in crate::cmd) async fn connect(
        addresses: Vec<String>,
        tls: Option<TlsClient>,
        auth: Option<Request>,
        database: u32,
        limit: Duration,
        is_verbose: bool,
    ) -> Result<Caller, Unreachable> {
        let caller = Caller {
            addresses,
            tls,
            affinity: Affinity::default(),
            at: 0,
            link: None,
            speaks_resp2: false,
            commands: Commands::default(),
            session: Session::new(auth, database),
            routes: Routes::default(),
            tokens: Tokens::new(),
            limit,
            attempt_limit: REPLY_TIMEOUT,
            script_time: None,
            is_verbose,
        };
        caller.begin().await
    }

    /// Opens a connection to the first address that accepts it.
    async fn dial(&self, with_table: bool) -> Result<Completed, Unreachable> {
        let limit = self.limit;
        let (start, mut failures, mut dials) = (Instant::now(), Vec::new(), Overdue::default());
        let share = limit / u32::try_from(self.address_count()).unwrap_or(u32::MAX);
        for (at, address) in self.addresses.iter().enumerate() {
            let silence = after(share.min(CONNECT_TIMEOUT));
            match dials.race(self.open(at, with_table, limit), silence).await {
                Ok(opened) => return Ok(opened),
                Err(error) => failures.push((address.clone(), error.to_string())),
            }
        }
        match timeout(limit.saturating_sub(start.elapsed()), dials.first()).await {
            Ok(Some(opened)) => Ok(opened),
            Ok(None) | Err(_) => Err(Unreachable { failures }),
        }
    }

    /// Opens the first connection, and reads the command table.
    async fn begin(mut self) -> Result<Caller, Unreachable> {
        let opened = self.dial(true).await?;
        self.commands = Commands::read(&self.adopt(opened));
        Ok(self)
    }

    /// Continues on the connection of a completed attempt, and returns its reply.
    fn adopt(&mut self, completed: Completed) -> Reply {
        (self.at, self.link) = (completed.at, Some(completed.link));
        self.speaks_resp2 = completed.speaks_resp2;
        completed.reply
    }

    /// Tries the next node beside a silent one sooner than by default.
    pub(in crate::cmd) fn limit_attempts(&mut self, limit: Duration) {
        self.attempt_limit = limit.min(REPLY_TIMEOUT);
    }

    /// Waits this much beyond the time limit for a script or a transaction, and does not resend it while its node
    /// responds. A second copy would run if the first is killed or exceeds a limit.
    pub(in crate::cmd) fn await_scripts(&mut self, extra: Duration) {
        self.script_time = Some(extra);
    }

    /// The cluster that all connections must lead to.
    pub(in crate::cmd) fn affinity(&self) -> &Affinity {
        &self.affinity
    }

    /// The address in use.
    pub(in crate::cmd) fn address(&self) -> &str {
        self.address_at(self.at)
    }

    /// The address at this position of its list.
    pub(in crate::cmd) fn address_at(&self, at: usize) -> &str {
        self.addresses.get(at).map_or("", String::as_str)
    }

    /// Whether there is a connection.
    pub(in crate::cmd) fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    /// The current database, or `None` after a failed SELECT.
    pub(in crate::cmd) fn database(&self) -> Option<u32> {
        self.session.database()
    }

    /// Whether a transaction is open on the connection.
    pub(in crate::cmd) fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// Whether the user has started a transaction and not ended it.
    pub(in crate::cmd) fn awaits_exec(&self) -> bool {
        self.session.awaits_exec()
    }

    /// Records that a line was not executed. A transaction that depends on it will not commit.
    pub(in crate::cmd) fn not_executed(&mut self, line: &[u8]) {
        self.session.not_executed(line);
    }

    /// The reply to a command that must not be sent.
    fn reject(&mut self, args: &[Bytes]) -> Option<Reply> {
        if let Some(advice) = lookalike(&String::from_utf8_lossy(args.first()?)) {
            self.session.not_executed(args.first()?);
            return Some(Reply::error(format!("ERR not sent: {advice}")));
        }
        let text = if means_one_node(args) && self.addresses.len() > 1 {
            "ERR not sent: RAFT REBUILD acts on a single node; pass only that node's address to --addr"
        } else if silences(args) {
            "ERR not sent: raftline cli waits for every reply, so replies cannot be turned off"
        } else {
            return self.session.reject(args);
        };
        self.session.not_executed(&name(args));
        Some(Reply::error(text))
    }

    /// The reply to a SELECT in a transaction, if another connection cannot select that database. The server would
    /// queue it, fail it at EXEC, and run the commands after it in the previous database.
    async fn reject_queued_select(&self, args: &[Bytes]) -> Option<Reply> {
        if !self.in_transaction() || name(args) != b"SELECT" {
            return None;
        }
        let Some(database) = database_of(args) else {
            return Some(Reply::error("ERR not sent: SELECT takes one database number"));
        };
        let error = self.open_in(database, self.at, false, self.limit).await.err()?;
        Some(Reply::error(plain_error(&format!("ERR not sent: {error}"))))
    }

    /// Sends a command and returns its reply, retrying as far as is safe and the time limit allows.
    ///
    /// # Errors
    /// No node can be reached, and the command was not executed.
    pub(in crate::cmd) async fn call(&mut self, args: &[Bytes]) -> Result<Reply, Unreachable> {
        // A new connection begins with HELLO 3.
        let must_dial = self.speaks_resp2 && name(args) == b"FEED";
        if must_dial || self.link.as_ref().is_some_and(Link::is_stale) {
            self.abandon();
        }
        let was_open = self.awaits_exec();
        let rejection = match self.reject(args) {
            None => self.reject_queued_select(args).await,
            rejection => rejection,
        };
        let (result, was_sent) = match rejection {
            Some(reply) => (Ok(reply), false),
            None => (self.route(args).await, true),
        };
        let has_failed = matches!(result, Ok(Reply::Error(_)) | Err(_));
        if has_failed && (!was_open || matches!(name(args).as_slice(), b"SELECT" | b"RESET")) {
            self.session.not_executed(&name(args));
        }
        if was_open && !self.awaits_exec() && (has_failed || !was_sent) {
            self.discard_on_server().await;
        }
        result
    }

    /// Clears whatever the server still holds of a transaction that ended here. Failing that, drops the connection.
    async fn discard_on_server(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        let timeout = Some(self.limit.min(REPLY_TIMEOUT));
        let replies = link
            .pipeline(&[request!["DISCARD"], request!["UNWATCH"]], timeout)
            .await;
        if matches!(replies.as_deref(), Ok([_, Reply::Text(text)]) if text == "OK") {
            self.link = Some(link);
        }
    }

    /// Sends a command, and retries it where that is safe.
    async fn send(&mut self, args: &[Bytes]) -> Result<Reply, Unreachable> {
        let plan = self.commands.plan(args, &self.session, || self.tokens.next());
        if self.in_transaction() && name(args) == b"EXEC" {
            self.session.on_exec_sent();
        }
        self.execute(args, plan, false).await
    }

    /// Makes the attempts. `again` says whether the first must also send the commands in `plan.before`.
    async fn execute(
        &mut self,
        args: &[Bytes],
        mut plan: Plan,
        mut again: bool,
    ) -> Result<Reply, Unreachable> {
        let start = Instant::now();
        let mut attempts = Attempts::new(plan.safety, self.addresses.len(), true, self.limit);
        let mut failures = Vec::new();
        // Whether an earlier attempt may have been executed.
        let mut may_have_run = false;
        let (mut in_flight, mut late) = (InFlight::default(), None);
        loop {
            let began = start.elapsed();
            let left = self.limit.saturating_sub(began);
            let result = match late.take() {
                Some(late) => Ok(self.adopt(late)),
                None => self.attempt(&plan, again, left, &mut in_flight).await,
            };
            if result.as_ref().is_ok_and(|reply| plan.is_not_a_write(reply)) {
                plan = Plan::read_only(args);
                in_flight.requests.clear();
                continue;
            }
            again = true;
            if let Ok(reply) = &result
                && let Some(without_token) = plan.without_token(args, reply).filter(|_| !may_have_run)
            {
                plan = without_token;
                attempts = Attempts::new(plan.safety, self.addresses.len(), true, self.limit);
                continue;
            }
            let (outcome, failure) = match &result {
                Ok(reply @ Reply::Error(text)) => (Outcome::of(reply), String::from_utf8_lossy(text).into()),
                Ok(reply) => break self.succeeded(args, reply.clone()).await,
                Err(Failed::NotConnected(error)) => (Outcome::NotConnected, error.to_string()),
                Err(Failed::Lost(error)) => (Outcome::Lost, error.to_string()),
            };
            failures.push((self.address().to_string(), failure));
            if let Next::NextAddress(pause) = attempts.next(outcome, start.elapsed()) {
                if plan.writes && !may_have_run && outcome.is_unknown() {
                    may_have_run = true;
                    attempts.depend_on_token(began);
                }
                self.move_on(&failures);
                sleep(pause).await;
                continue;
            }
            if result.as_ref().map_or(true, Reply::is_temporary) {
                let left = attempts.time_left(start.elapsed());
                late = timeout(left, in_flight.requests.first()).await.ok().flatten();
            }
            if late.is_none() {
                break self.failed(args, &plan, result, may_have_run, failures);
            }
        }
    }

    /// The outcome of a command whose last attempt ended with an error.
    fn failed(
        &mut self,
        args: &[Bytes],
        plan: &Plan,
        last: Result<Reply, Failed>,
        may_have_run: bool,
        failures: Vec<(String, String)>,
    ) -> Result<Reply, Unreachable> {
        match last {
            // The token caches the write's own reply, even if that is an error.
            Ok(reply) if may_have_run && reply.code() != Some(b"ERR") => {
                self.done(args, unknown(&failures, &reply))
            }
            Ok(reply) => self.done(args, reply),
            Err(Failed::Lost(error)) => Ok(self.lost(plan, &error)),
            Err(Failed::NotConnected(_)) if may_have_run => Ok(unknown(&failures, &Reply::Nil)),
            Err(Failed::NotConnected(_)) => Err(self.unreachable(failures)),
        }
    }

    /// The error for a command that was not executed, with the failures of the last round.
    fn unreachable(&self, mut failures: Vec<(String, String)>) -> Unreachable {
        let recent = failures.len().saturating_sub(self.addresses.len());
        Unreachable {
            failures: failures.split_off(recent),
        }
    }

    /// Receives the next pushed message.
    ///
    /// # Errors
    /// The connection is lost.
    pub(in crate::cmd) async fn receive(&mut self, timeout: Duration) -> io::Result<Reply> {
        let Some(link) = &mut self.link else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let received = link.receive(Some(timeout)).await;
        if received.is_err() {
            self.abandon();
        }
        received
    }

    /// Drops the connection, and with it any transaction and watched keys.
    pub(in crate::cmd) fn abandon(&mut self) {
        self.link = None;
        if let Some(text) = self.session.lost() {
            note(format_args!("{text}"));
        }
    }

    /// Prints a progress note in an interactive session.
    pub(in crate::cmd) fn mention(&self, text: fmt::Arguments<'_>) {
        if self.is_verbose {
            note(text);
        }
    }

    /// Reports why a feed or a subscription ended and what happens next, and turns to the next address.
    pub(in crate::cmd) fn lost_stream(&mut self, error: &io::Error, next: &str) {
        note(format_args!("{}: {error}; {next}", self.address()));
        self.at = (self.at + 1) % self.addresses.len().max(1);
    }

    async fn succeeded(&mut self, args: &[Bytes], reply: Reply) -> Result<Reply, Unreachable> {
        let result = self.done(args, reply);
        if self.affinity.is_pending() {
            // The node was loading or had no cluster when it was dialed. Its connection may now carry a transaction or
            // a feed, so a second one learns the ID.
            self.open(self.at, false, CONNECT_TIMEOUT).await.ok();
        }
        result
    }

    fn done(&mut self, args: &[Bytes], reply: Reply) -> Result<Reply, Unreachable> {
        self.session.on_reply(args, &reply);
        if reply.code().is_none() {
            self.speaks_resp2 = speaks_resp2(args).unwrap_or(self.speaks_resp2);
        }
        Ok(reply)
    }

    /// Makes one attempt. It also ends with the reply to an earlier one that is still in flight.
    async fn attempt(
        &mut self,
        plan: &Plan,
        again: bool,
        left: Duration,
        in_flight: &mut InFlight,
    ) -> Result<Reply, Failed> {
        let patience = left.min(self.attempt_limit);
        if self.link.is_none() {
            let (opening, silence) = (
                self.open(self.at, false, left),
                after(patience.min(CONNECT_TIMEOUT)),
            );
            let opened = tokio::select! {
                biased;
                Some(late) = in_flight.requests.first() => return Ok(self.adopt(late)),
                opened = in_flight.dials.race(opening, silence) => opened.map_err(Failed::NotConnected)?,
            };
            in_flight.dials.clear();
            self.adopt(opened);
        }
        let Some(mut link) = self.link.take() else {
            return Err(Failed::NotConnected(io::ErrorKind::NotConnected.into()));
        };
        let is_silent = CancellationToken::new();
        let extra = self.script_time.filter(|_| plan.may_run_long());
        if plan.safety == Safety::Retryable || extra.is_some() {
            link.watch_silence(patience, is_silent.clone());
        }
        let limit = (!plan.is_slow).then_some(left.saturating_add(extra.unwrap_or_default()));
        let before = if again { plan.before.clone() } else { Vec::new() };
        let (at, speaks_resp2, request) = (self.at, self.speaks_resp2, plan.request.clone());
        let sending = async move {
            let reply = exchange(&mut link, &before, &request, limit).await?;
            Ok(Completed {
                at,
                link,
                speaks_resp2,
                reply,
            })
        };
        let silence = async {
            is_silent.cancelled().await;
            while extra.is_some() && self.open(at, false, left.min(CONNECT_TIMEOUT)).await.is_ok() {
                sleep(CONNECT_TIMEOUT).await;
            }
            patience
        };
        let completed = in_flight.requests.race(sending, silence).await;
        Ok(self.adopt(completed.map_err(Failed::Lost)?))
    }

    /// Opens a connection to the address with index `at`, if it leads to this cluster. Its reply is the command
    /// table if `with_table` is set. `limit` bounds the wait for the TLS handshake and for each reply.
    fn open(
        &self,
        at: usize,
        with_table: bool,
        limit: Duration,
    ) -> impl Future<Output = io::Result<Completed>> + use<> {
        self.open_in(self.session.initial_database(), at, with_table, limit)
    }

    /// Like [`Caller::open`], in the given database.
    fn open_in(
        &self,
        database: u32,
        at: usize,
        with_table: bool,
        limit: Duration,
    ) -> impl Future<Output = io::Result<Completed>> + use<> {
        let address = self.addresses.get(at).cloned().unwrap_or_default();
        let (tls, affinity) = (self.tls.clone(), self.affinity.clone());
        let mut setup = self.session.setup(database);
        setup.extend(with_table.then(|| request!["COMMAND"]));
        async move {
            let endpoint = Resolver::default().resolve(&address).await?;
            let stream = endpoint.connect(limit.min(CONNECT_TIMEOUT)).await?;
            let mut link = Link::begin(stream, &address, tls.as_ref(), limit).await?;
            link.send(&[&setup[..], &[Affinity::request()]].concat()).await?;
            let mut last = Reply::Nil;
            for request in &setup {
                last = link.receive(Some(limit)).await?;
                // Without the table, each command is sent only once.
                let is_optional = name(request) == b"COMMAND" && last.code() == Some(b"NOPERM");
                if !is_optional && let Reply::Error(text) = &last {
                    let text = String::from_utf8_lossy(text);
                    return Err(io::Error::other(match name(request) == b"SELECT" {
                        true => format!("{CANNOT_SELECT} {database}: {text}"),
                        false => text.into_owned(),
                    }));
                }
            }
            let info = link.receive(Some(limit)).await?;
            let anchored = affinity.check_anchor(&mut link, &address, &info, limit).await;
            anchored.map_err(io::Error::other)?;
            affinity.admit(&address, &info).map_err(io::Error::other)?;
            Ok(Completed {
                at,
                link,
                speaks_resp2: false,
                reply: last,
            })
        }
    }

    /// Switches to the next address. If there is only one, an open connection is kept.
    fn move_on(&mut self, failures: &[(String, String)]) {
        if let Some((address, failure)) = failures.last() {
            self.mention(format_args!("{address}: {failure}; retrying"));
        }
        if self.addresses.len() > 1 {
            self.abandon();
            self.at = (self.at + 1) % self.addresses.len();
        }
    }

    /// The reply for a command whose connection was lost and that is not retried.
    fn lost(&mut self, plan: &Plan, error: &io::Error) -> Reply {
        let address = self.address();
        let reply = if self.in_transaction() {
            format!("ERR lost the connection to {address} ({error}); the transaction was discarded")
        } else if plan.writes {
            format!(
                "UNKNOWNRESULT lost the connection to {address} ({error}); the command may have been executed"
            )
        } else {
            format!("CLUSTERDOWN lost the connection to {address} ({error}); nothing was written")
        };
        self.abandon();
        Reply::error(plain_error(&reply))
    }
}

/// Sends the commands in `before`, then `request`, and returns its reply. If one of the former is rejected, the
/// transaction is aborted and EXEC reports it.
async fn exchange(
    link: &mut Link,
    before: &[Request],
    request: &Request,
    timeout: Option<Duration>,
) -> io::Result<Reply> {
    let mut rejected: Option<Reply> = None;
    if let Some((multi, steps)) = before.split_first() {
        // If this node rejects MULTI, it would execute the steps one by one.
        let reply = link.call(multi, timeout).await?;
        if reply.is_temporary() {
            return Ok(reply);
        }
        if let Reply::Error(text) = reply {
            let text = String::from_utf8_lossy(&text);
            return Ok(Reply::error(format!(
                "EXECABORT cannot retry the transaction: {text}"
            )));
        }
        rejected = link
            .pipeline(steps, timeout)
            .await?
            .into_iter()
            .find(|reply| reply.code().is_some());
    }
    let first = link.call(request, timeout).await?;
    if let Some(cause) = rejected.take_if(|cause| first.code() == Some(b"EXECABORT") && cause.is_temporary())
    {
        // Nothing has run, and a later attempt may succeed.
        return Ok(cause);
    }
    if let (Some(b"EXECABORT"), Some(Reply::Error(cause))) = (first.code(), rejected) {
        let cause = String::from_utf8_lossy(&cause);
        return Ok(Reply::error(format!(
            "EXECABORT Transaction discarded because of: {cause}"
        )));
    }
    if !name(request).ends_with(b"UNSUBSCRIBE") || request.len() <= 2 || first.code().is_some() {
        return Ok(first);
    }
    // Each channel has its own confirmation.
    let mut all = vec![first];
    for _ in 2..request.len() {
        all.push(link.receive(timeout).await?);
    }
    Ok(Reply::List(all))
}

/// Sleeps, and returns for how long.
async fn after(time: Duration) -> Duration {
    sleep(time).await;
    time
}

/// Whether a command would do harm on any node but the intended one, so that it must not fail over.
fn means_one_node(args: &[Bytes]) -> bool {
    begins_with(args, &["RAFT", "REBUILD"])
}

/// Whether a command turns replies off.
fn silences(args: &[Bytes]) -> bool {
    ["OFF", "SKIP"]
        .iter()
        .any(|mode| begins_with(args, &["CLIENT", "REPLY", mode]))
}

fn begins_with(args: &[Bytes], names: &[&str]) -> bool {
    let mut pairs = names.iter().zip(args);
    args.len() >= names.len() && pairs.all(|(name, arg)| arg.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether the connection uses RESP2 after this command; `None` if the protocol does not change.
fn speaks_resp2(args: &[Bytes]) -> Option<bool> {
    match name(args).as_slice() {
        b"RESET" => Some(true),
        b"HELLO" => args.get(1).map(|version| version == "2"),
        _ => None,
    }
}

/// The reply when the last attempt executed nothing, but an earlier one may have.
fn unknown(failures: &[(String, String)], last: &Reply) -> Reply {
    if last.code() == Some(b"UNKNOWNRESULT") {
        return last.clone();
    }
    let shown = failures
        .last()
        .map(|(address, failure)| format!("{address}: {failure}"));
    Reply::error(format!(
        "UNKNOWNRESULT the command may have been executed by one of {} attempts; last error: {}",
        failures.len(),
        shown.unwrap_or_default()
    ))
}

/// Whether a node rejected the handshake because AUTH was wrong or missing.
fn is_auth_error(failure: &str) -> bool {
    ["NOAUTH ", "WRONGPASS ", "ERR AUTH "]
        .iter()
        .any(|code| failure.starts_with(code))
}

/// Prints a note to standard error.
fn note(text: fmt::Arguments<'_>) {
    use io::Write;
    writeln!(io::stderr(), "({})", plain_error(&text.to_string())).ok();
}

impl Tokens {
    fn new() -> Tokens {
        Tokens {
            // Its keys come from the system's randomness.
            prefix: RandomState::new().build_hasher().finish(),
            count: 0,
        }
    }

    fn next(&mut self) -> Bytes {
        self.count += 1;
        Bytes::from(format!("{:016x}-{}", self.prefix, self.count))
    }
}

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("cannot reach any node; the command was not executed")?;
        for (address, failure) in &self.failures {
            write!(f, "\n  {address}: {failure}")?;
        }
        // Advice about addresses would not help here.
        if self
            .failures
            .iter()
            .any(|(_, failure)| failure.starts_with(CANNOT_SELECT))
        {
            return Ok(());
        }
        if self.failures.iter().any(|(_, failure)| is_auth_error(failure)) {
            return f.write_str(
                "\nAuthentication failed. Set RAFTLINE_PASSWORD or RAFTLINE_PASSWORD_FILE, and pass --user NAME \
                 unless the user is \"default\". If the nodes have no [auth] section, set neither variable.",
            );
        }
        let says = |text| self.failures.iter().any(|(_, failure)| failure.contains(text));
        if says("other side has no TLS") {
            return f.write_str("\nTo connect without TLS, omit --ca and unset RAFTLINE_CA.");
        }
        if says(REQUIRES_TLS) {
            return f.write_str("\nTo connect with TLS, pass --ca FILE or set RAFTLINE_CA.");
        }
        f.write_str(
            "\nCheck that a node is running, and set its address with --addr HOST:PORT or RAFTLINE_ADDR. \
             `raftline dev` starts a local cluster.",
        )
    }
}

impl std::error::Error for Unreachable {}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_retried_transaction_stops_at_a_rejected_multi() {
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut link = Link::connect(&address, None, CONNECT_TIMEOUT).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"-NOPERM no\r\n").await.unwrap();
        let [multi, step, exec] = ["MULTI", "FLUSHALL", "EXEC"].map(|name| vec![Bytes::from(name)]);
        let reply = exchange(&mut link, &[multi, step], &exec, Some(REPLY_TIMEOUT))
            .await
            .unwrap();
        assert_eq!(reply.code(), Some(b"EXECABORT".as_slice()));
        drop(link);
        let mut received = String::new();
        server.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "*1\r\n$5\r\nMULTI\r\n");
    }

    #[tokio::test]
    async fn a_transaction_that_a_busy_node_rejects_can_be_retried() {
        use tokio::io::AsyncWriteExt;

        for replies in [
            "-BUSY later\r\n",
            "+OK\r\n-BUSY later\r\n-EXECABORT discarded\r\n",
        ] {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let mut link = Link::connect(&address, None, CONNECT_TIMEOUT).await.unwrap();
            let (mut server, _) = listener.accept().await.unwrap();
            server.write_all(replies.as_bytes()).await.unwrap();
            let [multi, step, exec] = ["MULTI", "FLUSHALL", "EXEC"].map(|name| vec![Bytes::from(name)]);
            let reply = exchange(&mut link, &[multi, step], &exec, Some(REPLY_TIMEOUT)).await;
            assert_eq!(reply.unwrap(), Reply::error("BUSY later"));
        }
    }

    /// The server replies to GET only once a second connection is made, and never serves that one.
    #[tokio::test]
    async fn a_slow_reply_is_used_after_the_next_attempt_has_begun() {
        use tokio::io::AsyncWriteExt;

        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = vec![listener.local_addr().unwrap().to_string()];
        let server = async {
            let (mut first, _) = listener.accept().await.unwrap();
            first.write_all(b"%0\r\n*0\r\n+no cluster\r\n").await.unwrap();
            let second = listener.accept().await.unwrap();
            first.write_all(b"+late\r\n").await.unwrap();
            (first, second)
        };
        let client = async {
            let limit = Duration::from_secs(20);
            let mut caller = Caller::connect(addresses, None, None, 0, limit, false)
                .await
                .unwrap();
            caller.limit_attempts(Duration::from_millis(20));
            let get = request!["GET", "k"];
            caller.execute(&get, Plan::read_only(&get), false).await.unwrap()
        };
        assert_eq!(tokio::join!(server, client).1, Reply::Text("late".into()));
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_slow_handshake_is_used_after_the_next_address_was_tried() {
        use tokio::io::AsyncWriteExt;

        let bind = || tokio::net::TcpListener::bind("127.0.0.1:0");
        let (slow, next) = (bind().await.unwrap(), bind().await.unwrap());
        let addresses = [&slow, &next].map(|listener| listener.local_addr().unwrap().to_string());
        let server = async {
            let (mut first, _) = slow.accept().await.unwrap();
            drop(next.accept().await.unwrap());
            first.write_all(b"%0\r\n*0\r\n+no cluster\r\n").await.unwrap();
            first
        };
        let client = Caller::connect(addresses.to_vec(), None, None, 0, Duration::from_secs(20), false);
        assert_eq!(tokio::join!(server, client).1.unwrap().address(), addresses[0]);
    }

    #[test]
    fn tokens_differ() {
        let (mut a, mut b) = (Tokens::new(), Tokens::new());
        let all = [a.next(), a.next(), b.next(), b.next()];
        let distinct: std::collections::BTreeSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), 4);
    }

    #[test]
    fn an_unknown_outcome_is_reported_whatever_the_last_attempt_returns() {
        let failures = [("a:1".to_string(), "BUSY".to_string())];
        let reply = unknown(&failures, &Reply::error("BUSY later"));
        assert_eq!(reply.code(), Some(b"UNKNOWNRESULT".as_slice()));
        let own = Reply::error("UNKNOWNRESULT it was proposed");
        assert_eq!(unknown(&failures, &own), own);
    }
}
