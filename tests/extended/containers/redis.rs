//! Runs the image that stands in for Redis's, with the commands and health checks that compose files have.

mod tools;

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::{MetadataExt, symlink};
use std::process::{Command, Stdio};

use support::client::{Client, Reply};
use support::process::KillOnDrop;
use support::scripts::Installation;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use super::engine::{Container, Engine, Spec, quote, sh, with_image};
use super::{PASSWORD, list, poll, text, yaml};

const MANUAL: &str = include_str!("../../../docs/operations/redis-image.md");
const PORT: u16 = 6379;

/// A service with this `command:`, and a volume that root owns if it is new.
fn service(engine: &Engine, volume: &str, command: &[&str]) -> Spec {
    let mut spec = engine.image.clone();
    fs::create_dir_all(engine.path(volume)).unwrap();
    spec.mounts.push((engine.path(volume), "/data".into()));
    spec.dns_name = "redis".into();
    // Docker names each container after its random ID.
    spec.host_name = format!(
        "c{:x}",
        fs::metadata(engine.path("log")).map_or(0, |log| log.len())
    );
    if !command.is_empty() {
        spec.arguments = command.iter().map(ToString::to_string).collect();
    }
    spec
}

fn shell(node: &Container, line: &str) -> Result<String, String> {
    let output = node.exec(&["/bin/sh", "-c", line])?;
    Ok(String::from_utf8(output).unwrap().trim().into())
}

/// Starts a container, and waits for its `CMD-SHELL` health check.
fn up(engine: &mut Engine, spec: Spec, check: &str) -> Container {
    let node = engine.start(spec);
    poll(check, || shell(&node, check));
    node
}

fn log(engine: &Engine) -> String {
    fs::read_to_string(engine.path("log")).unwrap()
}

/// Expects the container to exit with this code and message.
fn fails(engine: &mut Engine, spec: Spec, code: i32, message: &str) {
    fs::write(engine.path("log"), "").unwrap();
    engine.start(spec).wait_for_code(code);
    assert!(log(engine).contains(message), "{message}");
}

/// Has Redis 8 fill a volume, with append-only files, and stop as a container does.
fn fill_with_redis(engine: &Engine, installation: &Installation, volume: &str) {
    let dir = engine.path(volume);
    fs::create_dir(&dir).unwrap();
    let mut command = Command::new(installation.path("redis8/bin/redis-server"));
    command.args(["--appendonly", "yes"]).current_dir(&dir);
    let mut redis = KillOnDrop(command.stdout(Stdio::null()).spawn().unwrap());
    let mut client = wait_for("Redis", SOON, || {
        let mut client = Client::connect(([127, 0, 0, 1], PORT).into(), SOON).ok()?;
        client.call("DBSIZE").ok()?.code().is_none().then_some(client)
    });
    for line in [
        "SET kept old",
        "EVAL \"redis.call('XADD', 'events', '1-1', 'a', 'b') return 1\" 0",
        "SELECT 3",
        "SET session s EX 9999",
    ] {
        assert_eq!(client.call(line).unwrap().code(), None);
    }
    sh(&format!("kill {}", redis.0.id()));
    assert!(redis.0.wait().unwrap().success());
    sh(&format!("chown -R 999:999 {0}; chmod -R go= {0}", quote(&dir)));
}

fn run_celery_and_bullmq(installation: &Installation, node: &Container) {
    let mut programs = ["celery_worker.py", "bullmq.cjs"].map(|name| {
        let mut command = installation.command(name);
        command.env("NODES", node.address(PORT).to_string());
        KillOnDrop(command.stdin(Stdio::piped()).spawn().unwrap())
    });
    for counter in ["tasks-ran", "bullmq"] {
        let check = format!("[ \"$(redis-cli get {counter})\" -ge 2 ]");
        poll(counter, || shell(node, &check));
    }
    for program in &mut programs {
        drop(program.0.stdin.take());
        assert!(wait_for("the application", SOON, || program.0.try_wait().unwrap()).success());
    }
}

#[test]
fn a_redis_volume_is_loaded_once_and_whole_and_serves_celery_and_bullmq() {
    let Some(installation) = Installation::find() else {
        return;
    };
    with_image(Some("redis"), |engine| {
        fill_with_redis(engine, &installation, "data");
        let path = engine.path("data/dump.rdb");
        let dump = fs::read(&path).unwrap();
        let spec = |engine: &Engine| service(engine, "data", &["redis-server", "--appendonly", "yes"]);

        let mut founder = spec(engine);
        founder
            .variables
            .insert("RAFTLINE_CLUSTER__MEMBERS".into(), "a,b,c".into());
        fails(engine, founder, 1, "only a single node loads");
        // A key longer than raftline allows, without a checksum.
        let long_key = [
            &b"REDIS0009\0\x80\0\x80\0\0"[..],
            &vec![b'k'; 8 << 20],
            b"\x01v\xff",
            &[0; 8],
        ];
        let other = service(engine, "other", &[]);
        fs::write(engine.path("other/dump.rdb"), long_key.concat()).unwrap();
        fails(engine, other, 1, "keys that raftline cannot store");

        let mut beside = spec(engine);
        beside
            .variables
            .insert("RAFTLINE_NODE__DATA_DIR".into(), "/data".into());
        fails(engine, beside, 1, "which has other files");

        fs::write(engine.path("log"), "").unwrap();
        let node = up(engine, spec(engine), "redis-cli ping | grep PONG");
        let read = "redis-cli get kept; redis-cli xlen events; redis-cli -n 3 get session";
        assert_eq!(shell(&node, read).unwrap(), "old\n1\ns");
        run_celery_and_bullmq(&installation, &node);
        shell(&node, "redis-cli set kept new; redis-cli -n 3 del session").unwrap();
        node.stop();

        let node = up(engine, spec(engine), "redis-cli ping | grep PONG");
        assert_eq!(shell(&node, read).unwrap(), "new\n1");
        assert_eq!(
            fs::read(engine.path("data/before-raftline/dump.rdb")).unwrap(),
            dump
        );
        assert_eq!(fs::metadata(engine.path("data/raftline")).unwrap().uid(), 999);
    });
}

fn check_clients(node: &Container) {
    for (line, expected) in [
        ("redis-cli -a pw --no-auth-warning ping", "PONG"),
        ("REDISCLI_AUTH=pw valkey-cli -h redis -p 6379 ping", "PONG"),
        ("redis-cli -u redis://default:pw@127.0.0.1/2 --raw incr ping", "1"),
        ("echo 'get ping' | redis-cli -a pw -n 2 --no-raw", "\"1\""),
        (
            "redis-cli ping | cut -c-6; redis-cli --raw incr ping >/dev/null",
            "NOAUTH",
        ),
    ] {
        assert_eq!(shell(node, line).unwrap(), expected, "{line}");
    }
    for (line, expected) in [
        ("redis-cli -e ping", "NOAUTH"),
        ("redis-cli -p 1 ping", "Connection refused"),
        ("redis-cli -a pw -n 99999 flushdb", "SELECT failed"),
        ("redis-cli --bigkeys", "--bigkeys"),
    ] {
        assert!(shell(node, line).unwrap_err().contains(expected), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn flags_mean_what_they_do_in_redis() {
    with_image(Some("redis"), |engine| {
        let spec = |engine: &Engine, command: &[&str]| service(engine, "data", command);
        for (command, message) in [
            (&["--tls-port", "6380"][..], "tls-port needs"),
            (&["--save", "--aclfile", "users"], "aclfile: cannot read"),
            (&["/etc/redis.conf"], "cannot read /etc/redis.conf"),
            (&["--requirepass"], "--requirepass: expected one value"),
            (&["--maxmemory", "1.5gb"], "--maxmemory: expected a size"),
            (
                &["--protected-mode", "yes", "--bind", "redis"],
                "no loopback address",
            ),
        ] {
            fails(engine, spec(engine, command), 2, message);
        }
        let memory = "redis-cli -a pw config get maxmemory; redis-cli -a pw config get maxmemory-policy";
        let is_open = |node: &Container| TcpStream::connect(node.address(PORT)).is_ok();

        let flags = "--save 60 1 --requirepass pw --maxmemory 64MB --maxmemory-policy volatile-lru";
        let mut command = Vec::from_iter(flags.split(' '));
        command.push("--bind 127.0.0.1 redis -192.0.2.200");
        let node = up(engine, spec(engine, &command), "redis-cli -a pw -e dbsize");
        check_clients(&node);
        assert_eq!(
            shell(&node, "tr -d '\\0' </proc/1/cmdline").unwrap(),
            "redis-server"
        );
        let expected = "maxmemory\n67108864\nmaxmemory-policy\nvolatile-lru";
        assert_eq!(shell(&node, memory).unwrap(), expected);
        shell(&node, "RAFTLINE_PASSWORD=pw raftline status").unwrap();
        // A peer port would need no password. 18EB is the client port, and 0A the state of a listener.
        let others = "cat /proc/net/tcp* | grep ' 0A ' | grep -vc :18EB || true";
        assert_eq!(shell(&node, others).unwrap(), "0");
        node.stop();

        let line = "exec valkey-server --save '' --requirepass \"$UNSET\" --maxmemory-policy allkeys-lru \
                    --protected-mode yes --loglevel warning";
        let node = up(engine, spec(engine, &["sh", "-c", line]), "redis-cli -e dbsize");
        let expected = "maxmemory\n0\nmaxmemory-policy\nnoeviction";
        assert_eq!(shell(&node, memory).unwrap(), expected);
        assert!(!is_open(&node));
        node.stop();

        // Root has written to the volume meanwhile.
        let mut valkey = spec(engine, &[]);
        valkey
            .variables
            .insert("VALKEY_EXTRA_FLAGS".into(), "--requirepass pw".into());
        let node = up(engine, valkey, "redis-cli -a pw -n 2 get ping | grep -x 1");
        let mut client = Client::connect(node.address(PORT), SOON).unwrap();
        assert_eq!(client.call("DBSIZE").unwrap().code(), Some("NOAUTH"));
        node.stop();

        // Outside the image, protected mode is on.
        let program = engine.path("redis-server");
        symlink(raftline(), &program).unwrap();
        let mut command = Command::new(program);
        command
            .arg("--dir")
            .arg(engine.path("data"))
            .stderr(Stdio::null());
        let _bare = KillOnDrop(command.spawn().unwrap());
        wait_for("the server", SOON, || {
            TcpStream::connect(("127.0.0.1", PORT)).ok()
        });
        assert!(TcpStream::connect(("192.0.2.254", PORT)).is_err());
    });
}

/// The services of the manual's Compose file with this index, each with its health check.
fn documented(engine: &Engine, index: usize) -> Vec<(Spec, String)> {
    let block = MANUAL.split("```yaml\n").nth(index + 1).unwrap();
    let block = block.split_once("```").unwrap().0;
    fs::write(
        engine.path("compose"),
        block.replace("${REDIS_PASSWORD}", PASSWORD),
    )
    .unwrap();
    let file = yaml(&engine.path("compose")).remove(0);
    let mut services = Vec::new();
    for (name, entry) in file["services"].as_object().unwrap() {
        let volume = text(&list(&entry["volumes"])[0]).strip_suffix(":/data").unwrap();
        let mut spec = service(
            engine,
            volume,
            &Vec::from_iter(text(&entry["command"]).split(' ')),
        );
        spec.dns_name = name.clone();
        for (name, value) in entry["environment"].as_object().into_iter().flatten() {
            spec.variables.insert(name.clone(), text(value).into());
        }
        let check = entry["healthcheck"]["test"][1].as_str().unwrap();
        services.push((spec, check.into()));
    }
    services
}

#[test]
#[ignore = "slow"]
fn the_node_grows_to_three_as_the_manual_says() {
    with_image(Some("redis"), |engine| {
        let (spec, check) = documented(engine, 0).remove(0);
        let single = up(engine, spec, &check);
        let mut client = Client::connect(single.address(PORT), SOON).unwrap();
        assert_eq!(client.call(&format!("AUTH {PASSWORD}")).unwrap(), Reply::ok());
        assert_eq!(client.call("SET kept 1").unwrap(), Reply::ok());
        single.stop();

        let (specs, checks): (Vec<_>, Vec<_>) = documented(engine, 1).into_iter().unzip();
        let mut nodes = Vec::from_iter(specs.into_iter().map(|spec| up(engine, spec, &check)));
        assert!(shell(&nodes[1], &checks[1]).is_err());
        let (_, growing) = MANUAL.split_once("## Grow to three nodes").unwrap();
        for line in growing
            .lines()
            .filter_map(|line| line.strip_prefix("docker compose exec redis "))
        {
            assert_eq!(shell(&nodes[0], line).unwrap(), "OK", "{line}");
        }
        for (node, check) in nodes.iter().zip(&checks) {
            poll("the health check", || shell(node, check));
        }
        let status = "raftline status";
        poll("a healthy cluster", || shell(&nodes[0], status));
        drop(nodes.remove(0));
        poll("a failover", || {
            shell(&nodes[1], "redis-cli get kept | grep -x 1")
        });
        assert_eq!(shell(&nodes[0], "redis-cli set kept 2").unwrap(), "OK");
    });
}
