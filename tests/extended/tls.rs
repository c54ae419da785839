//! TLS, between nodes and for clients, with certificates that are made here.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use support::cluster::{Cluster, Host};
use support::process::raise_file_limit;
use support::wait::{SOON, wait_for, wait_until};
use support::workload::put_eventually;
use tempfile::TempDir;
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore};

use crate::backup::tool;
use crate::health::wait_for_status;

/// An authority, and files of what it has signed.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: TempDir,
}

impl Authority {
    pub(crate) fn new() -> Authority {
        let mut params = CertificateParams::new(vec![]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let folder = TempDir::new().unwrap();
        fs::write(
            folder.path().join("ca.pem"),
            params.self_signed(&key).unwrap().pem(),
        )
        .unwrap();
        Authority {
            issuer: Issuer::new(params, key),
            folder,
        }
    }

    pub(crate) fn path(&self, name: &str) -> String {
        self.folder.path().join(name).to_str().unwrap().into()
    }

    /// A certificate for the address of all nodes of this process, and the files of a port that shows it.
    pub(crate) fn files(&self) -> String {
        self.files_for(Host::reserve().address(0).ip().to_string())
    }

    pub(crate) fn files_for(&self, host: String) -> String {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![host]).unwrap();
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path("cert.pem"), certificate.pem()).unwrap();
        fs::write(self.path("key.pem"), key.serialize_pem()).unwrap();
        format!(
            "cert = {:?}, key = {:?}",
            self.path("cert.pem"),
            self.path("key.pem")
        )
    }

    /// The same for a port that wants a certificate of this authority.
    fn mutual(&self) -> String {
        format!("{}, ca = {:?}", self.files(), self.path("ca.pem"))
    }
}

#[test]
fn nodes_accept_only_peers_signed_by_their_ca() {
    let ours = Authority::new();
    let files = ours.mutual();
    let mut cluster = Cluster::builder(3)
        .set("tls", &format!("peer = {{ {files} }}"))
        .start();
    let mut client = cluster.client(cluster.follower());
    put_eventually(&mut client, "SET a 1");
    cluster.whole();

    let (stranger, others) = (cluster.follower(), Authority::new());
    let theirs = others.mutual();
    cluster.kill_9(stranger);
    cluster.reconfigure(stranger, &files, &theirs);
    cluster.restart(stranger);
    cluster.told(stranger, &["failed to connect", "certificate"]);
    put_eventually(&mut cluster.client(cluster.leader()), "SET a 2");
    assert_eq!(cluster.call(stranger, "GET a").code(), Some("CLUSTERDOWN"));

    cluster.kill_9(stranger);
    cluster.reconfigure(stranger, &theirs, &files);
    let section = format!("peer = {{ {files} }}");
    cluster.reconfigure(stranger, &section, "# no peer TLS");
    cluster.restart(stranger);
    cluster.told(stranger, &["failed to connect", "the peer uses TLS"]);
    cluster.told(
        cluster.leader_among(&cluster.ids_without(stranger)),
        &["failed to connect", "no TLS on this port"],
    );

    cluster.kill_9(stranger);
    cluster.reconfigure(stranger, "# no peer TLS", &section);
    cluster.restart(stranger);
    cluster.whole();
}

#[test]
fn a_node_joins_only_with_a_certificate_for_its_host() {
    let ours = Authority::new();
    ours.files_for("other.example".into());
    for name in ["cert.pem", "key.pem"] {
        fs::rename(ours.path(name), ours.path(&format!("misnamed-{name}"))).unwrap();
    }
    let mut cluster = Cluster::builder(3)
        .set("cluster", "auto_join = true")
        .set("tls", &format!("peer = {{ {} }}", ours.mutual()))
        .start();
    cluster.whole();
    let (wiped, other) = (3, 1);
    cluster.kill_9(wiped);
    cluster.wipe(wiped);
    for name in ["cert.pem", "key.pem"] {
        cluster.reconfigure(wiped, name, &format!("misnamed-{name}"));
    }
    cluster.restart(wiped);
    cluster.told(other, &["join rejected", "does not identify node 3"]);

    cluster.kill_9(wiped);
    cluster.reconfigure(wiped, "misnamed-", "");
    cluster.restart(wiped);
    cluster.whole();
}

#[test]
fn clients_use_tls_where_it_is_configured() {
    let (first, second) = (Authority::new(), Authority::new());
    let mut cluster = Cluster::start(1);
    let (address, ca) = (cluster.client_address(1).to_string(), first.path("ca.pem"));
    for subcommand in [&["cli", "PING"][..], &["status"], &["bench"]] {
        let said = tool(
            &[
                &subcommand[..1],
                &["--addr", &address, "--ca", &ca],
                &subcommand[1..],
            ]
            .concat(),
        )
        .1;
        assert!(said.contains("has no TLS on this port"), "{said}");
    }
    cluster.terminate(1);
    let files = first.files();
    let section = format!("[tls]\nclient = {{ {files} }}\n[cluster]");
    cluster.reconfigure(1, "[cluster]", &section);
    cluster.restart(1);
    let address = cluster.client_address(1);
    let cli = |authority: &Authority, words: &[&str]| {
        let (address, ca) = (address.to_string(), authority.path("ca.pem"));
        tool(&[&["cli", "--addr", &address, "--ca", &ca], words].concat()).1
    };
    wait_until("a write", SOON, || match cli(&first, &["SET", "a", "1"]) {
        said if said == "OK\n" => Ok(()),
        said => Err(said),
    });
    assert_eq!(cli(&first, &["GET", "a"]), "1\n");
    let said = cli(&second, &["GET", "a"]);
    assert!(said.contains("certificate"), "{said}");

    for subcommand in ["status", "bench"] {
        let said = tool(&[subcommand, "--addr", &address.to_string()]).1;
        assert!(said.contains("this port requires TLS"), "{said}");
    }

    // Somebody with netcat.
    let mut plain = TcpStream::connect(address).unwrap();
    plain.write_all(b"GET a\n").unwrap();
    let mut said = String::new();
    plain.read_to_string(&mut said).unwrap();
    assert!(said.starts_with("-ERR this port requires TLS"), "{said}");

    // New files, and the same process.
    cluster.reconfigure(1, &files, &second.files());
    cluster.reload(1);
    wait_for("the new certificate", SOON, || {
        (cli(&second, &["GET", "a"]) == "1\n").then_some(())
    });
    assert_ne!(cli(&first, &["GET", "a"]), "1\n");
    cluster.reconfigure(1, &second.path("key.pem"), "/no/such/file");
    cluster.reload(1);
    cluster.told(1, &["not reloaded", "/no/such/file"]);
    assert_eq!(cli(&second, &["GET", "a"]), "1\n", "all stays as it was");
}

/// Opens all connections, and then sends the first message of a TLS handshake on each.
fn start_handshakes(address: SocketAddr, count: usize) -> Vec<TcpStream> {
    #[allow(deprecated)] // As in src/net/tls.rs.
    let config = ClientConfig::builder()
        .with_root_certificates(RootCertStore::empty())
        .with_no_client_auth();
    let mut session = ClientConnection::new(Arc::new(config), "node.example".try_into().unwrap()).unwrap();
    let mut hello = Vec::new();
    session.write_tls(&mut hello).unwrap();
    let mut clients = Vec::from_iter((0..count).map(|_| TcpStream::connect(address).unwrap()));
    for client in &mut clients {
        client.set_read_timeout(Some(SOON)).unwrap();
        client.write_all(&hello).unwrap();
    }
    clients
}

fn is_answered(mut client: &TcpStream) -> bool {
    client.read(&mut [0]).is_ok_and(|bytes| bytes > 0)
}

#[test]
fn a_burst_of_handshakes_causes_no_election() {
    raise_file_limit();
    let authority = Authority::new();
    let tls = format!("client = {{ {} }}", authority.files());
    let cluster = Cluster::builder(3).alone().set("tls", &tls).start();
    let (leader, term) = (cluster.leader(), cluster.whole().term);
    let clients = start_handshakes(cluster.client_address(leader), 2000);
    assert!(clients.iter().all(is_answered));
    assert_eq!(cluster.whole().term, term);
}

#[test]
#[cfg(target_os = "linux")]
fn a_client_that_gives_up_in_the_queue_gets_no_signature() {
    raise_file_limit();
    let authority = Authority::new();
    let tls = format!("client = {{ {} }}", authority.files());
    let mut cluster = Cluster::builder(1).set("tls", &tls).start();
    // A running node could keep up with the clients, and would then have no queue.
    cluster.stop(1);
    let clients = start_handshakes(cluster.client_address(1), 1000);
    cluster.cont(1);
    let (first, queued) = clients.split_at(50);
    assert!(first.iter().all(is_answered));
    for client in queued {
        client.shutdown(Shutdown::Write).unwrap();
    }
    // The node answers those that it has reached meanwhile, and takes those that it has yet to accept for probes.
    assert!(!queued.iter().all(is_answered));
}

#[test]
fn a_probe_that_half_closes_gets_a_response() {
    let authority = Authority::new();
    let tls = format!("client = {{ {} }}", authority.files());
    let mut cluster = Cluster::builder(1).set("tls", &tls).start();
    cluster.stop(1);
    let clients = start_handshakes(cluster.client_address(1), 1);
    clients[0].shutdown(Shutdown::Write).unwrap();
    cluster.cont(1);
    assert!(is_answered(&clients[0]));
}

#[test]
fn a_certificate_for_another_host_does_not_identify_a_member() {
    let authority = Authority::new();
    let peer = format!("peer = {{ {} }}", authority.mutual());
    let mut cluster = Cluster::builder(2).set("tls", &peer).start();
    cluster.whole();
    cluster.kill_9(2);
    authority.files_for("app.example".into());
    cluster.restart(2);
    wait_for_status(
        &cluster,
        2,
        "node 1 rejects this node: the certificate does not identify node 2",
    );
    wait_for_status(&cluster, 2, "tls.peer.cert fails new connections");

    cluster.reconfigure(
        1,
        &peer,
        &format!("{peer}\nclient = {{ {} }}", authority.mutual()),
    );
    let (_, checked) = tool(&[
        "check-config",
        cluster.folder().join("node1.toml").to_str().unwrap(),
    ]);
    assert!(checked.contains("share a certificate authority"), "{checked}");
}
