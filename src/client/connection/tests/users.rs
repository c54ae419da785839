//! Stored users: who may change them, and how a change reaches connections.

use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream};
use tokio::time::{Instant, timeout};

use super::{fake, fake_with_users};
use crate::client::Options;
use crate::client::acl::password::CHEAP_HASH;
use crate::client::testing::fake::Fake;

const DEADLINE: Duration = Duration::from_secs(60);

struct Peer(BufReader<DuplexStream>);

impl Peer {
    async fn log_in(fake: &Fake, credentials: &str) -> Peer {
        let mut peer = Peer(BufReader::new(fake.connect()));
        assert_eq!(peer.call(&format!("AUTH {credentials}")).await, "+OK");
        peer
    }

    async fn call(&mut self, request: &str) -> String {
        self.0.write_all(format!("{request}\n").as_bytes()).await.unwrap();
        self.line().await
    }

    /// Empty once the connection is closed.
    async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(DEADLINE, self.0.read_line(&mut line))
            .await
            .unwrap()
            .unwrap();
        line.trim_end().into()
    }
}

/// Changes users, and returns once the node has adopted the change.
async fn administer(fake: &Fake, requests: &str) {
    let replies = fake.talk(format!("AUTH root\n{requests}\nACL USERS\n")).await;
    assert!(!replies.contains("\n-"), "{replies}");
}

#[tokio::test]
async fn only_a_user_with_every_right_manages_users() {
    let fake = fake_with_users();
    let requests =
        "ACL SETUSER x\nACL DELUSER x\nACL GETUSER x\nACL DRYRUN app PING\nACL LOG\nACL LOG RESET\n";
    for (rules, denied) in [
        ("~* &* +@all", 0),
        ("~* &* +@admin +acl", 6),
        ("~* &* +@all -flushall", 6),
        ("~* &* +@all -@admin", 6),
        ("~a* &* +@all", 6),
        ("~* &a* +@all", 6),
        ("~* &* +@all db=0", 6),
    ] {
        administer(&fake, &format!("ACL SETUSER u reset on >pw {rules}")).await;
        let replies = fake.talk(format!("AUTH u pw\n{requests}")).await;
        assert_eq!(replies.matches("-NOPERM").count(), denied, "{rules}: {replies}");
    }
    let script = "AUTH root\nEVAL \"return redis.call('ACL', 'SETUSER', 's')\" 0\nACL GETUSER s\n";
    let replies = fake.talk(script).await;
    assert!(
        replies.contains("not allowed") && replies.ends_with("_\r\n"),
        "{replies}"
    );
}

#[tokio::test]
async fn the_configuration_hides_stored_users_and_cannot_be_changed() {
    let fake = fake();
    fake.talk("ACL SETUSER app on >stored ~* +@all\n").await;
    let mut stored = Peer::log_in(&fake, "app stored").await;
    fake.service.set_users(Some(super::users()));
    assert!(stored.call("GET k").await.starts_with("-NOAUTH"));
    assert!(stored.call("AUTH app stored").await.starts_with("-WRONGPASS"));
    let mut app = Peer::log_in(&fake, "app secret").await;
    let mut admin = Peer::log_in(&fake, "root").await;
    assert_eq!(admin.call("ACL DELUSER app").await, ":1");
    for request in ["ACL SETUSER app off", "ACL DELUSER app", "ACL DELUSER x default"] {
        assert!(
            admin
                .call(request)
                .await
                .contains("is defined in the configuration"),
            "{request}"
        );
    }
    assert_eq!(app.call("GET app/k").await, "_");
}

#[tokio::test]
async fn changes_reach_open_connections() {
    let fake = fake_with_users();
    administer(&fake, "ACL SETUSER u on >old ~* &* +@all").await;
    let mut client = Peer::log_in(&fake, "u old").await;
    let mut subscriber = Peer::log_in(&fake, "u old").await;
    assert_eq!(subscriber.call("SUBSCRIBE c").await, ">3");

    assert_eq!(client.call("MULTI").await, "+OK");
    administer(&fake, &format!("ACL SETUSER u <old #{CHEAP_HASH}")).await;
    assert_eq!(client.call("EXEC").await, "*0");
    assert!(client.call("AUTH u old").await.starts_with("-WRONGPASS"));
    Peer::log_in(&fake, "u secret").await;

    administer(&fake, "ACL SETUSER u -get").await;
    assert!(client.call("GET k").await.starts_with("-NOPERM"));

    administer(
        &fake,
        "MULTI\nACL DELUSER u\nACL SETUSER u on >old ~* &* +@all\nEXEC",
    )
    .await;
    assert_eq!(client.line().await, "");
    while !subscriber.line().await.is_empty() {}
    assert_eq!(
        fake.talk("AUTH u old\nACL DELUSER u\nPING\n").await,
        "+OK\r\n:1\r\n"
    );
}

#[tokio::test]
async fn a_deleted_user_gets_the_element_that_it_was_popping() {
    for pop in ["LPOP q", "BLMOVE q other LEFT LEFT 0"] {
        let mut fake = Fake::start(Options::default(), Duration::from_millis(10));
        fake.talk("ACL SETUSER u on >pw ~* +@all\nRPUSH q element\n")
            .await;
        // Without the periodic reads, the next batch is the pop.
        assert!(fake.service.users.begin_following());
        let mut client = Peer::log_in(&fake, "u pw").await;
        while fake.batches.try_recv().is_ok() {}
        client.0.write_all(format!("{pop}\n").as_bytes()).await.unwrap();
        fake.batches.recv().await.unwrap();
        fake.service.adopt_users(u64::MAX, &Arc::default());
        assert_eq!(client.line().await, "+element", "{pop}");
        assert_eq!(client.line().await, "");
    }
}

#[tokio::test]
async fn stored_users_are_suspended_until_the_node_confirms_them() {
    let fake = fake_with_users();
    administer(&fake, "ACL SETUSER u on >pw ~* +@all").await;
    // Without the task that confirms them periodically.
    assert!(fake.service.users.begin_following());
    let mut stored = Peer::log_in(&fake, "u pw").await;
    let mut configured = Peer::log_in(&fake, "root").await;
    assert_eq!(stored.call("READ STALE").await, "+OK");
    fake.service
        .users
        .suspend_if_expired(Instant::now() + Duration::from_secs(10));
    assert!(stored.call("GET k").await.starts_with("-CLUSTERDOWN"));
    for setting in [
        "READONLY",
        "READWRITE",
        "READ QUORUM",
        "CLIENT SETNAME n",
        "CLIENT TRACKING OFF",
    ] {
        assert_eq!(stored.call(setting).await, "+OK", "{setting}");
    }
    assert_eq!(stored.call("CLIENT REPLY SKIP\nGET k\nSELECT 0").await, "+OK");
    assert_eq!(stored.call("MULTI").await, "+OK");
    assert!(stored.call("SET k v").await.starts_with("-CLUSTERDOWN"));
    assert_eq!(configured.call("GET k").await, "_");
    Peer::log_in(&fake, "u pw").await;
    assert!(stored.call("EXEC").await.starts_with("-EXECABORT"));
    assert_eq!(stored.call("GET k").await, "_");
}

#[tokio::test]
async fn no_password_reaches_a_monitor_a_log_or_an_error() {
    let fake = fake_with_users();
    let mut monitor = Peer::log_in(&fake, "root").await;
    assert_eq!(monitor.call("MONITOR").await, "+OK");
    let requests = "AUTH root\nCONFIG SET slowlog-log-slower-than 0\nACL SETUSER u on >hunter2\n\
        ACL SETUSER u <hunter2x\nACL SETUSER u hunter2\nACL SETUSER u #hunter2\nACL SETUSER >hunter2\n\
        ACL SETUSER u \"~a >hunter2\"\n\
        ACL DRYRUN u AUTH hunter2\nAUTH hunter2 u\nACL GETUSER u\nACL LIST\nACL LOG\nSLOWLOG GET 99\nECHO end\n";
    let mut seen = fake.talk(requests).await;
    while !seen.ends_with("\"end\"") {
        seen += &monitor.line().await;
    }
    assert!(seen.contains("(redacted)") && !seen.contains("hunter2"), "{seen}");
}

#[tokio::test]
async fn the_log_groups_equal_denials_and_is_bounded() {
    let fake = fake_with_users();
    administer(&fake, "ACL SETUSER u on >pw +get +publish +multi").await;
    fake.talk("AUTH u pw\nGET k\nGET k\nPUBLISH c m\nMULTI\nDEL k\nAUTH u guess\n")
        .await;
    let log = fake.talk("AUTH root\nACL LOG\n").await.replace("\r\n", " ");
    for entry in [
        ":1 +reason +auth +context +toplevel +object +AUTH +username +u ",
        ":1 +reason +command +context +multi +object +del +username +u ",
        ":1 +reason +channel +context +toplevel +object +c +username +u ",
        ":2 +reason +key +context +toplevel +object +k +username +u ",
    ] {
        assert!(log.contains(entry), "{entry}: {log}");
    }
    let denied: String = (0..200).map(|n| format!("GET {n}\n")).collect();
    fake.talk(format!("AUTH u pw\n{denied}")).await;
    assert!(
        fake.talk("AUTH root\nACL LOG 999\n")
            .await
            .starts_with("+OK\r\n*128\r\n")
    );
    assert!(
        fake.talk("AUTH root\nACL LOG RESET\nACL LOG\n")
            .await
            .ends_with("+OK\r\n*0\r\n")
    );
}

#[tokio::test]
async fn generated_passwords_are_random_hexadecimal_digits() {
    let replies = fake().talk("ACL GENPASS\nACL GENPASS\nACL GENPASS 5\n").await;
    let passwords: Vec<&str> = replies.lines().map(|line| &line[1..]).collect();
    assert_eq!(Vec::from_iter(passwords.iter().map(|one| one.len())), [64, 64, 2]);
    assert!(passwords[0] != passwords[1] && passwords.concat().bytes().all(|byte| byte.is_ascii_hexdigit()));
}
