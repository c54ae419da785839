//! The next steps that `init` prints.

use super::authority::CERTIFICATE_FILE;
use super::cluster::{ADMIN_FILE, Cluster, Node};
use super::files::Files;
use crate::base::slot::SlotRange;

pub(super) fn created(files: &Files, nodes: &[Node]) -> String {
    let mut text = format!(
        "{}\nThe cluster forms once all nodes are running. Then, on this machine:\n  . {}\n  raftline status\n\n\
         The password of the user admin is in {ADMIN_FILE}. Clients need {CERTIFICATE_FILE} to verify the nodes.\n\
         Keep the directory, and keep it private: --add and --renew need the CA key in it.",
        start(files, nodes),
        files.quoted(ADMIN_FILE)
    );
    if nodes
        .chunk_by(|a, b| a.slots == b.slots)
        .any(|shard| shard.len().is_multiple_of(2))
    {
        text += "\nwarning: an even number of nodes tolerates no more failures than one node fewer.";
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
    let members: Vec<_> = cluster.members(slots).map(|node| node.host.client()).collect();
    let shard = slots.map_or(String::new(), |_| format!(" --addr '{}'", members.join(",")));
    let add = |Node { id, host, .. }: &Node| {
        format!(
            "\n  raftline cli{shard} --timeout 10m RAFT ADD {id} '{}' '{}' VOTER",
            host.peer(),
            host.client()
        )
    };
    let (start, commands) = (start(files, nodes), nodes.iter().map(add).collect::<String>());
    let mut text = format!(
        "{start}\nThen, on this machine:\n  . {}{commands}\n\n\
         Add the new hosts to RAFTLINE_ADDR in {ADMIN_FILE}.",
        files.quoted(ADMIN_FILE)
    );
    if has_new_names {
        text += "\nwarning: the existing nodes get the new extra names only with --renew.";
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

/// `has_all_parts` says that the nodes cover the slots of the old shard.
pub(super) fn split(files: &Files, nodes: &[Node], has_all_parts: bool) -> String {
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
         Afterwards, replace the old shard's hosts in RAFTLINE_ADDR in {ADMIN_FILE}, and --forget its nodes.",
        start(files, nodes),
        files.quoted(ADMIN_FILE)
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
            let config = files.quoted(&format!("{}/raftline.toml", node.directory()));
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
