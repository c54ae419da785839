//! Reports what a Redis source has besides its keys, with the commands that give the same result in the cluster.
//!
//! Operators paste these commands, so none may lose a key that Redis keeps, grant what Redis denies, or replace a
//! setting that the import could not read. `eviction` and `users` decide the first two.

use std::collections::BTreeSet;
use std::env;

use anyhow::{Context, Result, ensure};

use super::eviction::{CACHES, Eviction, POLICY};
use super::import::Routes;
use super::masters::Master;
use super::server::{Cluster, Fields, Server, info_field};
use super::users::{Commands, Users};
use crate::base::words::printable;
use crate::cmd::remote::{Reply, request};
use crate::cmd::shell::shell_word;
use crate::cmd::{NodeArguments, warn};

const EVENTS: &str = "notify-keyspace-events";
/// The classes of notifications that `A` stands for, and the other letters that a node accepts.
const ALL_EVENTS: &str = "g$lshzxetd";
const OTHER_EVENTS: &str = "AKEnm";

/// The union over all masters.
#[derive(Default)]
pub(super) struct Settings {
    events: BTreeSet<char>,
    eviction: Option<Eviction>,
    users: Users,
    /// The master's name in its Sentinels.
    service: Option<String>,
    routes: Routes,
    /// The start of a command for the cluster.
    cli: String,
}

impl Settings {
    /// Warns of what the source does not reveal.
    pub(super) fn read(
        masters: &mut [Master],
        routes: &Routes,
        shards: &[&mut Cluster],
        nodes: &NodeArguments,
    ) -> Result<Settings> {
        let mut settings = Settings {
            routes: routes.clone(),
            cli: cli(nodes, shards.iter().any(|shard| shard.slots().is_some())),
            ..Settings::default()
        };
        let (mut unknown, mut infos) = (BTreeSet::new(), Vec::new());
        for Master { redis, sentinel, .. } in &mut *masters {
            let info = redis.read(request!["INFO"])?;
            if info_field(&info, "maxmemory_policy").is_none() {
                unknown.insert("eviction (INFO)");
            }
            infos.push(info);
            match setting(redis, EVENTS)? {
                Some(events) => settings.events.extend(events.chars()),
                None => unknown.extend(["notifications (CONFIG GET)"]),
            }
            match texts(redis.read(request!["ACL", "LIST"])?) {
                Some(lines) => lines.iter().for_each(|line| settings.users.add(line)),
                None => unknown.extend(["users (ACL LIST)"]),
            }
            if settings.users.commands.is_none() && !settings.users.rules.is_empty() {
                settings.users.commands = Commands::parse(redis.read(request!["COMMAND"])?).ok();
            }
            settings.service = sentinel.as_ref().map(|sentinel| sentinel.name().into());
        }
        settings.eviction = Eviction::read(&infos, masters, routes, shards);
        if !unknown.is_empty() {
            let list = Vec::from_iter(unknown).join(", ");
            warn(format_args!(
                "not copied, and Redis does not show whether it has any: {list}"
            ));
        }
        Ok(settings)
    }

    /// Prints what the cluster lacks.
    pub(super) fn report(&self, shards: &mut [&mut Cluster]) {
        let parts = [
            ("keyspace notifications", self.lacking_events(shards)),
            ("maxmemory-policy", self.lacking_eviction(shards)),
            ("users", self.lacking_users(shards)),
            ("the name for Sentinel clients", self.lacking_service(shards)),
        ];
        for (part, lines) in parts {
            let lines =
                lines.unwrap_or_else(|error| vec![format!("{part}, which cannot be compared: {error:#}")]);
            for line in lines {
                warn(format_args!("not copied: {}", printable(&line)));
            }
        }
    }

    fn lacking_events(&self, shards: &mut [&mut Cluster]) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        if self.events.is_empty() {
            return Ok(lines);
        }
        let is_known = |letter: &char| ALL_EVENTS.contains(*letter) || OTHER_EVENTS.contains(*letter);
        let (known, unknown): (String, String) = self.events.iter().copied().partition(is_known);
        let current = common_setting(shards, EVENTS)?;
        let is_on =
            |letter| current.contains(letter) || (current.contains('A') && ALL_EVENTS.contains(letter));
        let missing: String = known.chars().filter(|letter| !is_on(*letter)).collect();
        if !missing.is_empty() {
            let (cli, value) = (&self.cli, shell_word(current + &missing));
            lines.push(format!(
                "keyspace notifications; run: {cli} CONFIG SET {EVENTS} {value}"
            ));
        }
        if !unknown.is_empty() {
            lines.push(format!(
                "the notification classes '{unknown}', which raftline lacks"
            ));
        }
        Ok(lines)
    }

    fn lacking_eviction(&self, shards: &mut [&mut Cluster]) -> Result<Vec<String>> {
        let Some(eviction) = &self.eviction else {
            return Ok(Vec::new());
        };
        let caches = common_setting(shards, CACHES)?;
        let first = caches
            .split(' ')
            .find_map(|number| number.parse().ok())
            .unwrap_or(0);
        let mut connections = Vec::new();
        for shard in shards {
            let mut connection = shard.connect_again()?;
            connection.select(first)?;
            connections.push(connection);
        }
        let policy = common_setting(&mut Vec::from_iter(&mut connections), POLICY)?;
        Ok(eviction.describe(&caches, &policy, &self.cli))
    }

    fn lacking_users(&self, shards: &mut [&mut Cluster]) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        if self.users.rules.contains_key("default") {
            lines.push(
                "the password and rules of the user default; see auth.password_file and auth.users".into(),
            );
        }
        let names = Vec::from_iter(self.users.rules.keys().filter(|name| *name != "default"));
        if names.is_empty() {
            return Ok(lines);
        }
        let mut existing = Vec::new();
        for shard in shards.iter_mut() {
            existing.extend(shard.read(request!["ACL", "USERS"])?.into_strings()?);
        }
        // `ACL SETUSER` would add to the rights of an existing user.
        for name in names {
            match existing.iter().filter(|other| *other == name).count() {
                0 => lines.push(self.users.describe(name, &self.routes, &self.cli)),
                count if count < shards.len() => {
                    lines.push(format!(
                        "the user {}, which only some shards have",
                        shell_word(name)
                    ));
                }
                _ => {}
            }
        }
        Ok(lines)
    }

    fn lacking_service(&self, shards: &mut [&mut Cluster]) -> Result<Vec<String>> {
        let (Some(name), [cluster]) = (&self.service, shards) else {
            return Ok(Vec::new());
        };
        let masters = cluster.read(request!["SENTINEL", "MASTERS"])?;
        if masters.code() == Some(b"ERR") {
            return Ok(vec![format!(
                "the sentinels of '{name}'; give all nodes redis.mode = \"sentinel\", or give the clients the proxy"
            )]);
        }
        let [master] = masters.into_array()?;
        let own = Fields::new(master)?.take("name").into_bytes()?;
        let own = String::from_utf8_lossy(&own);
        Ok(Vec::from_iter((own != **name).then(|| {
            format!("the master's name '{name}'; Sentinel clients must ask the nodes for '{own}', the cluster's name")
        })))
    }
}

/// `raftline cli` with the import's connection flags, without which a command could reach another cluster.
fn cli(nodes: &NodeArguments, is_sharded: bool) -> String {
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.display().to_string());
    let mut words = vec!["raftline cli".to_owned()];
    for (flag, value) in [
        ("addr", Some(nodes.addr.join(","))),
        ("user", nodes.user.clone()),
        ("ca", path(&nodes.ca)),
        ("cert", path(&nodes.cert)),
        ("key", path(&nodes.key)),
    ] {
        let inherited = env::var(format!("RAFTLINE_{}", flag.to_uppercase())).ok();
        let value = value.filter(|value| Some(value) != inherited.as_ref());
        words.extend(value.map(|value| format!("--{flag} {}", shell_word(&value))));
    }
    words.extend(is_sharded.then(|| "--all-shards".into()));
    words.join(" ")
}

fn texts(reply: Reply) -> Option<Vec<String>> {
    let strings = reply.into_strings().ok()?;
    Some(
        strings
            .iter()
            .map(|text| String::from_utf8_lossy(text).into())
            .collect(),
    )
}

fn setting(server: &mut dyn Server, name: &'static str) -> Result<Option<String>> {
    Ok(texts(server.read(request!["CONFIG", "GET", name])?).and_then(|mut pair| pair.pop()))
}

/// Fails unless all shards have the same value, because one command replaces it on all.
fn common_setting(shards: &mut [&mut Cluster], name: &'static str) -> Result<String> {
    let mut values = BTreeSet::new();
    for shard in shards {
        let value = setting(&mut **shard, name)?;
        values.insert(value.with_context(|| format!("the cluster does not show {name} to this user"))?);
    }
    ensure!(values.len() <= 1, "the shards differ in {name}");
    Ok(values.pop_first().unwrap_or_default())
}
