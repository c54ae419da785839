//! The files of a new cluster for the programs beside its nodes: the proxy and Prometheus.

use super::authority::Authority;
use super::cluster::{Cluster, Node};
use super::files::Files;
use super::host::{Host, LOOPBACK};

pub(super) const PROXY_DIRECTORY: &str = "proxy";
pub(super) const PROXY_FILE: &str = "proxy/proxy.env";
pub(super) const PROMETHEUS_FILE: &str = "prometheus.yml";

/// The proxy's user must read it, so it does not share the name of a node's private copy.
const PROXY_CA: &str = "proxy-ca.pem";

pub(super) const PROXY_ADMIN_PORT: u16 = 7250;

pub(super) fn add(files: &mut Files, cluster: &Cluster, authority: &Authority) {
    if has_proxy(cluster) {
        files.add(PROXY_FILE, proxy_environment(cluster, cluster.nodes()));
        files.add(&format!("{PROXY_DIRECTORY}/{PROXY_CA}"), authority.pem().into());
    }
    if cluster.choices.open_admin_port {
        files.add(PROMETHEUS_FILE, prometheus(cluster));
    }
}

/// Writes the proxy's files that an earlier run has left out, and keeps its copy of the CA current. `added` are the
/// nodes of this run.
pub(super) fn update_proxy(files: &mut Files, cluster: &Cluster, authority: &Authority, added: &[Node]) {
    let is_earlier = |node: &&Node| added.iter().all(|new| new.id != node.id);
    let nodes = Vec::from_iter(cluster.nodes().iter().filter(is_earlier).chain(added).cloned());
    if nodes.iter().any(|node| node.slots.is_some()) {
        return;
    }
    if !files.path(PROXY_FILE).exists() {
        files.add(PROXY_FILE, proxy_environment(cluster, &nodes));
    }
    let name = format!("{PROXY_DIRECTORY}/{PROXY_CA}");
    if !files.read(&name).is_ok_and(|pem| pem == authority.pem()) {
        files.rewrite(&name, authority.pem().into());
    }
}

fn proxy_environment(cluster: &Cluster, nodes: &[Node]) -> String {
    let addresses = Vec::from_iter(nodes.iter().map(|node| node.host.client())).join(",");
    let is_open = cluster.choices.open_admin_port;
    let interface = nodes
        .first()
        .map_or(LOOPBACK, |node| node.host.interface(is_open));
    format!(
        "# For raftline-proxy.service.\nRAFTLINE_ADDR={addresses}\nRAFTLINE_CA=/etc/raftline/{PROXY_CA}\n\
         RAFTLINE_PROXY_ADMIN={interface}:{PROXY_ADMIN_PORT}\n"
    )
}

/// The proxy serves no shards.
pub(super) fn has_proxy(cluster: &Cluster) -> bool {
    cluster.nodes().iter().all(|node| node.slots.is_none())
}

/// The alerts compare the nodes of a job, so each shard has its own.
fn prometheus(cluster: &Cluster) -> String {
    let mut text = String::from("rule_files: [/usr/share/raftline/alerts.yml]\nscrape_configs:\n");
    for nodes in cluster.nodes().chunk_by(|one, next| one.slots == next.slots) {
        let slots = nodes.first().and_then(|node| node.slots);
        let job = slots.map_or(cluster.name.clone(), |slots| format!("{}-{slots}", cluster.name));
        let targets = Vec::from_iter(nodes.iter().map(|node| node.host.admin()));
        text += &format!(
            "  - job_name: raftline-{job}\n    scrape_interval: 15s\n    static_configs:\n      \
             - targets: {targets:?}\n"
        );
    }
    if has_proxy(cluster) {
        // The alerts take each job whose name starts with `raftline` for nodes.
        text += &format!(
            "  - job_name: proxies-raftline-{}\n    scrape_interval: 15s\n    static_configs:\n      \
             # Add each host that runs a proxy, as \"HOST:{PROXY_ADMIN_PORT}\".\n      - targets: []\n",
            cluster.name
        );
    }
    text
}

/// Keeps the rest of the file, which the operator may have edited.
pub(super) fn replace_target(files: &mut Files, old: &Host, new: &Host) -> anyhow::Result<()> {
    if files.path(PROMETHEUS_FILE).exists() {
        let [old, new] = [old, new].map(|host| format!("{:?}", host.admin()));
        files.rewrite(PROMETHEUS_FILE, files.read(PROMETHEUS_FILE)?.replace(&old, &new));
    }
    Ok(())
}
