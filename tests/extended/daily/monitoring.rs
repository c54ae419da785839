//! The alert rules and the dashboard in `config/monitoring`.

use std::fs;
use std::process::Command;

use raftline::kv::FeatureLevel;
use serde_json::{Value, json};
use support::cluster::{Cluster, Host};
use support::sidecar::Sidecar;
use support::tools::require_tool;
use support::wait::{SOON, wait_until};
use support::workload::put;

use super::protection::wait_for_metrics;
use super::{expect, run, spawn};

const ALERTS: &str = include_str!("../../../config/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../config/monitoring/dashboard.json");

#[test]
fn every_alert_fires_on_its_fault_and_not_before() {
    for name in ALERTS
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "))
    {
        assert!(
            include_str!("alerts_test.yml").contains(name),
            "{name} has no test"
        );
    }
    if require_tool("promtool") {
        let output = Command::new("promtool")
            .args(["test", "rules", "tests/extended/daily/alerts_test.yml"])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn prometheus_has_data_for_every_panel_and_alert() {
    if !require_tool("prometheus") || !require_tool("promtool") {
        return;
    }
    let limited = Cluster::builder(3).set("limits", "max_memory = '64MiB'");
    let (cluster, address) = (limited.start().flushed(), Host::reserve().address(0));
    let targets = [1, 2, 3].map(|id| cluster.admin_address(id));
    cluster.await_level(FeatureLevel::LATEST.0);
    expect(&cluster, "raftline backup copy", 0, &[]);
    let proxy = Sidecar::start(&cluster.addresses(), &[]).ready();
    let jobs = [("raftline", &targets[..]), ("proxies-raftline", &[proxy.admin])].map(
        |(name, targets)| json!({"job_name": name, "scrape_interval": "1s", "static_configs": [{"targets": targets}]}),
    );
    fs::write(
        cluster.folder().join("prometheus.yml"),
        json!({"scrape_configs": jobs}).to_string(),
    )
    .unwrap();
    let flags = "--config.file prometheus.yml --storage.tsdb.path tsdb";
    let _prometheus = spawn(
        &cluster,
        1,
        &format!("prometheus {flags} --web.listen-address {address}"),
    );

    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter();
    let queries = panels
        .flat_map(|panel| panel["targets"].as_array().unwrap())
        .map(|target| target["expr"].as_str().unwrap());
    let metrics = ALERTS
        .split([' ', '(', ')', '['])
        .filter(|word| word.starts_with("raftline_"));
    for query in queries.chain(metrics) {
        let query = query
            .replace("$job", "raftline")
            .replace("$__rate_interval", "1m");
        wait_until(&query, SOON, || {
            cluster.call(1, "INCR load");
            let mut client = cluster.client(1);
            put(&mut client, "READ lease");
            client.call("GET load").unwrap();
            let (_, text) = run(
                &cluster,
                1,
                &format!("promtool query instant http://{address} '{query}'"),
            );
            text.lines()
                .any(|line| line.contains(" => ") && !line.contains("NaN"))
                .then_some(())
                .ok_or(text)
        });
    }
}

#[test]
fn metrics_count_hits_commands_and_the_keys_of_each_database() {
    let cluster = Cluster::start(1).flushed();
    let mut client = cluster.client(1);
    for line in [
        "MSET a 1 b 2",
        "GET a",
        "get b",
        "GET c",
        "SELECT 3",
        "SET a 1",
        "NOSUCH",
    ] {
        client.call(line).unwrap();
    }
    let lines = [
        "keyspace_hits_total 2",
        "keyspace_misses_total 1",
        r#"command_calls_total{command="get"} 3"#,
        r#"command_calls_total{command="mset"} 1"#,
        r#"database_keys{database="0"} 2"#,
        r#"database_keys{database="3"} 1"#,
    ];
    wait_for_metrics(&cluster, 1, &lines);
    assert!(!cluster.http(1, "/metrics").to_lowercase().contains("nosuch"));
}
