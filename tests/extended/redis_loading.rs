//! Starts the binary as `redis-server` on Redis's files, and compares it with the server that wrote them.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use support::client::{Client, Reply};
use support::cluster::{Cgroup, Host};
use support::datasets::{Product, assert_same_except, call, connect, fill, show};
use support::process::KillOnDrop;
use support::tools::{raftline, require_tool};
use support::wait::{SOON, wait_for};
use tempfile::TempDir;

const AOF: &str = "--appendonly yes";
const MANIFEST: &str = "appendonlydir/appendonly.aof.manifest";

struct Volume(TempDir);

struct Server {
    process: KillOnDrop,
    address: SocketAddr,
}

impl Volume {
    fn with(files: &[(&str, &[u8])]) -> Volume {
        let volume = Volume(tempfile::tempdir().unwrap());
        for (name, content) in files {
            fs::create_dir_all(volume.path(name).parent().unwrap()).unwrap();
            fs::write(volume.path(name), content).unwrap();
        }
        volume
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap()
    }

    #[track_caller]
    fn assert_logged(&self, text: &str) {
        assert!(self.log().contains(text), "no '{text}' in {}", self.log());
    }

    /// Among the flags, `NAME=value` is a variable.
    fn spawn(&self, mut command: Command, flags: &str) -> Server {
        let address = Host::reserve().address(0);
        let (ip, port) = (address.ip().to_string(), address.port().to_string());
        command.args(["--protected-mode", "no", "--bind", &ip, "--port", &port, "--dir"]);
        command
            .arg(self.0.path())
            .env("RAFTLINE_STORAGE__SEGMENT_SIZE", "1MiB");
        for flag in flags.split_whitespace() {
            match flag.split_once('=') {
                Some((name, value)) => command.env(name, value),
                None => command.arg(flag),
            };
        }
        command
            .stdout(Stdio::null())
            .stderr(File::create(self.path("log")).unwrap());
        let process = KillOnDrop(command.spawn().unwrap());
        Server { process, address }
    }

    fn spawn_in(&self, group: &Cgroup) -> Server {
        let program = self.path("redis-server");
        std::os::unix::fs::symlink(raftline(), &program).unwrap();
        self.spawn(group.wrap(&Command::new(program)), "")
    }

    fn start(&self, program: &Path, flags: &str) -> Server {
        let mut server = self.spawn(as_redis(program), flags);
        wait_for("the server", SOON, || {
            assert!(server.process.0.try_wait().unwrap().is_none(), "{}", self.log());
            let reply = Client::connect(server.address, SOON).ok()?.call("PING").ok()?;
            (reply.code() != Some("LOADING")).then_some(())
        });
        server
    }

    fn serve(&self, flags: &str) -> Server {
        self.start(&raftline(), flags)
    }

    #[track_caller]
    fn fails(&self, flags: &str, text: &str) {
        self.spawn(as_redis(&raftline()), flags).assert_fails();
        self.assert_logged(text);
    }
}

impl Server {
    /// Runs commands that are separated by semicolons, and returns their replies.
    fn run(&self, lines: &str) -> String {
        let connection = &mut connect(self.address);
        let run = |line: &str| {
            show(&call(
                connection,
                &Vec::from_iter(line.split_whitespace().map(str::as_bytes)),
            ))
        };
        Vec::from_iter(lines.split(';').map(run)).join("; ")
    }

    /// The first reply to `DBSIZE` other than `LOADING`, on the first connection.
    fn first_size(&self) -> Reply {
        let mut client = wait_for("the port", SOON, || Client::connect(self.address, SOON).ok());
        let served = || Some(client.call("DBSIZE").unwrap()).filter(|reply| reply.code() != Some("LOADING"));
        wait_for("the keys", SOON, served)
    }

    fn assert_fails(mut self) {
        assert_eq!(
            wait_for("the exit", SOON, || self.process.0.try_wait().unwrap()).code(),
            Some(1)
        );
    }
}

fn as_redis(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.arg0("redis-server");
    command
}

fn aof(lines: &str) -> Vec<u8> {
    let encode = |line: &str| {
        let arguments = Vec::from_iter(
            line.split_whitespace()
                .map(|one| format!("${}\r\n{one}\r\n", one.len())),
        );
        format!("*{}\r\n{}", arguments.len(), arguments.concat()).into_bytes()
    };
    lines.split(';').flat_map(encode).collect()
}

/// An RDB file in which the keys `0`, `1`, … have this value.
fn rdb(keys: usize, value: &str) -> Vec<u8> {
    let string = |text: &str| [&[0x80][..], &(text.len() as u32).to_be_bytes(), text.as_bytes()].concat();
    let records =
        Vec::from_iter((0..keys).map(|key| [vec![0], string(&key.to_string()), string(value)].concat()));
    [&b"REDIS0009"[..], &records.concat(), b"\xff", &[0; 8]].concat()
}

/// Writes that a server logs in another form than it has received them, or that span databases.
const WRITES: &str = "SELECT 5; SETEX a 9000 1; INCRBYFLOAT a 0.1; GETEX a EX 8000; GETSET b 1; GETDEL b; \
    RPUSH l 3 1 2 5 4; BLPOP l 0; BLMOVE l m LEFT RIGHT 0; LMPOP 1 l RIGHT; SORT l STORE sorted; SADD s a b c d; \
    SPOP s 2; ZADD z 1 a 2 b 3 c; BZPOPMIN z 0; ZMPOP 1 z MAX; GEOADD geo 13 38 p; HSET h a 1 b 2; \
    HEXPIRE h 9000 NX FIELDS 1 a; HINCRBYFLOAT h a 1.5; XADD x MAXLEN ~ 5 * a b; XADD x 9999999999999-1 a b; \
    XGROUP CREATE x g 0; XREADGROUP GROUP g c STREAMS x >; XAUTOCLAIM x g d 0 0 COUNT 1; XTRIM x MINID ~ 1 LIMIT 9; \
    SETBIT bits 99999 1; BITFIELD bits INCRBY u8 0 3; MULTI; COPY h copy DB 6; MOVE m 7; EXEC; SWAPDB 6 8; \
    EVAL redis.call('RESTORE','r',9000000,redis.call('DUMP','h')) 0; SET brief 1 PX 1";

fn loads_what_it_would(product: Product, own_writes: &str) {
    let Some(program) = product.program() else {
        return;
    };
    // Without a rewrite, all data is in the commands of an increment.
    for (flags, preamble) in [("", None), (AOF, None), (AOF, Some("yes")), (AOF, Some("no"))] {
        let volume = Volume::with(&[]);
        let redis = volume.start(
            &program,
            &format!("{flags} --aof-timestamp-enabled yes --appendfsync no"),
        );
        fill(redis.address);
        if let Some(preamble) = preamble {
            redis.run(&format!(
                "CONFIG SET aof-use-rdb-preamble {preamble}; BGREWRITEAOF"
            ));
            wait_for("the rewrite", SOON, || {
                redis
                    .run("INFO")
                    .contains("aof_rewrite_in_progress:0")
                    .then_some(())
            });
        }
        redis.run(&format!("{WRITES}; {own_writes}; SAVE; SET unsaved 1"));
        drop(redis);
        let redis = volume.start(&program, flags);
        // The second start reads the snapshot.
        for _ in 0..2 {
            let node = volume.serve(flags);
            assert_same_except(redis.address, node.address, &["seen-time", "active-time"]);
            assert_eq!(node.run("FCALL one 0"), "1");
        }
    }
}

#[test]
fn the_files_of_redis_7_load_as_in_redis() {
    loads_what_it_would(Product::Redis7, "HPERSIST h FIELDS 1 a");
}

#[test]
fn the_files_of_redis_8_load_as_in_redis() {
    let writes = "INCREX n BYINT 5 EX 9000; DELEX a IFNE 0; MSETEX 1 e 1 EX 9000; HGETDEL h FIELDS 1 b; \
        HSETEX h EX 9000 FIELDS 1 c 3; XADD x IDMP p i * a b; XREADGROUP GROUP g e CLAIM 0 STREAMS x >; \
        XACKDEL x g DELREF IDS 1 9999999999999-1; BITOP DIFF o bits n";
    loads_what_it_would(Product::Redis8, writes);
}

#[test]
fn the_files_of_valkey_load_as_in_valkey() {
    let writes = "SET v 1; SET v 2 IFEQ 1; DELIFEQ v 2; HSETEX h EX 9000 FIELDS 1 c 3; HINCRBY h c 1; \
        HEXPIRE h 7000 NX FIELDS 2 a b";
    loads_what_it_would(Product::Valkey, writes);
}

#[test]
fn nothing_expires_before_the_end_of_the_single_file_of_redis_6() {
    let expired = [
        &b"REDIS0009\xfc"[..],
        &5_u64.to_le_bytes(),
        b"\0\x04base\x011\xff",
        &[0; 8],
    ]
    .concat();
    let commands = aof(
        "INCR base; PERSIST base; SET gone 1 PXAT 5; INCR gone; HSET h a 1 b 1; \
        HPEXPIREAT h 5 FIELDS 2 a b; HPERSIST h FIELDS 1 a; XADD x 1-1 a b; XGROUP CREATE x g 0; PEXPIREAT x 5; \
        XCLAIM x g c 0 1-1 TIME 4 FORCE; COPY x gone-too; XNACK x g FAIL IDS 1 1-1; PERSIST x; SELECT 20; \
        SETEX far 9000 1",
    );
    let volume = Volume::with(&[("appendonly.aof", &[expired, commands].concat())]);
    let replies = volume
        .serve(AOF)
        .run("DBSIZE; GET base; HGETALL h; XPENDING x g; SELECT 20; GET far");
    assert_eq!(replies, "3; 2; [a, 1]; [1, 1-1, 1-1, [[, 1]]]; OK; 1");
}

#[test]
fn a_truncated_command_or_transaction_has_no_effect() {
    let (first, transaction) = (aof("SET a 1"), aof("MULTI; INCR a; EXEC"));
    for length in [
        1,
        6,
        12,
        transaction.len() - aof("EXEC").len(),
        transaction.len() - 1,
    ] {
        let content = [&first, &transaction[..length]].concat();
        let volume = Volume::with(&[("appendonly.aof", &content)]);
        volume.fails(
            "--appendonly yes --aof-load-truncated no",
            "truncated after byte 27",
        );
        assert_eq!(volume.serve(AOF).run("GET a"), "1");
        volume.assert_logged(&format!("ignoring its last {length} bytes"));
        assert_eq!(fs::read(volume.path("appendonly.aof")).unwrap(), content);
    }
}

#[test]
fn files_that_cannot_be_loaded_whole_stop_the_start() {
    let (set, manifest) = (aof("SET a 1"), b"file a seq 1 type b\nfile b seq 1 type i\n");
    for (content, text) in [
        (set[..9].to_vec(), "is not the last file"),
        ([&set[..], &[0; 9]].concat(), "at byte 27: expected '*'"),
        (
            aof("JSON.SET doc $ 1"),
            "JSON.SET 'doc': ERR raftline lacks this command",
        ),
        (aof("SET a 1; LPUSH a 1"), "WRONGTYPE"),
        (rdb(5, "v")[..30].to_vec(), "the file is truncated"),
        (set.clone(), "appendonlydir/b: No such file"),
    ] {
        let volume = Volume::with(&[(MANIFEST, manifest), ("appendonlydir/a", &content)]);
        volume.fails(AOF, text);
        assert!(!volume.path("raftline").exists());
    }
}

#[test]
fn no_start_beside_data_is_empty_in_silence() {
    let (log, dump) = (aof("SET 0 log"), rdb(1, "dump"));
    Volume::with(&[("appendonly.aof", &log)]).fails("", "is read only with --appendonly yes");
    Volume::with(&[("appendonlydir/appendonly.aof.1.incr.aof", &log)]).fails(AOF, "no manifest lists");
    for (files, flags, value, text) in [
        (&[("dump.rdb", &dump[..])][..], AOF, "dump", "loaded 1 key"),
        (
            &[("dump.rdb", &dump), ("appendonly.aof", &log)],
            "",
            "dump",
            "is read only with",
        ),
        (
            &[("dump.rdb", &dump), ("appendonly.aof", &[])],
            AOF,
            "nil",
            "dump.rdb is not read",
        ),
        (&[("other.rdb", &dump)], "", "nil", "starting without keys"),
        (
            &[("other.rdb", &dump)],
            "--dbfilename other.rdb",
            "dump",
            "loaded 1 key",
        ),
    ] {
        let volume = Volume::with(files);
        assert_eq!(volume.serve(flags).run("GET 0"), value);
        volume.assert_logged(text);
    }
}

#[test]
fn a_changed_dump_replaces_only_data_that_was_saved() {
    let volume = Volume::with(&[("dump.rdb", &rdb(1, "first"))]);
    let restore = |content: &[u8]| fs::write(volume.path("dump.rdb"), content).unwrap();
    let node = volume.serve("");
    node.run("SET 0 saved; SAVE");
    restore(b"REDIS0009");
    volume.fails("", "another server is using");
    drop(node);
    volume.fails("", "truncated");
    assert!(volume.path("raftline").exists());

    restore(&rdb(1, "second"));
    fs::write(volume.path("raftline/log/0000000009.spare"), [0]).unwrap();
    assert_eq!(volume.serve("").run("GETSET 0 unsaved"), "second");
    volume.assert_logged("raftline.replaced-1");
    assert!(!volume.path("raftline.replaced-1/log/0000000009.spare").exists());
    restore(&rdb(1, "third"));
    volume.fails("", "To keep raftline's data, move");
    fs::remove_file(volume.path("dump.rdb")).unwrap();
    assert_eq!(volume.serve("").run("GET 0"), "unsaved");
    volume.assert_logged("raftline.replaced-*; delete");

    // This is also what 0.1.6 leaves if it is killed between its two renames.
    restore(&rdb(1, "third"));
    fs::rename(volume.path("raftline"), volume.path("raftline.loading")).unwrap();
    assert_eq!(volume.serve("").run("GET 0"), "third");

    fs::remove_file(volume.path("dump.rdb")).unwrap();
    fs::remove_dir_all(volume.path("raftline")).unwrap();
    fs::rename(volume.path("raftline.replaced-1"), volume.path("raftline")).unwrap();
    assert_eq!(volume.serve("").run("GET 0"), "saved");
}

#[test]
fn ping_gets_loading_and_info_works_during_a_load() {
    // Opening a pipe without a writer blocks.
    let volume = Volume::with(&[]);
    assert!(
        Command::new("mkfifo")
            .arg(volume.path("dump.rdb"))
            .status()
            .unwrap()
            .success()
    );
    let mut node = volume.spawn(
        as_redis(&raftline()),
        "--requirepass pw RAFTLINE_LIMITS__REQUEST_TIMEOUT=1s",
    );
    assert!(
        node.run("AUTH pw; SELECT 3; CLIENT SETNAME app; INFO")
            .contains("loading:1")
    );
    let mut client = Client::connect(node.address, SOON).unwrap();
    assert_eq!(client.call("GET a").unwrap().code(), Some("NOAUTH"));
    assert_eq!(client.call("AUTH pw").unwrap(), Reply::ok());
    for line in ["PING", "GET a", "SET a 1", "SAVE"] {
        assert_eq!(client.call(line).unwrap().code(), Some("LOADING"), "{line}");
    }
    Command::new("kill")
        .arg(node.process.0.id().to_string())
        .status()
        .unwrap();
    assert!(wait_for("the exit", SOON, || node.process.0.try_wait().unwrap()).success());
    assert!(!volume.path("dump.rdb").is_file() && !volume.path("raftline").exists());
}

#[test]
fn one_connection_gets_loading_and_then_all_keys_wherever_a_start_was_killed() {
    let volume = Volume::with(&[("dump.rdb", &rdb(20_000, "v"))]);
    for (stage, keys) in [("raftline.loading", 20_001), ("raftline.replaced-2", 20_002)] {
        drop(volume.serve(""));
        fs::write(volume.path("dump.rdb"), rdb(keys, "v")).unwrap();
        let killed = volume.spawn(as_redis(&raftline()), "");
        wait_for(stage, SOON, || {
            (volume.path(stage).exists() || volume.log().contains("loaded 2")).then_some(())
        });
        drop(killed);
        let node = volume.spawn(as_redis(&raftline()), "--maxmemory 1gb");
        assert_eq!(node.first_size(), Reply::Integer(keys as i64));
        assert_eq!(node.run("CONFIG GET maxmemory"), "[maxmemory, 1073741824]");
    }
}

#[test]
fn a_loaded_node_gives_its_keys_to_a_new_member() {
    let (first, second) = (Volume::with(&[("dump.rdb", &rdb(9, "v"))]), Volume::with(&[]));
    drop(first.serve(""));
    let host = Host::reserve();
    let [one, two] = [(&first, 1), (&second, 2)].map(|(volume, id)| {
        let peer = host.address(id);
        let flags =
            format!("RAFTLINE_CLUSTER__JOIN=true RAFTLINE_NODE__ID={id} RAFTLINE_LISTEN__PEER={peer}");
        volume.serve(&flags)
    });
    one.run(&format!("RAFT ADD 1 {} {}", host.address(1), one.address));
    one.run(&format!("RAFT ADD 2 {} {} VOTER", host.address(2), two.address));
    assert_eq!(two.run("SET new 1; DBSIZE"), "OK; 10");
}

#[test]
fn data_beyond_a_limit_is_reported_before_the_node_serves() {
    let dump = rdb(200, &"v".repeat(10_000));
    for (flags, text) in [
        (
            "--maxmemory 1mb",
            "will reject writes that add data: the data takes 1.9",
        ),
        (
            "--maxmemory 2mb --maxmemory-policy allkeys-lru",
            "will evict keys",
        ),
    ] {
        let volume = Volume::with(&[("dump.rdb", &dump)]);
        volume.serve(flags);
        volume.assert_logged(text);
    }
}

#[test]
fn a_cache_that_fitted_in_redis_starts_with_all_its_keys() {
    let volume = Volume::with(&[("dump.rdb", &rdb(63_000, "1"))]);
    // With a history but no syncs, each start applies the directives to the stored data again.
    let common = "RAFTLINE_STORAGE__HISTORY=1h --save --maxmemory-policy allkeys-lru";
    let serve = |flags| volume.serve(&format!("{common} {flags}"));
    for flags in [
        "--maxmemory 1mb",
        "--maxmemory 1mb",
        "--maxmemory 1mb --databases 20",
    ] {
        let node = serve(flags);
        assert!(node.run("CONFIG GET maxmemory").contains("3145728"), "{flags}");
        assert_eq!(node.run("SET a b; DBSIZE"), "OK; 63001");
        assert!(node.run("INFO memory").contains("maxmemory_counts:memory"));
    }
    for (flags, bytes) in [("--maxmemory 4mb", "4194304"), ("--maxmemory 1mb", "1048576")] {
        assert!(serve(flags).run("CONFIG GET maxmemory").contains(bytes));
    }
}

#[test]
fn a_cache_that_was_full_in_redis_starts_and_evicts() {
    let Some(redis) = Product::Redis7.program() else {
        return;
    };
    for persistence in ["", AOF] {
        let flags = format!("--maxmemory 3mb --maxmemory-policy allkeys-lru {persistence}");
        let (volume, ids) = (
            Volume::with(&[]),
            Vec::from_iter((100_000..100_800).map(|id| id.to_string())).join(" "),
        );
        let server = volume.spawn(Command::new(&redis), &flags);
        server.first_size();
        let mut client = Client::connect(server.address, SOON).unwrap();
        for key in 0..1000 {
            assert_eq!(client.call(&format!("RPUSH {key} {ids}")).unwrap().code(), None);
        }
        server.run("SAVE");
        drop(server);
        assert_eq!(volume.serve(&flags).run("PING"), "PONG");
        volume.assert_logged("will evict keys");
    }
}

/// The filter of `strace` stands in for that of Debian's unit.
#[test]
fn a_unit_that_forbids_setpriority_does_not_kill_the_server() {
    if !require_tool("strace") {
        return;
    }
    let volume = Volume::with(&[("dump.rdb", &rdb(1, "v"))]);
    std::os::unix::fs::symlink(raftline(), volume.path("redis-server")).unwrap();
    let mut command = Command::new("strace");
    command.args("-Dfqq --seccomp-bpf -e trace=setpriority".split(' '));
    command.arg(volume.path("redis-server"));
    let node = volume.spawn(command, "INVOCATION_ID=1");
    assert_eq!(node.first_size(), Reply::Integer(1));
    assert_eq!(node.run("SAVE"), "OK");
    assert!(!volume.log().contains("setpriority("), "{}", volume.log());
}

#[test]
fn data_that_does_not_fit_into_memory_is_reported_with_a_size() {
    let volume = Volume::with(&[("dump.rdb", &rdb(80, &"v".repeat(1 << 20)))]);
    if let Some(group) = Cgroup::create_or_skip(64 << 20) {
        volume.spawn_in(&group).assert_fails();
        volume.assert_logged("give it a container of about 1");
    }
    for text in ["may reject writes", "the data may not fit"] {
        let node = volume.serve("RAFTLINE_LIMITS__MAX_RESIDENT_MEMORY=64MiB");
        assert_eq!(node.run("DBSIZE"), "80");
        wait_for(text, SOON, || volume.log().contains(text).then_some(()));
        volume.assert_logged("give it a container of ");
    }
}

#[test]
fn a_load_fits_into_a_small_container() {
    let Some(group) = Cgroup::create_or_skip(64 << 20) else {
        return;
    };
    let volume = Volume::with(&[("dump.rdb", &rdb(150_000, &"v".repeat(100)))]);
    assert_eq!(volume.spawn_in(&group).first_size(), Reply::Integer(150_000));
}

#[test]
fn a_replay_that_outlasts_the_request_timeout_gives_only_loading() {
    let volume = Volume::with(&[]);
    let members = Vec::from_iter((0..5000).map(|member| member.to_string())).join(" ");
    volume
        .serve("")
        .run(&format!("SADD s {members}{}", "; ZUNIONSTORE z 1 s".repeat(30)));
    let flags = "RAFTLINE_LIMITS__REQUEST_TIMEOUT=100ms RAFTLINE_RAFT__ELECTION_TIMEOUT=50ms \
        RAFTLINE_RAFT__HEARTBEAT_INTERVAL=10ms";
    assert_eq!(
        volume.spawn(as_redis(&raftline()), flags).first_size(),
        Reply::Integer(2)
    );
}
