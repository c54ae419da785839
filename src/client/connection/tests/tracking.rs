//! Client-side caching with several connections and users.

use tokio::io::DuplexStream;

use super::*;

/// Sends the requests, and expects these lines next.
async fn check(stream: &mut DuplexStream, requests: &str, expected: &str) {
    stream.write_all(requests.as_bytes()).await.unwrap();
    let lines = read_lines(stream, expected.split(' ').count());
    assert_eq!(
        timeout(Duration::from_secs(60), lines).await.unwrap(),
        expected,
        "{requests}"
    );
}

#[tokio::test]
async fn invalidations_are_redirected_until_their_target_is_gone() {
    const MESSAGE: &str = "*3 $7 message $20 __redis__:invalidate";
    let fake = fake();
    let (mut resp2, mut resp3, mut client) = (fake.connect(), fake.connect(), fake.connect());
    let subscribe = "CLIENT ID\n*2\r\n$9\r\nSUBSCRIBE\r\n$20\r\n__redis__:invalidate\r\n";
    check(
        &mut resp2,
        subscribe,
        ":1 *3 $9 subscribe $20 __redis__:invalidate :1",
    )
    .await;
    check(&mut resp3, "CLIENT REPLY SKIP\nHELLO 3\nCLIENT ID\n", ":2").await;
    check(&mut client, "CLIENT TRACKING ON REDIRECT 1\nGET a\n", "+OK _").await;
    fake.talk("SET a 1\nFLUSHALL\n").await;
    check(&mut resp2, "", &format!("{MESSAGE} *1 $1 a {MESSAGE} $-1")).await;
    check(
        &mut client,
        "CLIENT TRACKING ON REDIRECT 2\nMGET a b\n",
        "+OK *2 _ _",
    )
    .await;
    fake.talk("SET a 1\n").await;
    check(&mut resp3, "", ">2 $10 invalidate *1 $1 a").await;
    assert_eq!(fake.talk("CLIENT KILL ID 2\n").await, ":1\r\n");
    assert!(resp3.read_u8().await.is_err());
    fake.talk("SET b 1\n").await;
    check(&mut client, "", ">2 +tracking-redir-broken :2").await;
    let info = "*6 +flags *2 +on +broken_redirect +redirect :2 +prefixes *0";
    check(&mut client, "CLIENT TRACKINGINFO\n", info).await;
    let listed = fake.talk("CLIENT LIST ID 3\nINFO clients\n").await;
    for field in [" flags=tR ", " redir=2 ", "tracking_clients:1"] {
        assert!(listed.contains(field), "{listed}");
    }
}

#[tokio::test]
async fn a_target_is_gone_once_it_has_quit_although_its_socket_is_open() {
    let fake = fake();
    let (mut target, mut client) = (fake.connect(), fake.connect());
    check(&mut target, "CLIENT ID\n", ":1").await;
    check(&mut client, "CLIENT TRACKING ON REDIRECT 1\nGET a\n", "+OK _").await;
    check(&mut target, "QUIT\n", "+OK").await;
    fake.talk("SET a 1\n").await;
    check(&mut client, "", ">2 +tracking-redir-broken :1").await;
    drop(target);
}

#[tokio::test]
async fn broadcasts_reveal_only_readable_keys_and_follow_reloads() {
    let fake = fake_with_users();
    let mut client = fake.connect();
    check(
        &mut client,
        "AUTH app secret\nCLIENT TRACKING ON BCAST\n",
        "+OK +OK",
    )
    .await;
    fake.talk("AUTH root\nSET x 1\nMSET new/a 1 app/a 1\n").await;
    check(&mut client, "PING\n", ">2 +invalidate *1 +app/a +PONG").await;
    let redirected = fake.talk("AUTH root\nCLIENT TRACKING ON REDIRECT 1\n").await;
    assert!(
        redirected.contains("only to a client of the same user"),
        "{redirected}"
    );
    let mut users = users();
    users[0].keys = vec!["new/*".into()];
    fake.service.set_users(Some(users));
    fake.talk("AUTH root\nSET app/a 2\n").await;
    check(&mut client, "", ">2 +invalidate _").await;
    fake.talk("AUTH root\nMSET new/a 3 app/a 3\n").await;
    check(&mut client, "PING\n", ">2 +invalidate *1 +new/a +PONG").await;
}

#[tokio::test]
async fn any_permitted_read_of_keys_is_enough_for_broadcasts() {
    for (rule, expected) in [
        ("+xinfo|stream", ">2 +invalidate *1 +app/a +PONG"),
        ("+memory|usage", ">2 +invalidate *1 +app/a +PONG"),
        ("+xread", ">2 +invalidate *1 +app/a +PONG"),
        ("+zunion", ">2 +invalidate *1 +app/a +PONG"),
        ("+memory|stats", "+PONG"),
        ("+eval_ro", "+PONG"),
        ("+ssubscribe", "+PONG"),
    ] {
        let (fake, mut users) = (fake_with_users(), users());
        users[0].commands = ["+connection", rule]
            .map(|rule| crate::client::Rule::parse(rule).unwrap())
            .into();
        fake.service.set_users(Some(users));
        let mut client = fake.connect();
        check(
            &mut client,
            "AUTH app secret\nCLIENT TRACKING ON BCAST\n",
            "+OK +OK",
        )
        .await;
        fake.talk("AUTH root\nSET app/a 1\n").await;
        client.write_all(b"PING\nQUIT\n").await.unwrap();
        let mut replies = String::new();
        let read = client.read_to_string(&mut replies);
        timeout(Duration::from_secs(60), read).await.unwrap().unwrap();
        assert_eq!(replies.replace("\r\n", " "), format!("{expected} +OK "), "{rule}");
    }
}

#[tokio::test]
async fn the_reads_of_transactions_and_scripts_are_tracked() {
    let fake = fake();
    for (requests, replies, invalidated) in [
        (
            "MULTI\nPTTL a\nGET b\nEXEC\n",
            "+OK +QUEUED +QUEUED *2 :-2 _",
            "*1 +a >2 +invalidate *1 +b",
        ),
        ("MULTI\nGET a\nDISCARD\nGET b\n", "+OK +QUEUED +OK _", "*1 +b"),
        (
            "EVAL_RO \"return redis.call('GET', KEYS[2])\" 2 a b\n",
            "_",
            "*1 +b",
        ),
        ("EVAL \"return redis.call('GET', 'b')\" 0\n", "_", "*1 +b"),
        (
            "MULTI\nEVAL \"return redis.call('GET', 'b')\" 1 a\nEXEC\n",
            "+OK +QUEUED *1 _",
            "*1 +b",
        ),
        (
            "ONCE t EVAL \"return redis.call('GET', KEYS[1])\" 1 b\n",
            "_",
            "*1 +b",
        ),
        ("SORT_RO b BY w*\n", "*0", "*1 +b"),
    ] {
        fake.talk("FLUSHALL\n").await;
        let mut client = fake.connect();
        check(
            &mut client,
            &format!("CLIENT TRACKING ON\n{requests}"),
            &format!("+OK {replies}"),
        )
        .await;
        fake.talk("MSET a 1 b 1\n").await;
        check(
            &mut client,
            "PING\n",
            &format!(">2 +invalidate {invalidated} +PONG"),
        )
        .await;
    }
}

#[tokio::test]
async fn caching_applies_to_the_next_command_or_transaction() {
    let fake = fake();
    let mut client = fake.connect();
    let requests = "CLIENT TRACKING ON OPTIN\nGET a\nCLIENT CACHING YES\nMULTI\nGET b\nEXEC\nGET c\n\
                    MULTI\nGET d\nCLIENT CACHING YES\nGET e\nEXEC\nGET f\n";
    let replies = "+OK _ +OK +OK +QUEUED *1 _ _ +OK +QUEUED +QUEUED +QUEUED *3 _ +OK _ _";
    check(&mut client, requests, replies).await;
    assert!(
        fake.service.buffered_bytes() > 0,
        "the table counts as client memory"
    );
    fake.talk("MSET a 1 b 1 c 1 d 1 e 1 f 1\n").await;
    check(
        &mut client,
        "PING\n",
        ">2 +invalidate *1 +b >2 +invalidate *1 +e +PONG",
    )
    .await;
}

#[tokio::test]
async fn a_target_that_becomes_another_user_learns_no_key_names() {
    let fake = fake_with_users();
    let (mut target, mut client) = (fake.connect(), fake.connect());
    check(
        &mut target,
        "AUTH root\nCLIENT REPLY SKIP\nHELLO 3\nCLIENT ID\n",
        "+OK :1",
    )
    .await;
    check(
        &mut client,
        "AUTH root\nCLIENT TRACKING ON BCAST REDIRECT 1\n",
        "+OK +OK",
    )
    .await;
    check(&mut target, "AUTH app secret\n", "+OK").await;
    fake.talk("AUTH root\nSET secret 1\n").await;
    check(&mut target, "", ">2 $10 invalidate _").await;
}

#[tokio::test]
async fn requests_that_never_reach_the_node_leave_no_keys_behind() {
    let fake = fake();
    let (mut client, server) = duplex(1 << 16);
    let (killer, _) = AbortHandle::new_pair();
    let registered = fake
        .service
        .clients
        .register(String::new(), String::new(), ReadMode::Quorum, killer);
    let access = Access::new(Arc::clone(&fake.service.users));
    let session = Session::new(Arc::clone(registered.client()), access, ReadMode::Quorum);
    let socket = Socket::new(server, &fake.service.budget, StreamHooks::default());
    let mut connection = Connection::new(&fake.service, socket, session, tokio::time::Instant::now());
    let requests = "CLIENT TRACKING ON\nEXEC\nMULTI\nEXEC\nMULTI\nGET a\nGET\nMGET b c\n";
    client.write_all(requests.as_bytes()).await.unwrap();
    tokio::select! {
        ended = connection.run(&fake.shutdown) => panic!("{ended:?}"),
        _ = read_lines(&mut client, 8) => {}
    }
    let tracking = connection.cx.tracking.as_mut().unwrap();
    assert_eq!(
        (tracking.queued_bytes(), tracking.take_batch().keys.len()),
        (0, 0)
    );
}
