//! The password also protects the peer port.

use std::path::Path;

use support::client::Reply;
use support::tools::raftline;
use support::wait::{SOON, wait_for};
use support::workload::{put, put_eventually};

use super::{NO_PERSISTENCE, Server, syncs};

const PASSWORD: &str = "--requirepass secret";
const UNPROVEN: &str = "has not proved that it has the password";

fn grow(program: &Path, flags: &str) -> [Server; 3] {
    let mut servers = [(); 3].map(|()| Server::new(&format!("{NO_PERSISTENCE} {flags}")));
    for (id, server) in (1..).zip(&mut servers) {
        server.program = program.into();
        if id == 1 {
            put(&mut server.start(), "SET k v");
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

/// Restarts the last member with these flags. It must get no connection, in either direction.
fn assert_excluded(servers: &mut [Server; 3], flags: &str) {
    servers[2].kill();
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
    let identity = std::fs::read_to_string(servers[0].path("raftline/raftline.identity"));
    assert!(identity.unwrap().contains("fsync = always"));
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

/// `old` is a release that cannot prove the password.
pub fn check_upgrade_from(old: &Path) {
    let mut servers = grow(old, PASSWORD);
    for upgraded in 0..3 {
        servers[upgraded].program = raftline();
        servers[upgraded].spawn();
        for server in &servers {
            put_eventually(&mut server.client(), "SET k w");
        }
    }
    wait_for("the next level", SOON, || {
        let status = format!("{:?}", servers[0].client().call("STATUS"));
        (!status.contains("feature level: 5")).then_some(())
    });
    assert_excluded(&mut servers, "");

    // Claiming to be that release opens neither an upgraded node, even before it has a leader, nor a new one.
    servers.iter_mut().for_each(Server::kill);
    let mut new = Server::new(PASSWORD);
    new.allow_peers(2);
    for target in [&mut servers[1], &mut new] {
        target.spawn();
        let mut other = Server::new("");
        other.program = old.into();
        put_eventually(&mut other.start(), &target.addition(2));
        other.wait_for_log(UNPROVEN);
    }
}

#[test]
fn the_passwords_of_all_declared_users_protect_the_peer_port() {
    let users = |admin| format!("--user default on >secret ~* +@all --user admin on >{admin} ~* +@all");
    assert_excluded(&mut grow(&raftline(), &users("one")), &users("other"));
}
