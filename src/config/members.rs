//! The short form of `cluster.members`, and how a node finds its own entry by name.

use std::net::IpAddr;

use super::{Listen, Member};
use crate::base::address::{is_address, split_address};
use crate::raft::NodeId;

/// The ports of a member that is given by its host alone: the ones that this node listens on.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Ports {
    peer: u16,
    client: u16,
}

impl Ports {
    pub(super) fn of(listen: &Listen) -> Ports {
        Ports::parse(&listen.peer, &listen.client).unwrap_or(Ports {
            peer: 7239,
            client: 7238,
        })
    }

    fn parse(peer: &str, client: &str) -> Option<Ports> {
        let port = |address| split_address(address).1.parse().ok().filter(|port| *port > 0);
        Some(Ports {
            peer: port(peer)?,
            client: port(client)?,
        })
    }

    /// The ports that are as far apart as these, with the given peer port.
    fn moved_to(self, peer: u16) -> Option<Ports> {
        let client = i32::from(peer) + i32::from(self.client) - i32::from(self.peer);
        let client = u16::try_from(client).ok().filter(|port| *port > 0)?;
        Some(Ports { peer, client })
    }

    fn member(self, id: NodeId, host: &str) -> Member {
        Member {
            id,
            peer: format!("{host}:{}", self.peer),
            client: format!("{host}:{}", self.client),
        }
    }
}

/// Parses `[ID=]HOST[:PEER_PORT]`. The default ID is `position`.
pub(super) fn parse(text: &str, position: u64, ports: Ports) -> Option<Member> {
    let (id, address) = match text.split_once('=') {
        Some((id, address)) => (id.trim().parse().ok().filter(|id| *id > 0)?, address),
        None => (position, text),
    };
    at_address(NodeId(id), address.trim(), ports)
}

/// The member at `HOST[:PEER_PORT]`.
pub(super) fn at_address(id: NodeId, address: &str, ports: Ports) -> Option<Member> {
    if is_address(address, 1) {
        let (host, port) = address.rsplit_once(':')?;
        return Some(ports.moved_to(port.parse().ok()?)?.member(id, host));
    }
    Some(ports.member(id, address)).filter(|member| is_address(&member.peer, 1))
}

/// The entry of the node with this name: a listed one, or one that continues the numbering of the listed hosts. The
/// error says why there is none.
pub(super) fn find(members: &[Member], name: &str) -> Result<Member, &'static str> {
    let matching = |matches: fn(&str, &str) -> bool| -> Vec<&Member> {
        let all = members.iter();
        all.filter(|member| matches(host(member), name)).collect()
    };
    let mut found = matching(str::eq_ignore_ascii_case);
    if found.is_empty() {
        found = matching(is_same_host);
    }
    match found[..] {
        [] => continued(members, name).ok_or("no host"),
        [member] => Ok(member.clone()),
        _ => Err("several hosts"),
    }
}

fn host(member: &Member) -> &str {
    split_address(&member.peer).0
}

/// Whether the names are equal, except that one may have more labels at its end.
fn is_same_host(one: &str, other: &str) -> bool {
    let mut labels = one.split('.').zip(other.split('.'));
    [one, other].iter().all(|name| name.parse::<IpAddr>().is_err())
        && labels.all(|(one, other)| one.eq_ignore_ascii_case(other))
}

/// Splits `kv-3.example` into `kv-`, 3 and `.example`.
fn split_ordinal(host: &str) -> Option<(&str, u64, &str)> {
    let (label, domain) = host.split_at(host.find('.').unwrap_or(host.len()));
    let stem = label.trim_end_matches(|c: char| c.is_ascii_digit());
    let ordinal = label.strip_prefix(stem)?.parse().ok()?;
    (!stem.is_empty()).then_some((stem, ordinal, domain))
}

/// The entry for `name` under the rule that all listed members follow, if there is one: their hosts differ only in an
/// ordinal, and their IDs count along with it.
fn continued(members: &[Member], name: &str) -> Option<Member> {
    let first = members.first()?;
    let (stem, first_ordinal, domain) = split_ordinal(host(first))?;
    let ports = Ports::parse(&first.peer, &first.client)?;
    let by_rule = |host: &str| {
        let (_, ordinal, _) = split_ordinal(host)?;
        let id = ordinal.checked_add(first.id.0)?.checked_sub(first_ordinal)?;
        (id > 0).then(|| ports.member(NodeId(id), &format!("{stem}{ordinal}{domain}")))
    };
    let follows_rule = |member: &Member| by_rule(host(member)).as_ref() == Some(member);
    by_rule(name).filter(|own| is_same_host(host(own), name) && members.iter().all(follows_rule))
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    fn settings(members: &str, others: &[(&str, &str)]) -> Result<Config, String> {
        let variables = [("CLUSTER__MEMBERS", members), ("NODE__DATA_DIR", "/nonexistent")];
        let variables = variables.iter().chain(others);
        let variables = variables.map(|(name, value)| (format!("RAFTLINE_{name}"), value.to_string()));
        Config::parse("c.toml", "", variables).map_err(|error| error.to_string())
    }

    /// The ID and addresses that a joining or listed node arrives at.
    fn own(members: &str, others: &[(&str, &str)]) -> String {
        let joining = [others, &[("CLUSTER__JOIN", "true")]].concat();
        match settings(members, others).or_else(|_| settings(members, &joining)) {
            Ok(config) => {
                let own = config.advertised_member().unwrap();
                assert_eq!(own.id, config.node.id);
                format!("{} {} {}", own.id, own.peer, own.client)
            }
            Err(error) => error,
        }
    }

    #[test]
    fn a_node_finds_its_entry_by_name() {
        const SET: &str = "kv-0.kv,kv-1.kv, kv-2.kv";
        for (members, name, expected) in [
            (SET, "kv-0", "1 kv-0.kv:7239 kv-0.kv:7238"),
            (SET, "KV-2.kv.prod.svc", "3 kv-2.kv:7239 kv-2.kv:7238"),
            (SET, "kv-10", "11 kv-10.kv:7239 kv-10.kv:7238"),
            ("['a', '7=b:9001']", "b", "7 b:9001 b:9000"),
            ("n1,n2,n3", "n5", "5 n5:7239 n5:7238"),
            ("a.x,a", "a", "2 a:7239 a:7238"),
            ("[::1],10.0.0.2", "10.0.0.2", "2 10.0.0.2:7239 10.0.0.2:7238"),
            ("[{ id = 4, peer = 'a:1', client = 'b:2' }]", "a", "4 a:1 b:2"),
        ] {
            assert_eq!(own(members, &[("NODE__NAME", name)]), expected);
        }
    }

    #[test]
    fn a_name_that_identifies_no_single_entry_is_rejected() {
        for (members, name, expected) in [
            ("kv-0.kv,kv-1.kv", "db-2", "no host"),
            ("kv-0.kv,kv-1.kv", "kv-1.other", "no host"),
            ("kv-0.kv,kv-1.kv", "kv-01", "no host"),
            ("kv-0,kv-2", "kv-1", "no host"),
            ("kv-0,db-1", "kv-2", "no host"),
            ("n1,n2", "n0", "no host"),
            ("kv-0", "kv-18446744073709551615", "no host"),
            ("10.0.0.1", "10", "no host"),
            ("kv.east,kv.west", "kv", "several hosts"),
        ] {
            let error = own(members, &[("NODE__NAME", name)]);
            assert!(
                error.contains(&format!("\"{name}\" matches {expected}")),
                "{error}"
            );
        }
    }

    #[test]
    fn explicit_keys_take_precedence_over_the_name() {
        let name = ("NODE__NAME", "kv-3");
        assert_eq!(
            own("kv-0,kv-1", &[name, ("NODE__ID", "2")]),
            "2 kv-1:7239 kv-1:7238"
        );
        assert_eq!(
            own("kv-0,kv-1", &[name, ("NODE__ID", "9")]),
            "9 kv-3:7239 kv-3:7238"
        );
        let keys = [
            name,
            ("NODE__ADVERTISE", "far"),
            ("LISTEN__CLIENT", "0.0.0.0:6379"),
        ];
        assert_eq!(own("kv-0,kv-1", &keys), "4 far:7239 far:6379");
    }

    #[test]
    fn invalid_hosts_are_named() {
        for (members, found) in [("a,,b", ""), ("a,0=b", "0=b"), ("a,b c", "b c"), ("a,b:1", "b:1")] {
            let error = settings(members, &[("NODE__ID", "1")]).unwrap_err();
            assert!(
                error.contains(&format!("cluster.members[2]: found \"{found}\"")),
                "{error}"
            );
        }
        let error = settings("a,1=b", &[("NODE__ID", "1")]).unwrap_err();
        assert!(error.contains("expected a unique id"), "{error}");
    }
}
