//! What Redis has and raftline has not: the error says so, and what is here instead.
//!
//! It begins as Redis's error for an unknown command, by which programs find out what a server can do.

/// A family of commands that are not here.
struct Family {
    /// The sentence after the name.
    instead: &'static str,
    /// Their names.
    names: &'static [&'static str],
}

/// What is said of this command, given in any case; `None` if nobody knows it.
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
        instead: "hashes are not supported: a key holds one string; use one key per field and list them with PREFIX",
        names: &[
            "HDEL",
            "HEXISTS",
            "HEXPIRE",
            "HEXPIREAT",
            "HEXPIRETIME",
            "HGET",
            "HGETALL",
            "HGETDEL",
            "HGETEX",
            "HINCRBY",
            "HINCRBYFLOAT",
            "HKEYS",
            "HLEN",
            "HMGET",
            "HMSET",
            "HPERSIST",
            "HPEXPIRE",
            "HPEXPIREAT",
            "HPEXPIRETIME",
            "HPTTL",
            "HRANDFIELD",
            "HSCAN",
            "HSET",
            "HSETEX",
            "HSETNX",
            "HSTRLEN",
            "HTTL",
            "HVALS",
        ],
    },
    Family {
        instead: "lists are not supported: a key holds one string; number the keys (INCR) and read them in \
             order with PREFIX",
        names: &[
            "BLMOVE",
            "BLMPOP",
            "BLPOP",
            "BRPOP",
            "BRPOPLPUSH",
            "LINDEX",
            "LINSERT",
            "LLEN",
            "LMOVE",
            "LMPOP",
            "LPOP",
            "LPOS",
            "LPUSH",
            "LPUSHX",
            "LRANGE",
            "LREM",
            "LSET",
            "LTRIM",
            "RPOP",
            "RPOPLPUSH",
            "RPUSH",
            "RPUSHX",
            "SORT",
            "SORT_RO",
        ],
    },
    Family {
        instead: "sets are not supported: a key holds one string; make each member a key and list them with PREFIX",
        names: &[
            "SADD",
            "SCARD",
            "SDIFF",
            "SDIFFSTORE",
            "SINTER",
            "SINTERCARD",
            "SINTERSTORE",
            "SISMEMBER",
            "SMEMBERS",
            "SMISMEMBER",
            "SMOVE",
            "SPOP",
            "SRANDMEMBER",
            "SREM",
            "SSCAN",
            "SUNION",
            "SUNIONSTORE",
        ],
    },
    Family {
        instead: "sorted sets are not supported: keys are in byte order; prefix them with the score and use RANGE",
        names: &[
            "BZMPOP",
            "BZPOPMAX",
            "BZPOPMIN",
            "ZADD",
            "ZCARD",
            "ZCOUNT",
            "ZDIFF",
            "ZDIFFSTORE",
            "ZINCRBY",
            "ZINTER",
            "ZINTERCARD",
            "ZINTERSTORE",
            "ZLEXCOUNT",
            "ZMPOP",
            "ZMSCORE",
            "ZPOPMAX",
            "ZPOPMIN",
            "ZRANDMEMBER",
            "ZRANGE",
            "ZRANGEBYLEX",
            "ZRANGEBYSCORE",
            "ZRANGESTORE",
            "ZRANK",
            "ZREM",
            "ZREMRANGEBYLEX",
            "ZREMRANGEBYRANK",
            "ZREMRANGEBYSCORE",
            "ZREVRANGE",
            "ZREVRANGEBYLEX",
            "ZREVRANGEBYSCORE",
            "ZREVRANK",
            "ZSCAN",
            "ZSCORE",
            "ZUNION",
            "ZUNIONSTORE",
        ],
    },
    Family {
        instead: "streams are not supported: FEED delivers every change in order, starting from a given revision",
        names: &[
            "XACK",
            "XADD",
            "XAUTOCLAIM",
            "XCLAIM",
            "XDEL",
            "XGROUP",
            "XINFO",
            "XLEN",
            "XPENDING",
            "XRANGE",
            "XREAD",
            "XREADGROUP",
            "XREVRANGE",
            "XSETID",
            "XTRIM",
        ],
    },
    Family {
        instead: "geospatial indexes are not supported: a key holds one string",
        names: &[
            "GEOADD",
            "GEODIST",
            "GEOHASH",
            "GEOPOS",
            "GEORADIUS",
            "GEORADIUSBYMEMBER",
            "GEORADIUSBYMEMBER_RO",
            "GEORADIUS_RO",
            "GEOSEARCH",
            "GEOSEARCHSTORE",
        ],
    },
    Family {
        instead: "bit operations and HyperLogLog are not supported: a key holds one string",
        names: &[
            "BITCOUNT",
            "BITFIELD",
            "BITFIELD_RO",
            "BITOP",
            "BITPOS",
            "GETBIT",
            "LCS",
            "PFADD",
            "PFCOUNT",
            "PFDEBUG",
            "PFMERGE",
            "PFSELFTEST",
            "SETBIT",
        ],
    },
    Family {
        instead: "functions are not supported: use EVAL",
        names: &["FCALL", "FCALL_RO", "FUNCTION"],
    },
    Family {
        instead: "replication is automatic: manage members with RAFT ADD and RAFT REMOVE",
        names: &[
            "FAILOVER",
            "MIGRATE",
            "PSYNC",
            "REPLCONF",
            "REPLICAOF",
            "SENTINEL",
            "SLAVEOF",
            "SYNC",
        ],
    },
    Family {
        instead: "only database 0 exists: use COPY to copy a key, and RANGE or PREFIX to read many",
        names: &["DUMP", "MOVE", "RESTORE", "RESTORE-ASKING", "SWAPDB"],
    },
    Family {
        instead: "monitoring other clients is not supported: SLOWLOG lists slow commands, and INFO commandstats \
             counts all commands",
        names: &["MONITOR"],
    },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_absent_is_named_once_and_not_in_the_table() {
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
