//! The password also protects the peer port.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use support::client::{Client, Reply};
use support::tools::raftline;
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually};

use super::{NO_PERSISTENCE, Server, syncs};

const PASSWORD: &str = "--requirepass secret";
const SECRET: &str = "raftline/peer-secret";
const UNPROVEN: &str = "has not proved that it has the password";

fn grow(program: &Path, flags: &str) -> [Server; 3] {
    let mut servers = [(); 3].map(|()| Server::new(&format!("{NO_PERSISTENCE} {flags}")));
    for (id, server) in (1..).zip(&mut servers) {
        server.program = program.into();
        if id == 1 {
            let mut client = server.start();
            put(&mut client, "SET k v");
            put(&mut client, "SAVE");
        }
        server.allow_peers(id);
        server.spawn();
    }
    for (id, server) in (1..).zip(&servers) {
        put_eventually(
            &mut servers[0].client(),
            &format!("{} VOTER", server.addition(id)),
        );
        assert_eq!(server.client().call("GET k").unwrap(), Reply::text("v"));
        assert!(syncs(&mut server.client()));
    }
    servers
}

/// Waits until all members have the same secret, and returns it.
fn stored_secret(servers: &[Server; 3]) -> Vec<u8> {
    wait_for("one secret on all members", SOON, || {
        let [first, second, third] = servers
            .each_ref()
            .map(|server| fs::read(server.path(SECRET)).ok());
        first.filter(|first| [second, third].iter().all(|other| other.as_ref() == Some(first)))
    })
}

/// Restarts the last member with these flags and without the stored secret.
fn assert_excluded(servers: &mut [Server; 3], flags: &str) {
    servers[2].kill();
    fs::remove_file(servers[2].path(SECRET)).ok();
    assert_stays_out(servers, flags);
}

/// Starts the last member with these flags. It must get no connection, in either direction.
fn assert_stays_out(servers: &mut [Server; 3], flags: &str) {
    servers[0].start();
    servers[2].flags = flags.into();
    servers[2].spawn();
    servers[2].wait_for_log(&format!("rejected by the peer: node 3 {UNPROVEN} of node 1"));
    wait_for("a rejection by the dialing side", SOON, || {
        let log = servers[0].log();
        log.lines()
            .any(|line| line.contains("failed to connect") && line.contains(UNPROVEN))
            .then_some(())
    });
}

#[test]
fn only_nodes_with_the_password_are_peers() {
    let mut servers = grow(&raftline(), PASSWORD);
    assert_excluded(&mut servers, "");
    assert_excluded(&mut servers, "--requirepass other");
    servers[2].flags = PASSWORD.into();
    put_eventually(&mut servers[2].start(), "SET k w");
    // A node that has run without syncing would not repair itself.
    let identity = fs::read_to_string(servers[0].path("raftline/raftline.identity"));
    assert!(identity.unwrap().contains("fsync = always"));
}

#[test]
fn passwords_change_one_node_at_a_time() {
    let mut servers = grow(&raftline(), PASSWORD);
    stored_secret(&servers);
    let users = "--user default on >secret ~* +@all --user app on >more ~* +@all";
    for (flags, password) in [("--requirepass new", "new"), ("", ""), (users, "secret")] {
        for (id, server) in (1..).zip(&mut servers) {
            server.flags = flags.into();
            server.spawn();
            let is_mixed = id < 3 && flags.contains("new");
            wait_for("a write through the restarted node", SOON, || {
                let mut client = Client::connect(server.host.address(0), SOON).ok()?;
                client.call(&format!("AUTH {password}")).ok()?;
                (client.call("SET k w").ok()? == Reply::ok()).then_some(())?;
                // The secret is all that the members share now.
                assert!(!is_mixed || client.call("RAFT ROTATE").unwrap().code() == Some("ERR"));
                Some(())
            });
        }
    }
}

#[test]
fn a_rotation_excludes_the_former_secret_and_no_other_file_has_it() {
    let mut servers = grow(&raftline(), PASSWORD);
    let former = stored_secret(&servers);
    put_eventually(&mut servers[1].client(), "RAFT ROTATE");
    let secret = fs::read(servers[2].path(SECRET)).unwrap();
    assert!(secret != former && secret == stored_secret(&servers));

    let mut client = servers[0].client();
    put_eventually(&mut client, "RAFT SNAPSHOT");
    assert_eq!(
        client.call("RAFT BACKUP READ peer-secret 0 99").unwrap(),
        Reply::Nothing
    );
    let (key, mut paths) = (&secret[8..], vec![servers[0].path("")]);
    while let Some(path) = paths.pop() {
        match fs::read_dir(&path) {
            Ok(entries) => paths.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) if path.ends_with(SECRET) => {
                assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600)
            }
            Err(_) => {
                let content = fs::read(&path).unwrap_or_default();
                assert!(memchr::memmem::find(&content, key).is_none(), "{path:?}");
            }
        }
    }

    servers[2].kill();
    fs::write(servers[2].path(SECRET), former).unwrap();
    assert_stays_out(&mut servers, "--requirepass other");
    let reply = servers[0].client().call("RAFT ROTATE").unwrap();
    assert_eq!(reply.code(), Some("ERR"), "{reply:?}");
    assert_eq!(fs::read(servers[0].path(SECRET)).unwrap(), secret);

    // The password admits it again, and it then gets the current secret.
    servers[2].flags = PASSWORD.into();
    servers[2].start();
    assert_eq!(stored_secret(&servers), secret);
}

#[test]
fn a_member_writes_its_deleted_secret_again() {
    let mut servers = grow(&raftline(), PASSWORD);
    let secret = stored_secret(&servers);
    // A start copies the file at once.
    put_eventually(&mut servers[2].start(), "SET k w");
    servers[..2].iter_mut().for_each(Server::kill);
    fs::remove_file(servers[2].path(SECRET)).unwrap();
    assert_eq!(stored_secret(&servers), secret);
}

#[test]
fn a_request_for_encrypted_replication_allows_no_plain_peer_port() {
    for flags in ["--tls-replication yes", "--tls-cluster yes"] {
        let mut server = Server::new(&format!("{NO_PERSISTENCE} {flags}"));
        put(&mut server.start(), "SET k v");
        server.allow_peers(1);
        server.spawn();
        server.wait_for_log("do not encrypt the traffic between nodes");
    }
}

pub fn upgrade_from(old: &Path) {
    let mut servers = grow(old, PASSWORD);
    for upgraded in 0..3 {
        servers[upgraded].program = raftline();
        servers[upgraded].spawn();
        for server in &servers {
            put_eventually(&mut server.client(), "SET k w");
        }
    }
    stored_secret(&servers);
    assert_excluded(&mut servers, "");
}

#[test]
fn the_passwords_of_all_declared_users_protect_the_peer_port() {
    let users = |admin| format!("--user default on >secret ~* +@all --user admin on >{admin} ~* +@all");
    assert_excluded(&mut grow(&raftline(), &users("one")), &users("other"));
}
