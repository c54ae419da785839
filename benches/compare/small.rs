//! What a small data set costs after many writes: on one raftline node and on Valkey, both with their defaults.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use ::raftline::unstable::base::rng::Rng;
use support::process::{cpu_time, resident_bytes};
use support::resp::{Connection, Reply};
use support::wait::{SOON, let_pass, wait_for};
use tempfile::TempDir;

use crate::memory::{errors, exchange};
use crate::processes::{Process, free_ports};
use crate::servers::{call, encode};
use crate::{Arguments, redis};

const MIB: f64 = (1 << 20) as f64;

/// The time for a server to finish a snapshot and return free memory.
const REST: Duration = Duration::from_secs(12);

/// The default limit in a container of 128 MiB.
const LIMIT_BYTES: u64 = (128 << 20) / 5 * 4;

#[derive(Clone, Copy)]
enum Product<'a> {
    Raftline(&'a Path),
    Valkey,
}

pub fn run(arguments: &Arguments) {
    let loads = [
        (
            "MiB of disk for a cache of 1 MB after 1.2 GB of writes",
            cache as fn(Product<'_>) -> String,
        ),
        (
            "MiB resident with 2 MiB of sessions, rewritten 48 times",
            sessions,
        ),
        ("CPU seconds for a restart after 4.5 million INCRs", restart),
        ("8,000 different scripts in 128 MiB", scripts),
    ];
    for (name, load) in loads
        .into_iter()
        .filter(|(name, _)| name.contains(&arguments.only))
    {
        let [ours, other] = [Product::Raftline(&arguments.program), Product::Valkey].map(load);
        print_figures!("{name}: {ours}, Valkey {other}");
    }
}

/// One server, and its directory.
struct Single {
    process: Option<Process>,
    command: Command,
    port: u16,
    directory: TempDir,
}

impl Single {
    fn new(program: impl AsRef<OsStr>, arguments: &str) -> Single {
        let (mut command, port, directory) =
            (Command::new(program), free_ports(), tempfile::tempdir().unwrap());
        command
            .args(arguments.split(' '))
            .args(["--port", &port.to_string()]);
        command
            .current_dir(&directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Single {
            process: None,
            command,
            port,
            directory,
        }
    }

    fn with_limit(product: Product<'_>, bytes: Option<u64>) -> Single {
        let Product::Raftline(program) = product else {
            let flags = format!("--bind 127.0.0.1 --maxmemory {}", bytes.unwrap_or(0));
            return Single::new(redis::program("server"), &flags);
        };
        let mut server = Single::new(program.canonicalize().unwrap(), "serve --data-dir data");
        let limit = bytes.map(|bytes| ("RAFTLINE_LIMITS__MAX_RESIDENT_MEMORY", bytes.to_string()));
        server.command.envs(limit);
        server
    }

    /// Stops the last process cleanly, and waits until a new one serves reads.
    fn start(&mut self) -> Connection {
        self.process = None;
        self.process = Some(Process(self.command.spawn().unwrap()));
        wait_for("the server", 6 * SOON, || {
            let mut connection = Connection::tcp(([127, 0, 0, 1], self.port).into()).ok()?;
            (errors(&exchange(&mut connection, [encode(&["GET", "n"])])) == 0).then_some(connection)
        })
    }

    fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().0.id()
    }

    fn resident_mib_at_rest(&self) -> f64 {
        let_pass(REST);
        resident_bytes(self.pid()) as f64 / MIB
    }
}

/// Text that does not compress much.
fn text(rng: &mut Rng, bytes: usize) -> String {
    String::from_iter((0..bytes).map(|_| char::from(b'a' + rng.below(26) as u8)))
}

/// Writes `count` keys with values of `bytes`, `rounds` times.
fn rewrite(connection: &mut Connection, name: &str, count: u64, bytes: usize, rounds: u64) {
    let mut rng = Rng::new(1);
    for _ in 0..rounds {
        for first in (0..count).step_by(100) {
            let keys = first..count.min(first + 100);
            let sets = keys.map(|n| encode(&["SET", &format!("{name}:{n}"), &text(&mut rng, bytes)]));
            assert_eq!(errors(&exchange(connection, sets)), 0);
        }
    }
}

fn disk_bytes(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |metadata| metadata.blocks() * 512),
    }
}

/// raftline runs as in the Redis image.
fn cache(product: Product<'_>) -> String {
    const FLAGS: &str = "--bind 127.0.0.1 --maxmemory 64mb --maxmemory-policy allkeys-lru";
    let mut server = match product {
        Product::Raftline(program) => Single::new(program.canonicalize().unwrap(), FLAGS),
        Product::Valkey => Single::new(redis::program("server"), FLAGS),
    };
    server.command.arg0("redis-server");
    let mut connection = server.start();
    rewrite(&mut connection, "page", 20, 50_000, 1200);
    call(&mut connection, &["SAVE"]);
    let_pass(REST);
    format!("{:.0}", disk_bytes(server.directory.path()) as f64 / MIB)
}

fn sessions(product: Product<'_>) -> String {
    let mut server = Single::with_limit(product, None);
    rewrite(&mut server.start(), "session", 2048, 1024, 48);
    format!("{:.0}", server.resident_mib_at_rest())
}

fn restart(product: Product<'_>) -> String {
    let mut server = Single::with_limit(product, None);
    let (mut connection, increment) = (server.start(), encode(&["INCR", "n"]));
    for _ in 0..4500 {
        assert_eq!(
            errors(&exchange(&mut connection, vec![increment.clone(); 1000])),
            0
        );
    }
    let mut connection = server.start();
    let seconds = cpu_time(server.pid()).as_secs_f64();
    let count = call(&mut connection, &["INCR", "n"]);
    assert!(
        matches!(&count, Reply::Line(b':', count) if **count == *b"4500001"),
        "{count:?}"
    );
    format!("{seconds:.2}")
}

/// Each script has 4 kB. A new key follows them.
fn scripts(product: Product<'_>) -> String {
    let mut server = Single::with_limit(product, Some(LIMIT_BYTES));
    let (mut connection, mut rng) = (server.start(), Rng::new(2));
    rewrite(&mut connection, "data", 19_000, 1000, 1);
    let script = |n| {
        let source = format!("return redis.call('SET', KEYS[1], '{}')", text(&mut rng, 4000));
        encode(&["EVAL", &source, "1", &format!("key:{}", n % 10)])
    };
    let requests = (0..8000).map(script).chain([encode(&["SET", "new", "1"])]);
    let failed: u64 = requests
        .map(|request| errors(&exchange(&mut connection, [request])))
        .sum();
    format!(
        "{failed} errors and {:.0} MiB resident",
        server.resident_mib_at_rest()
    )
}
