//! A request with very many arguments is served within the container, or rejected before it is logged.

use support::cluster::Cluster;
use support::resp::{Connection, Reply};
use support::wait::{SOON, wait_until};

use super::{assert_all_fit, pipeline, small_container_bytes, start_with_defaults};

fn with_values(count: usize, len: usize) -> Cluster {
    let (cluster, value) = (start_with_defaults(small_container_bytes()), "v".repeat(len));
    pipeline(
        &mut cluster.client(cluster.leader()),
        (0..count).map(|n| format!("SET key:{n} {value}")),
    );
    cluster
}

/// Repeats the text with numbers in place of `#`.
fn each(text: &str, count: usize) -> String {
    (0..count).map(|n| text.replace('#', &n.to_string())).collect()
}

fn resp(line: &str) -> String {
    let arguments: String = line
        .split(' ')
        .map(|word| format!("${}\r\n{word}\r\n", word.len()))
        .collect();
    format!("*{}\r\n{arguments}", line.split(' ').count())
}

fn inline(line: &str) -> String {
    format!("{line}\r\n")
}

/// Sends the lines to a follower, and returns the first error or the last reply. A snapshot may delay them.
fn call(cluster: &Cluster, lines: &str, encode: fn(&str) -> String) -> String {
    let mut connection = Connection::tcp(cluster.client_address(cluster.follower())).unwrap();
    let requests: String = lines.lines().map(encode).collect();
    wait_until("a reply other than BUSY", SOON, || {
        connection.send(requests.as_bytes()).unwrap();
        let replies = Vec::from_iter(lines.lines().map(|_| connection.receive().unwrap()));
        let error = replies.iter().find(|reply| matches!(reply, Reply::Line(b'-', _)));
        match error.or(replies.last()) {
            Some(Reply::Line(_, text)) if text.starts_with(b"BUSY") => Err("BUSY"),
            Some(Reply::Line(_, text)) => Ok(text.escape_ascii().to_string()),
            _ => Ok("another type".into()),
        }
    })
}

#[test]
#[ignore = "slow"]
fn a_million_ids_are_pushed_beside_other_data() {
    let line = format!("RPUSH ids{}", each(" #", 1_000_000));
    for encode in [resp, inline] {
        let cluster = with_values(11_700, 4000);
        assert_eq!(call(&cluster, &line, encode), "1000000");
        assert_eq!(call(&cluster, "LINDEX ids -1", inline), "999999");
        assert_all_fit(&cluster);
    }
}

/// The request counts 26 MB. The data leaves 32 to 38, depending on the program's resident pages and on fragmentation.
/// It would not fit if it also counted a copy of the map, which has 14 MB.
#[test]
#[ignore = "slow"]
fn one_request_deletes_all_keys() {
    let cluster = with_values(175_000, 200);
    let keys = cluster.call(cluster.follower(), "KEYS key:*").into_texts();
    assert_eq!(call(&cluster, &format!("DEL {}", keys.join(" ")), resp), "175000");
    assert_all_fit(&cluster);
}

#[test]
#[ignore = "slow"]
fn what_cannot_fit_is_rejected_before_it_is_logged() {
    let (cluster, ids) = (with_values(11_700, 4000), each(" #", 1_000_000));
    let starts = [
        "DEL",
        "MGET",
        "MSET",
        "ZADD z",
        "XADD x *",
        "EVAL return 0",
        "SUBSCRIBE",
        "MULTI\nEXISTS",
    ];
    let limited = format!("MULTI\nCOPY key:1 copy\nRPUSH l{}\nEXEC", each(" #", 400_000));
    let applied = cluster.whole().applied;
    for lines in starts
        .iter()
        .map(|start| format!("{start}{ids}"))
        .chain([limited])
    {
        for encode in [resp, inline] {
            let reply = call(&cluster, &lines, encode);
            assert!(
                reply.contains("limits.max_resident_memory"),
                "{lines:.20}: {reply}"
            );
        }
    }
    assert_eq!(cluster.whole().applied, applied);
    assert_all_fit(&cluster);
}
