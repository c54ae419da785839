//! What reaches a connection from other databases. `tests/transcripts/databases.txt` has the commands themselves.

use super::*;
use crate::kv::{Code, DbIndex};

/// `app` may run every command on every key, in databases 1 and 2.
fn fake_with_limited_user() -> Fake {
    let (fake, mut users) = (fake_with_users(), users());
    (users[0].keys, users[0].commands) = (users[1].keys.clone(), users[1].commands.clone());
    users[0].databases = Some([1, 2].map(|n| DbIndex::new(n).unwrap()).into());
    fake.service.set_users(Some(users));
    fake
}

#[tokio::test]
async fn a_limited_user_reaches_no_other_database() {
    let fake = fake_with_limited_user();
    let ask = async |request: &str| fake.talk(format!("AUTH app secret\n{request}\n")).await;
    let in_zero = "GET k, SET k v, ONCE t DEL k, BLPOP k 1, KEYS *, SCAN 0, RANDOMKEY, DBSIZE, FLUSHDB, \
        WATCH k, FEED PREFIX k, PREFIX k, OBJECT ENCODING k, LEASE INFO 1, MOVE k 1, FCALL f 0, \
        EVAL \"return(redis.call('GET','k'))\" 0, EVAL \"return(1)\" 0, MULTI\nGET k";
    let in_one = "SELECT 0, SELECT 3, MOVE k 0, COPY k l DB 3, SWAPDB 1 0, SWAPDB 0 1, FLUSHALL, MONITOR, RAFT BACKUP, \
        FUNCTION LOAD x, FUNCTION RESTORE x, FUNCTION DELETE x, FUNCTION FLUSH, FUNCTION STATS, FUNCTION KILL, \
        SLOWLOG GET, SCRIPT FLUSH, PUBLISH __keyspace@0__:k set, EVAL \"return(redis.call('SELECT',0))\" 0, \
        EVAL \"return(redis.call('FLUSHALL'))\" 0, MULTI\nSELECT 0";
    let in_one = in_one.split(", ").map(|request| format!("SELECT 1\n{request}"));
    for request in in_zero.split(", ").map(String::from).chain(in_one) {
        let replies = ask(&request).await;
        let last = replies.lines().last().unwrap();
        assert!(last.contains("has no permissions to"), "{request}: {replies}");
    }
    let allowed = ask("MULTI\nSELECT 1\nSET k v\nEXEC\nMOVE k 2\nSWAPDB 1 2\nGET k\nFLUSHDB").await;
    assert!(
        allowed.ends_with("*2\r\n+OK\r\n+OK\r\n:1\r\n+OK\r\n+v\r\n+OK\r\n"),
        "{allowed}"
    );
}

#[tokio::test]
async fn notifications_name_their_database_and_reach_only_its_users() {
    let fake = fake_with_limited_user();
    let mut client = fake.connect();
    client
        .write_all(b"AUTH app secret\nPSUBSCRIBE __keyspace@*\n")
        .await
        .unwrap();
    read_lines(&mut client, 5).await;
    fake.talk("AUTH root\nCONFIG SET notify-keyspace-events KA\nSET k v\nMOVE k 1\n")
        .await;
    assert_eq!(
        read_lines(&mut client, 5).await,
        ">4 +pmessage +__keyspace@* +__keyspace@1__:k +move_to"
    );
}

#[tokio::test]
async fn more_databases_can_be_added() {
    let replies = fake()
        .talk("CONFIG SET databases 17\nSELECT 16\nSET k v\nCONFIG GET databases\n")
        .await;
    assert_eq!(replies, "+OK\r\n+OK\r\n+OK\r\n*2\r\n+databases\r\n+17\r\n");
}

#[tokio::test]
async fn several_replicated_settings_change_together_or_not_at_all() {
    let fake = fake();
    let names = [
        "databases",
        "notify-keyspace-events",
        "redeliver-keys",
        "stream-node-max-entries",
        "timeout",
    ];
    let values = async || {
        let replies = fake
            .talk(names.map(|name| format!("CONFIG GET {name}\n")).concat())
            .await;
        replies.lines().skip(2).step_by(3).collect::<String>()
    };
    let set = "CONFIG SET databases 20 redeliver-keys q* timeout 9 notify-keyspace-events xE \
               stream-node-max-entries 5\n";
    assert_eq!(fake.talk(set).await, "+OK\r\n");
    assert_eq!(values().await, "+20+xE+q*+5+9");

    for (pairs, cause) in [
        (
            "redeliver-keys r timeout 8 databases 19",
            "between the current 20",
        ),
        ("databases 21 stream-node-max-entries 101", "between 1 and 100"),
        ("databases 21 notify-keyspace-events ?", "Invalid event class"),
        ("databases 21 redeliver-keys r timeout x", "'timeout'"),
        (
            "databases 21 redeliver-keys r databases 22",
            "duplicate parameter",
        ),
    ] {
        let error = fake.talk(format!("CONFIG SET {pairs}\n")).await;
        assert!(error.starts_with("-ERR") && error.contains(cause), "{error}");
        assert_eq!(values().await, "+20+xE+q*+5+9", "{pairs}");
    }

    let replies = fake
        .talk("MULTI\nCONFIG SET databases 21 redeliver-keys r\nEXEC\n")
        .await;
    assert_eq!(replies, "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n");
    assert_eq!(values().await, "+21+xE+r+5+9");
}

#[tokio::test]
async fn select_fails_only_if_the_cluster_is_known_to_lack_the_database() {
    for (code, expected) in [(Code::ClusterDown, "+OK"), (Code::Err, "-ERR no")] {
        let (mut client, mut queue) = connect_to_queue();
        client.write_all(b"SELECT 1\n").await.unwrap();
        reply_to_all(&queue.recv_tasks().await.unwrap(), &Reply::error(code, "no"));
        assert_eq!(read_line(&mut client).await, expected);
    }
}
