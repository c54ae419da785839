//! The next steps that `init` prints.

use std::slice;

use super::authority::CERTIFICATE_FILE;
use super::cluster::{ADMIN_FILE, Cluster, Node, member_list};
use super::companions::{PROMETHEUS_FILE, PROXY_ADMIN_PORT, PROXY_DIRECTORY, PROXY_FILE, has_proxy};
use super::files::Files;
use crate::base::slot::SlotRange;

const ENABLE_BACKUPS: &str = "systemctl enable --now raftline-backup.timer";
const NEW_NAMES: &str = "\nwarning: the existing nodes get the new extra names only with --renew.";

pub(super) fn created(files: &Files, cluster: &Cluster) -> String {
    let nodes = cluster.nodes();
    let mut text = format!(
        "{}\nThe cluster forms once all nodes are running. Then, on this machine:\n  . {}\n  raftline status\n\n{}\
         The password of the user admin is in {ADMIN_FILE}. Clients need {CERTIFICATE_FILE} to verify the nodes.\n\
         Keep the directory, and keep it private: --add and --renew need the CA key in it.",
        start(files, nodes),
        files.quoted(ADMIN_FILE),
        further_steps(files, cluster)
    );
    if nodes
        .chunk_by(|a, b| a.slots == b.slots)
        .any(|shard| shard.len().is_multiple_of(2))
    {
        text += "\nwarning: an even number of nodes tolerates no more failures than one node fewer.";
    }
    text
}

/// From a running cluster to an application, backups and alerts.
fn further_steps(files: &Files, cluster: &Cluster) -> String {
    let scope = if has_proxy(cluster) { "" } else { " --all-shards" };
    let mut text = format!(
        "Create a user for your application:\n  password=$(raftline cli ACL GENPASS)\n  \
         raftline cli{scope} ACL SETUSER app on \">$password\" '~*' '&*' +@all -@admin +role '+client|list'\n\n",
    );
    if has_proxy(cluster) {
        let url = |db: Option<u16>| match db {
            None | Some(0) => "redis://app:PASSWORD@127.0.0.1:6379".to_owned(),
            Some(db) => format!("redis://app:PASSWORD@127.0.0.1:6379/{db}"),
        };
        let cache = cluster.choices.first_cache();
        text += &format!(
            "Copy {} to each host of the application. Run there as root, in the copy:\n  \
             install -m 644 ./* /etc/raftline/\n  systemctl enable --now raftline-proxy\n\
             The application's URL is then {}{}\n\n",
            files.quoted(PROXY_DIRECTORY),
            url(cluster.choices.first_lasting()),
            cache.map_or(String::new(), |_| format!(", and its cache's is {}", url(cache)))
        );
    }
    text += &format!("For daily backups, run on each node as root:\n  {ENABLE_BACKUPS}\n\n");
    if cluster.choices.open_admin_port {
        text += &format!("For alerts, give Prometheus {}.\n", files.quoted(PROMETHEUS_FILE));
        if has_proxy(cluster) {
            text +=
                &format!("Add each host of the application to its last job, as HOST:{PROXY_ADMIN_PORT}.\n");
        }
        text += "\n";
    }
    text
}

pub(super) fn added(
    files: &Files,
    cluster: &Cluster,
    slots: Option<SlotRange>,
    nodes: &[Node],
    has_new_names: bool,
) -> String {
    let shard = slots.map_or(String::new(), |_| address_flag(cluster.members(slots)));
    let commands: String = nodes.iter().map(|node| add_command(&shard, node)).collect();
    let start = start(files, nodes);
    let mut text = format!(
        "{start}\nThen, on this machine:\n  . {}{commands}\n\n\
         Add the new hosts to RAFTLINE_ADDR in {ADMIN_FILE}, and to any proxy.env and prometheus.yml.",
        files.quoted(ADMIN_FILE)
    );
    if has_new_names {
        text += NEW_NAMES;
    }
    if let Some(Node { id, .. }) = cluster.only_node(slots) {
        text += &format!(
            "\nwarning: node {id} started alone, so without its data it creates a second cluster if no other \
             node reaches it.\n\
             Add `join = true` under [cluster] in its raftline.toml. This needs no restart."
        );
    }
    text
}

pub(super) fn replaced(
    files: &Files,
    cluster: &Cluster,
    old: &Node,
    new: &Node,
    has_new_names: bool,
) -> String {
    let others: Vec<&Node> = cluster
        .members(old.slots)
        .filter(|node| node.id != new.id)
        .collect();
    let address = address_flag(others.iter().copied().chain(others.is_empty().then_some(old)));
    let add = add_command(&address, new);
    let remove = format!("\n  raftline cli{address} RAFT REMOVE {}", old.id);
    // Two members cannot have the same address.
    let commands = match old.host.shares_a_port_with(&new.host) {
        true => remove + &add,
        false => add + &remove,
    };
    let mut lists = match others.is_empty() {
        true => String::new(),
        false => copy_lists(files, &others),
    };
    if cluster.members(old.slots).all(|node| node.id != new.id) {
        lists += &format!(
            "Once node {} is a member, replace `join = true` in its raftline.toml, so that a backup can be restored \
             there:\nmembers = {}\n",
            new.id,
            member_list(others.iter().copied().chain([new]))
        );
    }
    if cluster.awaits_split {
        lists += "If this shard still waits for raftline split, skip the RAFT commands. Instead, restart its nodes \
                  with the new list of members.\n";
    }
    let copies: String = [
        (PROXY_FILE, "for the proxy's next start"),
        (PROMETHEUS_FILE, "and restart prometheus"),
    ]
    .into_iter()
    .filter(|(name, _)| *name == PROXY_FILE || cluster.choices.open_admin_port)
    .filter(|(name, _)| files.path(name).exists())
    .map(|(name, then)| format!("Install {} again, {then}.\n", files.quoted(name)))
    .collect();
    format!(
        "{}\nThen, on this machine:\n  . {}{commands}\n\n\
         For daily backups, run on the new host as root:\n  {ENABLE_BACKUPS}\n\n{lists}\n\
         {ADMIN_FILE} has the new address. Give it to your clients in place of {}.\n{copies}\
         Stop node {} if it runs, and delete {}. Its certificates stay valid until they expire, so wipe its disk.{}",
        start(files, slice::from_ref(new)),
        files.quoted(ADMIN_FILE),
        old.host.client(),
        old.id,
        files.quoted(&old.directory()),
        if has_new_names { NEW_NAMES } else { "" }
    )
}

fn copy_lists(files: &Files, nodes: &[&Node]) -> String {
    let copy = |node: &&Node| {
        format!(
            "  {} -> {}\n",
            files.quoted(&node.configuration_file()),
            node.host.name()
        )
    };
    format!(
        "Last, so that a restore has the right members, copy each updated file to its host:\n{}\n\
         If you have edited the host's file, take over only `members` and `join`. Otherwise, run as root beside the \
         copy:\n  install -m 640 -g raftline raftline.toml /etc/raftline/\nThis needs no restart.\n",
        nodes.iter().map(copy).collect::<String>()
    )
}

fn address_flag<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    let addresses: Vec<_> = nodes.map(|node| node.host.client()).collect();
    format!(" --addr '{}'", addresses.join(","))
}

/// It also succeeds if the node has joined by itself, and returns once the node is a voter.
fn add_command(address_flag: &str, Node { id, host, .. }: &Node) -> String {
    format!(
        "\n  raftline cli{address_flag} --timeout 10m RAFT ADD {id} '{}' '{}' VOTER",
        host.peer(),
        host.client()
    )
}

/// `has_all_parts` says that the nodes cover the slots of the old shard.
pub(super) fn split(files: &Files, nodes: &[Node], has_all_parts: bool, has_new_names: bool) -> String {
    let firsts = nodes
        .chunk_by(|a, b| a.slots == b.slots)
        .filter_map(<[Node]>::first);
    let firsts: String = firsts.map(|node| format!(" '{}'", node.host.client())).collect();
    let (condition, others) = match has_all_parts {
        true => ("Then", ""),
        false => ("Once the other parts run too", " A-NODE-OF-EACH-OTHER-PART"),
    };
    format!(
        "{}\nThe nodes wait for their keys. {condition}, on this machine:\n  . {}\n  raftline split{firsts}{others}\n\n\
         Afterwards, replace the old shard's hosts in RAFTLINE_ADDR in {ADMIN_FILE}, and --forget its nodes.{}",
        start(files, nodes),
        files.quoted(ADMIN_FILE),
        if has_new_names { NEW_NAMES } else { "" }
    )
}

pub(super) fn forgotten(files: &Files, nodes: &[Node]) -> String {
    let steps = |node: &Node| {
        let shard = node
            .slots
            .map_or(String::new(), |slots| format!(" in shard {slots}"));
        format!(
            "Node {id} gets no more certificates. If it is still a member, run RAFT REMOVE {id}{shard}.\n\
             Delete {}, and remove {} from RAFTLINE_ADDR in {ADMIN_FILE}.\n",
            files.quoted(&node.directory()),
            node.host.client(),
            id = node.id
        )
    };
    nodes.iter().map(steps).collect::<String>()
        + "Issued certificates stay valid until they expire, so wipe their keys, or replace the CA."
}

pub(super) fn renewed(files: &Files, directory: &str, nodes: &[Node]) -> String {
    let steps = install(files, &format!("{directory}/"), nodes, "reload");
    format!("{steps}\nThe order does not matter, and open connections are not affected.")
}

fn start(files: &Files, nodes: &[Node]) -> String {
    let mut text = install(files, "", nodes, "enable --now");
    if nodes.iter().all(|node| node.host.is_loopback()) {
        text += "\nOr run the bundles in place, without systemd:\n";
        for node in nodes {
            let data = files.quoted(&format!("data-{}", node.id));
            let config = files.quoted(&node.configuration_file());
            text += &format!("  RAFTLINE_NODE__DATA_DIR={data} raftline serve --config {config} &\n");
        }
    }
    text
}

fn install(files: &Files, prefix: &str, nodes: &[Node], verb: &str) -> String {
    let copy = |node: &Node| {
        format!(
            "  {} -> {}\n",
            files.quoted(&format!("{prefix}{}", node.directory())),
            node.host.name()
        )
    };
    format!(
        "Copy each directory to its host, for example with scp -r:\n{}\n\
         On each host, run as root in the copied directory, and then delete the copy:\n  \
         install -m 640 -g raftline ./* /etc/raftline/\n  systemctl {verb} raftline\n",
        nodes.iter().map(copy).collect::<String>()
    )
}
