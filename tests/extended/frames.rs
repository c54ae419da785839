//! Peer frames that are corrupted in transit, or that would expand when decoded.

use std::io::{Read, Write};
use std::net::TcpStream;

use bytes::BytesMut;
use raftline::raft::{Index, NodeId, Term};
use raftline::wire::peer::{Frame, Hello, decode, encode};
use support::client::Reply;
use support::cluster::Cluster;
use support::process::memory_bytes;
use support::wait::{SOON, wait_for};

fn corrupt_frames(cluster: &Cluster) -> u64 {
    let count = |id| {
        let metrics = cluster.http(id, "/metrics");
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix("raftline_peer_corrupt_frames_total "));
        value.unwrap().parse::<u64>().unwrap()
    };
    cluster.ids().into_iter().map(count).sum()
}

#[test]
fn a_flipped_bit_is_never_committed() {
    let cluster = Cluster::builder(3).proxied().steady().start();
    // Forwarded and replicated, in one frame and in parts.
    let cases = [(false, 1), (true, 1), (false, 50_000), (true, 50_000)];
    for (round, (at_leader, repeats)) in (1..).zip(cases) {
        cluster.whole();
        let id = if at_leader {
            cluster.leader()
        } else {
            cluster.follower()
        };
        let value = "pay-1000".repeat(repeats);
        cluster.proxy().corrupt_once("pay-1000");
        let reply = cluster.call(id, &format!("SET k{round} {value}"));
        wait_for("the corrupt frame to be counted", SOON, || {
            (corrupt_frames(&cluster) == round).then_some(())
        });
        cluster.whole();
        for id in cluster.ids() {
            let found = cluster.call(id, &format!("GET k{round}"));
            assert!(found == Reply::text(&value) || (reply.code().is_some() && found == Reply::Nothing));
        }
    }
    let has_logged = |id: &u64| cluster.log_lines(*id, &["checksum mismatch"]) > 0;
    wait_for("a log line", SOON, || cluster.ids().into_iter().find(has_logged));
    cluster.assert_all_run();
}

/// The protobuf fields of a frame.
fn fields_of(request_id: u64, frame: &Frame) -> Vec<u8> {
    let mut bytes = BytesMut::new();
    encode(request_id, frame, usize::MAX, &mut bytes).unwrap();
    bytes[4..].to_vec()
}

fn send(stream: &mut TcpStream, fields: &[u8]) {
    let length = 10 + fields.len() as u32;
    let checksum = [!length, crc32c::crc32c(fields)].map(u32::to_be_bytes).concat();
    let frame = [&length.to_be_bytes()[..], &[15 << 3 | 2, 8], &checksum, fields].concat();
    stream.write_all(&frame).unwrap();
}

fn receive(stream: &mut TcpStream) -> Option<Frame> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).ok()?;
    let mut bytes = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut bytes).unwrap();
    match decode(bytes.into()) {
        // The node sends a `Pong` while a long frame is arriving. Its reports are not a `Frame`.
        Ok((_, Frame::Pong)) | Err(_) => receive(stream),
        Ok((_, frame)) => Some(frame),
    }
}

/// Connects to node 1 as a node with a newer membership, which is always admitted.
fn connect(cluster: &Cluster) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.peer_address(1)).unwrap();
    stream.set_read_timeout(Some(SOON)).unwrap();
    let hello = Hello {
        version_min: 3,
        version_max: 3,
        cluster_name: "test".into(),
        cluster_id: None,
        node_id: NodeId(9),
        incarnation: 9,
        to_node_id: NodeId(1),
        frame_max_bytes: 4096,
        membership_index: Index(99),
        last_log_term: Term(99),
    };
    // Adds `Hello.release.max_level = 99`.
    let release = vec![2 << 3 | 2, 4, 11 << 3 | 2, 2, 2 << 3, 99];
    send(
        &mut stream,
        &[fields_of(0, &Frame::Hello(hello)), release].concat(),
    );
    let welcome = receive(&mut stream);
    assert!(matches!(welcome, Some(Frame::Welcome(_))), "{welcome:?}");
    stream
}

fn with_length(prefix: &[u8], contents: &[u8]) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    prost::encode_length_delimiter(contents.len(), &mut bytes).unwrap();
    [&bytes, contents].concat()
}

#[test]
fn lists_of_empty_elements_are_rejected_before_they_use_memory() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.call(cluster.leader(), "SET k v"), Reply::ok());
    let peak = || memory_bytes(cluster.pid(1), "VmHWM");
    let before = peak();
    // A membership of 4 Mi empty servers, in an entry and in a snapshot header.
    for path in [[5, 6, 5, 5], [5, 13, 2, 3]] {
        let servers = [4 << 3 | 2, 0].repeat(4 << 20);
        let frame = path
            .iter()
            .rfold(servers, |inner, field| with_length(&[field << 3 | 2], &inner));
        let mut stream = connect(&cluster);
        send(&mut stream, &frame);
        assert_eq!(receive(&mut stream), None);
    }
    // A forwarded DEL of 8 Mi empty keys: request kind, stream and offsets, encoding version, command tag, keys.
    let head = [&[70][..], &[0; 32], &[1, 2]].concat();
    let forward = Frame::Forward {
        term: Term(cluster.whole().term),
        command: with_length(&head, &vec![0; 8 << 20]).into(),
    };
    let mut stream = connect(&cluster);
    send(&mut stream, &fields_of(1, &forward));
    let reply = format!("{:?}", receive(&mut stream));
    assert!(reply.contains("too many list items"), "{reply}");
    assert!(peak() - before < 128 << 20, "{before} bytes grew to {}", peak());
    assert_eq!(cluster.call(1, "GET k"), Reply::text("v"));
}
