//! Redis commands that are not supported, with the alternative that each one's error suggests.
//!
//! The error starts like Redis's error for an unknown command, which clients use to detect features.

use crate::kv::flag::{NO_FLAGS, NO_SCRIPT};
use crate::kv::{CommandInfo, spec};

const QUIT: &str = "QUIT closes the connection";
const AUTOMATIC: &str = "replication is automatic: manage members with RAFT ADD and RAFT REMOVE";
const DUMP: &str = "use DUMP, and RESTORE on the other server; Redis can MIGRATE keys to raftline";
const NO_RDB: &str = "Redis replicas are not supported: use RAFT ADD, or redis-cli --rdb for a dump";

/// The summary follows the command's name in the error.
const COMMANDS: &[CommandInfo] = &[
    spec("BYE", -1, NO_FLAGS, &[]).summary(QUIT),
    spec("EXIT", -1, NO_FLAGS, &[]).summary(QUIT),
    spec("FAILOVER", -1, NO_SCRIPT, &[]).summary(AUTOMATIC),
    spec("REPLICAOF", -1, NO_SCRIPT, &[]).summary(AUTOMATIC),
    spec("SLAVEOF", -1, NO_SCRIPT, &[]).summary(AUTOMATIC),
    spec("MIGRATE", -1, NO_FLAGS, &[]).summary(DUMP),
    spec("PSYNC", -1, NO_SCRIPT, &[]).summary(NO_RDB),
    spec("REPLCONF", -1, NO_SCRIPT, &[]).summary(NO_RDB),
    spec("SYNC", -1, NO_SCRIPT, &[]).summary(NO_RDB),
];

/// The other commands and subcommands of Redis and Valkey that an ACL rule may name.
const OTHERS: &str = "acl|load backup hotkeys sflush trimslots \
    client|capa client|import-source client|pause clusterscan cluster|addslots \
    cluster|addslotsrange cluster|bumpepoch cluster|cancelslotmigrations cluster|count-failure-reports \
    cluster|delslots cluster|delslotsrange cluster|failover cluster|flushslot \
    cluster|flushslots cluster|forget cluster|getslotmigrations cluster|links cluster|meet \
    cluster|migrateslots cluster|replicate cluster|reset cluster|saveconfig \
    cluster|set-config-epoch cluster|setslot cluster|slot-stats cluster|syncslots commandlog commandlog|get \
    commandlog|help commandlog|len commandlog|reset config|rewrite latency|graph memory|malloc-stats \
    module|load module|loadex module|unload script|debug script|show sentinel|config sentinel|debug \
    sentinel|failover sentinel|flushconfig sentinel|info-cache sentinel|is-master-down-by-addr sentinel|monitor \
    sentinel|pending-scripts sentinel|remove sentinel|reset sentinel|set sentinel|simulate-failure";

/// Looks up the name of a `command` or `command|subcommand`, ignoring case.
pub(crate) fn name(name: &str) -> Option<&'static str> {
    let commands = COMMANDS.iter().map(|command| command.name);
    let mut names = commands.chain(OTHERS.split(' '));
    names.find(|known| known.eq_ignore_ascii_case(name))
}

/// Looks up a command, ignoring case.
pub(super) fn find(name: &[u8]) -> Option<&'static CommandInfo> {
    COMMANDS
        .iter()
        .find(|command| name.eq_ignore_ascii_case(command.name.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_commands_are_listed_once_and_not_in_the_table() {
        let mut all: Vec<&str> = COMMANDS.iter().map(|command| command.name).collect();
        for name in &all {
            assert!(super::super::find(name.as_bytes()).is_none(), "{name} is here");
            assert!(find(name.to_ascii_lowercase().as_bytes()).is_some());
        }
        for name in OTHERS.split(' ') {
            assert!(
                super::super::Entry::find(name.as_bytes()).is_none(),
                "{name} is here"
            );
            all.push(name);
        }
        let count = all.len();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all.len(), count);
        assert!(find(b"NOSUCH").is_none());
    }
}
