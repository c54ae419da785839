//! Identifies the program behind a connection, so that `raftline split` can tell which have loaded the slots.
//!
//! Most Cluster clients load the slots on one connection, and send their commands on others. Connections count as one
//! program if they have the same host, library, version and user. Without a library name nothing shows that two
//! connections belong together, so each counts alone.

use xxhash_rust::xxh3::xxh3_64;

use crate::base::address::split_address;

/// The value of a field in a line of `CLIENT LIST`; empty if it has none.
pub(crate) fn client_field<'a>(line: &'a str, name: &str) -> &'a str {
    let mut values = line
        .split(' ')
        .filter_map(|field| field.strip_prefix(name)?.strip_prefix('='));
    values.next().unwrap_or_default()
}

/// Takes a line of `CLIENT LIST`. Nodes and tools of different releases compare the result, so it must not change.
pub(crate) fn program_id(line: &str) -> u64 {
    let field = |name| client_field(line, name);
    let parts = match field("lib-name") {
        "" => [field("addr"), field("laddr"), field("id"), ""],
        name => [
            split_address(field("addr")).0,
            name,
            field("lib-ver"),
            field("user"),
        ],
    };
    xxh3_64(parts.join(" ").as_bytes())
}
