//! Releases, reports and feature levels, between current nodes and with a peer that behaves like release 0.1.0.

use super::*;

async fn notice(node: &mut Node) -> Notice {
    let mut notices = Vec::new();
    node.events.recv_notices(&mut notices, 1).await;
    notices.remove(0)
}

#[test]
fn the_release_precedes_the_connection_and_reports_travel_both_ways() {
    run(async {
        let mut b = Node::start(options(2), &[]).await;
        let mut a = Node::start(options(1), &[(2, &b.address)]).await;
        let (peer, release) = (NodeId(2), Some(Release::current()));
        assert_eq!(notice(&mut a).await, Notice::Release { peer, release });
        assert!(matches!(
            notice(&mut a).await,
            Notice::Event(Event::Connected { .. })
        ));
        let report = Report {
            allowed_level: 2,
            wall_ms: 7,
            log_time_ms: Some(0),
            disk_stalled: true,
            memory_full: true,
            priority: 5,
            ..Report::default()
        };
        assert!(a.transport.report(peer, report));
        assert_eq!(
            notice(&mut b).await,
            Notice::Report {
                from: NodeId(1),
                report
            }
        );
        assert!(b.transport.report(NodeId(1), report), "on the inbound connection");
        assert_eq!(notice(&mut a).await, Notice::Report { from: peer, report });
    });
}

#[test]
fn an_old_peer_gets_no_reports_and_is_rejected_once_the_level_rises() {
    run(async {
        let (listener, address) = listener().await;
        let mut node = Node::start(options(1), &[(2, &address)]).await;
        let mut dialed = Fake::accept_speaking(2, &listener, 1_000_000).await;
        let mut inbound = Fake::welcome_at(&node.address, 2).await;
        let peer = NodeId(2);
        assert_eq!(notice(&mut node).await, Notice::Release { peer, release: None });
        assert!(!node.transport.report(peer, Report::default()));

        node.transport.require_level(2);
        assert_eq!((dialed.recv().await, inbound.recv().await), (None, None));
        let reason = rejected_by(&node, hello(2, 1)).await.unwrap();
        assert!(reason.ends_with("feature level 2: upgrade node 2"), "{reason}");
        let _redialed = Fake::accept_speaking(2, &listener, 1_000_000).await;
        let refused = Event::Refused {
            peer,
            refusal: Refusal::ByUs(reason),
        };
        node.until(|event| (*event == refused).then_some(())).await;
        Node::start(options(2), &[(1, &node.address)])
            .await
            .connected()
            .await;
    });
}

#[test]
fn a_hello_without_a_release_gets_version_2_and_a_frame_sent_with_it_is_read() {
    run(async {
        let node = Node::start(options(1), &[]).await;
        let hello = Hello {
            version_max: VERSION_MAX,
            ..hello(2, 1)
        };
        let mut bytes = BytesMut::new();
        encode(0, &Frame::Hello(hello), usize::MAX, &mut bytes).unwrap();
        encode(9, &Frame::Ping, usize::MAX, &mut bytes).unwrap();
        let mut fake = Fake::new(TcpStream::connect(&node.address).await.unwrap());
        fake.stream.write_all(&bytes).await.unwrap();
        assert!(matches!(
            fake.recv().await,
            Some((0, Frame::Welcome(Welcome { version: 2, .. })))
        ));
        assert_eq!(fake.recv().await, Some((9, Frame::Pong)));
    });
}

#[test]
fn nodes_that_learn_different_ids_after_the_handshake_disconnect() {
    run(async {
        let (mut a, mut b) = pair(options(1), options(2)).await;
        a.transport.set_cluster_id([1; 16]);
        exchange(&mut a, &mut b, 1).await;
        b.transport.set_cluster_id([2; 16]);
        let refusal = a
            .until(|event| matches!(event, Event::Refused { .. }).then(|| format!("{event:?}")))
            .await;
        assert!(refusal.contains("two clusters"), "{refusal}");
    });
}
