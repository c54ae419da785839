//! Requests over 1 MiB, which have a budget of their own and enter the node a few at a time.

use std::time::Duration;

use futures::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::time::timeout;

use super::read_line;
use crate::client::Options;
use crate::client::connection::reply::large_read;
use crate::client::protocol::reply::Encoding;
use crate::client::testing::fake::Fake;
use crate::kv::{DbIndex, Read};
use crate::node::{MemoryState, Outcome, ReadMode, Task};

const SOON: Duration = Duration::from_secs(20);

fn set(len: usize) -> String {
    format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${len}\r\n{}\r\n", "x".repeat(len))
}

#[tokio::test]
async fn large_requests_that_exceed_their_budget_together_all_complete() {
    let options = Options {
        buffered_max_bytes: 10 << 20,
        ..Options::default()
    };
    let (fake, request) = (Fake::start(options, Duration::ZERO), set(4 << 20));
    let input = format!("{request}MULTI\n{request}EXEC\n");
    let outputs = timeout(SOON, join_all((0..5).map(|_| fake.talk(&input)))).await;
    assert_eq!(outputs.unwrap(), ["+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n"; 5]);
    assert_eq!(fake.service.budgeted_bytes(), 0);
}

/// A transaction counts the size of what it restores, which for a compressed value is known only after measuring it.
#[tokio::test]
#[ignore = "slow"]
async fn a_compressed_payload_is_measured_before_it_starts() {
    let payload = crate::kv::compressed_string(2_000_000);
    let head = format!(
        "*4\r\n$7\r\nRESTORE\r\n$1\r\nk\r\n$1\r\n0\r\n${}\r\n",
        payload.len()
    );
    let restore = [head.as_bytes(), &payload, b"\r\n"].concat();
    let fake = Fake::start(Options::default(), Duration::ZERO);
    let input = [b"SET a 1\n", &restore[..], b"STRLEN k\n"].concat();
    assert_eq!(fake.talk(input).await, "+OK\r\n+OK\r\n:2000000\r\n");
    let input = [b"MULTI\n", &restore.repeat(70)[..], b"EXEC\n"].concat();
    let output = fake.talk(input).await;
    assert!(
        output.contains("-EXECABORT Transaction discarded because of: ERR too many bytes"),
        "{output}"
    );
}

#[tokio::test]
async fn a_stalled_upload_delays_only_large_requests_which_then_keep_their_connections() {
    let options = Options {
        buffered_max_bytes: 4 << 20,
        stall_timeout: Duration::from_millis(200),
        ..Options::default()
    };
    let (fake, request) = (Fake::start(options, Duration::ZERO), set(4 << 20));
    let (start, end) = request.as_bytes().split_at(7 << 19);
    let mut stalled = fake.connect();
    stalled.write_all(start).await.unwrap();
    assert_eq!(fake.talk(set(500_000)).await, "+OK\r\n");
    let output = fake.talk(format!("{request}PING\n")).await;
    assert!(
        output.starts_with("-BUSY") && output.ends_with("\r\n+PONG\r\n"),
        "{output}"
    );
    stalled.write_all(end).await.unwrap();
    assert_eq!(read_line(&mut stalled).await, "+OK");
}

#[tokio::test]
async fn a_busy_step_closes_a_connection_whose_transaction_selects_a_database() {
    let options = Options {
        buffered_max_bytes: 4 << 20,
        stall_timeout: Duration::from_millis(200),
        ..Options::default()
    };
    let request = set(4 << 20);
    for (before, after, stays_open) in [
        ("SELECT 1\n", "", false),
        ("", "SELECT 1\n", false),
        ("", "", true),
    ] {
        let fake = Fake::start(options.clone(), Duration::ZERO);
        let mut stalled = fake.connect();
        stalled.write_all(&request.as_bytes()[..7 << 19]).await.unwrap();
        let output = fake
            .talk(format!("MULTI\n{before}{request}{after}EXEC\nPING\n"))
            .await;
        assert!(
            output.contains("-BUSY") && output.contains("-EXECABORT"),
            "{output}"
        );
        assert_eq!(output.ends_with("+PONG\r\n"), stays_open, "{output}");
    }
}

#[tokio::test]
async fn large_writes_wait_for_admission_while_other_requests_proceed() {
    let options = Options {
        request_timeout: Duration::from_secs(600),
        ..Options::default()
    };
    let (mut fake, request) = (Fake::start(options, Duration::ZERO), set(2 << 20));
    let service = fake.service.clone();
    let in_flight = service.admit_large_write(usize::MAX).await;
    let (mut single, mut transaction) = (fake.connect(), fake.connect());
    single.write_all(request.as_bytes()).await.unwrap();
    let queued = format!("MULTI\n{request}EXEC\n");
    transaction.write_all(queued.as_bytes()).await.unwrap();
    for reply in ["+OK", "+QUEUED"] {
        assert_eq!(read_line(&mut transaction).await, reply);
    }
    assert_eq!(fake.talk("INCR n\nSTRLEN k\n").await, ":1\r\n:0\r\n");
    assert_eq!(std::iter::from_fn(|| fake.batches.try_recv().ok()).count(), 2);
    drop(in_flight);
    assert_eq!(read_line(&mut single).await, "+OK");
    assert_eq!(read_line(&mut transaction).await, "*1");
    assert!(timeout(SOON, service.admit_large_write(usize::MAX)).await.is_ok());
}

#[tokio::test]
async fn only_large_writes_wait_while_the_log_is_ahead_of_its_rate() {
    let options = Options {
        request_timeout: Duration::from_secs(600),
        ..Options::default()
    };
    let (fake, request) = (Fake::start(options, Duration::ZERO), set(20_000));
    let ledger = fake.service.node().ledger();
    ledger.set_log_ahead_ms(600_000);
    let (mut single, mut transaction) = (fake.connect(), fake.connect());
    single.write_all(request.as_bytes()).await.unwrap();
    transaction
        .write_all(format!("MULTI\n{request}EXEC\n").as_bytes())
        .await
        .unwrap();
    for reply in ["+OK", "+QUEUED"] {
        assert_eq!(read_line(&mut transaction).await, reply);
    }
    assert_eq!(fake.talk("INCR n\nSTRLEN k\n").await, ":1\r\n:0\r\n");
    ledger.set_log_ahead_ms(1);
    let output = fake.talk(format!("{request}{request}APPEND k x\n")).await;
    assert_eq!(output, "+OK\r\n+OK\r\n:20001\r\n");
}

#[tokio::test]
async fn an_abandoned_upload_is_closed_and_releases_its_memory() {
    let options = Options {
        stall_timeout: Duration::from_millis(100),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut stalled = fake.connect();
    stalled
        .write_all(&set(4 << 20).as_bytes()[..2 << 20])
        .await
        .unwrap();
    let closed = timeout(
        SOON,
        tokio::io::AsyncReadExt::read_to_end(&mut stalled, &mut Vec::new()),
    )
    .await
    .is_ok();
    assert!(closed);
    assert_eq!(fake.service.budgeted_bytes(), 0);
}

#[tokio::test]
async fn a_request_or_transaction_beyond_the_free_memory_is_rejected_while_it_arrives() {
    const ERROR: &str = "-ERR receiving a request of this size would exceed limits.max_resident_memory";
    let fake = Fake::start(Options::default(), Duration::ZERO);
    fake.service
        .node
        .ledger()
        .set_free(MemoryState::Critical, 2 << 20);
    let steps = set(500_000).repeat(20);
    for (input, end) in [
        (set(9 << 20), "nothing was done\r\n:0\r\n"),
        (format!("MULTI\n{steps}EXEC\n"), "previous errors.\r\n:0\r\n"),
        // The client may believe that it has changed the database.
        (format!("MULTI\nSELECT 1\n{steps}EXEC\n"), "previous errors.\r\n"),
    ] {
        let output = fake.talk(input + "EXISTS k\n").await;
        assert!(
            output.matches(ERROR).count() == 1 && output.ends_with(end),
            "{output}"
        );
    }
}

#[tokio::test]
async fn with_little_memory_a_pipeline_starts_only_the_requests_whose_replies_fit() {
    for (request, depth) in [
        ("HGET h f\n", 33),
        ("LPOP q\n", 3),
        ("MULTI\nGET k\nEXEC\n", 3),
        ("DEL k\n", 40),
    ] {
        let mut fake = Fake::start(Options::default(), Duration::ZERO);
        let expected = fake.talk(request).await.repeat(40);
        fake.batches.recv().await;
        fake.service.node.ledger().set_free(MemoryState::Full, 8 << 20);
        assert_eq!(fake.talk(request.repeat(40)).await, expected);
        assert_eq!(fake.batches.recv().await, Some(depth), "{request}");
        assert_eq!(fake.service.reserved_replies.used(), 0);
    }
}

#[tokio::test]
async fn a_large_read_gets_busy_if_its_turn_does_not_come() {
    let options = Options {
        stall_timeout: Duration::from_millis(20),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let (node, replies) = (&fake.service.node, &fake.service.large_replies);
    node.ledger().set_free(MemoryState::Critical, 2 << 20);
    let mut unread = replies.share();
    unread.set(2 << 20);
    let Some(Outcome::View(view)) = node.ask(Task::View(DbIndex::ZERO, ReadMode::Stale)).await else {
        panic!("no view")
    };
    let _turn = replies.overdraft(|| false).await;
    let reply = large_read::run(&fake.service, view, Read::Barrier, Encoding::Resp2).await;
    assert!(reply.unwrap().0.starts_with(b"-BUSY the unread replies"));
}

#[tokio::test]
async fn a_transaction_that_is_rejected_after_its_wait_releases_its_admission() {
    let fake = Fake::start(Options::default(), Duration::ZERO);
    assert_eq!(fake.talk("ACL SETUSER app on nopass ~* +@all\n").await, "+OK\r\n");
    let (all, mut client) = (fake.service.admit_large_write(usize::MAX).await, fake.connect());
    let input = format!("AUTH app x\nMULTI\n{}EXEC\n", set(2 << 20));
    client.write_all(input.as_bytes()).await.unwrap();
    while !read_line(&mut client).await.starts_with("+QUEUED") {}
    assert_eq!(fake.talk("ACL SETUSER app -exec\n").await, "+OK\r\n");
    drop(all);
    assert!(read_line(&mut client).await.starts_with('-'));
    assert!(
        timeout(SOON, fake.service.admit_large_write(usize::MAX))
            .await
            .is_ok()
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_pipeline_that_exceeds_the_free_memory_gets_its_first_replies_and_an_error() {
    for (free_bytes, is_complete) in [(8 << 20, true), (2 << 20, false)] {
        let options = Options {
            request_timeout: Duration::from_millis(100),
            ..Options::default()
        };
        let fake = Fake::start(options, Duration::ZERO);
        fake.service
            .node
            .ledger()
            .set_free(MemoryState::Tight, free_bytes);
        let (mut client, mut output) = (fake.connect(), String::new());
        let pipeline = format!("ECHO {}\n", "v".repeat(1000)).repeat(6000) + "QUIT\n";
        timeout(SOON, client.write_all(pipeline.as_bytes()))
            .await
            .unwrap()
            .unwrap();
        tokio::io::AsyncReadExt::read_to_string(&mut client, &mut output)
            .await
            .unwrap();
        let last = output.lines().last().unwrap();
        assert_eq!(last == "+OK", is_complete, "{last}");
        assert_eq!(last.contains("limits.max_resident_memory"), !is_complete);
    }
}

#[tokio::test]
async fn a_string_that_was_written_in_parts_is_read_whole_and_in_ranges() {
    let fake = Fake::start(Options::default(), Duration::ZERO);
    let value: String = (0..150_000).map(|n| format!("{n}€")).collect();
    let (first, rest) = value.split_at(1);
    let append = format!("*3\r\n$6\r\nAPPEND\r\n$1\r\nk\r\n${}\r\n{rest}\r\n", rest.len());
    fake.talk(format!("SET k {first}\n{append}")).await;
    let end = value.len();
    for (arguments, part) in [
        ("GET k", &value[..]),
        ("GETRANGE k 4 -4", &value[4..end - 3]),
        ("GETRANGE k 4 7", &value[4..8]),
        ("GETRANGE k -3 -1", &value[end - 3..]),
        ("GETRANGE none 0 7", ""),
    ] {
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
        let parts = Vec::from_iter(arguments.split(' ').map(bulk));
        let output = fake
            .talk(format!("*{}\r\n{}{arguments}\n", parts.len(), parts.concat()))
            .await;
        assert!(output == format!("{}+{part}\r\n", bulk(part)), "{arguments}");
    }
}
