//! Compiled scripts have an account, give way to data, and end with `SCRIPT FLUSH`.

use support::client::Client;
use support::cluster::Cluster;
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::{assert_all_fit, await_memory_unit, info_number, pipeline, small_container_bytes};

fn start() -> (Cluster, Client) {
    let cluster = Cluster::builder(1)
        .memory_cap(small_container_bytes())
        .alone()
        .start();
    await_memory_unit(&cluster);
    let client = cluster.client(1);
    (cluster, client)
}

fn generated(n: usize) -> String {
    format!(
        "EVAL \"return redis.call('SET', KEYS[1], '{n:04000}')\" 1 key:{}",
        n % 10
    )
}

fn await_code(client: &mut Client, max_bytes: u64) {
    wait_until("less compiled code", SOON, || {
        let bytes = info_number(client, "mem_code");
        (bytes <= max_bytes).then_some(()).ok_or(bytes)
    });
}

#[test]
fn generated_scripts_are_served_and_their_code_ends_with_a_flush() {
    let (cluster, mut client) = start();
    pipeline(&mut client, (0..5000).map(|n| format!("SET data:{n} {n:04000}")));
    pipeline(&mut client, (0..8000).map(generated));
    put(&mut client, "SET new v");
    assert!(info_number(&mut client, "mem_code") > 2 << 20);
    put(&mut client, "SCRIPT FLUSH");
    await_code(&mut client, 0);
    assert_all_fit(&cluster);
}

#[test]
fn generated_code_gives_way_to_data_and_a_large_library_stays_compiled() {
    let (cluster, mut client) = start();
    pipeline(&mut client, (0..1000).map(generated));
    assert!(info_number(&mut client, "mem_code") > 7 << 20);
    let mut fills = (0..).map(|n| client.call(&format!("SET data:{n} {n:040000}")).unwrap());
    fills.find(|reply| reply.code() == Some("OOM"));
    await_code(&mut client, 6 << 20);
    pipeline(&mut client, (0..100).map(|n| format!("DEL data:{n}")));

    // BullMQ has about 50 scripts, with 400 kB in all.
    let body = String::from_iter((0..100).map(|n| {
        format!("if ARGV[1] == 'step{n}' then redis.call('HSET', KEYS[1], 'field{n}', ARGV[2]) end ")
    }));
    let library = || (0..50).map(|n| format!("EVAL \"{body} return {n}\" 0"));
    let compilations = || {
        let page = cluster.http(1, "/metrics");
        let line = page
            .lines()
            .find(|line| line.starts_with("raftline_script_compilations_total"));
        line.unwrap().to_owned()
    };
    pipeline(&mut client, library().chain(library()));
    let before = compilations();
    pipeline(&mut client, library().chain(library()));
    assert_eq!(compilations(), before);
}
