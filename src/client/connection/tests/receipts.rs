//! When the reply to a pop on `redeliver-keys` counts as delivered.

use std::sync::OnceLock;
use std::time::{Duration, Instant};

use tokio::io::{AsyncWriteExt, DuplexStream, duplex};
use tokio::time::{sleep, timeout};

use super::{fake, read_line};
use crate::client::Ends;
use crate::client::connection::{StreamHooks, serve_stream};
use crate::client::testing::fake::Fake;
use crate::net::SendQueue;

async fn queue() -> Fake {
    let fake = fake();
    let setup = "CONFIG SET redeliver-keys q*\nRPUSH q a b c d\n";
    assert_eq!(fake.talk(setup).await, "+OK\r\n:4\r\n");
    fake
}

/// Waits for this length of the queue and this number of unconfirmed pops.
async fn await_state(fake: &Fake, length: usize, unconfirmed: u64) {
    let reached = async {
        while fake.talk("LLEN q\n").await != format!(":{length}\r\n")
            || fake.service.redelivery_counts().unconfirmed_pops != unconfirmed
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(Duration::from_secs(60), reached).await.unwrap();
}

/// A client that has received the first element, over a stream with this send queue.
async fn pop_with(fake: &Fake, send_queue: fn(&DuplexStream) -> SendQueue) -> DuplexStream {
    let (mut client, server) = duplex(1024);
    let ends = Ends {
        client: "test:1".into(),
        local: String::new(),
    };
    let (service, shutdown) = (fake.service.clone(), fake.shutdown.clone());
    tokio::spawn(serve_stream(
        service,
        server,
        StreamHooks {
            send_queue,
            ..StreamHooks::default()
        },
        ends,
        tokio::time::Instant::now(),
        shutdown,
    ));
    client.write_all(b"LPOP q\n").await.unwrap();
    assert_eq!(read_line(&mut client).await, "+a");
    client
}

#[tokio::test]
async fn delivered_replies_are_confirmed_and_show_no_receipt() {
    let fake = queue().await;
    let input = "BLPOP q 0\nMULTI\nLPOP q\nEXEC\nONCE t LPOP q\nEVAL \"return redis.call('LPOP', 'q')\" 0\n";
    assert_eq!(
        fake.talk(input).await,
        "*2\r\n+q\r\n+a\r\n+OK\r\n+QUEUED\r\n*1\r\n+b\r\n+c\r\n+d\r\n"
    );
    await_state(&fake, 0, 0).await;
}

#[tokio::test]
async fn a_reply_that_cannot_be_written_is_returned() {
    let fake = queue().await;
    let mut client = fake.connect_with(16);
    client.write_all(b"LPOP q 4\n").await.unwrap();
    await_state(&fake, 0, 1).await;
    drop(client);
    await_state(&fake, 4, 0).await;
}

#[tokio::test]
#[ignore = "slow"]
async fn a_reply_that_the_client_does_not_acknowledge_is_returned() {
    const SILENT: SendQueue = SendQueue {
        unacknowledged_bytes: 1,
        unsent_bytes: 1,
        is_closed: false,
        is_paused: false,
    };
    let fake = queue().await;
    let _silent = pop_with(&fake, |_| SILENT).await;
    await_state(&fake, 3, 1).await;
    await_state(&fake, 4, 0).await;
    let _reset = pop_with(&fake, |_| SendQueue {
        is_closed: true,
        ..SILENT
    })
    .await;
    await_state(&fake, 4, 0).await;
    let _healthy = pop_with(&fake, |_| SendQueue::default()).await;
    await_state(&fake, 3, 0).await;
}

#[tokio::test]
async fn a_reply_that_arrives_long_after_a_half_close_is_confirmed() {
    static FIRST_POLL: OnceLock<Instant> = OnceLock::new();
    let fake = queue().await;
    let slow = |_: &DuplexStream| SendQueue {
        unacknowledged_bytes: (FIRST_POLL.get_or_init(Instant::now).elapsed().as_secs() == 0).into(),
        ..SendQueue::default()
    };
    let mut client = pop_with(&fake, slow).await;
    client.shutdown().await.unwrap();
    await_state(&fake, 3, 1).await;
    await_state(&fake, 3, 0).await;
}

#[tokio::test]
async fn config_get_returns_the_patterns() {
    let fake = queue().await;
    let output = fake.talk("CONFIG GET redeliver-keys\n").await;
    assert_eq!(output, "*2\r\n+redeliver-keys\r\n+q*\r\n");
    let all = fake.talk("CONFIG GET *\n").await;
    assert!(all.contains("+notify-keyspace-events\r\n") && all.contains("+redeliver-keys\r\n+q*\r\n"));
}
