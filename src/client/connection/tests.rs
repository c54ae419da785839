//! Whole connections against a fake node.

mod confirmation;
mod databases;
mod hangup;
mod introspection;
mod large;
mod modes;
mod pauses;
mod pubsub;
mod receipts;
mod rules;
mod scripts;
mod timeouts;
mod tracking;
mod users;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::AbortHandle;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::time::timeout;

use super::StreamHooks;
use super::event_loop::Connection;
use super::state::{SHRINK_AFTER, Session, Socket};
use crate::client::acl::auth::Access;
use crate::client::service::counters::Counters;
use crate::client::testing::fake::Fake;
use crate::client::{Ends, Options, PasswordHash, Rule, Service, User, serve_connection};
use crate::kv::Reply;
use crate::node::{Answer, Node, Outcome, Queue, ReadMode, Stage, Stamp, Tasks, reply_loading};

fn fake() -> Fake {
    Fake::start(Options::default(), Duration::ZERO)
}

/// A client of a node whose queue the test serves.
fn connect_to_queue() -> (DuplexStream, Queue) {
    let (node, queue) = Node::channel(16);
    let (client, server) = duplex(1 << 16);
    let ends = Ends {
        client: "test:1".into(),
        local: String::new(),
    };
    let service = Service::new(node, Options::default());
    tokio::spawn(serve_connection(service, server, ends, Default::default()));
    (client, queue)
}

fn reply_to_all(tasks: &Tasks, reply: &Reply) {
    for &(ticket, _) in &tasks.requests {
        let (outcome, at) = (Outcome::Reply(reply.clone()), Stamp::default());
        tasks.answers.send(Answer { ticket, outcome, at }).unwrap();
    }
}

async fn read_line(stream: &mut (impl AsyncReadExt + Unpin)) -> String {
    let mut line = Vec::new();
    while !line.ends_with(b"\r\n") {
        line.push(stream.read_u8().await.unwrap());
    }
    line.truncate(line.len() - 2);
    String::from_utf8(line).unwrap()
}

#[tokio::test]
async fn half_closing_clients_get_every_reply() {
    let fake = fake();
    assert_eq!(fake.talk("SET a 1\nGET a\nGET b\n").await, "+OK\r\n+1\r\n_\r\n");
    assert_eq!(
        fake.talk("PING\nGET a").await,
        "+PONG\r\n-ERR the last line does not end with a line feed; it was not executed\r\n"
    );
    assert_eq!(fake.talk("").await, "");
    assert_eq!(fake.talk("*2\r\n$3\r\nGET\r\n").await, "");
}

#[tokio::test(start_paused = true)]
async fn pipelines_keep_program_order() {
    let mut fake = Fake::start(Options::default(), Duration::from_millis(5));
    let input = "SET a 1\nINCR a\nINCR a\nPING\nGET a\nSTRLEN a\nSET a x\nGET a\nECHO hi\n";
    assert_eq!(
        fake.talk(input).await,
        "+OK\r\n:2\r\n:3\r\n+PONG\r\n+3\r\n:1\r\n+OK\r\n+x\r\n+hi\r\n"
    );
    let mut batches = Vec::new();
    while let Ok(size) = fake.batches.try_recv() {
        batches.push(size);
    }
    assert_eq!(batches, [3, 2, 1, 1], "runs of one kind travel together");
}

/// Programs send their pipelines as transactions.
#[tokio::test]
async fn a_transaction_may_be_longer_than_a_request() {
    const COUNT: usize = 10_000;
    let fake = fake();
    let write = format!("SET a {}\n", "x".repeat(100));
    let output = fake.talk(format!("MULTI\n{}EXEC\n", write.repeat(COUNT))).await;
    let end = format!("*{COUNT}\r\n{}", "+OK\r\n".repeat(COUNT));
    assert!(output.ends_with(&end), "{}", &output[output.len() - 100..]);
}

/// Serves a client whose input has all arrived, and whose socket accepts all output. Returns the output, and the most
/// that `work` has grown between two yields.
async fn most_work_between_yields(fake: &Fake, input: &str, work: fn(&Counters) -> u64) -> (String, u64) {
    let (mut client, server) = duplex(16 << 20);
    client.write_all(input.as_bytes()).await.unwrap();
    client.shutdown().await.unwrap();
    let ends = Ends {
        client: "test:1".into(),
        local: String::new(),
    };
    let mut served = pin!(serve_connection(
        fake.service.clone(),
        server,
        ends,
        fake.shutdown.clone()
    ));
    let mut most = 0;
    poll_fn(|context| {
        let before = work(&fake.service.counters);
        let poll = served.as_mut().poll(context);
        most = most.max(work(&fake.service.counters) - before);
        poll
    })
    .await;
    let mut output = String::new();
    client.read_to_string(&mut output).await.unwrap();
    (output, most)
}

#[tokio::test]
async fn a_connection_that_replies_by_itself_yields_after_a_bounded_number_of_requests() {
    const COUNT: usize = 5000;
    for (first, request, replies) in [
        ("MULTI", "SET k v", COUNT + 1),
        ("PING", "PING", COUNT + 1),
        ("PING", "GET", COUNT + 1),
        ("PING", "GET \"", COUNT + 1),
        ("CLIENT REPLY OFF", "PING", 0),
    ] {
        let input = format!("{first}\n{}", format!("{request}\n").repeat(COUNT));
        let (output, most) = most_work_between_yields(&fake(), &input, Counters::commands).await;
        assert_eq!(output.lines().count(), replies, "{first}, {request}");
        assert!((1..=1000).contains(&most), "{first}, {request}: {most}");
    }
}

#[tokio::test]
async fn a_connection_yields_after_a_bounded_amount_of_input_and_of_output() {
    let fake = fake();
    let input = "\n".repeat(1 << 19) + "PING\n";
    let (output, most) = most_work_between_yields(&fake, &input, Counters::bytes_in).await;
    assert!(output == "+PONG\r\n" && most <= 192 << 10, "{most}");
    fake.talk(format!("SET a {}\n", "x".repeat(500_000))).await;
    let (output, most) = most_work_between_yields(&fake, "MGET a a a a a a\n", Counters::bytes_out).await;
    assert!(output.len() > 3_000_000 && most <= 3 << 19, "{most}");
}

/// As redis-py does with a pipeline. Requests and replies each exceed the stream's buffer.
#[tokio::test]
#[ignore = "slow"]
async fn a_client_may_send_everything_before_it_reads() {
    const COUNT: usize = 20_000;
    let fake = fake();
    let mut stream = fake.connect();
    let text = "x".repeat(100);
    let input = format!("ECHO {text}\n").repeat(COUNT);
    let sent = timeout(Duration::from_secs(20), stream.write_all(input.as_bytes())).await;
    sent.expect("nobody reads").unwrap();
    for _ in 0..COUNT {
        assert_eq!(read_line(&mut stream).await, format!("+{text}"));
    }
}

/// What is read after a WATCH must not be older than the revision that is watched.
#[tokio::test(start_paused = true)]
async fn nothing_is_read_while_a_watch_is_in_flight() {
    let mut fake = fake();
    let input = "SET a 1\nREAD stale\nWATCH a\nGET a\nGET b\n";
    assert_eq!(fake.talk(input).await, "+OK\r\n+OK\r\n+OK\r\n+1\r\n_\r\n");
    let batches = [(); 3].map(|()| fake.batches.try_recv().unwrap());
    assert_eq!(batches, [1, 1, 2]);
}

/// Replaced values may be large, and no budget counts them until their replies arrive.
#[tokio::test]
async fn in_flight_writes_that_return_values_are_limited() {
    let mut fake = fake();
    for request in ["GETDEL a\n", "MULTI\nGET a\nEXEC\n", "ONCE t SET a 1 GET\n"] {
        fake.talk(request.repeat(100)).await;
        let batches: Vec<usize> = std::iter::from_fn(|| fake.batches.try_recv().ok()).collect();
        assert_eq!(batches.iter().sum::<usize>(), 100, "{request}: {batches:?}");
        assert!(batches.iter().all(|size| *size <= 64), "{request}: {batches:?}");
    }
}

/// Each may copy the names of 10,000 keys.
#[tokio::test(start_paused = true)]
async fn leases_are_described_one_at_a_time() {
    let mut fake = fake();
    fake.talk("GET a\nGET a\nLEASE INFO 1\nLEASE INFO 1\nGET a\n")
        .await;
    let batches: Vec<usize> = std::iter::from_fn(|| fake.batches.try_recv().ok()).collect();
    assert_eq!(batches, [2, 1, 2]);
}

#[tokio::test]
async fn writes_are_counted_on_arrival_and_on_reply() {
    let fake = fake();
    let input = "SET a 1\nINCR a\nGET a\nPING\nINCR\nCLIENT REPLY SKIP\nINCR a\nINCR a\n";
    assert!(fake.talk(input).await.ends_with("\r\n:4\r\n"));
    let counts = fake
        .service
        .node
        .stages()
        .read()
        .map(|(stage, times)| (stage, times.count()));
    let counts: Vec<_> = counts.filter(|(_, count)| *count > 0).collect();
    // One reply is suppressed.
    assert_eq!(counts, [(Stage::Decode, 4), (Stage::Reply, 3)]);
}

#[tokio::test]
async fn a_pipeline_may_exceed_the_in_flight_limit() {
    let fake = fake();
    let input = "INCR n\n".repeat(5000);
    let output = fake.talk(input).await;
    assert_eq!(output.lines().count(), 5000);
    assert!(output.ends_with(":5000\r\n"));
}

#[tokio::test]
async fn each_reply_uses_the_protocol_of_its_request() {
    let fake = fake();
    let resp = "*3\r\n$3\r\nSET\r\n$1\r\na\r\n$2\r\nx\n\r\n";
    assert_eq!(
        fake.talk(format!(
            "{resp}GET a\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n*2\r\n$3\r\nGET\r\n$1\r\nb\r\n"
        ))
        .await,
        "+OK\r\n+x\\n\r\n$2\r\nx\n\r\n$-1\r\n"
    );
    let hello = "*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n";
    let output = fake
        .talk(format!("{hello}*2\r\n$3\r\nGET\r\n$1\r\nb\r\nHELLO 9\n"))
        .await;
    assert!(
        output.starts_with("%7\r\n$6\r\nserver\r\n$5\r\nredis\r\n"),
        "{output}"
    );
    assert!(output.contains("$5\r\nproto\r\n:3\r\n"));
    assert!(
        output.ends_with("*0\r\n_\r\n-NOPROTO unsupported protocol version\r\n"),
        "{output}"
    );
}

#[tokio::test]
async fn lists_of_keys() {
    let fake = fake();
    fake.talk("MSET a 1 ab 2 b 3 c 4\n").await;
    assert_eq!(fake.talk("RANGE a b\n").await, "*4\r\n+a\r\n+1\r\n+ab\r\n+2\r\n");
    assert_eq!(
        fake.talk("RANGE a z KEYS LIMIT 3\n").await,
        "*3\r\n+a\r\n+ab\r\n+b\r\n"
    );
    assert_eq!(fake.talk("RANGE b a\n").await, "*0\r\n");
    assert_eq!(fake.talk("PREFIX a KEYS\n").await, "*2\r\n+a\r\n+ab\r\n");
    assert_eq!(fake.talk("KEYS *b\n").await, "*2\r\n+ab\r\n+b\r\n");
    assert_eq!(
        fake.talk("SCAN 0 COUNT 100 MATCH a*\n").await,
        "*2\r\n+0\r\n*2\r\n+a\r\n+ab\r\n"
    );
    assert_eq!(fake.talk("SCAN 0 TYPE hash\n").await, "*2\r\n+0\r\n*0\r\n");
    assert_eq!(fake.talk("DBSIZE\n").await, ":4\r\n");
}

#[tokio::test]
async fn long_key_listings_send_the_count_first_and_return_every_key() {
    let fake = fake();
    let keys: Vec<String> = (0..5000).map(|k| format!("key:{k:05}")).collect();
    for piece in keys.chunks(500) {
        let pairs: Vec<String> = piece.iter().map(|key| format!("{key} v")).collect();
        assert_eq!(fake.talk(format!("MSET {}\n", pairs.join(" "))).await, "+OK\r\n");
    }
    let output = fake.talk("KEYS *\nPING\n").await;
    let expected: String = keys.iter().map(|key| format!("+{key}\r\n")).collect();
    assert_eq!(output, format!("*5000\r\n{expected}+PONG\r\n"));
    let output = fake.talk("PREFIX key: LIMIT 2000\n").await;
    assert!(output.starts_with("*4000\r\n+key:00000\r\n+v\r\n"));
    assert_eq!(output.lines().count(), 4001);
    assert_eq!(fake.talk("KEYS *77\n").await.lines().count(), 51);
    // SCAN in steps, while keys that were seen go away.
    let (mut cursor, mut seen) = ("0".to_string(), Vec::new());
    loop {
        let output = fake.talk(format!("SCAN {cursor} COUNT 700\n")).await;
        let mut lines = output.lines();
        assert_eq!(lines.next(), Some("*2"));
        cursor = lines.next().unwrap()[1..].to_string();
        let step: Vec<String> = lines.skip(1).map(|key| key[1..].to_string()).collect();
        fake.talk(format!("DEL {}\n", step.join(" "))).await;
        seen.extend(step);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(seen, keys);
}

#[tokio::test]
async fn errors_keep_or_close_the_connection_as_they_should() {
    let fake = fake();
    let output = fake.talk("GET \"a\nFOO\nGET\nPING\n").await;
    let lines: Vec<&str> = output.lines().collect();
    assert!(lines[0].starts_with("-ERR unbalanced quotes in request: the quote at column 5"));
    assert!(lines[1].starts_with("-ERR unknown command 'FOO'"));
    assert_eq!(lines[2], "-ERR wrong number of arguments for 'get' command");
    assert_eq!(lines[3], "+PONG");
    for closing in ["GET / HTTP/1.1\r\n", "Host: a\r\n", "*1\r\nx\r\n", "\x16\x03\x01"] {
        let output = fake.talk(format!("PING\n{closing}PING\n")).await;
        assert!(output.starts_with("+PONG\r\n-ERR "), "{output}");
        assert_eq!(output.lines().count(), 2, "{output}");
    }
    assert_eq!(fake.talk("QUIT\nPING\n").await, "+OK\r\n");
}

fn fake_with_max_request(max_request_bytes: usize) -> Fake {
    let options = Options {
        max_request_bytes,
        ..Options::default()
    };
    Fake::start(options, Duration::ZERO)
}

#[tokio::test]
async fn the_request_size_is_limited() {
    let fake = fake_with_max_request(1 << 20);
    let value = "x".repeat((1 << 20) - 6);
    assert_eq!(
        fake.talk(format!("SET a {value}\nSTRLEN a\n")).await,
        "+OK\r\n:1048570\r\n"
    );
    let output = fake.talk(format!("SET a {value}x\nPING\n")).await;
    assert_eq!(
        output,
        "-ERR Protocol error: the line is longer than 1048576 bytes (limits.max_request)\r\n+PONG\r\n"
    );
    // An unterminated line is rejected while it arrives.
    let mut client = fake.connect();
    client.write_all(&vec![b'x'; 2 << 20]).await.unwrap();
    assert!(
        read_line(&mut client)
            .await
            .starts_with("-ERR Protocol error: the line is longer")
    );
}

#[tokio::test]
async fn an_oversized_request_fails_alone_but_aborts_its_transaction() {
    let fake = fake_with_max_request(1000);
    let value = "x".repeat(200_000);
    let request = |name: &str| {
        format!(
            "*3\r\n${}\r\n{name}\r\n$1\r\nk\r\n$200000\r\n{value}\r\n",
            name.len()
        )
    };
    let (set, watch) = (request("SET"), request("WATCH"));
    let error = "-ERR the request is larger than 1000 bytes (limits.max_request)\r\n";
    assert_eq!(
        fake.talk(format!("INCR n\n{set}INCR n\nGET k\n")).await,
        format!(":1\r\n{error}:2\r\n_\r\n")
    );
    let aborted = "+QUEUED\r\n-EXECABORT Transaction discarded because";
    assert_eq!(
        fake.talk(format!("MULTI\n{set}INCR n\nEXEC\nGET n\n")).await,
        format!("+OK\r\n{error}{aborted} of previous errors.\r\n+2\r\n")
    );
    assert_eq!(
        fake.talk(format!("{watch}MULTI\nINCR n\nEXEC\n")).await,
        format!("{error}+OK\r\n{aborted} an earlier WATCH failed.\r\n")
    );
}

#[tokio::test]
async fn a_client_that_does_not_read_is_disconnected_and_its_output_is_bounded() {
    let options = Options {
        stall_timeout: Duration::from_millis(50),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let value = "x".repeat(60_000);
    fake.talk(format!("SET a {value}\n")).await;
    let mut client = fake.connect_with(4096);
    let request = "GET a\n".repeat(500);
    let ended = timeout(Duration::from_secs(5), async {
        while client.write_all(request.as_bytes()).await.is_ok() {}
    });
    assert!(ended.await.is_ok(), "the server closes the connection");
    assert_eq!(fake.service.counters().connections(), 0);
}

#[tokio::test]
#[ignore = "slow"]
async fn requests_queued_behind_slow_ones_time_out() {
    let options = Options {
        request_timeout: Duration::from_millis(1000),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::from_millis(1200));
    // The node is slow, and does what it is asked.
    assert_eq!(
        fake.talk("SET a x\nGET a\nINCR a\nGET a\n").await,
        "+OK\r\n+x\r\n-ERR value is not an integer or out of range\r\n+x\r\n"
    );
    let output = fake
        .talk("LLEN a\nSET a 2\nGET a\nMULTI\nGET a\nEXEC\nEXEC\n")
        .await;
    let late = "-TRYAGAIN the requests before this one took longer than limits.request_timeout; nothing was done, try \
                again\r\n";
    let rest = format!("{late}{late}+OK\r\n+QUEUED\r\n{late}-ERR EXEC without MULTI\r\n");
    let error = "-WRONGTYPE Operation against a key holding the wrong kind of value\r\n";
    assert_eq!(output, format!("{error}{rest}"));
}

#[tokio::test]
async fn requests_do_not_time_out_because_their_client_reads_slowly() {
    let options = Options {
        request_timeout: Duration::from_millis(500),
        ..Options::default()
    };
    let mut fake = Fake::start(options, Duration::ZERO);
    let value = "x".repeat(10_000);
    assert_eq!(fake.talk(format!("SET a {value}\n")).await, "+OK\r\n");
    // The first reply exceeds the stream's buffer.
    let mut client = fake.connect_with(1000);
    client.write_all(b"GET a\nINCR a\nSTRLEN a\n").await.unwrap();
    while let Ok(Some(_)) = timeout(Duration::from_millis(600), fake.batches.recv()).await {}
    assert_eq!(read_line(&mut client).await, format!("+{value}"));
    let error = "-ERR value is not an integer or out of range";
    assert_eq!(read_lines(&mut client, 2).await, format!("{error} :10000"));
}

#[tokio::test]
async fn idle_clients_are_closed() {
    let options = Options {
        idle_timeout: Duration::from_millis(30),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut client = fake.connect();
    client.write_all(b"PING\n").await.unwrap();
    assert_eq!(read_line(&mut client).await, "+PONG");
    let end = timeout(Duration::from_secs(5), client.read(&mut [0; 10])).await;
    assert_eq!(end.unwrap().unwrap(), 0);
}

#[tokio::test]
async fn a_client_can_be_killed_and_gets_the_reply_when_it_kills_itself() {
    let fake = fake();
    let mut victim = fake.connect();
    victim.write_all(b"CLIENT ID\n").await.unwrap();
    assert_eq!(read_line(&mut victim).await, ":1");
    assert_eq!(fake.talk("CLIENT KILL ID 1\n").await, ":1\r\n");
    assert_eq!(victim.read(&mut [0; 10]).await.unwrap(), 0);
    assert_eq!(fake.service.counters().killed(), 1);
    let output = fake.talk("CLIENT KILL TYPE normal SKIPME no\nPING\n").await;
    assert_eq!(output, ":1\r\n", "what follows is not served");
}

#[tokio::test]
async fn a_rejected_config_set_changes_nothing() {
    let fake = fake();
    fake.talk("CONFIG SET slowlog-log-slower-than 0\nGET a\nCONFIG SET slowlog-log-slower-than -1\n")
        .await;
    let before = fake.talk("SLOWLOG LEN\n").await;
    assert_ne!(before, ":0\r\n");
    let refused = fake.talk("CONFIG SET slowlog-max-len 0 maxclients 0\n").await;
    assert!(refused.contains("'maxclients'"), "{refused}");
    assert_eq!(fake.talk("SLOWLOG LEN\n").await, before);
}

#[tokio::test]
async fn the_idle_timeout_can_change_while_the_node_runs() {
    let fake = fake();
    assert_eq!(fake.talk("CONFIG SET timeout 1\n").await, "+OK\r\n");
    let mut client = fake.connect();
    let end = timeout(Duration::from_secs(20), client.read(&mut [0; 10])).await;
    assert_eq!(end.unwrap().unwrap(), 0);
    assert_eq!(fake.service.counters().idle_closed(), 1);
}

/// There may be ten thousand of them, and each may have sent a long pipeline once.
#[tokio::test]
async fn idle_connections_keep_no_buffers() {
    let fake = fake();
    let (service, mode) = (&fake.service, ReadMode::Quorum);
    let registered = service
        .clients
        .register("a".into(), "b".into(), mode, AbortHandle::new_pair().0);
    let access = Access::new(Arc::clone(&service.users));
    let session = Session::new(Arc::clone(registered.client()), access, mode);
    let (mut client, server) = tokio::io::duplex(1 << 20);
    let socket = Socket::new(server, &service.budget, StreamHooks::default());
    let mut connection = Connection::new(service, socket, session, tokio::time::Instant::now());
    let request = format!("ECHO {}\n", "x".repeat(1000));
    client.write_all(request.repeat(500).as_bytes()).await.unwrap();
    let mut replies = vec![0; "+\r\n".len() * 500 + 1000 * 500];
    tokio::select! {
        ended = connection.run(&fake.shutdown) => panic!("{ended:?}"),
        read = client.read_exact(&mut replies) => drop(read.unwrap()),
    }
    let shrinks = async {
        while connection.cx.buffers_bytes() > 0 {
            let _ = timeout(SHRINK_AFTER * 2, connection.run(&fake.shutdown)).await;
        }
    };
    timeout(Duration::from_secs(20), shrinks).await.unwrap();
}

/// While the shared budget is exceeded, small requests are served, and large ones are rejected or not read.
#[tokio::test]
async fn the_total_memory_of_all_connections_is_bounded() {
    let options = Options {
        buffered_max_bytes: 100_000,
        stall_timeout: Duration::from_millis(200),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let value = "x".repeat(150_000);
    let mut large_client = fake.connect();
    large_client
        .write_all(format!("SET a {value}").as_bytes())
        .await
        .unwrap();
    assert_eq!(fake.talk("SET b 1\nGET b\n").await, "+OK\r\n+1\r\n");
    assert_eq!(
        fake.talk("KEYS *\n")
            .await
            .split_once(' ')
            .map(|(code, _)| code.to_owned()),
        Some("-BUSY".to_owned())
    );
    assert!(
        read_line(&mut large_client)
            .await
            .starts_with("-BUSY the connections of this node hold more")
    );
    assert_eq!(large_client.read(&mut [0; 10]).await.unwrap(), 0);
    assert_eq!(fake.talk("KEYS *\n").await, "*1\r\n+b\r\n");
    assert_eq!(fake.service.buffered_bytes(), 0);
}

#[tokio::test]
async fn shutdown_replies_to_requests_in_flight() {
    let mut fake = Fake::start(Options::default(), Duration::from_millis(500));
    let mut client = fake.connect();
    client.write_all(b"SET a 1\nGET a\n").await.unwrap();
    fake.batches.recv().await.unwrap();
    fake.shutdown.cancel();
    assert_eq!(read_line(&mut client).await, "+OK");
    assert_eq!(
        read_line(&mut client).await,
        "-READONLY the node is shutting down; nothing was done"
    );
    assert_eq!(client.read(&mut [0; 10]).await.unwrap(), 0);
}

#[tokio::test]
async fn full_queues_and_stopped_nodes_return_errors() {
    let (node, queue) = crate::node::Node::channel(1);
    let service = crate::client::Service::new(node, Options::default());
    let shutdown = tokio_util::sync::CancellationToken::new();
    let ends = |client: &str| crate::client::Ends {
        client: client.into(),
        local: String::new(),
    };
    let (mut first, server) = tokio::io::duplex(1024);
    tokio::spawn(crate::client::serve_connection(
        service.clone(),
        server,
        ends("a"),
        shutdown.clone(),
    ));
    first.write_all(b"GET a\n").await.unwrap();
    tokio::task::yield_now().await;
    let (mut second, server) = tokio::io::duplex(1024);
    tokio::spawn(crate::client::serve_connection(
        service,
        server,
        ends("b"),
        shutdown,
    ));
    second.write_all(b"PING\nGET a\n").await.unwrap();
    assert_eq!(read_line(&mut second).await, "+PONG");
    assert!(read_line(&mut second).await.starts_with("-BUSY "));
    drop(queue);
    second.write_all(b"SET a 1\n").await.unwrap();
    assert!(
        read_line(&mut second)
            .await
            .starts_with("-READONLY the node is shutting down; nothing was")
    );
}

#[tokio::test]
async fn pages_are_lists_of_lines() {
    let fake = fake();
    let info = fake.talk("INFO replication\n").await;
    assert!(info.contains("\r\n+role:master\r\n"), "{info}");
    let resp = fake.talk("*1\r\n$4\r\nINFO\r\n").await;
    assert!(
        resp.starts_with('$') && resp.contains("\r\nredis_version:"),
        "{resp}"
    );
    let status = fake.talk("STATUS\n").await;
    assert!(
        status.contains("+PROBLEM: the disk is slow; buy a faster one\r\n"),
        "{status}"
    );
    assert!(
        fake.talk("RAFT STATUS\n")
            .await
            .starts_with("+{\"cluster\":\"test\",\"node\":1,\"role\":\"leader\"")
    );
    assert!(fake.talk("RAFT MEMBERS\n").await.starts_with(
        "*3\r\n*5\r\n:1\r\n+leader\r\n+10.0.0.1:7239\r\n+10.0.0.1:7238\r\n:7\r\n*5\r\n:2\r\n+voter\r\n"
    ));
    assert_eq!(fake.talk("RAFT TRANSFER 2\n").await, "+OK\r\n");
    assert!(fake.talk("HELP get\n").await.starts_with("*1\r\n+GET key - "));
    assert!(fake.talk("HELP ALL\n").await.contains("+RANGE from to"));
}

#[tokio::test]
async fn client_library_handshakes_are_accepted() {
    let fake = fake();
    let output = fake
        .talk(
            "CLIENT SETINFO LIB-NAME redis-py\nCLIENT SETNAME me\nCLIENT GETNAME\nCLIENT ID\nSELECT 0\nSELECT 1\n\
             CONFIG GET save\nCONFIG GET appendonly\nAUTH x\nCLIENT MAINT_NOTIFICATIONS ON\nREAD stale\nRESET\n",
        )
        .await;
    let lines: Vec<&str> = output.split("\r\n").collect();
    assert_eq!(lines[..6], ["+OK", "+OK", "+me", ":1", "+OK", "+OK"]);
    assert_eq!(lines[6..12], ["*2", "+save", "+", "*2", "+appendonly", "+yes"]);
    assert!(lines[12].starts_with("-ERR AUTH <password> called"));
    assert!(lines[13].starts_with("-ERR unknown subcommand"));
    assert_eq!(lines[14..16], ["+OK", "+RESET"]);
}

/// `app` may read and write its own keys, `default` may do everything.
fn users() -> Vec<User> {
    let user = |name: &str, password: &[u8], keys: &str, rules: &[&str]| {
        let commands = rules.iter().map(|rule| Rule::parse(rule).unwrap()).collect();
        User::new(name, PasswordHash::of(password), vec![keys.into()], commands)
    };
    vec![
        user(
            "app",
            b"secret",
            "app/*",
            &[
                "+read",
                "+write",
                "+connection",
                "-admin",
                "+transaction",
                "+scripting",
                "+@pubsub",
                "+feed",
                "+acl|whoami",
            ],
        ),
        user("default", b"root", "*", &["+all"]),
    ]
}

fn fake_with_users() -> Fake {
    let options = Options {
        users: Some(users()),
        ..Options::default()
    };
    Fake::start(options, Duration::ZERO)
}

#[tokio::test]
async fn unauthenticated_clients_may_only_log_in() {
    let fake = fake_with_users();
    let no_auth = "-NOAUTH Authentication required.";
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.";
    for (input, expected) in [
        (
            "GET app/a\nPING\nNOSUCH\nGET\nRESET\nQUIT\n",
            &[no_auth, no_auth, no_auth, no_auth, "+RESET", "+OK"][..],
        ),
        (
            "AUTH secret\nAUTH app root\nAUTH nobody x\nPING\n",
            &[wrong, wrong, wrong, no_auth],
        ),
        (
            "AUTH app secret\nACL WHOAMI\nAUTH x\nACL WHOAMI\nRESET\nPING\n",
            &["+OK", "+app", wrong, "+app", "+RESET", no_auth],
        ),
        (
            "AUTH root\nACL WHOAMI\nACL USERS\n",
            &["+OK", "+default", "*2", "+app", "+default"],
        ),
        ("HELLO 3 AUTH app x\nPING\n", &[wrong, no_auth]),
    ] {
        let output = fake.talk(input).await;
        assert_eq!(
            output.split_terminator("\r\n").collect::<Vec<_>>(),
            expected,
            "{input}"
        );
    }
    assert!(
        fake.talk("HELLO 3\n")
            .await
            .starts_with("-NOAUTH HELLO must be called")
    );
    let output = fake
        .talk("HELLO 3 AUTH app secret SETNAME me\nSET app/a 1\nCLIENT INFO\n")
        .await;
    assert!(output.contains("+OK\r\n*1\r\n+id="), "{output}");
    assert!(
        output.contains(" name=me ") && output.contains(" user=app "),
        "{output}"
    );
}

#[tokio::test]
async fn unauthenticated_clients_have_a_small_input_limit() {
    let fake = fake_with_users();
    let long = "x".repeat(20_000);
    let output = fake.talk(format!("SET app/a {long}\nPING\n")).await;
    assert_eq!(
        output,
        "-ERR Protocol error: the line is longer than 16384 bytes (the limit before AUTH)\r\n"
    );
    let output = fake.talk("*1\r\n$20000\r\n").await;
    assert!(
        output.contains("larger than 16384 bytes (the limit before AUTH)"),
        "{output}"
    );
    let output = fake
        .talk(format!("AUTH app secret\nSET app/a {long}\nSTRLEN app/a\n"))
        .await;
    assert_eq!(output, "+OK\r\n+OK\r\n:20000\r\n");
}

#[tokio::test]
async fn a_rejected_exec_ends_its_transaction() {
    let wrong = "wrong number of arguments for 'exec' command";
    assert_eq!(
        fake().talk("EXEC x\nMULTI\nSET a 1\nEXEC x\nGET a\n").await,
        format!(
            "-ERR {wrong}\r\n+OK\r\n+QUEUED\r\n-EXECABORT Transaction discarded because of: {wrong}\r\n_\r\n"
        )
    );
}

/// ioredis asks for INFO first, and waits as long as it says `loading:1`.
#[tokio::test]
async fn info_says_that_the_node_is_loading() {
    let (node, mut queue) = Node::channel(16);
    let loading = async move {
        while let Some(submission) = queue.recv_tasks().await {
            reply_loading(submission);
        }
    };
    let mut fake = fake();
    fake.service = Service::new(node, Options::default());
    tokio::spawn(loading);
    let said = fake.talk("INFO server\nSTATUS\n").await;
    assert!(
        said.starts_with("*2\r\n+# Persistence\r\n+loading:1\r\n-LOADING "),
        "{said}"
    );
}

#[tokio::test]
async fn a_forbidden_command_is_rejected_and_aborts_a_transaction() {
    let fake = fake_with_users();
    let key = "-NOPERM User app has no permissions to access the key 'b'";
    let abort = "-EXECABORT Transaction discarded because of previous errors.";
    for (input, expected) in [
        (
            "SET app/a 1\nSET b 1\nMGET app/a b\nCONFIG GET save\n",
            &[
                "+OK",
                key,
                key,
                "-NOPERM User app has no permissions to run the 'config' command",
            ][..],
        ),
        (
            "MULTI\nINCR app/a\nINCR b\nEXEC\nGET app/a\n",
            &["+OK", "+QUEUED", key, abort, "+1"],
        ),
        (
            "MULTI\nINCR app/a\nAUTH root\nEXEC\nGET app/a\n",
            &["+OK", "+QUEUED", "+OK", abort, "+1"],
        ),
        (
            "ONCE t SET b 1\nMULTI\nINCR app/a\nONCE u EXEC\n",
            &[key, "+OK", "+QUEUED", "*1", ":2"],
        ),
    ] {
        let output = fake.talk(format!("AUTH app secret\n{input}")).await;
        assert_eq!(
            output.split_terminator("\r\n").skip(1).collect::<Vec<_>>(),
            expected,
            "{input}"
        );
    }
}

#[tokio::test]
async fn reloaded_users_apply_to_existing_connections() {
    let fake = fake_with_users();
    let mut clients = Vec::new();
    for (login, then) in [
        ("AUTH app secret", "MULTI"),
        ("AUTH app secret", "FEED PREFIX app/"),
        ("AUTH root", "MULTI"),
    ] {
        let mut client = fake.connect();
        client
            .write_all(format!("{login}\n{then}\n").as_bytes())
            .await
            .unwrap();
        assert_eq!(
            [read_line(&mut client).await, read_line(&mut client).await],
            ["+OK", "+OK"]
        );
        clients.push(client);
    }
    let mut changed = users();
    changed[0].keys = vec!["other/*".into()];
    fake.service.set_users(Some(changed));
    let [app, feed, root] = &mut clients[..] else {
        panic!()
    };
    app.write_all(b"GET app/a\nSET other/a 1\nEXEC\n").await.unwrap();
    assert!(read_line(app).await.ends_with("access the key 'app/a'"));
    assert_eq!(read_line(app).await, "+QUEUED");
    assert!(read_line(app).await.starts_with("-EXECABORT"));
    root.write_all(b"SET app/a 2\nEXEC\n").await.unwrap();
    let replies = [
        read_line(root).await,
        read_line(root).await,
        read_line(root).await,
    ];
    assert_eq!(
        replies,
        ["+QUEUED", "*1", "+OK"],
        "nothing has changed for this one"
    );
    let end = read_line(feed).await;
    assert!(
        end.starts_with("-NOPERM the user's permissions have changed"),
        "{end}"
    );
    assert!(end.contains(", FROM "), "{end}");
    fake.service.set_users(Some(users().split_off(1)));
    app.write_all(b"PING\n").await.unwrap();
    assert_eq!(read_line(app).await, "-NOAUTH Authentication required.");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn arbitrary_bytes_do_not_crash_a_connection(input in prop::collection::vec(
        prop_oneof![
            Just(b"SET a 1\nGET a\n".to_vec()),
            Just(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n".to_vec()),
            Just(b"SCAN 0\nKEYS *\nHELLO 3\n".to_vec()),
            prop::collection::vec(any::<u8>(), 0..20),
        ],
        0..10,
    )) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let fake = fake();
            fake.talk(input.concat()).await;
            assert_eq!(fake.talk("PING\n").await, "+PONG\r\n");
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_is_submitted_as_one_write_between_others() {
    let mut fake = Fake::start(Options::default(), Duration::from_millis(5));
    let input = "SET a 1\nMULTI\nINCR a\nGET a\nEXEC\nSET b 1\nGET a\n";
    assert_eq!(
        fake.talk(input).await,
        "+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:2\r\n+2\r\n+OK\r\n+2\r\n"
    );
    let mut batches = Vec::new();
    while let Ok(size) = fake.batches.try_recv() {
        batches.push(size);
    }
    assert_eq!(batches, [3, 1], "two SETs and the transaction, then the GET");
}

#[tokio::test]
async fn another_clients_write_between_watch_and_exec_is_seen() {
    let fake = fake();
    let mut stream = fake.connect();
    stream.write_all(b"WATCH a\nMULTI\nSET a mine\n").await.unwrap();
    for expected in ["+OK", "+OK", "+QUEUED"] {
        assert_eq!(read_line(&mut stream).await, expected);
    }
    assert_eq!(fake.talk("SET a theirs\n").await, "+OK\r\n");
    stream.write_all(b"EXEC\nGET a\n").await.unwrap();
    assert_eq!(read_line(&mut stream).await, "_");
    assert_eq!(read_line(&mut stream).await, "+theirs");
}

#[tokio::test]
async fn a_watched_key_that_another_client_creates_and_deletes_has_changed() {
    let fake = fake();
    let many: String = (0..3000).map(|n| format!(" {n} v")).collect();
    for (theirs, reply) in [
        (format!("MSET{many}\nSET a 1\nDEL a\n"), "_"),
        (format!("MSET{many}\nDEL a\nSELECT 1\nSET a 1\nDEL a\n"), "*0"),
    ] {
        let mut stream = fake.connect();
        stream.write_all(b"WATCH a\nMULTI\n").await.unwrap();
        for expected in ["+OK", "+OK"] {
            assert_eq!(read_line(&mut stream).await, expected);
        }
        fake.talk(&theirs).await;
        stream.write_all(b"EXEC\n").await.unwrap();
        assert_eq!(read_line(&mut stream).await, reply);
    }
}

async fn read_lines(stream: &mut (impl AsyncReadExt + Unpin), count: usize) -> String {
    let mut lines = Vec::new();
    for _ in 0..count {
        lines.push(read_line(stream).await);
    }
    lines.join(" ")
}

#[tokio::test]
async fn events_are_sent_between_replies_in_each_protocol() {
    let fake = fake();
    let mut people = fake.connect();
    people.write_all(b"SET a 0\nFEED\nSET a 1\n").await.unwrap();
    assert_eq!(
        read_lines(&mut people, 3).await,
        "+OK +OK +OK",
        "the write before it is not fed"
    );
    assert_eq!(read_lines(&mut people, 5).await, ">4 :2 +set +a +1");
    let (mut resp2, mut resp3) = (fake.connect(), fake.connect());
    resp2
        .write_all(b"*3\r\n$4\r\nFEED\r\n$4\r\nFROM\r\n$1\r\n2\r\n")
        .await
        .unwrap();
    resp3
        .write_all(b"*2\r\n$5\r\nHELLO\r\n$1\r\n3\r\n")
        .await
        .unwrap();
    while read_line(&mut resp3).await != "*0" {}
    resp3.write_all(b"*1\r\n$4\r\nFEED\r\n").await.unwrap();
    assert_eq!(read_line(&mut resp2).await, "+OK");
    assert_eq!(read_line(&mut resp3).await, "+OK");
    people.write_all(b"DEL a\n").await.unwrap();
    assert_eq!(read_lines(&mut people, 6).await, ":1 >4 :3 +del +a _");
    assert_eq!(read_lines(&mut resp2, 6).await, "*4 :3 +del $1 a $-1");
    assert_eq!(read_lines(&mut resp3, 6).await, ">4 :3 +del $1 a _");
}

/// A request in RESP.
fn resp(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let bulks: String = words
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()))
        .collect();
    format!("*{}\r\n{bulks}", words.len())
}

#[tokio::test]
async fn commands_pipelined_after_unfeed_are_not_rejected() {
    let input = ["FEED PREFIX zz", "UNFEED", "MULTI", "SET a 1", "SET b 1", "EXEC"];
    assert_eq!(
        fake().talk(input.map(resp).concat()).await,
        "+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n"
    );
}

#[tokio::test]
async fn a_short_request_cannot_cause_an_unbounded_reply() {
    let output = fake()
        .talk(format!("COMMAND INFO{}\nPING\n", " client".repeat(1000)))
        .await;
    assert_eq!(output, "-ERR more names than there are commands\r\n+PONG\r\n");
}

/// A request that is rejected during a feed has no unexpected effect.
#[tokio::test]
async fn a_transaction_during_a_feed_is_atomic() {
    let fake = fake();
    let mut client = fake.connect();
    let abort = "-EXECABORT Transaction discarded because an earlier WATCH failed.";
    for (lines, last) in [
        (&["WATCH a", "UNFEED", "MULTI", "SET a 1", "EXEC"][..], abort),
        (&["MULTI", "SET a 1", "EXEC", "UNFEED", "SET b 2"], "+OK"),
    ] {
        client.write_all(resp("FEED PREFIX zz").as_bytes()).await.unwrap();
        assert_eq!(read_line(&mut client).await, "+OK");
        let requests: String = lines.iter().map(|line| resp(line)).collect();
        client.write_all(requests.as_bytes()).await.unwrap();
        let mut reply = String::new();
        for _ in lines {
            reply = read_line(&mut client).await;
        }
        assert_eq!(reply, last, "{lines:?}");
    }
}

/// As with SUBSCRIBE in Redis: what CLIENT REPLY silences are replies.
#[tokio::test]
async fn events_are_delivered_while_replies_are_off() {
    let fake = fake();
    for silence in ["CLIENT REPLY OFF\n", "CLIENT REPLY SKIP\n"] {
        let mut client = fake.connect();
        let commands = format!("{silence}FEED FROM 0\nFEED\nCLIENT REPLY ON\n");
        client.write_all(commands.as_bytes()).await.unwrap();
        if silence.contains("SKIP") {
            let second = read_line(&mut client).await;
            assert!(second.starts_with("-ERR a change feed is active"), "{second}");
        }
        assert_eq!(read_line(&mut client).await, "+OK", "of CLIENT REPLY ON");
        assert_eq!(fake.talk("SET a 1\n").await, "+OK\r\n");
        assert_eq!(read_line(&mut client).await, ">4");
        client.write_all(b"UNFEED\n").await.unwrap();
    }
}

#[tokio::test]
async fn a_half_closed_client_still_receives_its_feed() {
    let fake = fake();
    let (mut reader, mut writer) = tokio::io::split(fake.connect());
    writer.write_all(b"FEED\n").await.unwrap();
    writer.shutdown().await.unwrap();
    assert_eq!(read_line(&mut reader).await, "+OK");
    assert_eq!(fake.talk("SET a 1\n").await, "+OK\r\n");
    assert_eq!(read_lines(&mut reader, 5).await, ">4 :1 +set +a +1");
    assert_eq!(fake.talk("FEED\nUNFEED\n").await, "+OK\r\n+OK\r\n");
    let (mut reader, mut writer) = tokio::io::split(fake.connect());
    writer.write_all(b"FEED\nPING").await.unwrap();
    writer.shutdown().await.unwrap();
    assert_eq!(read_line(&mut reader).await, "+OK");
    let refused = read_line(&mut reader).await;
    assert!(
        refused.starts_with("-ERR the last line does not end"),
        "{refused}"
    );
    assert_eq!(fake.talk("SET a 1\n").await, "+OK\r\n");
    assert_eq!(read_lines(&mut reader, 5).await, ">4 :2 +set +a +1");
}

#[tokio::test]
async fn an_idle_feed_reports_its_progress_and_is_exempt_from_the_idle_timeout() {
    let options = Options {
        idle_timeout: Duration::from_millis(60),
        mark_interval: Duration::from_millis(200),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut client = fake.connect();
    client.write_all(b"FEED PREFIX p\n").await.unwrap();
    assert_eq!(read_line(&mut client).await, "+OK");
    assert_eq!(fake.talk("SET other 1\nSET other 2\n").await, "+OK\r\n+OK\r\n");
    // What was written may have come between two bookmarks.
    while read_lines(&mut client, 5).await != ">4 :2 +mark _ _" {}
    assert_eq!(read_lines(&mut client, 5).await, ">4 :2 +mark _ _");
}

#[tokio::test]
async fn a_feed_ends_with_a_reason_when_the_node_stops() {
    let fake = fake();
    let mut client = fake.connect();
    client.write_all(b"SET a 1\nFEED\n").await.unwrap();
    assert_eq!(read_lines(&mut client, 2).await, "+OK +OK");
    fake.shutdown.cancel();
    let mut rest = String::new();
    client.read_to_string(&mut rest).await.unwrap();
    assert_eq!(
        rest,
        "-READONLY the node is shutting down: the feed ends; resume it on another node, FROM 1\r\n"
    );
}

/// A client that took the feed's error for the reply to a write would believe that the write failed.
#[tokio::test]
async fn the_end_of_a_feed_comes_after_the_replies() {
    const END: &str =
        "-READONLY the node is shutting down: the feed ends; resume it on another node, FROM 1\r\n";
    let mut fake = Fake::start(Options::default(), Duration::from_millis(200));
    let (mut client, mut late) = (fake.connect(), fake.connect());
    client.write_all(b"FEED\n").await.unwrap();
    assert_eq!(read_line(&mut client).await, "+OK");
    client.write_all(b"INCR n\n").await.unwrap();
    late.write_all(b"FEED\n").await.unwrap();
    for _ in 0..3 {
        fake.batches.recv().await.unwrap();
    }
    fake.shutdown.cancel();
    let (mut rest, mut rest_of_late) = (String::new(), String::new());
    client.read_to_string(&mut rest).await.unwrap();
    let replies = rest.replace(">4\r\n:1\r\n+set\r\n+n\r\n+1\r\n", "");
    assert_eq!(replies, format!(":1\r\n{END}"));
    late.read_to_string(&mut rest_of_late).await.unwrap();
    assert_eq!(
        rest_of_late,
        format!("+OK\r\n{END}"),
        "also of one that begins now"
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_slow_reader_is_notified_and_disconnected_without_blocking_others() {
    // A busy machine may take longer for all of it than the time between two marks.
    let options = Options {
        mark_interval: Duration::from_secs(3600),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut slow = fake.connect_with(256);
    slow.write_all(b"FEED\n").await.unwrap();
    assert_eq!(read_line(&mut slow).await, "+OK");
    let mut quick = fake.connect();
    quick.write_all(b"FEED PREFIX last\n").await.unwrap();
    assert_eq!(read_line(&mut quick).await, "+OK");
    // More than the history keeps.
    let value = "v".repeat(1 << 19);
    for _ in 0..40 {
        assert_eq!(fake.talk(format!("SET k {value}\n")).await, "+OK\r\n");
    }
    assert_eq!(fake.talk("SET last 1\n").await, "+OK\r\n");
    assert_eq!(read_lines(&mut quick, 5).await, ">4 :41 +set +last +1");
    let mut rest = String::new();
    slow.read_to_string(&mut rest).await.unwrap();
    let last = rest.lines().last().unwrap();
    assert!(
        last.starts_with("-COMPACTED the changes after revision "),
        "{last}"
    );
}

#[tokio::test]
async fn a_reader_that_reads_nothing_is_disconnected() {
    let options = Options {
        stall_timeout: Duration::from_millis(100),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut slow = fake.connect_with(256);
    slow.write_all(b"FEED\n").await.unwrap();
    assert_eq!(read_line(&mut slow).await, "+OK");
    assert_eq!(
        fake.talk(format!("SET k {}\n", "v".repeat(1000))).await,
        "+OK\r\n"
    );
    let cut = async {
        while fake.service.counters().connections() > 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(20), cut).await.unwrap();
    let mut rest = String::new();
    slow.read_to_string(&mut rest).await.unwrap();
    assert!(
        !rest.ends_with("\r\n"),
        "cut in the middle of what it did not read"
    );
}

/// Every idle connection holds this future.
#[tokio::test]
async fn the_task_of_a_connection_stays_small() {
    let fake = Fake::start(Options::default(), Duration::ZERO);
    let ends = Ends {
        client: String::new(),
        local: String::new(),
    };
    let task = serve_connection(
        fake.service.clone(),
        tokio::io::empty(),
        ends,
        fake.shutdown.clone(),
    );
    assert!(size_of_val(&task) < 4 << 10, "{}", size_of_val(&task));
}

#[tokio::test]
async fn requests_other_than_ping_wait_for_a_load() {
    let (fake, (mut client, server)) = (Fake::start(Options::default(), Duration::ZERO), duplex(4096));
    fake.service.set_loading(true);
    let (client_address, local) = ("client:1".into(), String::new());
    let ends = Ends {
        client: client_address,
        local,
    };
    tokio::spawn(serve_connection(
        fake.service.clone(),
        server,
        ends,
        fake.shutdown.clone(),
    ));
    client.write_all(b"PING\nINCR n\nPING\n").await.unwrap();
    assert!(read_line(&mut client).await.starts_with("-LOADING "));
    fake.service.set_loading(false);
    assert_eq!(
        [read_line(&mut client).await, read_line(&mut client).await],
        [":1", "+PONG"]
    );
}

#[tokio::test]
async fn a_load_that_outlasts_the_request_timeout_fails_the_waiting_requests() {
    let request_timeout = Duration::from_millis(20);
    let fake = Fake::start(
        Options {
            request_timeout,
            ..Options::default()
        },
        Duration::ZERO,
    );
    fake.service.set_loading(true);
    let replies = fake.talk("INCR n\nGET n\n").await;
    assert_eq!(replies.matches("-LOADING ").count(), 2, "{replies}");
}
