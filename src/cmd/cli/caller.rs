//! Commands to a cluster: one connection at a time, to the first address that answers, and on to the next one
//! when it is lost. Whether a command is sent again is decided by [`Attempts`].

mod batches;

use std::fmt;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::attempts::{Attempts, Next, Outcome, Safety};
use super::commands::{Commands, Plan};
use super::feed::is_feed;
use super::session::{Session, name};
use crate::cmd::remote::{Link, Reply, Words, request};
use crate::net::TlsClient;

/// How long one node may take to accept a connection and to greet.
const CONNECT_PATIENCE: Duration = Duration::from_secs(3);
/// How long one node may be silent over a command that may be repeated elsewhere: a little longer than
/// `limits.request_timeout`, within which it answers if it can.
const ANSWER_PATIENCE: Duration = Duration::from_secs(5);

/// A cluster and the connection to one of its nodes.
#[derive(Debug)]
pub(in crate::cmd) struct Caller {
    addresses: Vec<String>,
    /// `None`: plain TCP.
    tls: Option<TlsClient>,
    /// The address that is in use, or tried next.
    at: usize,
    link: Option<Link>,
    /// Since RESET, or HELLO 2: events could not be told from replies.
    speaks_resp2: bool,
    commands: Commands,
    session: Session,
    tokens: Tokens,
    /// How long a command may take with all its attempts.
    limit: Duration,
    /// How long one node may be silent before a repeatable command goes to the next.
    attempt_limit: Duration,
    /// Whether to tell of attempts in vain.
    talks: bool,
}

/// No node can be reached.
#[derive(Debug)]
pub(in crate::cmd) struct Unreachable {
    /// Each address with what failed there.
    troubles: Vec<(String, String)>,
}

/// How an attempt failed.
enum Failed {
    /// Before the request went out.
    NotConnected(io::Error),
    /// After it.
    Lost(io::Error),
}

/// Words that no other writer uses.
#[derive(Debug)]
struct Tokens {
    prefix: u64,
    count: u64,
}

impl Caller {
    /// Connects to the first of the addresses, of which there is at least one, that takes it, and its AUTH.
    ///
    /// # Errors
    /// None does.
    pub(in crate::cmd) async fn connect(
        addresses: Vec<String>,
        tls: Option<TlsClient>,
        auth: Option<Words>,
        limit: Duration,
        talks: bool,
    ) -> Result<Caller, Unreachable> {
        let mut caller = Caller {
            addresses,
            tls,
            at: 0,
            link: None,
            speaks_resp2: false,
            commands: Commands::default(),
            session: Session::new(auth),
            tokens: Tokens::new(),
            limit,
            attempt_limit: ANSWER_PATIENCE,
            talks,
        };
        let mut troubles = Vec::new();
        let patience = limit / u32::try_from(caller.addresses.len()).unwrap_or(u32::MAX).max(1);
        for at in 0..caller.addresses.len() {
            caller.at = at;
            match caller.dial(true, patience).await {
                Ok(()) => return Ok(caller),
                Err(error) => troubles.push((caller.address().to_string(), error.to_string())),
            }
        }
        Err(Unreachable { troubles })
    }

    /// Gives up on a silent node sooner than by default.
    pub(in crate::cmd) fn limit_attempts(&mut self, limit: Duration) {
        self.attempt_limit = limit.min(ANSWER_PATIENCE);
    }

    /// The address in use.
    pub(super) fn address(&self) -> &str {
        self.addresses.get(self.at).map_or("", String::as_str)
    }

    /// Whether there is a connection.
    pub(super) fn is_connected(&self) -> bool {
        self.link.is_some()
    }

    /// Whether a transaction is being put together.
    pub(super) fn in_transaction(&self) -> bool {
        self.session.in_transaction()
    }

    /// Whether the user has started a transaction and not ended it.
    pub(super) fn awaits_exec(&self) -> bool {
        self.session.awaits_exec()
    }

    /// Records that a line was not executed. A transaction that depends on it will not commit.
    pub(super) fn not_executed(&mut self, line: &[u8]) {
        self.session.not_executed(line);
    }

    /// The reply to a command that must not be sent.
    fn refuse(&mut self, words: &[Bytes]) -> Option<Reply> {
        let text = if means_one_node(words) && self.addresses.len() > 1 {
            "ERR not sent: RAFT REBUILD acts on a single node; pass only that node's address to --addr"
        } else if silences(words) {
            "ERR not sent: raftline cli waits for every reply, so replies cannot be turned off"
        } else {
            return self.session.refuse(words);
        };
        self.session.not_executed(&name(words));
        Some(Reply::error(text))
    }

    /// One command and its answer, after as many attempts as are safe and fit into the time.
    ///
    /// # Errors
    /// No node can be reached, and nothing was done.
    pub(in crate::cmd) async fn call(&mut self, words: &[Bytes]) -> Result<Reply, Unreachable> {
        // A new connection begins with HELLO 3.
        let must_dial = self.speaks_resp2 && is_feed(words);
        if must_dial || self.link.as_ref().is_some_and(Link::is_gone) {
            self.abandon();
        }
        let was_open = self.awaits_exec();
        let (result, was_sent) = match self.refuse(words) {
            Some(reply) => (Ok(reply), false),
            None => (self.send(words).await, true),
        };
        let has_failed = matches!(result, Ok(Reply::Error(_)) | Err(_));
        if has_failed && !was_open {
            self.session.not_executed(&name(words));
        }
        if was_open && !self.awaits_exec() && (has_failed || !was_sent) {
            self.discard_on_server().await;
        }
        result
    }

    /// Clears whatever the server still holds of a transaction that ended here. Failing that, drops the connection.
    async fn discard_on_server(&mut self) {
        let Some(mut link) = self.link.take() else { return };
        let patience = Some(self.limit.min(ANSWER_PATIENCE));
        let replies = link
            .pipeline(&[request!["DISCARD"], request!["UNWATCH"]], patience)
            .await;
        if matches!(replies.as_deref(), Ok([_, Reply::Text(text)]) if text == "OK") {
            self.link = Some(link);
        }
    }

    /// Sends a command, and retries it where that is safe.
    async fn send(&mut self, words: &[Bytes]) -> Result<Reply, Unreachable> {
        let plan = self.commands.plan(words, &self.session, || self.tokens.next());
        if self.in_transaction() && name(words) == b"EXEC" {
            self.session.executes();
        }
        self.execute(words, plan, false).await
    }

    /// Makes the attempts. `again` says whether the first must also send the commands in `plan.before`.
    async fn execute(
        &mut self,
        words: &[Bytes],
        mut plan: Plan,
        mut again: bool,
    ) -> Result<Reply, Unreachable> {
        let start = Instant::now();
        let mut attempts = Attempts::new(plan.safety, self.addresses.len(), true, self.limit);
        let mut troubles = Vec::new();
        // Whether an earlier attempt may have had its effect.
        let mut perhaps = false;
        loop {
            let began = start.elapsed();
            let result = self.attempt(&plan, again, self.limit.saturating_sub(began)).await;
            if result.as_ref().is_ok_and(|reply| plan.is_no_write(reply)) {
                plan = Plan::of_no_write(words);
                continue;
            }
            again = true;
            if let Ok(reply) = &result
                && let Some(untold) = plan.untold(words, reply).filter(|_| !perhaps)
            {
                plan = untold;
                attempts = Attempts::new(plan.safety, self.addresses.len(), true, self.limit);
                continue;
            }
            let (outcome, trouble) = match &result {
                Ok(reply @ Reply::Error(text)) => (Outcome::of(reply), String::from_utf8_lossy(text).into()),
                Ok(reply) => break self.done(words, reply.clone()),
                Err(Failed::NotConnected(error)) => (Outcome::NotConnected, error.to_string()),
                Err(Failed::Lost(error)) => (Outcome::Lost, error.to_string()),
            };
            troubles.push((self.address().to_string(), trouble));
            if let Next::Elsewhere(pause) = attempts.next(outcome, start.elapsed()) {
                if plan.writes && !perhaps && outcome.is_unknown() {
                    perhaps = true;
                    attempts.depend_on_token(began);
                }
                self.move_on(&troubles);
                tokio::time::sleep(pause).await;
                continue;
            }
            break match result {
                // What is remembered under the token is the write's own answer, also if it is an error.
                Ok(reply) if perhaps && reply.code() != Some(b"ERR") => {
                    self.done(words, unknown(&troubles, &reply))
                }
                Ok(reply) => self.done(words, reply),
                Err(Failed::Lost(error)) => Ok(self.lost(&plan, &error)),
                Err(Failed::NotConnected(_)) if perhaps => Ok(unknown(&troubles, &Reply::Nil)),
                Err(Failed::NotConnected(_)) => Err(self.unreachable(troubles)),
            };
        }
    }

    /// Nothing was done: the last round says why.
    fn unreachable(&self, mut troubles: Vec<(String, String)>) -> Unreachable {
        let recent = troubles.len().saturating_sub(self.addresses.len());
        Unreachable {
            troubles: troubles.split_off(recent),
        }
    }

    /// The next thing that comes unasked.
    ///
    /// # Errors
    /// The connection is lost.
    pub(super) async fn receive(&mut self, patience: Duration) -> io::Result<Reply> {
        let Some(link) = &mut self.link else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let received = link.receive(Some(patience)).await;
        if received.is_err() {
            self.abandon();
        }
        received
    }

    /// Lets go of the connection, with all that was bound to it.
    pub(in crate::cmd) fn abandon(&mut self) {
        self.link = None;
        if let Some(text) = self.session.lost() {
            note(format_args!("{text}"));
        }
    }

    /// Tells the user what goes on, where one sits at the other end.
    pub(super) fn mention(&self, text: fmt::Arguments<'_>) {
        if self.talks {
            note(text);
        }
    }

    /// Reports why a feed or a subscription ended and what happens next, and turns to the next address.
    pub(super) fn lost_stream(&mut self, error: &io::Error, next: &str) {
        note(format_args!("{}: {error}; {next}", self.address()));
        self.at = (self.at + 1) % self.addresses.len().max(1);
    }

    fn done(&mut self, words: &[Bytes], reply: Reply) -> Result<Reply, Unreachable> {
        self.session.answered(words, &reply);
        if reply.code().is_none() {
            self.speaks_resp2 = speaks_resp2(words).unwrap_or(self.speaks_resp2);
        }
        Ok(reply)
    }

    async fn attempt(&mut self, plan: &Plan, again: bool, left: Duration) -> Result<Reply, Failed> {
        if self.link.is_none() {
            self.dial(false, left.min(self.attempt_limit))
                .await
                .map_err(Failed::NotConnected)?;
        }
        let Some(link) = &mut self.link else {
            return Err(Failed::NotConnected(io::ErrorKind::NotConnected.into()));
        };
        let patience = match plan.safety {
            Safety::Repeatable => Some(left.min(self.attempt_limit)),
            _ if plan.is_slow => None,
            _ => Some(left),
        };
        let before = if again { &plan.before[..] } else { &[] };
        talk(link, before, &plan.request, patience)
            .await
            .map_err(|error| {
                self.link = None;
                Failed::Lost(error)
            })
    }

    /// Connects to the address in use, within about this time, and asks for its table of commands.
    async fn dial(&mut self, with_table: bool, left: Duration) -> io::Result<()> {
        let patience = left.min(CONNECT_PATIENCE);
        let mut link = Link::connect(self.address(), self.tls.as_ref(), patience).await?;

        let mut requests = Vec::new();
        requests.extend(self.session.auth().cloned());
        requests.push(request!["HELLO", "3"]);
        requests.extend(self.session.read().cloned());
        if with_table {
            requests.push(request!["COMMAND"]);
        }
        link.send(&requests).await?;
        let mut last = Reply::Nil;
        for _ in &requests {
            last = link.receive(Some(patience)).await?;
            if let Reply::Error(text) = &last {
                return Err(io::Error::other(String::from_utf8_lossy(text).into_owned()));
            }
        }
        if with_table {
            self.commands = Commands::read(&last);
        }
        self.link = Some(link);
        self.speaks_resp2 = false;
        Ok(())
    }

    /// Turns to the next address. With one alone a connection that still stands is kept.
    fn move_on(&mut self, troubles: &[(String, String)]) {
        if let Some((address, trouble)) = troubles.last() {
            self.mention(format_args!("{address}: {trouble}; retrying"));
        }
        if self.addresses.len() > 1 {
            self.abandon();
            self.at = (self.at + 1) % self.addresses.len();
        }
    }

    /// The connection was lost, and the command is not sent again.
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
        Reply::error(reply)
    }
}

/// Sends a request and receives its reply, after those that come before it. What one of those is refused for spoils the
/// transaction, and EXEC says so.
async fn talk(
    link: &mut Link,
    before: &[Words],
    request: &Words,
    patience: Option<Duration>,
) -> io::Result<Reply> {
    let mut rejected = None;
    if let Some((multi, steps)) = before.split_first() {
        // If this node rejects MULTI, it would execute the steps one by one.
        if let Reply::Error(text) = link.call(multi, patience).await? {
            let text = String::from_utf8_lossy(&text);
            return Ok(Reply::error(format!(
                "EXECABORT cannot retry the transaction: {text}"
            )));
        }
        rejected = link
            .pipeline(steps, patience)
            .await?
            .into_iter()
            .find(|reply| reply.code().is_some());
    }
    let first = link.call(request, patience).await?;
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
        all.push(link.receive(patience).await?);
    }
    Ok(Reply::List(all))
}

/// Whether a command would harm another node than the one that is meant: it must not go to whichever answers.
fn means_one_node(words: &[Bytes]) -> bool {
    begins_with(words, &["RAFT", "REBUILD"])
}

/// Whether no reply follows.
fn silences(words: &[Bytes]) -> bool {
    ["OFF", "SKIP"]
        .iter()
        .any(|mode| begins_with(words, &["CLIENT", "REPLY", mode]))
}

fn begins_with(words: &[Bytes], names: &[&str]) -> bool {
    let mut pairs = names.iter().zip(words);
    words.len() >= names.len() && pairs.all(|(name, word)| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Whether the connection speaks RESP2 after this command; `None` where that stays as it was.
fn speaks_resp2(words: &[Bytes]) -> Option<bool> {
    match name(words).as_slice() {
        b"RESET" => Some(true),
        b"HELLO" => words.get(1).map(|version| version == "2"),
        _ => None,
    }
}

/// The answer where the last attempt did nothing but one before it may have.
fn unknown(troubles: &[(String, String)], last: &Reply) -> Reply {
    if last.code() == Some(b"UNKNOWNRESULT") {
        return last.clone();
    }
    let shown = troubles
        .last()
        .map(|(address, trouble)| format!("{address}: {trouble}"));
    Reply::error(format!(
        "UNKNOWNRESULT the command may have been executed by one of {} attempts; last error: {}",
        troubles.len(),
        shown.unwrap_or_default()
    ))
}

/// Whether a node has refused the greeting for its AUTH, or for want of one.
fn is_about_login(trouble: &str) -> bool {
    ["NOAUTH ", "WRONGPASS ", "ERR AUTH "]
        .iter()
        .any(|code| trouble.starts_with(code))
}

/// Says something beside the replies.
fn note(text: fmt::Arguments<'_>) {
    use io::Write;
    writeln!(io::stderr(), "({text})").ok();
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
        for (address, trouble) in &self.troubles {
            write!(f, "\n  {address}: {trouble}")?;
        }
        // Which other address there is does not help then.
        if self.troubles.iter().any(|(_, trouble)| is_about_login(trouble)) {
            return f.write_str(
                "\nAuthentication failed. Set RAFTLINE_PASSWORD, and pass --user NAME unless the user is \
                 \"default\". If the nodes have no [auth] section, unset RAFTLINE_PASSWORD.",
            );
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
        let mut link = Link::connect(&address, None, CONNECT_PATIENCE).await.unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        server.write_all(b"-NOPERM no\r\n").await.unwrap();
        let [multi, step, exec] = ["MULTI", "FLUSHALL", "EXEC"].map(|name| vec![Bytes::from(name)]);
        let reply = talk(&mut link, &[multi, step], &exec, Some(ANSWER_PATIENCE))
            .await
            .unwrap();
        assert_eq!(reply.code(), Some(b"EXECABORT".as_slice()));
        drop(link);
        let mut received = String::new();
        server.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "*1\r\n$5\r\nMULTI\r\n");
    }

    #[test]
    fn tokens_differ() {
        let (mut a, mut b) = (Tokens::new(), Tokens::new());
        let all = [a.next(), a.next(), b.next(), b.next()];
        let distinct: std::collections::BTreeSet<_> = all.iter().collect();
        assert_eq!(distinct.len(), 4);
    }

    #[test]
    fn what_was_perhaps_done_is_said_so_whatever_the_last_attempt_answers() {
        let troubles = [("a:1".to_string(), "BUSY".to_string())];
        let reply = unknown(&troubles, &Reply::error("BUSY later"));
        assert_eq!(reply.code(), Some(b"UNKNOWNRESULT".as_slice()));
        let own = Reply::error("UNKNOWNRESULT it was proposed");
        assert_eq!(unknown(&troubles, &own), own);
    }
}
