//! The replies to SENTINEL. As in Redis, all field values are strings.

use std::sync::LazyLock;

use super::topology::{Endpoint, Topology, no_leader};
use crate::base::escape::excerpt;
use crate::base::words::nonzero;
use crate::client::commands::discovery::ServiceQuery;
use crate::client::commands::err;
use crate::client::protocol::reply::{map, strings, value};
use crate::kv::{Error, Reply};
use crate::net::LogLimit;

/// Without a leader the list is empty, which makes clients ask the next sentinel. An error would not.
pub(super) fn masters(topology: &Topology<'_>) -> Reply {
    Reply::List(master(topology).into_iter().collect())
}

pub(super) fn service(topology: &Topology<'_>, query: ServiceQuery, name: &str) -> Result<Reply, Error> {
    let is_known = name == topology.service_name();
    if !is_known {
        log_unknown(name, topology.service_name());
    }
    match query {
        ServiceQuery::Address => Ok(match topology.master().filter(|_| is_known) {
            Some(master) => strings([master.host.clone(), master.port.to_string()]),
            None => Reply::null_array(),
        }),
        _ if !is_known => Err(err("No such master with that name")),
        ServiceQuery::Master => master(topology).ok_or_else(no_leader),
        ServiceQuery::Replicas => Ok(Reply::List(
            topology
                .replicas()
                .map(|member| replica(topology, member))
                .collect(),
        )),
        ServiceQuery::Sentinels => {
            let others = topology.members().filter(|member| !member.is_myself);
            Ok(Reply::List(
                others
                    .map(|member| instance(&member.name, "sentinel", member, []))
                    .collect(),
            ))
        }
        ServiceQuery::Quorum => {
            let (up, quorum) = (topology.voters_up(), topology.quorum());
            let text = format!("{up} usable Sentinels. An election needs {quorum}");
            match up >= quorum {
                true => Ok(Reply::status(&format!("OK {text}"))),
                false => Err(Error::custom(format!("NOQUORUM {text}"))),
            }
        }
    }
}

/// Client libraries report only that they found no master.
fn log_unknown(name: &str, known: &str) {
    static LIMIT: LazyLock<LogLimit> = LazyLock::new(LogLimit::default);
    if let Some(suppressed) = LIMIT.allow() {
        tracing::warn!(
            name = excerpt(name.as_bytes(), 128),
            expected = known,
            suppressed = nonzero(suppressed),
            "a Sentinel client asked for an unknown master; give it the name in cluster.name"
        );
    }
}

fn master(topology: &Topology<'_>) -> Option<Reply> {
    let others = topology.replicas().count().to_string();
    let fields = [
        ("role-reported", "master".into()),
        ("config-epoch", topology.epoch().to_string()),
        ("num-slaves", others.clone()),
        ("num-other-sentinels", others),
        ("quorum", topology.quorum().to_string()),
    ];
    Some(instance(
        topology.service_name(),
        "master",
        topology.master()?,
        fields,
    ))
}

fn replica(topology: &Topology<'_>, member: &Endpoint) -> Reply {
    let master = topology.master();
    let link = if member.is_up && master.is_some() {
        "ok"
    } else {
        "err"
    };
    let fields = [
        ("role-reported", "slave".into()),
        ("master-link-status", link.into()),
        ("master-host", master.map_or("?", |master| &master.host).into()),
        ("master-port", master.map_or(0, |master| master.port).to_string()),
        ("slave-repl-offset", member.offset.to_string()),
    ];
    let name = match member.host.contains(':') {
        true => format!("[{}]:{}", member.host, member.port),
        false => format!("{}:{}", member.host, member.port),
    };
    instance(&name, "slave", member, fields)
}

fn instance(
    name: &str,
    role: &str,
    member: &Endpoint,
    fields: impl IntoIterator<Item = (&'static str, String)>,
) -> Reply {
    let flags = match member.is_up {
        true => role.to_owned(),
        false => format!("s_down,{role},disconnected"),
    };
    let common = [
        ("name", name.to_owned()),
        ("ip", member.host.clone()),
        ("port", member.port.to_string()),
        ("runid", member.name.clone()),
        ("flags", flags),
    ];
    map(common
        .into_iter()
        .chain((!member.is_up).then(|| ("s-down-time", member.down_ms.to_string())))
        .chain(fields)
        .map(|(field, text)| (field, value(text))))
}
