//! Subscriptions that are large, expensive to match, or behind.

use futures::FutureExt;
use tokio::io::DuplexStream;

use super::*;

async fn send(stream: &mut DuplexStream, requests: &str, lines: usize) -> String {
    stream.write_all(requests.as_bytes()).await.unwrap();
    timeout(Duration::from_secs(60), read_lines(stream, lines))
        .await
        .unwrap()
}

/// Subscribes to a pattern that takes a million steps to reject the returned channel, and to `*a`, which matches it.
async fn subscribe_expensively(stream: &mut DuplexStream) -> String {
    send(stream, &format!("PSUBSCRIBE app/*{}b *a\n", "a".repeat(1000)), 8).await;
    format!("app/{}", "a".repeat(2000))
}

#[tokio::test]
async fn a_request_that_exceeds_the_subscription_limit_adds_nothing_and_affects_no_other_client() {
    let options = Options {
        buffered_max_bytes: 2 << 20,
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let mut client = tokio::io::BufReader::new(fake.connect());
    let mut accepted = 0;
    let error = loop {
        let patterns = (accepted..accepted + 100).map(|n| format!(" {n:04}{}", "?".repeat(4146)));
        let request = format!("PSUBSCRIBE{}\n", patterns.collect::<String>());
        client.write_all(request.as_bytes()).await.unwrap();
        match read_line(&mut client).await {
            head if head == ">3" => accepted += 100,
            error => break error,
        }
        for _ in 1..400 {
            tokio::io::AsyncBufReadExt::read_line(&mut client, &mut String::new())
                .await
                .unwrap();
        }
        assert!(accepted < 1000, "each takes 16 bytes per character");
    };
    assert!(
        error.starts_with("-ERR the subscriptions of one connection can take at most 67108864 bytes"),
        "{error}"
    );
    let other = format!("SET a {}\nPUBSUB NUMPAT\n", "x".repeat(20_000));
    assert_eq!(fake.talk(other).await, format!("+OK\r\n:{accepted}\r\n"));
    assert_eq!(fake.service.budget.used(), 0);
    client.write_all(b"SUBSCRIBE small\n").await.unwrap();
    assert_eq!(
        read_lines(&mut client, 4).await,
        format!(">3 +subscribe +small :{}", accepted + 1)
    );
}

#[tokio::test]
async fn many_topics_are_confirmed_in_order_and_end_with_reset() {
    let fake = fake();
    let names: Vec<_> = (0..600).map(|n| format!("c{n:03}")).collect();
    let subscribe = format!("SUBSCRIBE {}\n", names.join(" "));
    let output = fake
        .talk(format!(
            "{subscribe}UNSUBSCRIBE\n{subscribe}RESET\nPUBLISH c599 x\nPUBSUB CHANNELS\n"
        ))
        .await;
    let confirmations = |label: &str, count: fn(usize) -> usize| -> String {
        let confirm = |(n, name)| format!(">3\r\n+{label}\r\n+{name}\r\n:{}\r\n", count(n));
        names.iter().enumerate().map(confirm).collect()
    };
    let (added, removed) = (
        confirmations("subscribe", |n| n + 1),
        confirmations("unsubscribe", |n| 599 - n),
    );
    assert_eq!(output, format!("{added}{removed}{added}+RESET\r\n:0\r\n*0\r\n"));
}

#[tokio::test]
async fn receivers_are_counted_however_expensive_the_patterns() {
    let fake = fake();
    let mut subscriber = fake.connect();
    let channel = subscribe_expensively(&mut subscriber).await;
    let publish = format!("PUBLISH {channel} x");
    let output = fake
        .talk(format!(
            "{publish}\nMULTI\n{publish}\n{publish}\nPUBLISH b x\nEXEC\n"
        ))
        .await;
    let replies: Vec<_> = output.lines().filter(|line| !line.starts_with('+')).collect();
    assert_eq!(replies, [":1", "*3", ":1", ":1", ":0"]);
}

#[tokio::test]
#[ignore = "slow"]
async fn listing_channels_yields_while_it_matches() {
    let fake = fake();
    let mut subscriber = fake.connect();
    let names: String = (0..5).map(|n| format!(" {n}{}", "a".repeat(4000))).collect();
    send(&mut subscriber, &format!("SUBSCRIBE{names}\n"), 20).await;
    // Five matches of four million steps each. A quantum has at most a thousand parts of 8,192.
    let mut client = fake.connect();
    let request = format!("PUBSUB CHANNELS *{}b\n", "a".repeat(2000));
    client.write_all(request.as_bytes()).await.unwrap();
    while fake.service.counters.commands() < 2 {
        tokio::task::yield_now().await;
    }
    assert!(
        client.read_u8().now_or_never().is_none(),
        "other tasks run before it completes"
    );
    assert_eq!(read_line(&mut client).await, "*0");
}

#[tokio::test]
async fn a_change_of_topics_waits_for_the_messages_before_it() {
    let fake = fake();
    let (mut client, mut late) = (fake.connect(), fake.connect());
    let channel = subscribe_expensively(&mut client).await;
    // The expensive messages of the same entry keep the last one in the journal.
    let delay = format!(
        "CLIENT REPLY OFF\nMULTI\n{}",
        format!("PUBLISH {channel}c x\n").repeat(8)
    );
    let mut publisher = fake.connect();
    publisher
        .write_all(format!("{delay}PUBLISH data early\nEXEC\n").as_bytes())
        .await
        .unwrap();
    let broker = fake.service.node.broker();
    while broker.position() < 9 {
        tokio::task::yield_now().await;
    }
    assert!(broker.is_behind());
    late.write_all(b"SUBSCRIBE data\nPING\n").await.unwrap();
    assert_eq!(
        send(&mut client, "PUNSUBSCRIBE *a\n", 9).await,
        ">4 +pmessage +*a +data +early >3 +punsubscribe +*a :1"
    );
    assert_eq!(read_lines(&mut late, 5).await, ">3 +subscribe +data :1 +PONG");
}

#[tokio::test]
async fn a_change_of_topics_that_waits_too_long_ends_the_subscription() {
    let options = Options {
        request_timeout: Duration::from_millis(10),
        ..Options::default()
    };
    let fake = Fake::start(options, Duration::ZERO);
    let (mut client, publisher) = (fake.connect(), fake.connect());
    let channel = subscribe_expensively(&mut client).await;
    let backlog = format!("MULTI\n{}EXEC\n", format!("PUBLISH {channel}c x\n").repeat(2000));
    let (mut replies, mut requests) = tokio::io::split(publisher);
    tokio::spawn(async move { tokio::io::copy(&mut replies, &mut tokio::io::sink()).await });
    let is_published = || fake.service.node.broker().position() >= 2000;
    // On a busy machine, queueing the transaction can take longer than the request timeout.
    let publish = async {
        while !is_published() {
            requests.write_all(backlog.as_bytes()).await.unwrap();
            let resend_at = std::time::Instant::now() + Duration::from_secs(1);
            while !is_published() && std::time::Instant::now() < resend_at {
                tokio::task::yield_now().await;
            }
        }
    };
    timeout(Duration::from_secs(60), publish).await.unwrap();
    let error = send(&mut client, "PUNSUBSCRIBE\n", 1).await;
    assert!(error.starts_with("-BUSY this node is too far behind"), "{error}");
}

#[tokio::test]
async fn the_events_that_a_subscriber_sees_follow_reloads_and_logins() {
    let fake = fake_with_users();
    let mut client = fake.connect();
    send(&mut client, "AUTH app secret\nSUBSCRIBE __keyevent@0__:set\n", 5).await;
    let write = || fake.talk("AUTH root\nCONFIG SET notify-keyspace-events E$\nMSET x 1 new/a 1 app/a 1\n");
    let events = |keys: &[&str]| {
        let events = keys
            .iter()
            .map(|key| format!(">3 +message +__keyevent@0__:set +{key}"));
        events.collect::<Vec<_>>().join(" ")
    };
    write().await;
    assert_eq!(read_lines(&mut client, 4).await, events(&["app/a"]));
    let mut users = users();
    users[0].keys.push("new/*".into());
    fake.service.set_users(Some(users));
    write().await;
    assert_eq!(read_lines(&mut client, 8).await, events(&["new/a", "app/a"]));
    assert_eq!(send(&mut client, "AUTH root\n", 1).await, "+OK");
    write().await;
    assert_eq!(
        read_lines(&mut client, 12).await,
        events(&["x", "new/a", "app/a"])
    );
}

#[tokio::test]
async fn a_listener_that_pauses_is_disconnected_only_for_its_backlog() {
    let stall_timeout = Duration::from_millis(20);
    let fake = Fake::start(
        Options {
            stall_timeout,
            ..Options::default()
        },
        Duration::ZERO,
    );
    let [mut subscriber, mut monitor] = [(); 2].map(|()| fake.connect_with(64));
    send(&mut subscriber, "SUBSCRIBE news\n", 4).await;
    send(&mut monitor, "MONITOR\n", 1).await;
    fake.talk("PUBLISH news hello\n".repeat(100)).await;
    tokio::time::sleep(10 * stall_timeout).await;
    assert_eq!(fake.service.counters().stalled(), 0);
    assert_eq!(
        read_lines(&mut subscriber, 400).await.matches("hello").count(),
        100
    );
    assert_eq!(read_lines(&mut monitor, 100).await.matches("hello").count(), 100);
    drop(monitor);

    let large = format!(
        "*3\r\n$7\r\nPUBLISH\r\n$4\r\nnews\r\n$900000\r\n{}\r\n",
        "x".repeat(900_000)
    );
    fake.talk(large.repeat(45)).await;
    let closed = async {
        while fake.service.counters().connections() > 0 {
            tokio::time::sleep(stall_timeout).await;
        }
    };
    timeout(Duration::from_secs(60), closed).await.unwrap();
    assert!(
        fake.talk("INFO stats\n")
            .await
            .contains("client_output_buffer_limit_disconnections:1")
    );
}
