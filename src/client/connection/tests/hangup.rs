//! Who gets an error, and who only a closed connection, when the node stops or cannot serve.

use std::sync::Arc;

use tokio::io::DuplexStream;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::base::limits::PIPELINE_REQUESTS_MAX;
use crate::client::testing::deliver_at_least_once;
use crate::kv::{Code, Error, Reply};
use crate::node::{Answer, Outcome, Queue, RedisMode, Stamp, Task, Tasks, stopping};

const LIBRARY: &str = "CLIENT SETINFO LIB-NAME redis-py";

/// A connection to a node whose replies the test chooses.
struct Scripted {
    client: DuplexStream,
    queue: Queue,
    node: Node,
    service: Arc<Service>,
    shutdown: CancellationToken,
}

impl Scripted {
    fn start() -> Scripted {
        Scripted::with_timeout(Duration::from_secs(600))
    }

    fn with_timeout(request_timeout: Duration) -> Scripted {
        let (node, queue) = Node::channel(16);
        let (client, server) = duplex(1 << 16);
        let ends = Ends {
            client: "test:1".into(),
            local: String::new(),
        };
        let options = Options {
            request_timeout,
            ..Options::default()
        };
        let service = Service::new(node.clone(), options);
        let shutdown = CancellationToken::new();
        tokio::spawn(serve_connection(
            Arc::clone(&service),
            server,
            ends,
            shutdown.clone(),
        ));
        Scripted {
            service,
            client,
            queue,
            node,
            shutdown,
        }
    }

    async fn of_library() -> Scripted {
        let mut scripted = Scripted::start();
        scripted.client.write_all(resp(LIBRARY).as_bytes()).await.unwrap();
        assert_eq!(read_line(&mut scripted.client).await, "+OK");
        scripted
    }

    /// Sends requests, and returns them as the node receives them.
    async fn submit(&mut self, requests: &str) -> Tasks {
        self.client.write_all(requests.as_bytes()).await.unwrap();
        let submitted = timeout(Duration::from_secs(60), self.queue.recv_tasks());
        submitted.await.unwrap().unwrap()
    }

    /// Sends requests, which the node completes with `replies`.
    async fn exchange(&mut self, requests: &str, replies: &[Reply]) {
        complete(self.submit(requests).await, replies);
    }

    /// In an outage, fails a write while a second one is pending, and sends a third. Returns the second.
    async fn fail_before_a_pending_write(&mut self) -> Tasks {
        self.node.availability().set_out_of_service();
        let first = self.submit(&resp("INCR a")).await;
        let second = self.submit(&resp("RPOP jobs")).await;
        complete(first, &[down()]);
        let withdrawal = self.submit("").await;
        assert!(matches!(withdrawal.requests[..], [(_, Task::Withdraw(_))]));
        let pause = Duration::from_millis(20);
        assert!(
            timeout(pause, self.client.read_u8()).await.is_err(),
            "neither a reply nor the end"
        );
        self.client.write_all(resp("INCR c").as_bytes()).await.unwrap();
        assert!(
            timeout(pause, self.queue.recv_tasks()).await.is_err(),
            "no request starts"
        );
        second
    }
}

fn complete(tasks: Tasks, replies: &[Reply]) {
    assert_eq!(tasks.requests.len(), replies.len());
    for ((ticket, _), reply) in tasks.requests.into_iter().zip(replies) {
        let at = match reply {
            Reply::Error(error) if error.code != Code::Err => Stamp::default(),
            _ => Stamp::now(),
        };
        let outcome = Outcome::Reply(reply.clone());
        tasks.answers.send(Answer { ticket, outcome, at }).unwrap();
    }
}

fn unknown() -> Reply {
    Reply::error(Code::UnknownResult, "timed out")
}

fn down() -> Reply {
    Reply::error(Code::ClusterDown, "no leader")
}

/// What arrives until the node closes the connection.
async fn rest(client: &mut DuplexStream) -> String {
    let mut text = String::new();
    let closed = timeout(Duration::from_secs(60), client.read_to_string(&mut text));
    closed.await.unwrap().unwrap();
    text
}

#[tokio::test]
async fn a_write_does_not_start_behind_a_read_whose_error_closes_the_connection() {
    let mut scripted = Scripted::of_library().await;
    scripted.node.availability().set_out_of_service();
    scripted
        .exchange(&["GET a", "INCR b"].map(resp).concat(), &[down()])
        .await;
    assert_eq!(rest(&mut scripted.client).await, "");
    assert!(scripted.queue.submissions.is_empty());
}

#[tokio::test]
async fn shutdown_completes_requests_in_flight_and_rejects_none() {
    let mut fake = Fake::start(Options::default(), Duration::from_millis(500));
    let mut client = fake.connect();
    let requests = ["SET a 1", "GET a", "PING"].map(resp).concat();
    client.write_all(requests.as_bytes()).await.unwrap();
    fake.batches.recv().await.unwrap();
    fake.shutdown.cancel();
    assert_eq!(rest(&mut client).await, "+OK\r\n");
}

#[tokio::test]
async fn a_subscription_that_the_node_cannot_accept_closes_the_connection() {
    let loading = Reply::error(Code::Loading, "wait");
    for request in ["SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news"] {
        for error in [loading.clone(), down()] {
            let mut scripted = Scripted::start();
            scripted.exchange(&resp(request), &[error]).await;
            assert_eq!(rest(&mut scripted.client).await, "", "{request}");
        }
    }
    let mut scripted = Scripted::of_library().await;
    scripted.exchange(&resp("BRPOP jobs 0"), &[loading]).await;
    assert_eq!(read_line(&mut scripted.client).await, "-LOADING wait");
}

/// Predis would forget each node that closes.
#[tokio::test]
async fn a_loading_node_closes_at_sentinel_only_in_sentinel_mode() {
    for mode in [RedisMode::Standalone, RedisMode::Cluster, RedisMode::Sentinel] {
        let mut scripted = Scripted::start();
        scripted.service.set_redis_mode(mode);
        let loading = Reply::error(Code::Loading, "wait");
        scripted.exchange(&resp("SENTINEL MASTERS"), &[loading]).await;
        let mut reply = [0; 8];
        let bytes = scripted.client.read(&mut reply).await.unwrap();
        let expected = if mode == RedisMode::Sentinel {
            ""
        } else {
            "-LOADING"
        };
        assert_eq!(&reply[..bytes], expected.as_bytes(), "{mode:?}");
    }
}

#[tokio::test]
async fn a_read_does_not_overtake_a_write_that_a_former_leader_redirects() {
    let mut scripted = Scripted::of_library().await;
    scripted.service.set_redis_mode(RedisMode::Cluster);
    scripted.service.node.published().set_orders_pipelines();
    let tasks = scripted
        .submit(&["SET b 1", "GET b", "DBSIZE"].map(resp).concat())
        .await;
    let leader = (crate::raft::NodeId(2), "new:1");
    scripted.service.node.published().set_other_leader(Some(leader));
    complete(
        tasks,
        &[
            Reply::error(Code::ReadOnly, Error::NOT_MASTER),
            Reply::Nil,
            Reply::Integer(0),
        ],
    );
    let expected = "-MOVED 3300 new:1 -MOVED 3300 new:1 :0";
    assert_eq!(read_lines(&mut scripted.client, 3).await, expected);
}

#[tokio::test]
async fn shutdown_delivers_a_pop_in_flight() {
    let mut fake = Fake::start(Options::default(), Duration::from_millis(500));
    assert_eq!(fake.talk("RPUSH jobs x\n").await, ":1\r\n");
    fake.batches.recv().await.unwrap();
    let mut client = fake.connect();
    client.write_all(resp("BRPOP jobs 0").as_bytes()).await.unwrap();
    fake.batches.recv().await.unwrap();
    fake.shutdown.cancel();
    assert_eq!(rest(&mut client).await, "*2\r\n$4\r\njobs\r\n$1\r\nx\r\n");
}

#[tokio::test]
async fn only_a_line_subscriber_is_told_of_a_shutdown() {
    let fake = fake();
    let (mut library, mut person) = (fake.connect(), fake.connect());
    library
        .write_all(resp("SUBSCRIBE news").as_bytes())
        .await
        .unwrap();
    person.write_all(b"SUBSCRIBE news\n").await.unwrap();
    assert_eq!(read_lines(&mut library, 6).await, "*3 $9 subscribe $4 news :1");
    assert_eq!(read_lines(&mut person, 4).await, ">3 +subscribe +news :1");
    fake.shutdown.cancel();
    assert_eq!(rest(&mut library).await, "");
    assert!(rest(&mut person).await.starts_with("-READONLY "));
}

#[tokio::test]
async fn a_wait_that_the_node_ends_gets_no_error() {
    for request in [
        "BRPOP jobs 0",
        "XREAD BLOCK 0 STREAMS s $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    ] {
        for reply in [down(), unknown(), stopping().into()] {
            let mut scripted = Scripted::start();
            scripted
                .exchange(&(resp(request) + &resp("PING")), &[reply])
                .await;
            assert_eq!(rest(&mut scripted.client).await, "", "{request}");
        }
    }
    let mut scripted = Scripted::start();
    let full = Reply::error(Code::ReadOnly, "the disk is full");
    scripted.exchange(&resp("BRPOP jobs 0"), &[full]).await;
    assert_eq!(
        read_line(&mut scripted.client).await,
        "-READONLY the disk is full"
    );
}

#[tokio::test]
async fn an_outage_closes_the_connection_but_an_election_does_not() {
    let mut scripted = Scripted::of_library().await;
    scripted.exchange(&resp("GET a"), &[down()]).await;
    assert_eq!(read_line(&mut scripted.client).await, "-CLUSTERDOWN no leader");
    scripted.node.availability().set_out_of_service();
    let requests = ["SET a 1", "SET b 1", "PING"].map(resp).concat();
    scripted.exchange(&requests, &[Reply::Ok, down()]).await;
    assert_eq!(rest(&mut scripted.client).await, "+OK\r\n");
}

#[tokio::test]
async fn the_reply_to_an_executed_write_is_never_dropped() {
    let mut scripted = Scripted::of_library().await;
    scripted.node.availability().set_out_of_service();
    let requests = ["SET a 1", "SET b 1"].map(resp).concat();
    scripted.exchange(&requests, &[down(), Reply::Ok]).await;
    assert_eq!(
        read_lines(&mut scripted.client, 2).await,
        "-CLUSTERDOWN no leader +OK"
    );
}

#[tokio::test]
async fn a_new_connection_without_a_library_name_gets_the_error_but_an_old_one_is_closed() {
    let mut scripted = Scripted::start();
    scripted.node.availability().set_out_of_service();
    scripted.exchange(&resp("GET a"), &[down()]).await;
    assert_eq!(read_line(&mut scripted.client).await, "-CLUSTERDOWN no leader");

    let mut scripted = Scripted::with_timeout(Duration::from_millis(100));
    scripted.node.availability().set_out_of_service();
    scripted.client.write_all(resp("PING").as_bytes()).await.unwrap();
    assert_eq!(read_line(&mut scripted.client).await, "+PONG");
    sleep(Duration::from_millis(1100)).await;
    scripted.exchange(&resp("GET a"), &[down()]).await;
    assert_eq!(rest(&mut scripted.client).await, "");
}

#[tokio::test]
async fn the_line_protocol_and_raftlines_own_commands_and_tools_get_every_error() {
    let mut scripted = Scripted::of_library().await;
    scripted.node.availability().set_out_of_service();
    let handshake = resp("INFO persistence replication raft");
    let native = ["GET a\n".into(), resp("FEED"), resp("RAFT VERIFY")];
    for request in native
        .into_iter()
        .chain([handshake, resp("GET a"), resp("BRPOP jobs 0")])
    {
        scripted.exchange(&request, &[down()]).await;
        assert_eq!(
            read_line(&mut scripted.client).await,
            "-CLUSTERDOWN no leader",
            "{request}"
        );
    }
}

#[tokio::test]
async fn a_write_that_may_have_committed_keeps_its_error_in_an_outage() {
    let mut scripted = Scripted::of_library().await;
    scripted.node.availability().set_out_of_service();
    scripted.exchange(&resp("BRPOP jobs 1"), &[Reply::Ok]).await;
    assert_eq!(read_line(&mut scripted.client).await, "+OK");
    for request in ["INCR a", "XREADGROUP GROUP g c STREAMS s >"] {
        scripted.exchange(&resp(request), &[unknown()]).await;
        assert_eq!(read_line(&mut scripted.client).await, "-UNKNOWNRESULT timed out");
    }
    scripted.exchange(&resp("INCR a"), &[down()]).await;
    assert_eq!(rest(&mut scripted.client).await, "");
}

#[tokio::test]
async fn a_write_that_may_have_committed_keeps_its_error_in_a_shutdown() {
    let mut scripted = Scripted::of_library().await;
    let tasks = scripted.submit(&resp("INCR a").repeat(2)).await;
    scripted.shutdown.cancel();
    tokio::task::yield_now().await;
    complete(tasks, &[unknown(), stopping().into()]);
    assert_eq!(rest(&mut scripted.client).await, "-UNKNOWNRESULT timed out\r\n");
}

#[tokio::test]
async fn a_client_that_keeps_sending_is_disconnected_once_its_pending_writes_have_failed() {
    let mut scripted = Scripted::of_library().await;
    complete(scripted.fail_before_a_pending_write().await, &[down()]);
    assert_eq!(rest(&mut scripted.client).await, "");
}

#[tokio::test]
async fn a_pending_write_that_may_have_had_an_effect_keeps_the_connection_open() {
    for (reply, expected) in [
        (Reply::Ok, "+OK"),
        (unknown(), "-UNKNOWNRESULT timed out"),
        (Reply::error(Code::Err, "failed halfway"), "-ERR failed halfway"),
    ] {
        let mut scripted = Scripted::of_library().await;
        complete(scripted.fail_before_a_pending_write().await, &[reply]);
        assert_eq!(read_line(&mut scripted.client).await, "-CLUSTERDOWN no leader");
        assert_eq!(read_line(&mut scripted.client).await, expected);
        // The third write starts now.
        scripted.exchange("", &[down()]).await;
        assert_eq!(rest(&mut scripted.client).await, "");
    }
}

#[tokio::test]
async fn an_outage_closes_a_connection_over_recorded_pops_but_over_no_other_write() {
    let unknown_text = "-UNKNOWNRESULT timed out\r\n";
    for (requests, errors) in [
        (["LPOP q", "SPOP s"], 0),
        (["LPOP q", "INCR n"], 2),
        (["INCR n", "LPOP q"], 1),
    ] {
        // A new connection without a library name may be a worker's too.
        let mut scripted = Scripted::start();
        deliver_at_least_once(&scripted.node);
        scripted.node.availability().set_out_of_service();
        scripted
            .exchange(&requests.map(resp).concat(), &[unknown(), unknown()])
            .await;
        assert_eq!(
            rest_after_close(&mut scripted).await,
            unknown_text.repeat(errors),
            "{requests:?}"
        );
    }
}

async fn rest_after_close(scripted: &mut Scripted) -> String {
    scripted.client.shutdown().await.unwrap();
    rest(&mut scripted.client).await
}

#[tokio::test(start_paused = true)]
async fn a_node_that_is_cut_off_closes_a_worker_without_waiting_for_its_timeout() {
    for (requests, is_closed) in [
        (resp("BRPOP q 0"), true),
        (resp("LPOP q") + &resp("ZPOPMIN z"), true),
        (resp("LPOP q") + &resp("INCR n"), false),
        (resp("BLMOVE q p LEFT LEFT 0"), false),
        ("LPOP q\n".into(), false),
    ] {
        let mut scripted = Scripted::start();
        deliver_at_least_once(&scripted.node);
        let _pending = scripted.submit(&requests).await;
        scripted.node.availability().set_cut_off(true);
        let closed = timeout(Duration::from_secs(1), rest(&mut scripted.client)).await;
        assert_eq!(closed.ok(), is_closed.then(String::new), "{requests}");
    }
}

/// Closes the client's sending half, and returns whether the connection then withdraws its writes.
async fn is_withdrawn(mut scripted: Scripted, pending: &Tasks) -> bool {
    scripted.client.shutdown().await.unwrap();
    let next = timeout(Duration::from_secs(60), scripted.queue.recv_tasks()).await;
    next.ok().flatten().is_some_and(|tasks| {
        matches!(tasks.requests[..], [(_, Task::Withdraw(_))]) && tasks.answers.same_channel(&pending.answers)
    })
}

#[tokio::test(start_paused = true)]
async fn only_a_resp_client_that_has_waited_for_a_second_gives_up_its_writes_by_closing() {
    let write = resp("INCR a");
    for (requests, waited_ms, expected) in [
        (write.clone(), 1100, true),
        (["MULTI", "INCR a", "EXEC"].map(resp).concat(), 1100, true),
        (write.clone(), 900, false),
        (resp("GET a"), 1100, false),
        (write.clone() + "INCR b\n", 1100, false),
        (resp("CLIENT REPLY OFF") + &write, 1100, false),
    ] {
        let mut scripted = Scripted::start();
        let pending = scripted.submit(&requests).await;
        sleep(Duration::from_millis(waited_ms)).await;
        assert_eq!(is_withdrawn(scripted, &pending).await, expected, "{requests}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_closed_at_once_keeps_its_writes_however_late_that_is_noticed() {
    let mut scripted = Scripted::start();
    let first = scripted.submit(&resp("SET a 1")).await;
    let rest = resp("SET a 1").repeat(PIPELINE_REQUESTS_MAX - 1);
    scripted.client.write_all(rest.as_bytes()).await.unwrap();
    scripted.client.shutdown().await.unwrap();
    let (mut pending, mut count) = (Vec::new(), 1);
    while count < PIPELINE_REQUESTS_MAX {
        pending.push(scripted.queue.recv_tasks().await.unwrap());
        count += pending.last().unwrap().requests.len();
    }
    sleep(Duration::from_secs(5)).await;
    complete(first, &[Reply::Ok]);
    assert!(!is_withdrawn(scripted, &pending[0]).await);
}

#[tokio::test]
async fn config_get_on_a_node_that_is_behind_or_has_no_state_leaves_out_the_replicated_settings() {
    let mut scripted = Scripted::start();
    for (request, expected) in [
        ("CONFIG GET timeout maxmemory\n", "*2 +timeout +0"),
        ("CONFIG GET databases delivery\n", "*2 +databases +1"),
    ] {
        scripted.exchange(request, &[down()]).await;
        assert_eq!(read_lines(&mut scripted.client, 3).await, expected);
    }
    scripted.exchange("CONFIG GET maxmemory\n", &[down()]).await;
    assert_eq!(read_line(&mut scripted.client).await, "-CLUSTERDOWN no leader");
}
