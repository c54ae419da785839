//! The Cluster client of redis-rs on three shards. `tests/compat/shards/clients.rs` describes a round.

use std::{env, fs};

use redis::cluster::{ClusterClient, ClusterConnection};
use redis::{Client, Commands, ConnectionLike, RedisResult, Script, TlsCertificates};

const TAGS: [&str; 3] = ["{a}", "{b}", "{c}"];

fn round(cluster: &mut ClusterConnection, node: &Client, number: usize) -> RedisResult<()> {
    for tag in TAGS {
        let [key, first, second, queue] = ["", ":1", ":2", ":queue"].map(|end| format!("{tag}redis-rs{end}"));
        let () = cluster.set(&key, number)?;
        let read = Script::new("return redis.call('GET', KEYS[1])");
        let values: [usize; 2] = [cluster.get(&key)?, read.key(&key).invoke(cluster)?];
        assert_eq!(values, [number; 2]);
        // The blocking Cluster client takes a transaction only in its packed form.
        let transaction = redis::pipe()
            .atomic()
            .incr(first, 1)
            .incr(second, 1)
            .get_packed_pipeline();
        let reply = cluster.req_packed_commands(&transaction, 3, 1)?.remove(0);
        let (one, other): (u64, u64) = redis::from_redis_value(reply.extract_error()?)?;
        assert_eq!(one, other);
        let () = cluster.del(&queue)?;
        let (_, job): (String, String) = cluster.blpop(&queue, 0.0)?;
        assert_eq!(job, "job");
    }
    let () = cluster.publish("news", "hello")?;
    // The blocking Cluster client cannot subscribe.
    let mut connection = node.get_connection()?;
    let (mut subscriber, mut awaited) = (connection.as_pubsub(), TAGS.to_vec());
    subscriber.subscribe("news")?;
    while !awaited.is_empty() {
        let message: String = subscriber.get_message()?.get_payload()?;
        awaited.retain(|tag| *tag != message);
    }
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let (nodes, password) = (env::var("NODES")?, env::var("PASSWORD")?);
    let urls = nodes
        .split(',')
        .map(|node| format!("rediss://:{password}@{node}"));
    let certificates = TlsCertificates {
        client_tls: None,
        root_cert: Some(fs::read(env::var("CA")?)?),
    };
    let client = ClusterClient::builder(urls.clone())
        .certs(certificates.clone())
        .build()?;
    let mut cluster = client.get_connection()?;
    for (number, url) in urls.cycle().enumerate() {
        // After MOVED, the client fails if it asks for the slots on a connection to a node that has restarted.
        if !cluster.check_connection() {
            cluster = client.get_connection().unwrap_or(cluster);
        }
        match round(
            &mut cluster,
            &Client::build_with_tls(url, certificates.clone())?,
            number,
        ) {
            Ok(()) => println!("redis-rs"),
            Err(error) => {
                eprintln!("redis-rs: {error}");
                // The blocking client does not reload the slots when a node refuses connections.
                cluster = client.get_connection().unwrap_or(cluster);
            }
        }
    }
    Ok(())
}
