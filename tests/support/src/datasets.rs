//! Real Redis and Valkey servers, a data set with every type and encoding, and a comparison of two servers' data.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use tempfile::TempDir;

use crate::cluster::Host;
use crate::process::KillOnDrop;
use crate::resp::{Connection, Reply};
use crate::tools::{require_tool, skip};
use crate::wait::{SOON, wait_for, wait_until};

/// The databases that [`fill`] writes.
pub const DATABASES: [u32; 3] = [0, 3, 15];

/// The number of keys that [`fill`] writes, in all databases together.
pub const KEYS: usize = 3 * 20;

/// The argument is the size of the large collections, and also makes the databases differ.
const FILL: &str = r"
local size, far = tonumber(ARGV[1]), '400000000'
redis.call('MSET', '', 'empty key', '\255\0', '', 'number', -size, 'wide number', '9007199254740993')
redis.call('SET', 'compressible', string.rep('abcdefg', 10 * size), 'PXAT', far .. '0001')
redis.call('PFADD', 'hyperloglog', 'a', 'b', size)
redis.call('RPUSH', 'small list', 'a', 1, -5000, '', 'a', 70000, '5000000000')
redis.call('SADD', 'integer set', 1, -70000, size)
redis.call('SADD', 'small set', 'a', '', 1)
redis.call('ZADD', 'small zset', '-inf', '', 'inf', 'z', 1, 1, '0.1', 'a', '1e-300', 'b', '1.5e300', 'c')
redis.call('HSET', 'small hash', 'a', 1, '', '\255')
redis.call('HSET', 'small expiring hash', 'a', 1, 'b', 2, 'c', 3)
redis.call('HPEXPIREAT', 'small expiring hash', far .. '0002', 'FIELDS', 2, 'a', 'c')
redis.call('XGROUP', 'CREATE', 'empty stream', '\255', '$', 'MKSTREAM')
redis.call('XADD', 'small stream', '1-1', 'f', 'v')
redis.call('XGROUP', 'CREATE', 'stream', 'g', '0', 'MKSTREAM')
for i = 1, size do
    local name = '\255\0' .. i .. string.rep('x', i % 90)
    redis.call('RPUSH', 'list', name)
    redis.call('SADD', 'set', name)
    redis.call('ZADD', 'zset', i / 7, name)
    redis.call('HSET', 'hash', name, i)
    redis.call('HSET', 'expiring hash', name, i)
    if i % 2 == 0 then redis.call('HPEXPIREAT', 'expiring hash', far .. 1000 + i, 'FIELDS', 1, name) end
    if i % 5 == 0 then
        redis.call('XADD', 'stream', i .. '-1', 'f', i, '\255' .. i % 3, name)
        redis.call('XREADGROUP', 'GROUP', 'g', 'c' .. i % 3, 'STREAMS', 'stream', '>')
        redis.call('XCLAIM', 'stream', 'g', 'c' .. i % 4, 0, i .. '-1', 'IDLE', i, 'RETRYCOUNT', i % 7)
    end
end
redis.call('XACK', 'stream', 'g', '15-1')
redis.call('XGROUP', 'CREATECONSUMER', 'stream', 'g', 'idle')
redis.call('XGROUP', 'CREATE', 'stream', 'late', '$')
redis.call('XTRIM', 'stream', 'MINID', 10)
redis.call('XDEL', 'stream', '20-1')
for i, key in ipairs{'list', 'small zset', 'expiring hash', 'stream'} do
    redis.call('PEXPIREAT', key, far .. '001' .. i)
end
";

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";

/// The servers that `tests/compat/install.sh` installs, and the system's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    /// Redis 6.2.
    Redis62,
    /// Redis 7.0.
    Redis70,
    /// Redis 7.4, the version that raftline reports.
    Redis7,
    /// Redis 8.8.
    Redis8,
    /// Valkey 9.1.
    Valkey,
    /// The `redis-server` in `PATH`, which is 7.0 on Debian 12.
    System,
}

impl Product {
    /// Reports the test as skipped, and returns `None`, if the server is not installed.
    pub fn program(self) -> Option<PathBuf> {
        let path = match self {
            Product::Redis62 => "redis62/bin/redis-server",
            Product::Redis70 => "redis70/bin/redis-server",
            Product::Redis7 => "redis7/bin/redis-server",
            Product::Redis8 => "redis8/bin/redis-server",
            Product::Valkey => "valkey/bin/valkey-server",
            Product::System => return require_tool("redis-server").then(|| "redis-server".into()),
        };
        let program = env::var_os("RAFTLINE_COMPAT").map(|directory| Path::new(&directory).join(path));
        let program = program.filter(|program| program.is_file());
        if program.is_none() {
            skip("RAFTLINE_COMPAT does not name a directory that tests/compat/install.sh has filled");
        }
        program
    }
}

/// A server on a private address, which saves only on request. Killed on drop.
pub struct Server {
    process: KillOnDrop,
    host: Host,
    directory: TempDir,
}

impl Server {
    /// Starts a server with these further arguments, and waits until it has loaded its data. See [`Product::program`].
    pub fn start(product: Product, arguments: &[&str]) -> Option<Server> {
        Server::start_with(product, "", arguments)
    }

    /// The ID of its process.
    pub fn pid(&self) -> u32 {
        self.process.0.id()
    }

    /// Starts a Sentinel with this configuration.
    pub fn sentinel(product: Product, config: &str) -> Option<Server> {
        Server::start_with(product, config, &["--sentinel"])
    }

    fn start_with(product: Product, config: &str, arguments: &[&str]) -> Option<Server> {
        let (program, host) = (product.program()?, Host::reserve());
        let (address, directory) = (host.address(0), TempDir::with_prefix("raftline-redis-").unwrap());
        let file = directory.path().join("server.conf");
        // Sentinels find each other at the address from which they connect.
        let source = format!("bind-source-addr {}\n", address.ip());
        let config = if config.is_empty() {
            String::new()
        } else {
            source + config
        };
        std::fs::write(&file, config).unwrap();
        let process = Command::new(program)
            .arg(file)
            .args([
                "--bind",
                &address.ip().to_string(),
                "--port",
                &address.port().to_string(),
            ])
            .args(["--save", "", "--protected-mode", "no", "--dir"])
            .arg(directory.path())
            .args(arguments)
            .stdout(Stdio::null())
            .spawn();
        let process = KillOnDrop(process.unwrap());
        wait_for("the server to load its data", SOON, || {
            let reply = try_call(&mut connect(address), &[b"PING"]);
            (!matches!(reply, Reply::Line(b'-', text) if text.starts_with(b"LOADING"))).then_some(())
        });
        Some(Server {
            process,
            host,
            directory,
        })
    }

    /// Its address for clients.
    pub fn address(&self) -> SocketAddr {
        self.host.address(0)
    }

    /// Runs `SAVE`, and returns the file.
    pub fn save(&self) -> PathBuf {
        call(&mut connect(self.address()), &[b"SAVE"]);
        self.directory.path().join("dump.rdb")
    }
}

/// Waits until the address accepts a connection.
pub fn connect(address: SocketAddr) -> Connection {
    wait_until("a connection", SOON, || Connection::tcp(address))
}

fn try_call(connection: &mut Connection, arguments: &[&[u8]]) -> Reply {
    let mut request = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments {
        request.extend(format!("${}\r\n", argument.len()).bytes());
        request.extend_from_slice(argument);
        request.extend_from_slice(b"\r\n");
    }
    connection.send(&request).unwrap();
    connection.receive().unwrap()
}

/// Runs a command that must succeed.
pub fn call(connection: &mut Connection, arguments: &[&[u8]]) -> Reply {
    let reply = try_call(connection, arguments);
    let failed = matches!(reply, Reply::Line(b'-', _));
    assert!(!failed, "{}: {}", arguments[0].escape_ascii(), show(&reply));
    reply
}

/// Writes [`KEYS`] keys and a function library to a real server. Database 0 has collections of several chunks.
pub fn fill(address: SocketAddr) {
    let connection = &mut connect(address);
    for (database, size) in DATABASES.into_iter().zip(["2000", "600", "30"]) {
        call(connection, &[b"SELECT", database.to_string().as_bytes()]);
        call(connection, &[b"EVAL", FILL.as_bytes(), b"0", size.as_bytes()]);
    }
    call(connection, &[b"FUNCTION", b"LOAD", LIBRARY.as_bytes()]);
}

/// Panics at the first difference between two servers' keys, values, expiries and function libraries.
#[track_caller]
pub fn assert_same(left: SocketAddr, right: SocketAddr) {
    assert_same_except(left, right, &[]);
}

/// Like [`assert_same`], but ignores these fields of `XINFO STREAM FULL`, such as `seen-time`.
#[track_caller]
pub fn assert_same_except(left: SocketAddr, right: SocketAddr, ignored: &[&str]) {
    let (left, right) = (contents(left, ignored), contents(right, ignored));
    let names = |contents: &BTreeMap<String, Vec<String>>| contents.keys().cloned().collect::<BTreeSet<_>>();
    let (left_names, right_names) = (names(&left), names(&right));
    let unmatched: Vec<_> = left_names.symmetric_difference(&right_names).take(10).collect();
    assert!(unmatched.is_empty(), "only one server has {unmatched:?}");
    for ((name, left), right) in left.iter().zip(right.values()) {
        for (left, right) in left.iter().zip(right) {
            assert_eq!(left, right, "{name}");
        }
        assert_eq!(left.len(), right.len(), "the size of {name}");
    }
}

/// The lines that describe each key and library.
fn contents(address: SocketAddr, ignored: &[&str]) -> BTreeMap<String, Vec<String>> {
    let (connection, mut contents) = (&mut connect(address), BTreeMap::new());
    for database in 0..16 {
        call(connection, &[b"SELECT", database.to_string().as_bytes()]);
        for key in items(call(connection, &[b"KEYS", b"*"])) {
            let name = format!("'{}' in database {database}", show(&key));
            contents.insert(name, describe(connection, bytes(&key), ignored));
        }
    }
    for library in items(call(connection, &[b"FUNCTION", b"LIST", b"WITHCODE"])) {
        let library = items(library);
        let code = library.last().map(show);
        contents.insert(format!("the library {}", show(&library[1])), Vec::from_iter(code));
    }
    contents
}

fn describe(connection: &mut Connection, key: &[u8], ignored: &[&str]) -> Vec<String> {
    let mut ask = |arguments: &[&[u8]]| call(connection, arguments);
    let kind = show(&ask(&[b"TYPE", key]));
    let mut lines = vec![
        kind.clone(),
        format!("expires {}", show(&ask(&[b"PEXPIRETIME", key]))),
    ];
    match kind.as_str() {
        "string" => lines.push(show(&ask(&[b"GET", key]))),
        "list" => lines.extend(items(ask(&[b"LRANGE", key, b"0", b"-1"])).iter().map(show)),
        "set" => lines.extend(BTreeSet::from_iter(
            items(ask(&[b"SMEMBERS", key])).iter().map(show),
        )),
        "zset" => {
            for pair in items(ask(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])).chunks(2) {
                let score: f64 = show(&pair[1]).parse().unwrap();
                lines.push(format!("{} {score:e}", show(&pair[0])));
            }
        }
        "hash" => {
            let fields = items(ask(&[b"HGETALL", key]));
            let count = (fields.len() / 2).to_string();
            let mut request: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
            request.extend(fields.iter().step_by(2).map(bytes));
            let line = |(pair, time): (&[Reply], Reply)| [&pair[0], &pair[1], &time].map(show).join(" ");
            lines.extend(BTreeSet::from_iter(
                fields.chunks(2).zip(items(ask(&request))).map(line),
            ));
        }
        "stream" => {
            let info = ask(&[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"]);
            describe_stream(info, ignored, &mut lines);
        }
        kind => panic!("unexpected type {kind}"),
    }
    lines
}

/// Adds the fields of a stream, a group or a consumer that all servers have, and that are not derived from others.
fn describe_stream(fields: Reply, ignored: &[&str], lines: &mut Vec<String>) {
    let mut fields = items(fields).into_iter();
    while let Some((name, value)) = fields.next().zip(fields.next()) {
        let name = show(&name);
        match name.as_str() {
            name if ignored.contains(&name) => {}
            "groups" | "consumers" => {
                for nested in items(value) {
                    describe_stream(nested, ignored, lines);
                }
            }
            "entries" | "pending" => {
                lines.extend(items(value).iter().map(|row| format!("{name} {}", show(row))))
            }
            "last-generated-id"
            | "max-deleted-entry-id"
            | "entries-added"
            | "name"
            | "last-delivered-id"
            | "entries-read"
            | "seen-time"
            | "active-time" => lines.push(format!("{name} {}", show(&value))),
            _ => {}
        }
    }
}

fn items(reply: Reply) -> Vec<Reply> {
    match reply {
        Reply::List(_, items) => items,
        reply => panic!("not an array: {}", show(&reply)),
    }
}

fn bytes(reply: &Reply) -> &[u8] {
    match reply {
        Reply::Line(_, bytes) | Reply::Bulk(_, bytes) => bytes,
        reply => panic!("not a string: {reply:?}"),
    }
}

/// A reply as text, without its types.
pub fn show(reply: &Reply) -> String {
    match reply {
        Reply::List(_, items) => format!("[{}]", Vec::from_iter(items.iter().map(show)).join(", ")),
        Reply::Null(_) => "nil".into(),
        reply => bytes(reply).escape_ascii().to_string(),
    }
}
