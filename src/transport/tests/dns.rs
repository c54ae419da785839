//! Members and joining nodes whose host names resolve slowly, or not at all.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::timeout;

use crate::net::Resolver;
use crate::raft::{Addresses, EntryId, Membership, NodeId, Term};
use crate::transport::{Event, EventReceiver, JoinSecret, Members, Options, Profile, Refusal, Transport};

const NAME: &str = "one.invalid:1";
const DEADLINE: Duration = Duration::from_secs(60);

async fn start(id: u64) -> (Transport, EventReceiver, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let (transport, events) =
        Transport::start(Options::new("prod", NodeId(id)), listener, Members::default(), 7);
    (transport, events, address)
}

/// Makes each lookup wait for a result from the returned channel.
fn inject_resolver(transport: &Transport) -> mpsc::Sender<io::Result<Vec<SocketAddr>>> {
    let (sender, results) = mpsc::channel();
    let results = Mutex::new(results);
    transport.shared.state().resolver = Resolver::new(Arc::new(move |_| {
        results.lock().unwrap().recv().map_err(io::Error::other)?
    }));
    sender
}

#[tokio::test]
#[ignore = "slow"]
async fn a_dialer_waits_for_a_slow_lookup_and_names_dns_in_its_errors() {
    let ((_first, _events, address), (second, mut events, _)) = (start(1).await, start(2).await);
    let results = inject_resolver(&second);
    let addresses = Addresses {
        peer: NAME.into(),
        ..Addresses::default()
    };
    let membership = Membership {
        addresses: [(NodeId(1), addresses)].into(),
        ..Membership::default()
    };
    second.set_members(Members::new(EntryId::default(), Term(0), membership));
    for (expected, next_result) in [
        (
            "DNS lookup takes more than",
            Err(io::Error::other("no such name")),
        ),
        ("DNS lookup failed: no such name", Ok(Vec::new())),
        ("DNS lookup found no address", Ok(vec![address])),
    ] {
        match timeout(DEADLINE, events.recv()).await.unwrap() {
            Some(Event::Refused {
                refusal: Refusal::Unreachable(reason),
                ..
            }) if reason.contains(expected) => {}
            other => panic!("{other:?} instead of {expected}"),
        }
        results.send(next_result).unwrap();
    }
    let event = timeout(DEADLINE, events.recv()).await.unwrap();
    assert!(matches!(event, Some(Event::Connected { .. })), "{event:?}");
}

#[tokio::test]
#[ignore = "slow"]
async fn a_join_exchange_outlasts_a_slow_lookup() {
    let ((first, _events, address), (second, _more_events, _)) = (start(1).await, start(2).await);
    let [mut requests, _] = [&first, &second].map(|node| node.accept_joins(JoinSecret::new(&[7; 16])));
    tokio::spawn(async move {
        requests
            .recv()
            .await
            .unwrap()
            .1
            .send(Profile::example(1))
            .unwrap()
    });
    let (results, own) = (inject_resolver(&second), Profile::example(2));
    let mut exchange = pin!(second.exchange_profiles(NAME, &own));
    let limit = second.shared.options.handshake_timeout * 9 / 8;
    timeout(limit, &mut exchange).await.unwrap_err();
    results.send(Ok(vec![address])).unwrap();
    assert_eq!(exchange.await, Ok(Profile::example(1)));
}

#[tokio::test]
#[ignore = "slow"]
async fn the_last_address_serves_while_lookups_fail_or_hang() {
    let ((_first, _events, old), (second, _more_events, new)) = (start(1).await, start(2).await);
    let results = inject_resolver(&second);
    let reached = async || {
        let endpoint = timeout(DEADLINE, second.shared.resolver().resolve(NAME)).await;
        let stream = endpoint.unwrap().unwrap().connect(DEADLINE).await;
        stream.unwrap().peer_addr().unwrap()
    };
    for result in [Ok(vec![old]), Err(io::Error::other("no server")), Ok(Vec::new())] {
        results.send(result).unwrap();
        assert_eq!(reached().await, old);
    }
    assert_eq!([reached().await, reached().await], [old; 2]);
    results.send(Ok(vec![new])).unwrap();
    timeout(DEADLINE, async { while reached().await != new {} })
        .await
        .unwrap();
}
