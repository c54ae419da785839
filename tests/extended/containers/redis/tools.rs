//! What scripts for the official images expect: their shell, paths and tools.

use std::fs;
use std::os::unix::fs::MetadataExt;

use super::{service, shell, up, with_image};

#[test]
fn the_server_gets_sigterm_however_it_is_started() {
    with_image(Some("redis"), |engine| {
        for (command, user) in [
            (&["sh", "-c", "redis-server --appendonly yes"][..], "root"),
            (
                &[
                    "/bin/sh",
                    "-ec",
                    "[[ -d /data ]]\nredis-server \\\n --port 6379\n\n",
                ],
                "root",
            ),
            (&["/usr/local/bin/redis-server"], "redis"),
            (&["sh", "-c", "gosu redis valkey-server"], "redis"),
            (&["tini", "--", "/usr/local/bin/docker-entrypoint.sh"], "redis"),
        ] {
            let node = up(
                engine,
                service(engine, "data", command),
                "redis-cli -e incr starts",
            );
            let owner = shell(&node, "ps -o user,comm | awk '/-server/ { print $1 }'");
            assert_eq!(owner.unwrap(), user, "{command:?}");
            node.stop();
        }
    });
}

#[test]
fn scripts_can_use_the_modes_of_redis_cli() {
    with_image(Some("redis"), |engine| {
        let mut spec = service(engine, "data", &["--requirepass", "pw"]);
        spec.variables.insert("REDISCLI_AUTH".into(), "pw".into());
        let node = up(engine, spec, "redis-cli -e dbsize");
        for (line, expected) in [
            (
                "seq 300 | sed 's/.*/SET k:& v/' | redis-cli --pipe | tail -1",
                "errors: 0, replies: 300",
            ),
            (
                r"printf '*2\r\n$4\r\nINCR\r\n$3\r\nk:1\r\nPING' | { redis-cli --pipe; echo $?; } | tail -2",
                "errors: 1, replies: 2\n1",
            ),
            // More than the sockets can buffer, in both directions.
            (
                "yes ECHO $(printf %020000d 1) | head -1500 | redis-cli --pipe | tail -1",
                "errors: 0, replies: 1500",
            ),
            ("redis-cli --scan --count 7 | sort -u | wc -l", "300"),
            ("redis-cli --scan --pattern 'k:1?' | xargs redis-cli del", "10"),
            ("redis-cli -n 1 --scan | wc -c", "0"),
            (
                "echo 'return {#KEYS, unpack(ARGV)}' >s.lua; redis-cli --eval s.lua a b , c ,",
                "2\nc\n,",
            ),
            ("redis-cli --rdb - | cat >copy; head -c5 copy", "REDIS"),
            (
                "raftline backup - | raftline inspect --json - | grep -o '\"keys\":[0-9]*'",
                "\"keys\":290",
            ),
            (
                "{ redis-cli --rdb copy && redis-cli flushall && raftline import copy; } >&2 && redis-cli dbsize",
                "290",
            ),
            ("raftline status >&2", ""),
            ("nc -z 127.0.0.1 6379 && getent passwd redis | cut -d: -f3", "999"),
            ("pgrep -cx redis-server", "1"),
        ] {
            assert_eq!(shell(&node, line).unwrap(), expected, "{line}");
        }
        for (line, expected) in [
            ("redis-cli -a wrong --scan", "NOAUTH"),
            ("redis-cli -a wrong --rdb copy", "WRONGPASS"),
            ("redis-cli --eval absent", "cannot read absent"),
            ("raftline inspect - <copy", "an RDB file"),
            ("raftline inspect - </dev/null", "it is empty"),
        ] {
            let error = shell(&node, line).unwrap_err();
            assert!(error.contains(expected), "{line}: {error}");
        }
        assert_eq!(
            fs::metadata(engine.path("root/data")).unwrap().mode() & 0o7777,
            0o1777
        );
        // The variable may be meant for another server.
        let open = up(engine, service(engine, "open", &[]), "redis-cli -e dbsize");
        shell(&open, "REDISCLI_AUTH=pw raftline cli DBSIZE").unwrap();
    });
}
