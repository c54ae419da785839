//! Users that are stored in the cluster.

mod rules;

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::wait::{SOON, wait_for};
use support::workload::meanwhile;

/// The password is `root`.
pub const ADMINISTRATOR: &str = r#"[[auth.users]]
name = "default"
password_hash = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2"
keys = ["*"]
commands = ["+all"]
"#;

fn log_in(cluster: &Cluster, id: u64, credentials: &str) -> Client {
    let mut client = cluster.client(id);
    assert_eq!(
        client.call(&format!("AUTH {credentials}")).unwrap(),
        Reply::ok(),
        "node {id}"
    );
    client
}

fn assert_only_accepts(cluster: &Cluster, id: u64, new: &str, old: &str) {
    let reply = log_in(cluster, id, new).call(&format!("AUTH {old}")).unwrap();
    assert_eq!(reply.code(), Some("WRONGPASS"), "node {id}: {reply:?}");
}

pub fn await_blocked(observer: &mut Client, count: usize) {
    wait_for("blocked clients", SOON, || {
        let clients = observer.call("CLIENT LIST").unwrap().into_texts();
        (clients.concat().matches(" flags=b ").count() == count).then_some(())
    });
}

#[test]
fn a_blocked_client_gets_no_element_after_its_right_is_revoked() {
    let cluster = Cluster::builder(1).users(ADMINISTRATOR, "AUTH root").start();
    let mut admin = log_in(&cluster, cluster.leader(), "root");
    for (change, denial) in [
        ("ACL SETUSER app ~more", None),
        ("ACL SETUSER app resetkeys", Some("NOPERM")),
        ("ACL SETUSER app db=1", Some("NOPERM")),
        ("ACL DELUSER app", Some("NOAUTH")),
    ] {
        wait_for("the feature level for users", SOON, || {
            (admin.call("ACL SETUSER app reset on >pw ~q +@all").unwrap() == Reply::ok()).then_some(())
        });
        let mut app = log_in(&cluster, 1, "app pw");
        app.send("BLPOP q 0").unwrap();
        await_blocked(&mut admin, 1);
        for request in ["MULTI", change, "LPUSH q x", "EXEC"] {
            assert_eq!(admin.call(request).unwrap().code(), None, "{request}");
        }
        let code = app.receive().unwrap().code().map(str::to_owned);
        // A connection that is already closing gives that as the reason.
        let is_closing = change.contains("DELUSER") && code.as_deref() == Some("ERR");
        assert!(code.as_deref() == denial || is_closing, "{change}: {code:?}");
        assert_eq!(
            admin.call("DEL q").unwrap(),
            Reply::Integer(denial.is_some().into()),
            "{change}"
        );
    }
}

#[test]
fn one_command_changes_a_password_on_every_node() {
    let builder = Cluster::builder(3).users(ADMINISTRATOR, "AUTH root");
    let mut cluster = builder.proxied().steady().start();
    let (ids, leader, away) = (cluster.ids(), cluster.leader(), cluster.follower());
    let mut admin = log_in(&cluster, leader, "root");
    wait_for("the feature level for users", SOON, || {
        (admin.call("ACL SETUSER app on >first +@all").unwrap() == Reply::ok()).then_some(())
    });

    // Each node adds a pattern at the same time, and then needs it for its load.
    let mut admins: Vec<Client> = ids.iter().map(|id| log_in(&cluster, *id, "root")).collect();
    for (n, admin) in admins.iter_mut().enumerate() {
        admin.send(&format!("ACL SETUSER app ~count/{n}")).unwrap();
    }
    assert!(
        admins
            .iter_mut()
            .all(|admin| admin.receive().unwrap() == Reply::ok())
    );
    let clients = Vec::from_iter(
        ids.iter()
            .map(|id| Mutex::new(log_in(&cluster, *id, "app first"))),
    );
    let counts = [0; 3].map(AtomicUsize::new);
    let increment = |n: usize| {
        let reply = clients[n]
            .lock()
            .unwrap()
            .call(&format!("INCR count/{n}"))
            .unwrap();
        assert_eq!(reply, Reply::Integer(counts[n].fetch_add(1, Relaxed) as i64 + 1));
    };
    let await_load = || {
        for count in &counts {
            let before = count.load(Relaxed);
            wait_for("more writes", SOON, || {
                (count.load(Relaxed) > before + 3).then_some(())
            });
        }
    };
    meanwhile(3, increment, || {
        await_load();
        assert_eq!(admin.call("ACL SETUSER app <first >second").unwrap(), Reply::ok());
        ids.iter()
            .for_each(|id| assert_only_accepts(&cluster, *id, "app second", "app first"));
        await_load();
    });

    // A node that misses a change stops trusting what it knows, also after a restart.
    let mut reader = log_in(&cluster, away, "app second");
    assert_eq!(reader.call("READ STALE").unwrap(), Reply::ok());
    cluster.proxy().set_cut(away, cluster.ids(), true);
    assert_eq!(
        admin.call("ACL SETUSER app resetpass >third").unwrap(),
        Reply::ok()
    );
    assert!(cluster.call(away, "AUTH app second").refused());
    wait_for("the end of stale reads", SOON, || {
        (reader.call("GET count/0").unwrap().code() == Some("CLUSTERDOWN")).then_some(())
    });
    cluster.kill_9(away);
    cluster.restart(away);
    cluster.answering(away);
    assert!(cluster.call(away, "AUTH app second").refused());
    log_in(&cluster, away, "root");
    cluster.proxy().mend_all();
    cluster.caught_up(away);
    assert_only_accepts(&cluster, away, "app third", "app second");

    // A revoked right ends a blocked command, and applies to the request behind it.
    let mut idle = log_in(&cluster, away, "app third");
    idle.send("DEL count/0\nBLPOP count/0 0\nDEL count/1").unwrap();
    assert_eq!(idle.receive().unwrap(), Reply::Integer(1));
    await_blocked(&mut log_in(&cluster, away, "root"), 1);
    assert_eq!(admin.call("ACL SETUSER app resetkeys").unwrap(), Reply::ok());
    for _ in 0..2 {
        assert_eq!(idle.receive().unwrap().code(), Some("NOPERM"));
    }
    assert_eq!(admin.call("ACL DELUSER app").unwrap(), Reply::Integer(1));
    assert_eq!(
        idle.receive().unwrap_err().kind(),
        std::io::ErrorKind::UnexpectedEof
    );
}
