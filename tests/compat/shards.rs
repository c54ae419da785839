//! Cluster clients on three shards with TLS and a password, while nodes are killed or restarted, or a shard is
//! split.

mod clients;

use std::process::{Command, Stdio};
use std::time::Duration;

use support::cluster::{Cluster, Host, Shards};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::wait::{SOON, let_pass, wait_until};

use clients::Setup;

/// GLIDE tries to reconnect to a node that was down every 3.2 seconds, with a jitter of 20%. A `MOVED` to that node can
/// fail the command until the next attempt, as on Redis Cluster. So a restarted node must not lead any sooner, which
/// the chart ensures with `minReadySeconds`.
const GLIDE_BACKOFF: Duration = Duration::from_secs(4);

fn check_with_redis_cli(setup: &Setup, shards: &Shards) {
    wait_until("redis-cli --cluster check", SOON, || {
        let output = setup
            .redis_cli()
            .args(["--cluster", "check", &shards[1].client_address(1).to_string()])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        let is_complete = text.matches("2 additional replica(s)").count() == 3;
        (output.status.success() && is_complete)
            .then_some(())
            .ok_or(output)
    });
}

fn transfer_leadership(setup: &Setup, shard: &Cluster) {
    let follower = shard.follower();
    let mut command = setup.raftline();
    command.args(["cli", "--addr", &shard.client_address(follower).to_string()]);
    command.args(["RAFT", "TRANSFER", &follower.to_string()]);
    wait_until("a leadership transfer", SOON, || match shard.leader() {
        leader if leader == follower => Ok(()),
        _ => Err(command.output()),
    });
}

#[test]
fn cluster_clients_use_secured_shards_while_leaders_are_killed() {
    let Some((setup, mut shards)) = Setup::start() else {
        return;
    };
    let mut clients = setup.clients(&shards[0]);
    for shard in shards.iter_mut() {
        let leader = shard.leader();
        shard.kill_9(leader);
        clients.await_rounds();
        shard.restart(leader);
    }
    clients.finish(shards[0].client_address(shards[0].leader()));
    check_with_redis_cli(&setup, &shards);
}

/// The program for redis-rs subscribes on plain connections to its seeds, which fail while such a node is down. So the
/// seeds are in another shard.
///
/// The leader stops after a transfer, as a master of Redis Cluster does after `CLUSTER FAILOVER`. The default
/// `node.stop_delay` reaches only the clients that send a command in time, which depends on the machine's speed.
#[test]
#[ignore = "slow"]
fn cluster_clients_have_no_error_in_a_rolling_restart() {
    let Some((setup, mut shards)) = Setup::start() else {
        return;
    };
    for (seeds, restarted) in [(0, 1..3), (1, 0..1)] {
        let mut clients = setup.clients(&shards[seeds]);
        for shard in &mut shards[restarted] {
            let leader = shard.leader();
            for id in shard.ids_without(leader).into_iter().chain([leader]) {
                if id == leader {
                    let_pass(GLIDE_BACKOFF);
                    transfer_leadership(&setup, shard);
                    clients.await_rounds();
                }
                assert!(shard.terminate(id).0.success());
                if id == leader {
                    clients.await_rounds();
                }
                shard.restart(id);
                shard.caught_up(id);
            }
        }
        clients.assert_no_error(&[]);
        clients.finish(shards[seeds].client_address(1));
    }
}

/// The unit and the chart send only SIGTERM.
#[test]
#[ignore = "slow"]
fn clients_have_no_error_when_sigterm_alone_stops_each_node() {
    const OTHERS: [&str; 1] = ["pausing"];
    let settings = [("node", "stop_delay = '7s'")];
    let Some((setup, mut shards)) = Setup::with_settings(&settings) else {
        return;
    };
    let mut clients = setup.clients(&shards[0]);
    clients.await_rounds_of(&OTHERS);
    for shard in &mut shards[1..] {
        for id in shard.ids() {
            if id == shard.leader() {
                let_pass(GLIDE_BACKOFF);
            }
            assert!(shard.terminate(id).0.success());
            clients.await_rounds();
            clients.await_rounds_of(&OTHERS);
            shard.restart(id);
            shard.caught_up(id);
        }
    }
    clients.assert_no_error(&OTHERS);
    clients.finish(shards[0].client_address(1));
}

#[test]
#[ignore = "slow"]
fn cluster_clients_lose_no_write_in_a_split() {
    let Some((setup, mut shards)) = Setup::start() else {
        return;
    };
    let parts = ["5461-7999", "8000-10921"].map(|slots| shards.add_waiting(slots));
    let mut clients = setup.clients(&shards[0]);
    let addresses = [1, parts[0], parts[1]].map(|shard| shards[shard].client_address(1).to_string());
    let output = setup
        .raftline()
        .args(["split", "--yes", "--addr"])
        .args(addresses)
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    clients.await_rounds();
    clients.finish(shards[0].client_address(1));
}

#[test]
fn an_unattended_split_stops_for_a_plain_client_but_not_for_a_cluster_client() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let shards = Cluster::builder(1).in_mode("cluster").start_for_split();
    shards[0].await_level(raftline::kv::FeatureLevel::LATEST.0);
    let mut script = installation.command_for("split.py", &shards[0], &[1]);
    script.arg(support::tools::raftline()).args(["split", "--addr"]);
    script.args(shards.iter().map(|shard| shard.client_address(1).to_string()));
    assert!(script.status().unwrap().success());
}

#[test]
fn a_shard_has_the_routing_tips_of_redis() {
    let Some(installation) = Installation::find() else {
        return;
    };
    let (shards, plain) = (Cluster::builder(1).start_shards(1), Cluster::start(1));
    let redis = Host::reserve().address(0);
    let mut server = Command::new(installation.path("redis7/bin/redis-server"));
    server.args([
        "--bind",
        &redis.ip().to_string(),
        "--port",
        &redis.port().to_string(),
    ]);
    server.args(["--save", "", "--protected-mode", "no"]);
    let _redis = KillOnDrop(server.stdout(Stdio::null()).spawn().unwrap());
    wait_until("Redis to listen", SOON, || std::net::TcpStream::connect(redis));
    let nodes = format!(
        "{redis},{},{}",
        shards[0].client_address(1),
        plain.client_address(1)
    );
    assert!(
        installation
            .command("tips.py")
            .env("NODES", nodes)
            .status()
            .unwrap()
            .success()
    );
}
