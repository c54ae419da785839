//! Which requests the node may serve without a confirmation of their own.

use super::*;
use crate::base::limits::LARGE_BYTES;
use crate::kv::{Code, History, Read};
use crate::node::Task;

const QUORUM: Option<ReadMode> = Some(ReadMode::Quorum);
const LEASE: Option<ReadMode> = Some(ReadMode::Lease);

/// Serves the next batch, and returns what had confirmed it.
async fn serve(queue: &mut Queue, reply: &Reply) -> Option<ReadMode> {
    let tasks = queue.recv_tasks().await.unwrap();
    reply_to_all(&tasks, reply);
    tasks.in_flight.confirmed
}

#[tokio::test]
async fn a_confirmation_lasts_until_a_write() {
    for (input, expected) in [
        ("GET a\nUNSUBSCRIBE\nGET a\n", vec![None, QUORUM, QUORUM]),
        ("GET a\nSET a 1\nGET a\n", vec![None, QUORUM, None]),
        (
            "READ stale\nGET a\nUNSUBSCRIBE\nUNSUBSCRIBE\n",
            vec![None, None, QUORUM],
        ),
        ("READ lease\nUNSUBSCRIBE\nGET a\n", vec![None, LEASE]),
    ] {
        let (mut client, mut queue) = connect_to_queue();
        client.write_all(input.as_bytes()).await.unwrap();
        for mode in expected {
            assert_eq!(serve(&mut queue, &Reply::Nil).await, mode, "{input}");
        }
    }
}

#[tokio::test]
async fn a_failed_read_confirms_nothing() {
    let (mut client, mut queue) = connect_to_queue();
    client.write_all(b"UNSUBSCRIBE\nGET a\n").await.unwrap();
    serve(&mut queue, &Reply::error(Code::ClusterDown, "no quorum")).await;
    assert_eq!(serve(&mut queue, &Reply::Nil).await, None);
}

/// The last request is complete only after the first has started.
#[tokio::test(start_paused = true)]
async fn a_read_does_not_confirm_later_input() {
    for is_served_first in [true, false] {
        let (mut client, mut queue) = connect_to_queue();
        client.write_all(b"UNSUBSCRIBE\nGET").await.unwrap();
        let first = queue.recv_tasks().await.unwrap();
        for is_served in [is_served_first, !is_served_first] {
            match is_served {
                true => reply_to_all(&first, &Reply::Nil),
                false => client.write_all(b" a\n").await.unwrap(),
            }
            // Paused time advances only when the connection is waiting.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(serve(&mut queue, &Reply::Nil).await, None);
    }
}

#[tokio::test]
async fn a_lease_confirms_only_with_a_barrier() {
    for is_barrier_served in [true, false] {
        let (mut client, mut queue) = connect_to_queue();
        client
            .write_all(b"READ lease\nGET a\nUNSUBSCRIBE\n")
            .await
            .unwrap();
        let mut tasks = queue.recv_tasks().await.unwrap();
        assert!(matches!(tasks.requests[1].1, Task::Read(Read::Barrier, ..)));
        tasks.requests.truncate(1 + usize::from(is_barrier_served));
        reply_to_all(&tasks, &Reply::Nil);
        assert_eq!(
            serve(&mut queue, &Reply::Nil).await,
            LEASE.filter(|_| is_barrier_served)
        );
    }
}

#[tokio::test]
async fn a_read_of_settings_confirms_only_with_a_barrier() {
    for is_barrier_served in [true, false] {
        let (mut client, mut queue) = connect_to_queue();
        client.write_all(b"CONFIG GET maxmemory\nGET a\n").await.unwrap();
        let mut tasks = queue.recv_tasks().await.unwrap();
        assert!(matches!(tasks.requests[0].1, Task::Settings(..)));
        tasks.requests.truncate(1 + usize::from(is_barrier_served));
        reply_to_all(&tasks, &Reply::Nil);
        assert_eq!(
            serve(&mut queue, &Reply::Nil).await,
            QUORUM.filter(|_| is_barrier_served)
        );
    }
}

/// The leader does not check the absent keys of a very large transaction.
#[tokio::test]
async fn no_lease_decides_whether_an_absent_key_has_existed() {
    let (mut client, mut queue) = connect_to_queue();
    let _feeds = queue.shared.open_feeds(History::new(0));
    let input = format!(
        "READ lease\nWATCH a\nMULTI\nSET b {}\nEXEC\n",
        "x".repeat(LARGE_BYTES)
    );
    let node = async {
        serve(&mut queue, &Reply::List(vec![Reply::Integer(0)])).await;
        queue.recv_tasks().await.unwrap()
    };
    let (written, tasks) = tokio::join!(client.write_all(input.as_bytes()), node);
    written.unwrap();
    assert!(matches!(
        tasks.requests[..],
        [(_, Task::Read(Read::Barrier, _, _, ReadMode::Quorum))]
    ));
    assert!(!tasks.in_flight.confirms(ReadMode::Quorum));
}
