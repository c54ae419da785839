//! Tracks the state that is bound to the connection, and handles its loss.
//!
//! A transaction and watched keys are lost with their connection. The remaining commands of the transaction must not
//! run outside it on the next connection, and a transaction must not run without its WATCH. Such commands are rejected
//! locally until EXEC or DISCARD. AUTH, READ and SELECT are simply sent again.
//!
//! The same holds for failures that the server cannot see. If a command of a transaction or a WATCH before it was never
//! sent, EXEC is not sent either. If MULTI failed, the commands after it are held back instead of running one by one.
//!
//! After a SELECT that failed, or whose transaction did not run, the commands that follow are meant for a database that
//! the connection is not in. They are rejected locally until a SELECT succeeds.
//!
//! The commands of a transaction are kept until EXEC, because a retry on another connection must resend all of them.

use bytes::Bytes;

use crate::cmd::remote::{Reply, Request, request};
use crate::kv::parse_integer;

/// The commands that are still sent after a failed SELECT. None of them reaches a key: no transaction can start, and
/// one that is open will not commit.
const WITHOUT_DATABASE: &[&str] = &[
    "SELECT", "RESET", "QUIT", "AUTH", "HELLO", "HELP", "PING", "INFO", "STATUS", "CONFIG", "RAFT",
    "DISCARD", "UNWATCH",
];

/// The status of a transaction or a WATCH, which lasts only as long as the connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Held {
    #[default]
    No,
    Yes,
    /// The user relies on it, but it failed to start or its connection was lost.
    Lost,
}

/// The connection state that the commands so far have established.
#[derive(Clone, Debug, Default)]
pub(super) struct Session {
    transaction: Held,
    watch: Held,
    /// MULTI and the commands queued after it, bounded by what a node accepts.
    queued: Vec<Request>,
    /// A command after MULTI was rejected.
    has_error: bool,
    /// A WATCH or a command of the transaction failed, possibly without the server knowing.
    must_abort: bool,
    /// The last AUTH.
    auth: Option<Request>,
    /// The last READ.
    read: Option<Request>,
    /// The database of the last SELECT that succeeded.
    database: u32,
    /// A later SELECT failed.
    is_unselected: bool,
    /// The last SELECT of a transaction. It remains after the transaction unless that ran or the user discarded it.
    queued_database: Option<u32>,
}

impl Session {
    /// Creates a session that starts in this database, with this AUTH request, if any.
    pub(super) fn new(auth: Option<Request>, database: u32) -> Session {
        Session {
            auth,
            database,
            ..Session::default()
        }
    }

    /// Whether a transaction is open on the connection.
    pub(super) fn in_transaction(&self) -> bool {
        self.transaction == Held::Yes
    }

    /// Whether the user has started a transaction and not ended it, whatever has happened to it since.
    pub(super) fn awaits_exec(&self) -> bool {
        self.transaction != Held::No
    }

    /// Records that the command at the start of `line` had no effect, so that nothing that depends on it commits.
    pub(super) fn not_executed(&mut self, line: &[u8]) {
        let command = intended_command(line);
        self.is_unselected |= command == b"SELECT" || command == b"RESET" && self.database != 0;
        match (self.transaction, command.as_slice()) {
            (Held::No, b"MULTI") => self.transaction = Held::Lost,
            (Held::No, b"WATCH") | (Held::Yes, _) => self.must_abort = true,
            (Held::No | Held::Lost, _) => {}
        }
    }

    /// Whether a command that is sent now belongs to this connection.
    pub(super) fn is_bound(&self) -> bool {
        self.transaction == Held::Yes || self.watch == Held::Yes
    }

    /// Returns MULTI and the queued commands if the transaction may be retried on another connection. It may not after
    /// a WATCH, which would be missing there, or after a rejected command, which might be accepted there.
    pub(super) fn transaction_to_retry(&self) -> Option<&[Request]> {
        let may_retry = self.transaction == Held::Yes && self.watch == Held::No && !self.has_error;
        may_retry.then_some(&self.queued)
    }

    /// Records that EXEC is being sent, which ends the transaction whatever the outcome.
    pub(super) fn on_exec_sent(&mut self) {
        self.end();
    }

    /// The AUTH that a new connection begins with.
    pub(super) fn auth(&self) -> Option<&Request> {
        self.auth.as_ref()
    }

    /// The READ that a new connection sends next.
    pub(super) fn read(&self) -> Option<&Request> {
        self.read.as_ref()
    }

    /// The requests that give a new connection this session's state, in the given database.
    pub(super) fn setup(&self, database: u32) -> Vec<Request> {
        let select = (database != 0).then(|| request!["SELECT", database.to_string()]);
        let setup = [
            self.auth().cloned(),
            Some(request!["HELLO", "3"]),
            self.read().cloned(),
            select,
        ];
        setup.into_iter().flatten().collect()
    }

    /// The database that a new connection selects. An EXEC that is retried starts there too.
    pub(super) fn initial_database(&self) -> u32 {
        if self.is_unselected { 0 } else { self.database }
    }

    /// The current database, or `None` if the user meant to leave it and that failed.
    pub(super) fn database(&self) -> Option<u32> {
        let is_stranded = self.queued_database.is_some() && !self.awaits_exec();
        (!self.is_unselected && !is_stranded).then_some(self.database)
    }

    /// Records that the connection is in this database.
    fn on_selected(&mut self, database: u32) {
        (self.database, self.is_unselected, self.queued_database) = (database, false, None);
    }

    /// Records the loss of the connection, and returns a notice for the user.
    pub(super) fn lost(&mut self) -> Option<&'static str> {
        let notice = match (self.transaction, self.watch) {
            (Held::Yes, _) => Some(
                "the connection was lost and the transaction was discarded; commands up to EXEC or DISCARD will \
                 not be sent",
            ),
            (_, Held::Yes) => {
                Some("the connection and its watched keys were lost; run UNWATCH, then WATCH again")
            }
            _ => None,
        };
        for held in [&mut self.transaction, &mut self.watch] {
            if *held == Held::Yes {
                *held = Held::Lost;
            }
        }
        notice
    }

    /// The reply to a command that must not be sent, because its transaction or WATCH was lost or its SELECT failed.
    pub(super) fn reject(&mut self, args: &[Bytes]) -> Option<Reply> {
        let name = name(args);
        self.is_unselected = self.database().is_none();
        let needs_database = || !WITHOUT_DATABASE.iter().any(|other| other.as_bytes() == name);
        match (self.transaction, name.as_slice()) {
            (Held::Yes, b"EXEC") if self.must_abort => {
                self.end();
                Some(Reply::error(
                    "EXECABORT Transaction discarded because of previous errors.",
                ))
            }
            (Held::Lost, b"EXEC") => {
                self.end();
                let text = "EXECABORT MULTI failed or its connection was lost; the transaction was discarded";
                Some(Reply::error(text))
            }
            (Held::Lost, b"DISCARD") => {
                self.queued_database = None;
                self.end();
                Some(Reply::Text(Bytes::from_static(b"OK")))
            }
            (Held::Lost, b"RESET" | b"QUIT") => None,
            (Held::Lost, _) => Some(Reply::error(
                "ERR not sent: MULTI failed or its connection was lost; end the transaction with DISCARD",
            )),
            (_, b"MULTI") if self.watch == Held::Lost => {
                self.transaction = Held::Lost;
                Some(Reply::error(
                    "ERR not sent: the connection and its watched keys were lost; commands up to EXEC or DISCARD \
                     will not be sent",
                ))
            }
            _ if self.is_unselected && needs_database() => Some(Reply::error(
                "ERR not sent: the last SELECT did not take effect; select a database first",
            )),
            _ => None,
        }
    }

    /// Updates the state from a command and its reply.
    pub(super) fn on_reply(&mut self, args: &[Bytes], reply: &Reply) {
        let is_error = matches!(reply, Reply::Error(_));
        let name = name(args);
        if !is_error {
            self.track_database(&name, args, reply);
        }
        match name.as_slice() {
            // Any reply ends the transaction; only EXEC without MULTI changes nothing.
            b"EXEC" if self.transaction == Held::Yes => self.end(),
            b"EXEC" | b"DISCARD" if !is_error => self.end(),
            b"RESET" if !is_error => *self = Session::default(),
            _ if self.transaction == Held::Yes => {
                self.has_error |= is_error;
                self.queued.push(args.to_vec());
            }
            _ if is_error => {}
            b"MULTI" => {
                self.transaction = Held::Yes;
                self.queued = vec![args.to_vec()];
            }
            b"WATCH" if self.watch == Held::No => self.watch = Held::Yes,
            b"UNWATCH" => (self.watch, self.must_abort) = (Held::No, false),
            b"AUTH" => self.auth = Some(args.to_vec()),
            b"HELLO" => self.auth = login_within(args).or(self.auth.take()),
            b"READ" => self.read = Some(args.to_vec()),
            _ => {}
        }
    }

    /// Updates the database from a command that did not fail.
    fn track_database(&mut self, name: &[u8], args: &[Bytes], reply: &Reply) {
        let selected = match (name, reply) {
            (b"SELECT", _) if self.in_transaction() => {
                self.queued_database = database_of(args);
                None
            }
            (b"SELECT", _) => database_of(args),
            (b"EXEC", Reply::List(_)) => self.queued_database,
            (b"DISCARD", _) => {
                self.queued_database = None;
                None
            }
            _ => None,
        };
        if let Some(database) = selected {
            self.on_selected(database);
        }
    }

    fn end(&mut self) {
        self.transaction = Held::No;
        self.watch = Held::No;
        self.queued = Vec::new();
        self.has_error = false;
        self.must_abort = false;
    }
}

/// The argument of a SELECT, if it is a valid number.
pub(super) fn database_of(args: &[Bytes]) -> Option<u32> {
    let [_, number] = args else { return None };
    parse_integer(number)?.try_into().ok()
}

/// The command that a malformed line was meant to be: its first run of letters, in upper case.
fn intended_command(line: &[u8]) -> Vec<u8> {
    let mut runs = line.split(|byte| !byte.is_ascii_alphabetic());
    runs.find(|run| !run.is_empty())
        .unwrap_or_default()
        .to_ascii_uppercase()
}

/// Extracts the AUTH clause of a HELLO.
fn login_within(args: &[Bytes]) -> Option<Request> {
    let at = args.iter().position(|arg| arg.eq_ignore_ascii_case(b"AUTH"))?;
    args.get(at..at + 3).map(<[Bytes]>::to_vec)
}

/// The name of a command in upper case. Returns EXEC also if the user wrapped it in ONCE or SEQ.
pub(in crate::cmd) fn name(args: &[Bytes]) -> Vec<u8> {
    let arg = |at: usize| {
        args.get(at)
            .map(|arg| arg.to_ascii_uppercase())
            .unwrap_or_default()
    };
    let within = match arg(0).as_slice() {
        b"ONCE" => arg(2),
        b"SEQ" => arg(3),
        _ => Vec::new(),
    };
    if within == b"EXEC" { within } else { arg(0) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Request {
        line.split(' ')
            .map(|arg| Bytes::copy_from_slice(arg.as_bytes()))
            .collect()
    }

    fn ok() -> Reply {
        Reply::Text("OK".into())
    }

    fn session(lines: &[&str]) -> Session {
        let mut session = Session::default();
        for line in lines {
            session.on_reply(&args(line), &ok());
        }
        session
    }

    #[test]
    fn a_login_is_remembered_whichever_command_made_it() {
        for line in ["AUTH app secret", "HELLO 3 auth app secret SETNAME me"] {
            let session = session(&[line, "HELLO 3"]);
            assert_eq!(session.auth().unwrap()[1..], args("app secret"), "{line}");
        }
    }

    fn is_rejected(session: &mut Session, line: &str) -> bool {
        matches!(session.reject(&args(line)), Some(Reply::Error(_)))
    }

    #[test]
    fn a_lost_transaction_rejects_its_remaining_commands() {
        let mut session = session(&["MULTI", "SET a 1"]);
        assert!(session.in_transaction());
        assert!(session.lost().unwrap().contains("was discarded"));
        assert!(session.lost().is_none());
        assert!(!session.in_transaction());
        assert!(is_rejected(&mut session, "set b 1"));
        assert!(is_rejected(&mut session, "exec"));
        assert!(session.reject(&args("SET b 1")).is_none());
    }

    #[test]
    fn discard_ends_a_lost_transaction_too() {
        let mut session = session(&["MULTI"]);
        session.lost();
        assert_eq!(session.reject(&args("DISCARD")), Some(ok()));
        assert!(session.reject(&args("GET b")).is_none());
    }

    #[test]
    fn a_transaction_is_not_executed_after_its_watch_is_lost() {
        let mut session = session(&["WATCH k", "GET k"]);
        assert!(session.is_bound());
        assert!(session.lost().unwrap().contains("watched keys"));
        assert!(session.reject(&args("GET k")).is_none());
        session.on_reply(&args("WATCH k2"), &ok());
        assert!(is_rejected(&mut session, "MULTI"));
        assert!(is_rejected(&mut session, "SET k 2"));
        assert!(is_rejected(&mut session, "EXEC"));
        assert!(session.reject(&args("MULTI")).is_none());
    }

    #[test]
    fn a_transaction_may_be_retried_unless_it_relies_on_its_connection() {
        let queued = session(&["MULTI", "SET a 1"]);
        let kept = [args("MULTI"), args("SET a 1")];
        assert_eq!(queued.transaction_to_retry(), Some(&kept[..]));
        assert_eq!(session(&["SET a 1"]).transaction_to_retry(), None);
        assert_eq!(
            session(&["WATCH k", "MULTI", "SET a 1"]).transaction_to_retry(),
            None
        );
        let mut spoiled = queued.clone();
        spoiled.on_reply(&args("NOSUCH"), &Reply::error("ERR no"));
        assert_eq!(spoiled.transaction_to_retry(), None);
        let mut own = queued.clone();
        own.on_reply(&args("ONCE t EXEC"), &Reply::List(vec![]));
        assert!(!own.in_transaction());
        let mut sent = queued;
        sent.on_exec_sent();
        assert!(sent.lost().is_none() && sent.reject(&args("EXEC")).is_none());
        sent.on_reply(&args("MULTI"), &ok());
        assert_eq!(sent.transaction_to_retry(), Some(&kept[..1]));
    }

    #[test]
    fn unwatch_forgets_a_lost_watch() {
        let mut session = session(&["WATCH k"]);
        session.lost();
        session.on_reply(&args("UNWATCH"), &ok());
        assert!(session.reject(&args("MULTI")).is_none());
    }

    #[test]
    fn exec_ends_a_transaction_whatever_its_reply_and_errors_start_none() {
        let mut session = session(&["WATCH k", "MULTI"]);
        session.on_reply(&args("EXEC"), &Reply::Nil);
        assert!(!session.is_bound());
        session.on_reply(&args("MULTI"), &Reply::error("ERR no"));
        assert!(!session.in_transaction());
        session.on_reply(&args("WATCH k"), &ok());
        session.on_reply(&args("EXEC"), &Reply::error("ERR EXEC without MULTI"));
        assert!(session.is_bound());
        session.on_reply(&args("MULTI"), &ok());
        session.on_reply(&args("EXEC"), &Reply::error("EXECABORT no"));
        assert!(!session.is_bound());
    }

    #[test]
    fn the_database_outlasts_the_connection_until_reset() {
        let mut session = session(&["select 3"]);
        session.lost();
        assert_eq!((session.database(), session.initial_database()), (Some(3), 3));
        session.on_reply(&args("RESET"), &ok());
        assert_eq!((session.database(), session.initial_database()), (Some(0), 0));
    }

    #[test]
    fn after_a_failed_select_no_command_on_keys_is_sent() {
        for failed in ["SELECT 99", "select \"1", "RESET"] {
            let mut session = session(&["SELECT 3"]);
            session.not_executed(failed.as_bytes());
            for line in ["FLUSHDB", "GET k", "MULTI", "ONCE t DEL k", "EVAL x 0", "FEED k"] {
                assert!(is_rejected(&mut session, line), "{failed}: {line}");
            }
            assert!(!is_rejected(&mut session, "SELECT 2"));
            session.on_reply(&args("SELECT 2"), &ok());
            assert!(!is_rejected(&mut session, "FLUSHDB"));
        }
    }

    #[test]
    fn a_queued_select_takes_effect_only_if_its_transaction_runs() {
        let queued = session(&["SELECT 1", "MULTI", "SELECT 2"]);
        for (reply, database) in [
            (Some(Reply::List(vec![ok()])), Some(2)),
            (Some(Reply::Nil), None),
            (Some(Reply::error("UNKNOWNRESULT no")), None),
            (None, None),
        ] {
            let mut session = queued.clone();
            session.on_exec_sent();
            assert_eq!(session.initial_database(), 1);
            if let Some(reply) = reply {
                session.on_reply(&args("EXEC"), &reply);
            }
            assert_eq!(session.database(), database);
            assert_eq!(is_rejected(&mut session, "FLUSHDB"), database.is_none());
        }
        let mut discarded = queued;
        discarded.on_reply(&args("DISCARD"), &ok());
        assert_eq!(discarded.database(), Some(1));
    }

    #[test]
    fn read_and_auth_are_replayed_and_reset_clears_them() {
        let mut session = session(&["READ stale"]);
        session.on_reply(&args("AUTH app secret"), &ok());
        session.on_reply(&args("AUTH app wrong"), &Reply::error("WRONGPASS no"));
        session.lost();
        assert_eq!(session.read(), Some(&args("READ stale")));
        assert_eq!(session.auth(), Some(&args("AUTH app secret")));
        session.on_reply(&args("RESET"), &ok());
        assert_eq!((session.read(), session.auth()), (None, None));
    }
}
