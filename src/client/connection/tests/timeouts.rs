//! The timeouts of requests that wait behind others of their connection.

use tokio::io::{AsyncBufReadExt, BufReader, split};
use tokio::time::{Instant, sleep, sleep_until};

use super::*;
use crate::kv::Code;

/// What Tokio's timers may add.
const MARGIN: Duration = Duration::from_millis(10);

fn request_timeout() -> Duration {
    Options::default().request_timeout
}

/// A client of a node that serves nothing during the `outage`, and takes `latency` for each batch.
fn connect_during(outage: Duration, latency: Duration) -> DuplexStream {
    let ((client, mut queue), end) = (connect_to_queue(), Instant::now() + outage);
    tokio::spawn(async move {
        while let Some(tasks) = queue.recv_tasks().await {
            tokio::spawn(async move {
                let served = timeout(request_timeout(), sleep_until(end.max(Instant::now() + latency))).await;
                let error = Reply::error(Code::UnknownResult, "timed out");
                reply_to_all(&tasks, &served.map_or(error, |()| Reply::Ok));
            });
        }
    });
    client
}

/// Sends the parts at this interval. Returns whether each reply is an error, and its time since the start.
async fn replies(client: DuplexStream, parts: Vec<String>, interval: Duration) -> Vec<(bool, Duration)> {
    let ((reader, mut writer), start) = (split(client), Instant::now());
    tokio::spawn(async move {
        for part in parts {
            writer.write_all(part.as_bytes()).await.unwrap();
            sleep(interval).await;
        }
        writer.shutdown().await.unwrap();
    });
    let (mut lines, mut replies) = (BufReader::new(reader).lines(), Vec::new());
    while let Some(line) = lines.next_line().await.unwrap() {
        replies.push((line.starts_with('-'), start.elapsed()));
    }
    replies
}

/// 5,000 requests each, which exceed the stream's buffer.
fn pipelines() -> [String; 4] {
    let text = "x".repeat(100);
    [
        format!("SET k {text}\n").repeat(5000),
        format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$100\r\n{text}\r\n").repeat(5000),
        format!("GET {text}\n").repeat(5000),
        format!("SET k {text}\nGET k\n").repeat(2500),
    ]
}

#[tokio::test(start_paused = true)]
async fn a_failing_pipeline_takes_two_timeouts_and_the_next_request_gets_its_own() {
    let limit = request_timeout();
    for pipeline in pipelines() {
        let client = connect_during(100 * limit, Duration::ZERO);
        let replies = replies(client, vec![pipeline, "GET k\n".into()], 3 * limit).await;
        assert!(replies.iter().all(|(is_error, _)| *is_error));
        let (last, next) = (replies[4999].1, replies[5000].1);
        assert!(
            last <= 2 * limit + MARGIN && next >= 4 * limit,
            "{last:?}, {next:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_waits_two_timeouts_for_a_load() {
    let (fake, [pipeline, ..]) = (fake(), pipelines());
    fake.service.set_loading(true);
    let (is_error, last) = replies(fake.connect(), vec![pipeline], Duration::ZERO).await[4999];
    assert!(is_error && last <= 2 * request_timeout(), "{last:?}");
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_that_keeps_succeeding_has_no_bound() {
    let (limit, [pipeline, ..]) = (request_timeout(), pipelines());
    let client = connect_during(Duration::ZERO, limit * 3 / 4);
    let replies = replies(client, vec![pipeline], Duration::ZERO).await;
    assert!(replies[4999].1 > 3 * limit && replies.iter().all(|(is_error, _)| !is_error));
}

#[tokio::test(start_paused = true)]
async fn each_request_of_a_client_that_sends_continuously_gets_its_whole_timeout() {
    let limit = request_timeout();
    let (outage, interval) = (limit * 9 / 2, limit / 40);
    for (part, count) in [("SET k v\n".repeat(100), 100), ("SET k v\nGET k\n".into(), 2)] {
        let replies = replies(connect_during(outage, Duration::ZERO), vec![part; 240], interval).await;
        assert_eq!(replies.len(), 240 * count as usize);
        for (n, (is_error, at)) in (0..).zip(replies) {
            let took = at - interval * (n / count);
            assert!(took <= 2 * limit + limit / 16 + MARGIN, "{n}: {took:?}");
            assert!(
                !is_error || took >= limit && at <= outage,
                "{n}: {took:?} at {at:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn errors_about_the_data_do_not_make_later_requests_late() {
    let ((client, mut queue), [_, _, reads, _]) = (connect_to_queue(), pipelines());
    let node = tokio::spawn(async move {
        let mut served = 0;
        while let Some(tasks) = queue.recv_tasks().await {
            sleep(request_timeout() / 2500 * tasks.requests.len() as u32).await;
            reply_to_all(&tasks, &Reply::error(Code::Err, "the script has failed"));
            served += tasks.requests.len();
        }
        served
    });
    replies(client, vec![reads], Duration::ZERO).await;
    assert_eq!(node.await.unwrap(), 5000);
}
