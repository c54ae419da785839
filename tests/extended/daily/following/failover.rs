//! Sources with Sentinels or replicas, and masters that are replaced during an import.

use support::cluster::Cluster;
use support::datasets::{Product, Server};
use support::process::KillOnDrop;

use super::super::{exit_code, expect, wait_for_output};
use super::migration::{start_redis_cluster, wait_for_reply};
use super::{ask, follow, procedure, signal, start_built, start_cluster, start_source};

const FORMER: &str = "not safe to switch: the source is a former master";

fn replicate(replica: &Server, master: &Server) {
    let (ip, port) = (master.address().ip(), master.address().port());
    ask(
        replica.address(),
        &format!("CONFIG SET replica-announce-ip {ip}; REPLICAOF {ip} {port}"),
    );
    wait_for_reply(replica, "INFO replication", "master_link_status:up");
}

/// A master with one key, and its replica.
fn start_pair() -> Option<(Server, Server)> {
    let (master, replica) = (
        start_source(Product::Redis7, &[])?,
        start_source(Product::Redis7, &[])?,
    );
    ask(master.address(), "SET early 1");
    replicate(&replica, &master);
    Some((master, replica))
}

fn monitor(name: &str, master: &Server) -> String {
    let address = master.address();
    format!("sentinel monitor {name} {} {} 1\n", address.ip(), address.port())
}

/// Waits until the Sentinel could promote the master's replica.
fn start_sentinel(master: &Server) -> Server {
    let sentinel = Server::sentinel(Product::Redis7, &monitor("mymaster", master)).unwrap();
    wait_for_reply(&sentinel, "SENTINEL REPLICAS mymaster", "master-link-status, ok");
    sentinel
}

/// Promotes the replica, and writes to it. The Sentinel demotes the old master only after several seconds.
fn fail_over(sentinel: &Server, replica: &Server) {
    ask(sentinel.address(), "SENTINEL FAILOVER mymaster");
    let port = format!(", {}]", replica.address().port());
    wait_for_reply(sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", &port);
    ask(replica.address(), "SET late 1");
}

fn wait_for_announcement(master: &Server) {
    ask(master.address(), "CONFIG RESETSTAT");
    wait_for_reply(master, "INFO commandstats", "cmdstat_publish");
}

#[track_caller]
fn assert_stops(cluster: &Cluster, mut import: KillOnDrop, code: i32, text: &str) {
    signal(cluster, &import, "INT");
    let actual = exit_code(&mut import);
    expect(
        cluster,
        &format!("cat output; exit {}", actual.unwrap()),
        code,
        &[text],
    );
}

#[test]
fn a_sentinel_stands_for_its_master_and_has_its_own_login() {
    let start = || start_source(Product::Redis7, &[]);
    let Some((jobs, cache)) = start().zip(start()) else {
        return;
    };
    ask(jobs.address(), "SET job 1; CONFIG SET requirepass data");
    ask(cache.address(), "MSET a 1 b 2");
    let config = monitor("jobs", &jobs) + "sentinel auth-pass jobs data\n";
    let sentinel = Server::sentinel(Product::Redis7, &config).unwrap();
    let (cluster, address) = (start_cluster(1), sentinel.address());
    let import = format!("REDISCLI_AUTH=data raftline import --overwrite redis://{address}");
    expect(
        &cluster,
        &import,
        0,
        &["whose master 'jobs' is at", "imported 1 key"],
    );
    expect(
        &cluster,
        &format!("{import} --dry-run"),
        0,
        &["not copied: the sentinels of 'jobs'; give all nodes redis.mode"],
    );
    expect(
        &cluster,
        &format!("raftline export redis://{address}"),
        1,
        &["it is a Sentinel"],
    );

    ask(address, &monitor("cache", &cache));
    expect(
        &cluster,
        &import,
        1,
        &["masters 'cache', 'jobs'; choose one with --master-name"],
    );
    expect(
        &cluster,
        &format!("{import} --master-name job"),
        1,
        &["no master 'job', only 'cache', 'jobs'"],
    );
    let other = format!("raftline import --master-name cache redis://{address}");
    expect(&cluster, &other, 0, &["imported 2 keys"]);

    let import = format!("{import} --master-name jobs");
    ask(
        address,
        "ACL SETUSER finder on >own +role +sentinel; ACL SETUSER default >data",
    );
    expect(&cluster, &import, 0, &["imported 1 key"]);
    ask(address, "AUTH data; ACL SETUSER default resetpass >other");
    expect(&cluster, &import, 1, &["set RAFTLINE_SENTINEL_PASSWORD"]);
    for (password, flag, code, text) in [
        ("other", "", 0, "imported 1 key"),
        ("own", "--sentinel-user finder", 0, "imported 1 key"),
        ("wrong", "", 1, "it rejects RAFTLINE_SENTINEL_PASSWORD"),
    ] {
        expect(
            &cluster,
            &format!("RAFTLINE_SENTINEL_PASSWORD={password} {import} {flag}"),
            code,
            &[text],
        );
    }
}

#[test]
fn an_import_from_a_sentinel_continues_with_the_new_master() {
    let Some((master, replica)) = start_pair() else {
        return;
    };
    let (sentinel, cluster) = (start_sentinel(&master), start_cluster(1));
    let import = follow(&cluster, &sentinel, 1);
    fail_over(&sentinel, &replica);
    wait_for_output(&cluster, "the Sentinel names a new master", 1);
    assert_stops(&cluster, import, 0, "the cluster has all data of Redis: 2 keys");
}

#[test]
fn a_master_that_the_sentinels_have_replaced_is_not_safe_to_switch() {
    let Some((master, replica)) = start_pair() else {
        return;
    };
    let (sentinel, cluster) = (start_sentinel(&master), start_cluster(1));
    assert_stops(
        &cluster,
        follow(&cluster, &master, 1),
        0,
        "the cluster has all data",
    );
    ask(cluster.client_address(1), "FLUSHALL");
    let import = follow(&cluster, &master, 2);
    wait_for_announcement(&master);
    // The Sentinel cannot demote the old master, and the import cannot ask the new one.
    ask(master.address(), "ACL SETUSER default -slaveof -replicaof");
    fail_over(&sentinel, &replica);
    ask(replica.address(), "CONFIG SET requirepass other");
    wait_for_announcement(&master);
    assert_stops(&cluster, import, 1, &format!("{FORMER}: its Sentinels announce"));
}

#[test]
fn a_master_whose_sentinels_are_unreachable_is_not_safe_to_switch() {
    for names_sentinel in [true, false] {
        let Some((master, _replica)) = start_pair() else {
            return;
        };
        let (sentinel, cluster) = (start_sentinel(&master), start_cluster(1));
        let import = follow(&cluster, if names_sentinel { &sentinel } else { &master }, 1);
        wait_for_announcement(&master);
        drop(sentinel);
        signal(&cluster, &import, "INT");
        wait_for_output(&cluster, "; waiting", 1);
        assert_stops(
            &cluster,
            import,
            1,
            "not safe to switch: cannot confirm that Redis is still the master",
        );
    }
}

#[test]
fn a_master_that_only_a_minority_of_its_sentinels_reaches_is_not_safe_to_switch() {
    let Some(master) = start_source(Product::Redis7, &[]) else {
        return;
    };
    let start = || Server::sentinel(Product::Redis7, &monitor("mymaster", &master)).unwrap();
    let (sentinel, others) = (start(), [start(), start()]);
    wait_for_reply(&sentinel, "SENTINEL MASTER mymaster", "num-other-sentinels, 2");
    drop(others);
    let cluster = start_cluster(1);
    let import = follow(&cluster, &sentinel, 1);
    wait_for_announcement(&master);
    signal(&cluster, &import, "INT");
    wait_for_output(&cluster, "; waiting", 1);
    assert_stops(&cluster, import, 1, "only 1 of its 3 Sentinels");
}

#[test]
#[ignore = "slow"]
fn a_master_that_was_replaced_before_the_import_is_never_safe_to_switch() {
    let Some((master, replica)) = start_pair() else {
        return;
    };
    let (sentinel, cluster) = (start_sentinel(&master), start_cluster(1));
    ask(master.address(), "ACL SETUSER default -slaveof -replicaof");
    fail_over(&sentinel, &replica);
    let import = follow(&cluster, &master, 1);
    assert_stops(&cluster, import, 1, "still the master: its Sentinels announce");
}

#[test]
fn a_master_whose_replica_was_promoted_is_safe_only_once_it_replicates_that() {
    let Some((master, replica)) = start_pair() else {
        return;
    };
    let cluster = start_cluster(1);
    let import = follow(&cluster, &master, 1);
    ask(replica.address(), "REPLICAOF NO ONE; SET late 1");
    assert_stops(&cluster, import, 1, FORMER);
    expect(&cluster, "raftline import --abort", 0, &[]);

    let import = follow(&cluster, &master, 2);
    replicate(&master, &replica);
    assert_stops(&cluster, import, 0, "the cluster has all data of Redis: 2 keys");
}

#[test]
fn a_replica_that_lags_behind_its_master_is_not_safe_to_switch() {
    let Some((master, replica)) = start_pair() else {
        return;
    };
    let cluster = start_cluster(1);
    let import = follow(&cluster, &replica, 1);
    ask(replica.address(), "CLIENT PAUSE 600000 WRITE");
    ask(master.address(), "SET late 1");
    signal(&cluster, &import, "INT");
    wait_for_output(&cluster, "; waiting", 1);
    assert_stops(&cluster, import, 1, "a replica that lacks changes of its master");

    ask(master.address(), "CONFIG SET requirepass other");
    expect(
        &cluster,
        &procedure(&replica),
        1,
        &["while its master is unreachable"],
    );
}

#[test]
fn a_master_that_has_missed_its_replacement_in_a_redis_cluster_is_not_safe_to_switch() {
    let Some([first, second, spare]) = start_redis_cluster(Product::Valkey) else {
        return;
    };
    let id = ask(second.address(), "CLUSTER MYID");
    ask(spare.address(), &format!("CLUSTER REPLICATE {id}"));
    wait_for_reply(&spare, "INFO replication", "master_link_status:up");
    let cluster = start_cluster(1);
    let import = follow(&cluster, &first, 1);
    // It ignores all messages of the others, and the import cannot ask its successor.
    ask(second.address(), "DEBUG DROP-CLUSTER-PACKET-FILTER -2");
    ask(
        spare.address(),
        "CLUSTER FAILOVER TAKEOVER; CONFIG SET requirepass other",
    );
    wait_for_reply(&first, "CLUSTER NODES", " 3 connected 8001-15999");
    signal(&cluster, &import, "INT");
    wait_for_output(&cluster, "; waiting", 1);
    assert_stops(
        &cluster,
        import,
        1,
        "the masters disagree on the owners of the slots",
    );
}

#[test]
fn a_node_logs_the_unknown_name_for_which_a_sentinel_client_asks() {
    let cluster = start_built(Cluster::builder(1).in_mode("sentinel"));
    let script = "raftline cli SENTINEL GET-MASTER-ADDR-BY-NAME 'my\nmaster'";
    expect(&cluster, script, 0, &[]);
    let lines = cluster.told(1, &["unknown master"]);
    assert!(lines[0].contains("nmaster"), "{lines:?}");
    ask(
        cluster.client_address(1),
        &["SENTINEL GET-MASTER-ADDR-BY-NAME other"; 500].join(";"),
    );
    cluster.told(1, &["unknown master", "other"]);
    assert!(cluster.log_lines(1, &["unknown master"]) < 250);
}
