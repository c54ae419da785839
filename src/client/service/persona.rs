//! How a node presents itself to one connection: by `redis.mode`, and by the library that the client uses.
//!
//! [`RULES`] says how a library is recognized, and which traits it sees. `docs/reference/clients.md` lists their
//! effects. A client can claim any name, so no rule may grant access or weaken a guarantee.
//!
//! These also adapt to libraries:
//!
//! - [`needs_redirection`], [`needs_early_redirection`] and [`redirects_transactions`] list libraries by how they
//!   handle `MOVED`, and `connection/state/redirection.rs` decides which connections get it.
//! - `census/siblings.rs` finds out whether GLIDE or rueidis was given several addresses.
//! - `connection/reply/hangup.rs` closes a connection where a library would not recover from an error.
//! - `connection/submit/withdrawal.rs` withdraws the writes that a library has given up and will resend.
//!
//! The rules for StackExchange.Redis and rueidis follow the sources of those libraries, which the tests do not run.

use crate::node::RedisMode::{self, Auto, Cluster, Standalone};
use Trait::{
    DropsWhenCutOff, FailsPingInOutage, ForSeveralAddresses, FreshReads, LosesSpares, Master, NoCluster,
    NoSentinel, Primary, Sentinel,
};

/// A departure from the replies of a member, for which the leader is the master and the others are replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trait {
    /// INFO and ROLE report a master without replicas.
    Primary,
    /// INFO and ROLE report a master even on a follower, with the other members as its replicas.
    Master,
    /// INFO reports `redis_mode:sentinel`.
    Sentinel,
    /// CLUSTER does not describe the members.
    NoCluster,
    /// SENTINEL does not exist.
    NoSentinel,
    /// READONLY does not select stale reads. `READ stale` still does.
    FreshReads,
    /// On a node that is cut off from the majority, `INFO replication` closes the connection.
    DropsWhenCutOff,
    /// A connection that the client does not use closes when another member falls silent; see `spares`.
    LosesSpares,
    /// On a node that is out of service, PING closes the connection, unless the client has chosen stale reads.
    FailsPingInOutage,
    /// These traits replace all others if the client turns out to have the addresses of several nodes.
    ForSeveralAddresses(&'static [Trait]),
}

/// Something that a client revealed about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Clue<'a> {
    /// CLIENT SETINFO LIB-NAME.
    Library(&'a str),
    /// CLIENT SETNAME.
    Name(&'a str),
    /// A handshake that ends with a lowercase `info`, with what CLIENT SETINFO has set.
    ReadyCheck { library: &'a str, version: &'a str },
    /// `SENTINEL MASTERS` and `INFO replication` as the first requests after the login.
    SentinelCheck,
}

struct Rule {
    matches: fn(Clue<'_>) -> bool,
    modes: &'static [RedisMode],
    /// They replace those of the mode.
    traits: &'static [Trait],
}

const RULES: &[Rule] = &[
    // StackExchange.Redis enforces hash slots if CLUSTER NODES succeeds, and writes only to a master. Of several
    // masters it uses the first that completes a handshake, so one that cannot write must fail it. Wrappers append to
    // the library name, and old versions have only their default client name.
    Rule {
        matches: |clue| match clue {
            Clue::Library(name) => name.starts_with("SE.Redis"),
            Clue::Name(name) => name.contains("(SE.Redis-v"),
            _ => false,
        },
        modes: &[Auto, Standalone],
        traits: &[
            Primary,
            NoCluster,
            NoSentinel,
            FreshReads,
            DropsWhenCutOff,
            LosesSpares,
        ],
    },
    // With `serviceName`, it sends no name to a sentinel, and rejects one whose INFO reports another mode.
    Rule {
        matches: |clue| matches!(clue, Clue::SentinelCheck),
        modes: &[Auto, RedisMode::Sentinel],
        traits: &[Sentinel],
    },
    // rueidis enforces hash slots if CLUSTER SLOTS succeeds, but with several addresses it must succeed. Its Sentinel
    // mode needs the real roles.
    Rule {
        matches: |clue| matches!(clue, Clue::Library(name) if is_named(name, "rueidis")),
        modes: &[Auto],
        traits: &[NoCluster, ForSeveralAddresses(&[])],
    },
    // The standalone client of Valkey GLIDE needs exactly one master among its addresses, and its discovery hangs
    // without replicas. Its Cluster client, which has the same name, takes the roles from CLUSTER SLOTS. The name ends
    // with the language: `GlidePy`.
    Rule {
        matches: |clue| matches!(clue, Clue::Library(name) if name.starts_with("Glide")),
        modes: &[Auto],
        traits: &[
            Master,
            FailsPingInOutage,
            ForSeveralAddresses(&[FailsPingInOutage]),
        ],
    },
    // The Cluster clients of redis-rs and of GLIDE, which is built on it, reconnect to the same master for as long as
    // it replies to PING.
    Rule {
        matches: |clue| matches!(clue, Clue::Library(name) if is_named(name, "redis-rs")),
        modes: &[Auto],
        traits: &[FailsPingInOutage],
    },
    // In Cluster mode ioredis sends READONLY to every replica, even if it is configured to read only from the master.
    // When the master's connection closes, versions before 6.1 send requests to arbitrary nodes until one redirects
    // them, which never happens here. Obeying that READONLY would make their reads stale after a failover.
    Rule {
        matches: |clue| matches!(clue, Clue::ReadyCheck { library, version } if is_old_ioredis(library, version)),
        modes: &[Auto, Cluster],
        traits: &[FreshReads],
    },
    // The subcommands find the other members with CLUSTER NODES.
    Rule {
        matches: |clue| matches!(clue, Clue::Library("raftline")),
        modes: &[RedisMode::Sentinel, Standalone],
        traits: &[],
    },
];

/// Whether the library's Cluster client fails if its node exits without a redirection. The exceptions reload the slots
/// and retry when they lose a connection. redis-py does not, for DEL and EXISTS.
pub(crate) fn needs_redirection(name: &str) -> bool {
    !matches!(name.split('(').next(), Some("ioredis" | "iovalkey" | "jedis"))
}

/// Whether a guess that this is a Cluster client justifies a redirection by a node that keeps running. A missing name
/// is weak evidence, and redis-py recovers by itself in most commands.
pub(crate) fn needs_early_redirection(name: &str) -> bool {
    !name.is_empty() && !is_named(name, "redis-py")
}

/// Whether the library follows `MOVED` after MULTI. redis-rs fails instead, and so does phpredis, which sends no name.
pub(crate) fn redirects_transactions(name: &str) -> bool {
    !name.is_empty() && !is_named(name, "redis-rs")
}

/// Whether `name` is that of `library`, with or without a wrapper's name in parentheses.
fn is_named(name: &str, library: &str) -> bool {
    name.split('(').next() == Some(library)
}

/// The oldest versions send no library name.
fn is_old_ioredis(library: &str, version: &str) -> bool {
    let version = version.split('.').map_while(|part| part.parse::<u32>().ok());
    library.is_empty() || library.starts_with("ioredis") && version.lt([6, 1])
}

/// The traits that one connection sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Persona(&'static [Trait]);

impl Persona {
    /// For a client that no rule matches.
    pub(crate) fn of_mode(mode: RedisMode) -> Persona {
        match mode {
            Auto | Cluster => Persona(&[]),
            RedisMode::Sentinel => Persona(&[NoCluster, FailsPingInOutage]),
            Standalone => Persona(&[Primary, NoCluster, NoSentinel, FreshReads]),
        }
    }

    /// For the client that gave this clue, if a rule matches.
    pub(crate) fn of_client(clue: Clue<'_>, mode: RedisMode) -> Option<Persona> {
        let applies = |rule: &&Rule| rule.modes.contains(&mode) && (rule.matches)(clue);
        RULES.iter().find(applies).map(|rule| Persona(rule.traits))
    }

    /// Keeps only the traits that are meant for Cluster clients.
    pub(crate) fn on_shard(self) -> Persona {
        match self.0 {
            [FreshReads] => self,
            _ if self.has(FailsPingInOutage) => Persona(&[FailsPingInOutage]),
            _ => Persona(&[]),
        }
    }

    /// `None` if the number of the client's addresses does not matter.
    pub(crate) fn for_several_addresses(self) -> Option<Persona> {
        self.0.iter().find_map(|one| match *one {
            ForSeveralAddresses(traits) => Some(Persona(traits)),
            _ => None,
        })
    }

    pub(crate) fn has(self, wanted: Trait) -> bool {
        self.0.contains(&wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_versions_of_ioredis_match() {
        assert!(is_old_ioredis("", "") && is_old_ioredis("ioredis(app)", "5.10.1"));
        assert!(!is_old_ioredis("ioredis", "6.1.0") && !is_old_ioredis("go-redis", "1.0"));
    }

    #[test]
    fn a_wrapper_matches_the_rule_of_its_library_and_other_names_match_none() {
        let persona = |name| Persona::of_client(Clue::Library(name), Auto);
        for (wrapper, library) in [
            ("SE.Redis-aspnet-DC", "SE.Redis"),
            ("rueidis(app_v1)", "rueidis"),
            ("GlideJava(spring:1.0)", "GlidePy"),
        ] {
            assert!(persona(library).is_some(), "{library}");
            assert_eq!(persona(wrapper), persona(library), "{wrapper}");
        }
        for name in ["", "redis-py", "valkey-py", "go-redis(rueidis)", "raftline"] {
            assert_eq!(persona(name), None, "{name}");
        }
    }
}
