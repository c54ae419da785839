//! Redis commands that are not supported, with the alternative that each one's error suggests.
//!
//! The error starts like Redis's error for an unknown command, which clients use to detect features.

/// Unsupported commands that share an explanation.
struct Family {
    /// The explanation that follows the command's name in the error.
    instead: &'static str,
    /// Their names.
    names: &'static [&'static str],
}

/// Returns the explanation for a command, ignoring case, or `None` if it is not listed.
pub(super) fn instead(name: &[u8]) -> Option<&'static str> {
    let has = |family: &&Family| {
        family
            .names
            .iter()
            .any(|known| name.eq_ignore_ascii_case(known.as_bytes()))
    };
    FAMILIES.iter().find(has).map(|family| family.instead)
}

const FAMILIES: &[Family] = &[
    Family {
        instead: "QUIT closes the connection",
        names: &["BYE", "EXIT"],
    },
    Family {
        instead: "replication is automatic: manage members with RAFT ADD and RAFT REMOVE",
        names: &["FAILOVER", "REPLICAOF", "SLAVEOF"],
    },
    Family {
        instead: "use DUMP, and RESTORE on the other server; Redis can MIGRATE keys to raftline",
        names: &["MIGRATE"],
    },
    Family {
        instead: "RDB files and Redis replicas are not supported: use raftline backup, or RAFT ADD",
        names: &["PSYNC", "REPLCONF", "SYNC"],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_commands_are_listed_once_and_not_in_the_table() {
        let mut all: Vec<&str> = FAMILIES.iter().flat_map(|family| family.names).copied().collect();
        for name in &all {
            assert!(super::super::find(name.as_bytes()).is_none(), "{name} is here");
            assert!(instead(name.to_ascii_lowercase().as_bytes()).is_some());
        }
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
        assert!(instead(b"NOSUCH").is_none());
    }
}
