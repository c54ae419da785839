//! What `init` remembers about a cluster, and the bundles that it generates from that.

use std::slice;

use anyhow::{Context, bail, ensure};
use serde::{Deserialize, Deserializer, de};

use super::authority::{Authority, CERTIFICATE_FILE};
use super::bundle;
use super::choices::Choices;
use super::companions::{self, PROXY_FILE};
use super::files::Files;
use super::host::{ExtraName, Host};
use crate::base::slot::SlotRange;
use crate::client::PasswordHash;
use crate::config::{Config, is_name};

pub(super) const ADMIN_FILE: &str = "admin.env";
const CLUSTER_FILE: &str = "cluster.toml";
const USERS_FILE: &str = "users.toml";

/// Keeps a certificate well below the 64 KiB that clients accept in a handshake.
const EXTRA_NAMES_MAX: usize = 100;

/// With `cluster.auto_join`, a smaller cluster could not grow without a restart. Its nodes still found it only
/// together, because of the heading in their configuration.
const AUTO_JOIN_NODES_MIN: usize = 3;

/// The content of [`CLUSTER_FILE`]. Later runs only append tables to it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Cluster {
    pub(super) name: String,
    backup_password: String,
    /// Whether bundles get `cluster.auto_join`.
    #[serde(default)]
    auto_join: bool,
    #[serde(default)]
    pub(super) choices: Choices,
    /// Without the forgotten ones, once loaded.
    nodes: Vec<Node>,
    #[serde(default)]
    forgotten: Vec<Forgotten>,
    #[serde(default)]
    extra_names: Vec<Extra>,
    /// The `[[auth.users]]` tables.
    #[serde(skip)]
    users: String,
    /// Whether the nodes that this run adds get their keys from a split.
    #[serde(skip)]
    pub(super) awaits_split: bool,
    /// Nodes that are known to be initial members of their shard.
    #[serde(skip)]
    founders: Vec<u64>,
}

/// A node that gets no more certificates. Its ID is not used again.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Forgotten {
    id: u64,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Extra {
    name: ExtraName,
}

#[derive(Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Node {
    pub(super) id: u64,
    pub(super) host: Host,
    #[serde(default, deserialize_with = "slots")]
    pub(super) slots: Option<SlotRange>,
}

fn slots<'de, D: Deserializer<'de>>(text: D) -> Result<Option<SlotRange>, D::Error> {
    SlotRange::from_argument(&String::deserialize(text)?)
        .map(Some)
        .map_err(de::Error::custom)
}

impl Node {
    /// The name of its bundle.
    pub(super) fn directory(&self) -> String {
        format!("node-{}", self.id)
    }

    /// The name of its configuration file.
    pub(super) fn configuration_file(&self) -> String {
        format!("{}/raftline.toml", self.directory())
    }

    /// Whether it has some of the slots of another shard, or with `None` of the cluster without shards.
    fn is_part_of(&self, whole: Option<SlotRange>) -> bool {
        let range = whole.unwrap_or(SlotRange::ALL);
        self.slots != whole
            && self
                .slots
                .is_some_and(|part| range.contains(part.first) && range.contains(part.last))
    }

    fn record(&self) -> String {
        let slots = self
            .slots
            .map_or(String::new(), |slots| format!("slots = \"{slots}\"\n"));
        format!(
            "\n[[nodes]]\nid = {}\nhost = \"{}\"\n{slots}",
            self.id,
            self.host.client()
        )
    }
}

impl Cluster {
    /// Generates the users and passwords of a new cluster.
    pub(super) fn create(
        files: &mut Files,
        name: &str,
        hosts: &[Host],
        shards: Option<u16>,
        choices: Choices,
    ) -> anyhow::Result<Cluster> {
        ensure!(
            shards.is_none() || choices.allows_shards(),
            "--redis-mode sentinel excludes --shards, which need Cluster clients"
        );
        let (admin_password, backup_password) = (random_password()?, random_password()?);
        let size = (hosts.len() / usize::from(shards.unwrap_or(1))).max(1);
        let mut nodes = Vec::new();
        for (index, hosts) in (0..).zip(hosts.chunks(size)) {
            let slots = shards.map(|shards| SlotRange::share(index, shards.into()));
            nodes.extend(numbered(nodes.len() as u64 + 1, hosts, slots));
        }
        let cluster = Cluster {
            name: name.into(),
            users: user("admin", &admin_password, "+all")?
                + "\n"
                + &user("backup", &backup_password, "+raft|backup")?
                + "channels = []\n",
            backup_password,
            auto_join: size >= AUTO_JOIN_NODES_MIN,
            choices,
            nodes,
            forgotten: Vec::new(),
            extra_names: Vec::new(),
            awaits_split: false,
            founders: Vec::new(),
        };
        let record = format!(
            "# `raftline init` reads this file for --add and --renew. If a node moves, update its host.\n\
             name = {name:?}\nbackup_password = {:?}\nauto_join = {}\n{}{}",
            cluster.backup_password,
            cluster.auto_join,
            cluster.choices.record(),
            cluster.nodes.iter().map(Node::record).collect::<String>()
        );
        files.add(CLUSTER_FILE, record);
        files.add(USERS_FILE, cluster.users.clone());
        let admin = format!(
            "export RAFTLINE_ADDR='{}'\nexport RAFTLINE_CA={}\nexport RAFTLINE_USER=admin\n\
             export RAFTLINE_PASSWORD={admin_password}\n",
            hosts.iter().map(Host::client).collect::<Vec<_>>().join(","),
            files.quoted(CERTIFICATE_FILE)
        );
        files.add(ADMIN_FILE, admin);
        Ok(cluster)
    }

    pub(super) fn load(files: &Files) -> anyhow::Result<Cluster> {
        let text = files.read(CLUSTER_FILE)?;
        let mut cluster: Cluster = toml::from_str(&text).map_err(|error| {
            // The full error would quote the line, which may hold the password.
            let before = error
                .span()
                .and_then(|span| text.get(..span.start))
                .unwrap_or_default();
            let line = 1 + before.matches('\n').count();
            anyhow::anyhow!(
                "{}:{line}: {}",
                files.path(CLUSTER_FILE).display(),
                error.message()
            )
        })?;
        ensure!(
            is_name(&cluster.name),
            "{CLUSTER_FILE}: {:?} is not a valid cluster name",
            cluster.name
        );
        let count = if cluster.auto_join { AUTO_JOIN_NODES_MIN } else { 1 };
        let is_founder = |node: &&Node| {
            cluster
                .members(node.slots)
                .take(count)
                .any(|first| first.id == node.id)
        };
        cluster.founders = cluster
            .nodes
            .iter()
            .filter(is_founder)
            .map(|node| node.id)
            .collect();
        let is_forgotten = |node: &Node| cluster.forgotten.iter().any(|forgotten| forgotten.id == node.id);
        cluster.nodes.retain(|node| !is_forgotten(node));
        cluster.users = files.read(USERS_FILE)?;
        let path = files.path(USERS_FILE).display().to_string();
        let text = format!(
            "{}\n[node]\nid = 1\ndata_dir = '/nonexistent'\n[cluster]\njoin = true",
            cluster.users
        );
        let users = Config::parse(&path, &text, [])?.auth.users;
        ensure!(users.is_some(), "{path} has no [[auth.users]]");
        Ok(cluster)
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The nodes of one shard, or with `None` those of a cluster without shards.
    pub(super) fn members(&self, slots: Option<SlotRange>) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.slots == slots)
    }

    /// Whether new nodes with these slots take over a part of a shard. Fails unless they do that or join one.
    pub(super) fn is_split(&self, slots: Option<SlotRange>) -> anyhow::Result<bool> {
        let mut known: Vec<_> = self.nodes.iter().filter_map(|node| node.slots).collect();
        if slots.map_or(known.is_empty(), |slots| known.contains(&slots)) {
            return Ok(false);
        }
        known.sort();
        known.dedup();
        let has = |whole: &SlotRange| {
            slots.is_some_and(|part| whole.contains(part.first) && whole.contains(part.last))
        };
        ensure!(
            known.iter().any(has) || slots.is_some() && self.members(None).next().is_some(),
            "--add needs --slots with the slots of one shard, or a part of them; the shards are {}",
            known
                .iter()
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(", ")
        );
        Ok(true)
    }

    /// Fails unless one shard has exactly these slots, and has no parts yet. A cluster without shards has all.
    pub(super) fn check_shard(&self, slots: SlotRange) -> anyhow::Result<()> {
        let mut known: Vec<_> = self
            .nodes
            .iter()
            .map(|node| node.slots.unwrap_or(SlotRange::ALL))
            .collect();
        known.dedup();
        let names: Vec<_> = known.iter().map(SlotRange::to_string).collect();
        ensure!(
            known.contains(&slots),
            "--split needs the slots of one shard: {}",
            names.join(", ")
        );
        let parts = self.nodes.iter().filter(|node| node.is_part_of(Some(slots)));
        let ids = Vec::from_iter(parts.map(|node| node.id.to_string())).join(",");
        ensure!(
            ids.is_empty(),
            "nodes {ids} already have parts of slots {slots}. If the split has not begun, correct one with --replace, \
             or stop them all and run --forget {ids} first"
        );
        Ok(())
    }

    /// Makes new nodes the initial members of a part of a split.
    pub(super) fn add_founders(&mut self, nodes: &[Node]) {
        self.awaits_split = true;
        self.auto_join &= nodes.len() >= AUTO_JOIN_NODES_MIN;
        self.nodes.extend_from_slice(nodes);
    }

    /// Records more nodes, under IDs that follow the highest one so far.
    pub(super) fn add(&self, files: &mut Files, hosts: &[Host], slots: Option<SlotRange>) -> Vec<Node> {
        let forgotten = self.forgotten.iter().map(|node| node.id);
        let last = self
            .nodes
            .iter()
            .map(|node| node.id)
            .chain(forgotten)
            .max()
            .unwrap_or(0);
        let nodes = numbered(last.saturating_add(1), hosts, slots);
        files.append(CLUSTER_FILE, &nodes.iter().map(Node::record).collect::<String>());
        nodes
    }

    /// The founder, if it is the only node that was ever recorded.
    pub(super) fn only_node(&self, slots: Option<SlotRange>) -> Option<&Node> {
        let mut members = self.members(slots);
        members
            .next()
            .filter(|_| members.next().is_none() && self.forgotten.is_empty())
    }

    fn node(&self, id: u64) -> anyhow::Result<Node> {
        let node = self.nodes.iter().find(|node| node.id == id);
        node.cloned().with_context(|| {
            let ids: Vec<String> = self.nodes.iter().map(|node| node.id.to_string()).collect();
            format!("there is no node {id}; the nodes are {}", ids.join(", "))
        })
    }

    /// Records a new node in the place of another, and updates the files that name it. Returns the old and the new one.
    pub(super) fn replace(
        &mut self,
        files: &mut Files,
        id: u64,
        host: &Host,
    ) -> anyhow::Result<(Node, Node)> {
        let old = self.node(id)?;
        let is_alone = self.members(old.slots).count() == 1;
        // A member's address is free once it has been removed, but the only member cannot be removed first.
        let mut others = self.nodes.iter().filter(|node| node.id != id || is_alone);
        if let Some(other) = others.find(|node| node.host.shares_a_port_with(host)) {
            bail!(
                "{} overlaps the ports of node {}: choose another address, or --forget that node if it has left",
                host.client(),
                other.id
            );
        }
        let new = self.add(files, slice::from_ref(host), old.slots);
        let new = new.into_iter().next().context("no node ID is left")?;
        self.nodes.push(new.clone());
        self.forget(files, id)?;
        let list = member_list(self.members(old.slots));
        // The old shard is forgotten only after its split.
        self.awaits_split = self.nodes.iter().any(|node| old.is_part_of(node.slots));
        if self.awaits_split && !is_alone {
            self.auto_join &= self.members(old.slots).count() >= AUTO_JOIN_NODES_MIN;
        } else if !self
            .members(old.slots)
            .any(|node| self.founders.contains(&node.id))
        {
            // None of the others may have started yet. With the same list, they would all found an empty cluster.
            self.nodes.pop();
            self.auto_join = false;
        }
        for name in self.members(old.slots).map(Node::configuration_file) {
            if files.path(&name).exists() {
                let text = bundle::with_members(&files.read(&name)?, &list)
                    .with_context(|| format!("cannot update {}", files.path(&name).display()))?;
                files.rewrite(&name, text);
            }
        }
        for name in [ADMIN_FILE, PROXY_FILE] {
            if files.path(name).exists() {
                let text = bundle::with_address(&files.read(name)?, &old.host, host)
                    .with_context(|| format!("cannot update {}", files.path(name).display()))?;
                files.rewrite(name, text);
            }
        }
        if self.choices.open_admin_port {
            companions::replace_target(files, &old.host, host)?;
        }
        Ok((old, new))
    }

    /// Records that a node has left the cluster, and returns it.
    pub(super) fn forget(&mut self, files: &mut Files, id: u64) -> anyhow::Result<Node> {
        let node = self.node(id)?;
        ensure!(
            self.nodes.len() > 1,
            "cannot forget node {id}, because no other node would remain"
        );
        files.append(CLUSTER_FILE, &format!("\n[[forgotten]]\nid = {id}\n"));
        self.forgotten.push(Forgotten { id });
        self.nodes.retain(|node| node.id != id);
        Ok(node)
    }

    /// Records names for all client certificates from now on. Returns whether any of them is new.
    pub(super) fn add_names(&mut self, files: &mut Files, names: &[ExtraName]) -> anyhow::Result<bool> {
        let before = self.extra_names.len();
        for name in names {
            if self.extra_names.iter().all(|known| known.name != *name) {
                files.append(
                    CLUSTER_FILE,
                    &format!("\n[[extra_names]]\nname = {:?}\n", name.as_str()),
                );
                self.extra_names.push(Extra { name: name.clone() });
            }
        }
        ensure!(
            self.extra_names.len() <= EXTRA_NAMES_MAX,
            "a cluster can have at most {EXTRA_NAMES_MAX} extra names; use a wildcard such as *.kv.example.com"
        );
        Ok(self.extra_names.len() > before)
    }

    /// Adds a node's new keys and certificates to its directory below `prefix`.
    pub(super) fn issue(
        &self,
        files: &mut Files,
        authority: &Authority,
        prefix: &str,
        node: &Node,
    ) -> anyhow::Result<()> {
        let names: Vec<ExtraName> = self.extra_names.iter().map(|extra| extra.name.clone()).collect();
        let directory = format!("{prefix}{}", node.directory());
        authority.issue(files, &directory, node.id, &node.host, &names)
    }

    /// Adds the files that belong in a node's `/etc/raftline`.
    pub(super) fn bundle(&self, files: &mut Files, authority: &Authority, node: &Node) -> anyhow::Result<()> {
        let directory = node.directory();
        let backup = format!(
            "# For raftline-backup.service.\nRAFTLINE_ADDR={}\nRAFTLINE_CA=/etc/raftline/{CERTIFICATE_FILE}\n\
             RAFTLINE_USER=backup\nRAFTLINE_PASSWORD={}\n",
            node.host.client(),
            self.backup_password,
        );
        files.add(&node.configuration_file(), self.configuration(node));
        files.add(&format!("{directory}/backup.env"), backup);
        files.add(&format!("{directory}/{CERTIFICATE_FILE}"), authority.pem().into());
        self.issue(files, authority, "", node)
    }

    fn configuration(&self, node: &Node) -> String {
        let added = Some(node).filter(|_| self.nodes.iter().all(|known| known.id != node.id));
        let members = member_list(self.members(node.slots).chain(added));
        let membership = match (self.auto_join, added) {
            // An added node founds nothing, because no other node has the same list.
            (true, _) => format!("auto_join = true\nmembers = {members}"),
            (false, None) => format!("found_unanimously = true\nmembers = {members}"),
            (false, Some(_)) => "join = true".into(),
        };
        let seeds: Vec<_> = self.nodes.iter().map(|node| node.host.peer()).collect();
        let shard = node.slots.map_or(String::new(), |slots| {
            let split = if self.awaits_split {
                "await_split = true\n"
            } else {
                ""
            };
            format!("\n[shard]\nslots = \"{slots}\"\nseeds = {seeds:?}\n{split}")
        });
        let [client, peer, admin] = node.host.listeners(self.choices.open_admin_port);
        let (delivery, tables) = (self.choices.cluster_lines(), self.choices.tables());
        let (id, name, users) = (node.id, &self.name, &self.users);
        format!(
            r#"# Generated by `raftline init`. After editing, run `raftline check-config` on this file.

[node]
id = {id}
data_dir = "/var/lib/raftline"

[listen]
client = "{client}"
peer = "{peer}"
admin = "{admin}"

[cluster]
name = {name:?}
{membership}
{delivery}{shard}{tables}
[tls]
client = {{ cert = "client.pem", key = "client.key" }}
peer = {{ cert = "peer.pem", key = "peer.key", ca = "{CERTIFICATE_FILE}" }}

{users}"#
        )
    }
}

/// The value of `cluster.members`.
pub(super) fn member_list<'a>(nodes: impl Iterator<Item = &'a Node>) -> String {
    let member = |Node { id, host, .. }: &Node| {
        format!(
            "  {{ id = {id}, peer = {:?}, client = {:?} }},\n",
            host.peer(),
            host.client()
        )
    };
    format!("[\n{}]", nodes.map(member).collect::<String>())
}

fn numbered(first: u64, hosts: &[Host], slots: Option<SlotRange>) -> Vec<Node> {
    (first..=u64::MAX)
        .zip(hosts.iter().cloned())
        .map(|(id, host)| Node { id, host, slots })
        .collect()
}

fn user(name: &str, password: &str, rule: &str) -> anyhow::Result<String> {
    let hash = PasswordHash::generate(password.as_bytes())?;
    Ok(format!(
        "[[auth.users]]\nname = {name:?}\npassword_hash = {hash:?}\nkeys = [\"*\"]\ncommands = [{rule:?}]\n"
    ))
}

/// 128 random bits in hexadecimal, which needs no quoting in a shell or a URL.
fn random_password() -> anyhow::Result<String> {
    let mut bytes = [0u8; 16];
    getrandom::fill(&mut bytes).context("cannot get random bytes")?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}
