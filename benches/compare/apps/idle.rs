//! Workers that poll an empty queue. A job is one poll, and its latency is the time beyond the timeout.

use std::net::SocketAddr;
use std::thread;
use std::time::{Duration, Instant};

use support::process::raise_file_limit;
use support::resp::Connection;

use super::Timing;
use crate::servers::{encode, receive};

pub const WORKERS: u32 = 1000;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The connections, each with the time of its pending poll, oldest first.
pub struct Workers(Vec<(Connection, Instant)>);

impl Workers {
    /// Spreads the first polls evenly over one timeout.
    pub fn start(address: SocketAddr) -> Workers {
        raise_file_limit();
        let start = Instant::now();
        let worker = |n| {
            thread::sleep((TIMEOUT * n / WORKERS).saturating_sub(start.elapsed()));
            let mut connection = Connection::tcp(address).unwrap();
            let sent = send_poll(&mut connection);
            (connection, sent)
        };
        Workers((0..WORKERS).map(worker).collect())
    }

    /// Lets each worker time out once and poll again.
    pub fn poll(&mut self) -> Timing {
        let start = Instant::now();
        let latencies = self.0.iter_mut().map(|(connection, sent)| {
            receive(connection);
            let late = sent.elapsed().saturating_sub(TIMEOUT);
            *sent = send_poll(connection);
            late.as_secs_f64()
        });
        Timing {
            latencies: latencies.collect(),
            seconds: start.elapsed().as_secs_f64(),
        }
    }
}

fn send_poll(connection: &mut Connection) -> Instant {
    let request = encode(&["BRPOP", "jobs", &TIMEOUT.as_secs().to_string()]);
    connection.send(request.as_bytes()).unwrap();
    Instant::now()
}
