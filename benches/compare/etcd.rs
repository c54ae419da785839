//! Three nodes of etcd, and a load for them: Put and linearizable Range.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use prost::Message;
use raftline::unstable::base::rng::Rng;
use rustix::time::{ClockId, clock_gettime};
use support::proxy::Proxy;

use crate::grpc::{Connection, Method};
use crate::processes::{Process, free_ports, wait_for_listener};
use crate::{Load, Run, Subject, WARM_UP, median};

/// etcd refuses writes when its file is larger, and keeps every value that a key ever had.
const QUOTA_BYTES: &str = "8589934592";

/// Offsets from a node's client port.
const PEER_OFFSET: u16 = 1;
const RELAY_OFFSET: u16 = 2;

const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";

/// What is read and written of etcd's messages, by its numbers for the fields; what is unknown is skipped.
#[derive(Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// Linearizable, since field 7 (serializable) is not set.
#[derive(Message)]
struct RangeRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
}

#[derive(Message)]
struct RangeResponse {
    /// How many keys there are.
    #[prost(int64, tag = "4")]
    count: i64,
}

#[derive(Message)]
struct Empty {}

#[derive(Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

/// `None` where there is no `etcd`.
pub fn start(folder: &Path, rtt: Duration) -> Option<Subject> {
    let base = free_ports();
    let relay = (!rtt.is_zero()).then(|| relay(base, rtt));
    let advertised = if relay.is_some() {
        RELAY_OFFSET
    } else {
        PEER_OFFSET
    };
    let nodes: Vec<Process> = (0..3)
        .map(|n| spawn(folder, base, advertised, n))
        .collect::<Option<_>>()?;
    let ports: Vec<u16> = (0..3).map(|n| client_port(base, n)).collect();
    ports.iter().copied().for_each(wait_for_listener);
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    Some(Subject {
        name: "etcd, 3 nodes",
        run: Box::new(move |load, duration| {
            let _run = (&nodes, &relay);
            runtime.block_on(async {
                let leader = leader(&ports).await;
                let port = *ports
                    .iter()
                    .find(|port| (**port != leader) == load.at_follower)
                    .unwrap();
                measure(port, load, duration).await
            })
        }),
    })
}

fn client_port(base: u16, n: u16) -> u16 {
    base + 3 * n
}

fn relay(base: u16, rtt: Duration) -> Proxy {
    let address = |n: u16, offset: u16| SocketAddr::from(([127, 0, 0, 1], client_port(base, n) + offset));
    let routes = [0, 1, 2].map(|n| {
        (
            u64::from(n) + 1,
            address(n, RELAY_OFFSET),
            address(n, PEER_OFFSET),
        )
    });
    let relay = Proxy::for_any_protocol(&routes);
    relay.set_round_trip(rtt);
    relay
}

fn spawn(folder: &Path, base: u16, advertised: u16, n: u16) -> Option<Process> {
    let url = |port: u16| format!("http://127.0.0.1:{port}");
    let name = |n: u16| format!("etcd-{n}");
    let (client, peer) = (url(client_port(base, n)), |n: u16| {
        url(client_port(base, n) + advertised)
    });
    let members: Vec<String> = (0..3).map(|n| format!("{}={}", name(n), peer(n))).collect();
    let child = Command::new("etcd")
        .args(["--name", &name(n), "--quota-backend-bytes", QUOTA_BYTES])
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args(["--listen-peer-urls", &url(client_port(base, n) + PEER_OFFSET)])
        .args(["--initial-advertise-peer-urls", &peer(n)])
        .args(["--initial-cluster", &members.join(","), "--data-dir"])
        .arg(folder.join(name(n)))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn();
    child.ok().map(Process)
}

/// The client port of the node that leads, once there is one.
async fn leader(ports: &[u16]) -> u16 {
    const PAUSE: Duration = Duration::from_millis(50);
    let deadline = Instant::now() + Duration::from_secs(30);
    while Instant::now() < deadline {
        for port in ports {
            if leads(*port).await.unwrap_or(false) {
                return *port;
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
    panic!("etcd elects no leader")
}

async fn leads(port: u16) -> anyhow::Result<bool> {
    let connection = Connection::open(port).await?;
    let status: StatusResponse = connection.call(&Method::new(port, STATUS), &Empty {}).await?;
    Ok(status
        .header
        .is_some_and(|header| header.member_id == status.leader))
}

/// Latencies in µs of what was answered in the time that counts.
struct Record {
    begin: Instant,
    end: Instant,
    latencies_us: RefCell<Vec<f64>>,
}

impl Record {
    fn add(&self, sent: Instant, now: Instant) {
        if (self.begin..self.end).contains(&now) {
            self.latencies_us
                .borrow_mut()
                .push((now - sent).as_secs_f64() * 1e6);
        }
    }
}

/// A closed loop on so many connections, each with so many streams of one request after the other.
async fn measure(port: u16, load: Load, duration: Duration) -> Run {
    let connections = (0..load.connections).map(|_| Connection::open(port));
    let connections = try_join_all(connections).await.unwrap();
    let begin = Instant::now() + WARM_UP;
    let record = Record {
        begin,
        end: begin + duration,
        latencies_us: RefCell::default(),
    };
    let streams = connections
        .iter()
        .flat_map(|connection| std::iter::repeat_n(connection, load.depth))
        .enumerate()
        .map(|(seed, connection)| ask_until_the_end(connection, port, load, seed as u64, &record));
    let cpu_before = cpu_time();
    join_all(streams).await;
    let latencies = record.latencies_us.into_inner();
    Run {
        rate: latencies.len() as f64 / duration.as_secs_f64(),
        p50_us: median(latencies.into_iter()),
        client_percent: 100.0 * (cpu_time() - cpu_before).as_secs_f64() / (WARM_UP + duration).as_secs_f64(),
    }
}

async fn ask_until_the_end(connection: &Connection, port: u16, load: Load, seed: u64, record: &Record) {
    let mut rng = Rng::new(seed);
    let value: Bytes = (0..load.value_bytes)
        .map(|_| b'a' + rng.below(26) as u8)
        .collect();
    let (put, range) = (Method::new(port, PUT), Method::new(port, RANGE));
    while Instant::now() < record.end {
        let key = Bytes::from(format!("key:{:012}", rng.below(load.keys)));
        let sent = Instant::now();
        if load.reads {
            let found: RangeResponse = connection.call(&range, &RangeRequest { key }).await.unwrap();
            assert!(found.count <= 1, "{found:?}");
        } else {
            let value = value.clone();
            let _: Empty = connection.call(&put, &PutRequest { key, value }).await.unwrap();
        }
        record.add(sent, Instant::now());
    }
}

/// Processor time of this process so far.
fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap()
}
