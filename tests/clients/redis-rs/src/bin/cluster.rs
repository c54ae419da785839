// cluster.rs: redis-rs with its features "cluster" and "tls-rustls", and rustls with "ring"
use std::time::Duration;
use std::{env, fs};

use redis::cluster::ClusterClient;
use redis::{Commands, TlsCertificates};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let addresses = env::var("RAFTLINE_ADDR")?;
    let nodes = addresses.split(',').map(|address| format!("rediss://{address}"));
    let client = ClusterClient::builder(nodes)
        .username(env::var("RAFTLINE_USER")?)
        .password(env::var("RAFTLINE_PASSWORD")?)
        .certs(TlsCertificates {
            client_tls: None,
            root_cert: Some(fs::read(env::var("RAFTLINE_CA")?)?),
        })
        .connection_timeout(Duration::from_secs(1))
        .response_timeout(Duration::from_secs(5))
        .build()?;
    let visits: u64 = client.get_connection()?.incr("app/visits", 1)?;
    println!("{visits}");
    Ok(())
}
