//! Transactions without a connection.

use std::time::Duration;

use super::*;
use crate::client::commands;
use crate::kv::Argv;
use crate::kv::{LogEntry, Write};

fn request(transaction: &mut Transaction, line: &str) -> Result<NodeRequest, Response> {
    let arguments: Argv = line
        .split(' ')
        .map(|argument| Bytes::from(argument.to_owned()))
        .collect();
    match commands::parse(&arguments).unwrap() {
        action if transaction.queues(&action) => {
            let trace = &mut Trace::new(None, Bytes::new(), tokio::time::Instant::now());
            Err(transaction
                .queue(
                    action,
                    (line.len() + 1, arguments.len()),
                    trace,
                    usize::MAX,
                    || None,
                )
                .unwrap_or_else(Response::from))
        }
        Action::Transaction(action) => transaction.perform(action),
        other => panic!("{other:?}"),
    }
}

fn text(response: Result<NodeRequest, Response>) -> String {
    match response.unwrap_err() {
        Response::Reply(Reply::Error(error)) => error.to_string(),
        Response::Reply(Reply::Text(text)) => text.into_owned(),
        other => format!("{other:?}"),
    }
}

#[test]
fn a_queued_reply_counts_towards_the_limit() {
    let mut transaction = Transaction::new(1000, false);
    assert_eq!(text(request(&mut transaction, "MULTI")), "Reply(Ok)");
    assert_eq!(text(request(&mut transaction, "PING")), "QUEUED");
    assert!(text(request(&mut transaction, "HELP")).contains("at most 1000 bytes"));
}

/// The shortest requests make the longest entries.
#[test]
fn an_entry_is_not_longer_than_a_request_may_be() {
    for line in [
        "SET k v",
        "SET k v PX 1",
        "GET k",
        "DEL k",
        "EXPIRE k 1",
        "SETRANGE k 0 v",
        "COPY a b",
        "DELPREFIX p",
    ] {
        let mut transaction = Transaction::new(20_000, false);
        let _ = request(&mut transaction, "MULTI");
        while text(request(&mut transaction, line)) == "QUEUED" {}
        transaction.queue.as_mut().unwrap().has_failed = false;
        let Ok(NodeRequest::Exec(_, command, _)) = request(&mut transaction, "EXEC") else {
            panic!("{line}")
        };
        let length = LogEntry::Write(Write::new(command, None)).encode(u64::MAX).len();
        assert!(length <= 20_000 + 64, "{line}: {length}");
    }
}

#[test]
fn a_failed_watch_aborts_exec() {
    let mut transaction = Transaction::new(1000, false);
    let Ok(NodeRequest::Watch(keys)) = request(&mut transaction, "WATCH a b") else {
        panic!("asks for revisions")
    };
    let error = Reply::error(Code::ClusterDown, "no leader");
    assert_eq!(
        transaction.on_watched(DbIndex::ZERO, keys, error.clone(), None),
        error.into()
    );
    let _ = request(&mut transaction, "MULTI");
    let _ = request(&mut transaction, "SET a 1");
    assert_eq!(
        text(request(&mut transaction, "EXEC")),
        "EXECABORT Transaction discarded because an earlier WATCH failed."
    );
    let _ = request(&mut transaction, "MULTI");
    let _ = request(&mut transaction, "SET a 1");
    assert!(request(&mut transaction, "EXEC").is_ok(), "only the next one");
}

#[test]
fn watched_keys_and_queued_commands_are_bounded() {
    let mut transaction = Transaction::new(100, false);
    assert!(request(&mut transaction, "WATCH a b c").is_ok());
    assert!(text(request(&mut transaction, "WATCH d e f")).contains("at most 100 bytes"));
    let _ = request(&mut transaction, "UNWATCH");
    let _ = request(&mut transaction, "MULTI");
    for _ in 0..2 {
        assert_eq!(text(request(&mut transaction, "GET a")), "QUEUED");
    }
    assert!(text(request(&mut transaction, "GET a")).contains("at most 100 bytes"));
    assert!(transaction.memory_bytes() > 2 * size_of::<Statement>());
    assert!(text(request(&mut transaction, "EXEC")).starts_with("EXECABORT"));
    assert_eq!((transaction.bytes, transaction.memory_bytes()), (0, 0));
}

#[test]
fn local_replies_keep_their_positions() {
    let mut transaction = Transaction::new(1000, false);
    let lines = [
        "MULTI",
        "TIME",
        "PING",
        "GET a",
        "ECHO x",
        "OBJECT ENCODING c",
        "UNWATCH",
        "GET b",
        "OBJECT ENCODING d",
        "PING",
    ];
    for line in lines {
        let _ = request(&mut transaction, line);
    }
    let Ok(NodeRequest::Exec(_, _, parts)) = request(&mut transaction, "EXEC") else {
        panic!("asks the node")
    };
    let read = vec![
        Reply::Integer(1),
        Reply::List(vec![Reply::Value("raw".into())]),
        Reply::Integer(2),
        Reply::Nil,
    ];
    let Response::Reply(Reply::List(mut replies)) = with_parts(Reply::List(read), parts, Duration::ZERO)
    else {
        panic!("a list")
    };
    assert!(matches!(replies.remove(0), Reply::List(time) if time.len() == 2));
    let pong = || Reply::Text("PONG".into());
    let echo = Reply::Value("x".into());
    let expected = vec![
        pong(),
        Reply::Integer(1),
        echo,
        Reply::Value("raw".into()),
        Reply::Ok,
        Reply::Integer(2),
        Reply::Nil,
        pong(),
    ];
    assert_eq!(replies, expected);
}
