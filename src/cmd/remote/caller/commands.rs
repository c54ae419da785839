//! Classifies commands by the server's command table (`COMMAND`), and plans how to send each.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::attempts::Safety;
use super::session::{Session, name};
use crate::cmd::remote::{Reply, Request};

/// What a command does to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Writes,
    /// A write that may wait for any time, and cannot run under a token.
    Blocks,
    /// An administrative command, which may act on a single node or take long.
    Administers,
    /// Reads, or concerns the connection.
    Harmless,
}

/// The server's commands.
#[derive(Debug, Default)]
pub(super) struct Commands {
    effects: BTreeMap<Vec<u8>, Effect>,
}

/// How a command is sent.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// The request to send: the command, possibly wrapped in ONCE.
    pub(super) request: Request,
    /// When it may be retried.
    pub(super) safety: Safety,
    /// Whether it may change something.
    pub(super) writes: bool,
    /// Whether the reply may take any amount of time.
    pub(super) is_slow: bool,
    /// Whether the request wraps the command in a token that this program generated.
    pub(super) has_token: bool,
    /// The commands to send first when the request is retried on a new connection.
    pub(super) before: Vec<Request>,
}

impl Plan {
    /// The plan for a command that does not write. Some subcommands of a write command only read (LEASE INFO), and the
    /// server rejects a token for them.
    pub(super) fn read_only(args: &[Bytes]) -> Plan {
        Plan {
            request: args.to_vec(),
            safety: Safety::Retryable,
            writes: false,
            is_slow: false,
            has_token: false,
            before: Vec::new(),
        }
    }

    /// Returns a plan without our token if the server could not cache the reply: it is too long, or the cache is full.
    /// The command was not executed in that case.
    pub(super) fn without_token(&self, args: &[Bytes], reply: &Reply) -> Option<Plan> {
        const REASONS: [&str; 2] = ["too long to be remembered", "the answers remembered for ONCE"];
        let is_ours = self.has_token || args.len() == 1 && !self.before.is_empty();
        let is_uncacheable = matches!(reply, Reply::Error(text) if {
            let text = String::from_utf8_lossy(text);
            REASONS.iter().any(|reason| text.contains(reason))
        });
        (is_ours && is_uncacheable).then(|| Plan {
            safety: Safety::Once,
            writes: true,
            before: self.before.clone(),
            ..Plan::read_only(args)
        })
    }

    /// Whether it is a script or a transaction, which may run for `limits.max_execution_time`.
    pub(super) fn may_run_long(&self) -> bool {
        let at = match self.request.get(..1).map(name).as_deref() {
            Some(b"ONCE") => 2,
            Some(b"SEQ") => 3,
            _ => 0,
        };
        let name = name(self.request.get(at..).unwrap_or_default());
        name == b"EXEC" || name.starts_with(b"EVAL") || name.starts_with(b"FCALL")
    }

    /// Whether the server rejected the token because the command is not a write. The command was not executed.
    pub(super) fn is_not_a_write(&self, reply: &Reply) -> bool {
        self.has_token && matches!(reply, Reply::Error(text) if text.starts_with(b"ERR ONCE is for writes"))
    }
}

impl Commands {
    /// Parses the reply to `COMMAND`. Unrecognized rows are skipped, so those commands are sent only once.
    pub(super) fn read(reply: &Reply) -> Commands {
        let Reply::List(rows) = reply else {
            return Commands::default();
        };
        Commands {
            effects: rows.iter().filter_map(effect).collect(),
        }
    }

    /// Plans how to send a command in this session. Calls `token` if a token is needed.
    pub(super) fn plan(&self, args: &[Bytes], session: &Session, token: impl FnOnce() -> Bytes) -> Plan {
        let name = name(args);
        // A change to users has no `write` flag and takes no token. Like an unknown command, it is sent only once.
        let effect = self.effects.get(&name).copied();
        let effect = effect.filter(|_| !changes_users(&name, args));
        let plan = |safety, writes, is_slow| Plan {
            request: args.to_vec(),
            safety,
            writes,
            is_slow,
            has_token: false,
            before: Vec::new(),
        };
        let has_once = self.effects.contains_key(b"ONCE".as_slice());
        match (name.as_slice(), effect) {
            (b"EXEC", _) => match session.transaction_to_retry() {
                Some(transaction) if has_once => Plan {
                    // A token that the user supplied works too.
                    request: if args.len() > 1 {
                        args.to_vec()
                    } else {
                        with_token(token(), args)
                    },
                    before: transaction.to_vec(),
                    ..plan(Safety::Retryable, true, false)
                },
                _ => plan(Safety::Bound, true, false),
            },
            (_, Some(Effect::Administers)) if !session.is_bound() => {
                plan(Safety::Member, true, takes_long(&name, args))
            }
            (_, Some(Effect::Administers)) => plan(Safety::Bound, true, takes_long(&name, args)),
            (_, Some(Effect::Blocks)) if session.is_bound() => {
                plan(Safety::Bound, true, !session.in_transaction())
            }
            (_, Some(Effect::Blocks)) => plan(Safety::Once, true, true),
            _ if session.is_bound() => plan(Safety::Bound, effect != Some(Effect::Harmless), false),
            // The user's own token.
            (b"ONCE" | b"SEQ", Some(_)) => plan(Safety::Retryable, true, false),
            (_, Some(Effect::Harmless)) => plan(Safety::Retryable, false, false),
            (_, Some(Effect::Writes)) if has_once => Plan {
                request: with_token(token(), args),
                has_token: true,
                ..plan(Safety::Retryable, true, false)
            },
            _ => plan(Safety::Once, true, false),
        }
    }
}

fn changes_users(name: &[u8], args: &[Bytes]) -> bool {
    let subcommand = args.get(1).map(|arg| arg.to_ascii_uppercase());
    name == b"ACL" && matches!(subcommand.as_deref(), Some(b"SETUSER" | b"DELUSER"))
}

/// Whether the reply may take minutes, so that no timeout applies: learners catch up, snapshots are written.
fn takes_long(name: &[u8], args: &[Bytes]) -> bool {
    const LONG: [&[u8]; 5] = [b"ADD", b"PROMOTE", b"REMOVE", b"SNAPSHOT", b"VERIFY"];
    let subcommand = args.get(1).map(|arg| arg.to_ascii_uppercase());
    name == b"SAVE" || name == b"RAFT" && subcommand.is_some_and(|name| LONG.contains(&name.as_slice()))
}

/// Wraps a command in ONCE.
fn with_token(token: Bytes, args: &[Bytes]) -> Request {
    [&[Bytes::from_static(b"ONCE"), token], args].concat()
}

/// Parses one row of `COMMAND`: name, arity, flags and further fields.
fn effect(row: &Reply) -> Option<(Vec<u8>, Effect)> {
    let Reply::List(fields) = row else { return None };
    let name = fields.first()?.as_string()?.to_ascii_uppercase();
    let (Reply::List(flags) | Reply::Set(flags)) = fields.get(2)? else {
        return None;
    };
    let has = |flag: &[u8]| flags.iter().filter_map(Reply::as_string).any(|text| text == flag);
    let effect = if has(b"admin") {
        Effect::Administers
    } else if has(b"blocking") {
        Effect::Blocks
    } else if has(b"write") {
        Effect::Writes
    } else {
        Effect::Harmless
    };
    Some((name, effect))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> Request {
        line.split(' ')
            .map(|arg| Bytes::copy_from_slice(arg.as_bytes()))
            .collect()
    }

    fn commands(rows: &[(&str, &str)]) -> Commands {
        let row = |(name, flag): &(&str, &str)| {
            Reply::List(vec![
                Reply::Value(Bytes::copy_from_slice(name.as_bytes())),
                Reply::Integer(-1),
                Reply::List(vec![Reply::Text(Bytes::copy_from_slice(flag.as_bytes()))]),
            ])
        };
        Commands::read(&Reply::List(rows.iter().map(row).collect()))
    }

    fn plan(commands: &Commands, line: &str, bound: bool) -> (String, Safety, bool) {
        let mut session = Session::default();
        if bound {
            session.on_reply(&args("WATCH k"), &Reply::Text("OK".into()));
        }
        let plan = commands.plan(&args(line), &session, || "t1".into());
        let shown: Vec<_> = plan
            .request
            .iter()
            .map(|arg| String::from_utf8_lossy(arg))
            .collect();
        (shown.join(" "), plan.safety, plan.writes)
    }

    const ROWS: [(&str, &str); 5] = [
        ("set", "write"),
        ("get", "readonly"),
        ("raft", "admin"),
        ("once", "fast"),
        ("ping", "fast"),
    ];

    #[test]
    fn writes_are_sent_with_a_token() {
        let all = commands(&ROWS);
        let once = ("ONCE t1 set a 1".into(), Safety::Retryable, true);
        assert_eq!(plan(&all, "set a 1", false), once);
        assert_eq!(
            plan(&all, "SET a 1", true),
            ("SET a 1".into(), Safety::Bound, true)
        );
        let own = ("once x SET a 1".into(), Safety::Retryable, true);
        assert_eq!(plan(&all, "once x SET a 1", false), own);
    }

    #[test]
    fn a_change_to_users_is_not_repeated() {
        let all = commands(&[("acl", "stale"), ("once", "fast")]);
        for line in ["acl setuser a <old", "ACL DELUSER a"] {
            assert_eq!(plan(&all, line, false), (line.into(), Safety::Once, true));
        }
        assert_eq!(plan(&all, "ACL LIST", false).1, Safety::Retryable);
    }

    #[test]
    fn non_writes_are_sent_without_a_token() {
        let plan = commands(&ROWS).plan(&args("set a"), &Session::default(), || "t1".into());
        let rejection = Reply::error("ERR ONCE is for writes, and 'set' is none; nothing was done");
        assert!(plan.is_not_a_write(&rejection));
        assert!(!plan.is_not_a_write(&Reply::error("ERR value is not an integer or out of range")));
        let plain = Plan::read_only(&args("set a"));
        assert!(!plain.is_not_a_write(&rejection) && !plain.writes);
        let too_long = Reply::error("ERR an answer of 70000 bytes is too long to be remembered, …");
        let without_token = plan.without_token(&args("GETDEL a"), &too_long).unwrap();
        assert_eq!(
            (without_token.request.clone(), without_token.safety),
            (args("GETDEL a"), Safety::Once)
        );
        assert!(
            without_token
                .without_token(&args("GETDEL a"), &too_long)
                .is_none()
        );
        assert_eq!(plain.request, args("set a"));
    }

    #[test]
    fn exec_is_sent_with_a_token_after_its_queued_commands() {
        let mut session = Session::default();
        session.on_reply(&args("MULTI"), &Reply::Text("OK".into()));
        session.on_reply(&args("SET a 1"), &Reply::Text("QUEUED".into()));
        let plan = commands(&ROWS).plan(&args("EXEC"), &session, || "t1".into());
        assert_eq!(plan.request, args("ONCE t1 EXEC"));
        assert_eq!(plan.before, [args("MULTI"), args("SET a 1")]);
        assert_eq!(plan.safety, Safety::Retryable);
        let own = commands(&ROWS).plan(&args("SEQ 7 1 exec"), &session, || "t1".into());
        assert_eq!((own.request, own.before.len()), (args("SEQ 7 1 exec"), 2));
        let plain = commands(&ROWS[..3]).plan(&args("EXEC"), &session, || "t1".into());
        assert_eq!((plain.request, plain.safety), (args("EXEC"), Safety::Bound));
    }

    #[test]
    fn a_server_without_once_gets_writes_once() {
        let plain = commands(&ROWS[..3]);
        assert_eq!(
            plan(&plain, "SET a 1", false),
            ("SET a 1".into(), Safety::Once, true)
        );
    }

    #[test]
    fn reads_are_retried_and_the_rest_is_sent_once() {
        let all = commands(&ROWS);
        assert_eq!(
            plan(&all, "GET a", false),
            ("GET a".into(), Safety::Retryable, false)
        );
        assert_eq!(plan(&all, "PING", false).1, Safety::Retryable);
        assert_eq!(plan(&all, "RAFT REMOVE 1", false).1, Safety::Member);
        assert_eq!(plan(&all, "EXEC", true).1, Safety::Bound);
        assert_eq!(plan(&all, "NEW thing", false).1, Safety::Once);
        let nothing = Commands::read(&Reply::Nil);
        assert_eq!(plan(&nothing, "GET a", false).1, Safety::Once);
    }
}
