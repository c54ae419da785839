//! Handshakes that take longer than the handshake timeout.

use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use crate::raft::{Addresses, EntryId, Membership, NodeId, Term};
use crate::transport::{Event, EventReceiver, JoinSecret, Members, Options, Profile, Transport};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(200);
const DEADLINE: Duration = Duration::from_secs(60);

/// Returns the address of a relay that connects at once, but forwards nothing for 1.5 handshake timeouts.
async fn start(id: u64) -> (Transport, EventReceiver, String) {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let (listener, relay) = (bind().await.unwrap(), bind().await.unwrap());
    let (direct, address) = (listener.local_addr().unwrap(), relay.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut dialer, _)) = relay.accept().await {
            tokio::spawn(async move {
                let mut node = TcpStream::connect(direct).await?;
                sleep(HANDSHAKE_TIMEOUT * 3 / 2).await;
                copy_bidirectional(&mut dialer, &mut node).await
            });
        }
    });
    let options = Options {
        handshake_timeout: HANDSHAKE_TIMEOUT,
        ..Options::new("prod", NodeId(id))
    };
    let (transport, events) = Transport::start(options, listener, Members::default(), 7);
    (transport, events, address.to_string())
}

#[tokio::test]
async fn a_member_is_connected_by_a_later_attempt() {
    let ((_first, _events, peer), (second, mut events, _)) = (start(1).await, start(2).await);
    let addresses = Addresses {
        peer,
        ..Addresses::default()
    };
    let membership = Membership {
        addresses: [(NodeId(1), addresses)].into(),
        ..Membership::default()
    };
    second.set_members(Members::new(EntryId::default(), Term(0), membership));
    let connected = async { while !matches!(events.recv().await.unwrap(), Event::Connected { .. }) {} };
    timeout(DEADLINE, connected).await.unwrap();
}

#[tokio::test]
async fn profiles_are_exchanged_by_a_later_attempt() {
    let ((first, _events, address), (second, _more_events, _)) = (start(1).await, start(2).await);
    let [mut requests, _] = [&first, &second].map(|node| node.accept_joins(JoinSecret::new(&[7; 16])));
    tokio::spawn(async move {
        while let Some((_, response)) = requests.recv().await {
            response.send(Profile::example(1)).ok();
        }
    });
    let own = Profile::example(2);
    let exchanged = async { while second.exchange_profiles(&address, &own).await.is_err() {} };
    timeout(DEADLINE, exchanged).await.unwrap();
}
