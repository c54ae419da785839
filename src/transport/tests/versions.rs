//! Releases, reports and feature levels, between current nodes and with those of earlier releases.

use super::*;

#[test]
fn a_connection_names_the_release_and_reports_travel_both_ways() {
    run(async {
        let mut b = Node::start(options(2), &[]).await;
        let mut a = Node::start(options(1), &[(2, &b.address)]).await;
        let (peer, release) = (NodeId(2), Release::current());
        let incarnation = 1002;
        assert_eq!(
            a.event().await,
            Event::Connected {
                peer,
                incarnation,
                release
            }
        );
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
            b.event().await,
            Event::Report {
                from: NodeId(1),
                report
            }
        );
        assert!(b.transport.report(NodeId(1), report), "on the inbound connection");
        assert_eq!(a.event().await, Event::Report { from: peer, report });
    });
}

#[test]
fn the_previous_release_is_rejected_once_the_level_rises() {
    run(async {
        let (listener, address) = listener().await;
        let mut node = Node::start(options(1), &[(2, &address)]).await;
        let mut dialed = Fake::accept(&listener, 1_000_000).await;
        let mut inbound = Fake::welcome_at(&node.address, 2).await;
        let peer = NodeId(2);
        node.connected().await;

        node.transport.require_level(FeatureLevel::LATEST.0);
        assert_eq!((dialed.recv().await, inbound.recv().await), (None, None));
        let reason = rejected_by(&node, hello(2, 1)).await.unwrap();
        assert!(reason.ends_with("feature level 9: upgrade node 2"), "{reason}");
        let _redialed = Fake::accept(&listener, 1_000_000).await;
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
fn a_release_below_the_floor_is_told_both_ways_up() {
    run(async {
        let node = Node::start(options(1), &[]).await;
        let (mut oldest, version_max) = (BytesMut::new(), 2);
        let frame = Frame::Hello(Hello {
            version_max,
            ..hello(2, 1)
        });
        crate::wire::peer::encode(0, &frame, usize::MAX, &mut oldest).unwrap();
        let newest = encoded_by(Release::new("0.1.6", 7), 0, Frame::Hello(hello(2, 1)));
        for (version, bytes) in [("0.1.0", oldest), ("0.1.6", newest)] {
            let mut fake = Fake::new(TcpStream::connect(&node.address).await.unwrap());
            fake.stream.write_all(&bytes).await.unwrap();
            let Some((
                0,
                Frame::Refused {
                    reason,
                    is_stranger: false,
                },
            )) = fake.recv().await
            else {
                panic!("{version} is admitted")
            };
            for part in [
                &format!("node 2 runs raftline {version}"),
                "stop all nodes",
                "to 0.1.7 first",
            ] {
                assert!(reason.contains(part), "{reason}");
            }
        }
    });
}

#[test]
fn a_frame_that_is_sent_with_the_hello_is_read() {
    run(async {
        let node = Node::start(options(1), &[]).await;
        let bytes = [encoded(0, Frame::Hello(hello(2, 1))), encoded(9, Frame::Ping)].concat();
        let mut fake = Fake::new(TcpStream::connect(&node.address).await.unwrap());
        fake.stream.write_all(&bytes).await.unwrap();
        assert!(matches!(fake.recv().await, Some((0, Frame::Welcome(_)))));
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
