//! Redis's configuration files and flags under the name `redis-server`, and Unix sockets.

mod runtime;

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use base64::prelude::{BASE64_STANDARD, Engine};
use rustix::process::{Pid, Signal, kill_process};
use support::cluster::Host;
use support::datasets::Product;
use support::disk::fail_syncs;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};
use tempfile::TempDir;

use crate::tls::Authority;

/// The working directory of a server that listens only on the socket `s` in it.
struct Site(TempDir);

impl Site {
    fn new(config: &str) -> Site {
        let site = Site(TempDir::new().unwrap());
        site.write("c", config);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        fs::create_dir_all(self.path(name).parent().unwrap()).unwrap();
        fs::write(self.path(name), text).unwrap();
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    /// `source` is the file `c`, or `-` to read that from standard input.
    fn spawn(&self, program: &Path, source: &str, flags: &str) -> KillOnDrop {
        let mut command = Command::new(program);
        command
            .arg0("redis-server")
            .current_dir(&self.0)
            .env("RAFTLINE_STORAGE__SEGMENT_SIZE", "64KiB");
        command
            .args([source, "--port", "0", "--unixsocket"])
            .arg(self.path("s"))
            .args(flags.split_whitespace());
        let log = File::create(self.path("log")).unwrap();
        command
            .stdin(File::open(self.path("c")).unwrap())
            .stdout(log.try_clone().unwrap())
            .stderr(log);
        KillOnDrop(command.spawn().unwrap())
    }

    fn start_as(&self, program: &Path, flags: &str, login: &str) -> KillOnDrop {
        let server = self.spawn(program, "c", flags);
        self.wait(login);
        server
    }

    fn start(&self, flags: &str) -> KillOnDrop {
        self.start_as(&raftline(), flags, "")
    }

    fn wait(&self, login: &str) {
        wait_until("the server", SOON, || {
            match self.call(&format!("{login}\nEXISTS absent")) {
                replies if replies.ends_with('0') => Ok(()),
                replies => Err((replies, self.read("log"))),
            }
        });
    }

    fn failure(&self, flags: &str, code: i32) -> String {
        let mut server = self.spawn(&raftline(), "c", flags);
        let status = wait_for("the exit", SOON, || server.0.try_wait().unwrap());
        assert_eq!(status.code(), Some(code), "{}", self.read("log"));
        self.read("log")
    }

    fn cli(&self, options: &str, lines: &str) -> String {
        self.write("input", lines);
        let mut command = Command::new(raftline());
        command
            .arg0("redis-cli")
            .current_dir(&self.0)
            .args(options.split(' '));
        let output = command
            .stdin(File::open(self.path("input")).unwrap())
            .output()
            .unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.strip_suffix('\n').unwrap_or(&text).into()
    }

    fn call(&self, lines: &str) -> String {
        self.cli("-s s", lines)
    }

    fn get(&self, name: &str) -> String {
        self.call(&format!("CONFIG GET {name}"))
            .split_once('\n')
            .expect(name)
            .1
            .into()
    }

    fn socket_mode(&self) -> u32 {
        self.path("s").metadata().unwrap().permissions().mode() & 0o777
    }
}

#[test]
fn delivery_is_a_directive() {
    let site = Site::new("delivery at-least-once\ndelivery-except sem:* 'lock'\n");
    let server = site.start("");
    assert_eq!(
        [site.get("delivery"), site.get("delivery-except")],
        ["at-least-once", "sem:* lock"]
    );
    drop(server);
    let _server = site.start("--delivery at-most-once");
    assert_eq!(site.get("delivery"), "at-most-once");
    let too_long = format!("--delivery at-least-once --delivery-except {}", "x".repeat(1025));
    for (flags, cause) in [
        ("--delivery twice", "at-most-once, at-least-once"),
        ("--delivery-except x*", "--delivery-except needs --delivery"),
        (&too_long, "--delivery-except can have at most 1024 bytes"),
    ] {
        assert!(Site::new("").failure(flags, 2).contains(cause), "{cause}");
    }
}

/// raftline, and Redis if it is installed.
fn programs() -> impl Iterator<Item = PathBuf> {
    [raftline()].into_iter().chain(Product::Redis7.program())
}

/// Checks how the last reply to each group of lines starts. Each group has its own connection.
fn assert_replies(site: &Site, program: &Path, cases: &[(&str, &str)]) {
    for (lines, expected) in cases {
        let replies = site.call(lines);
        let last = replies.trim_end().lines().last().unwrap_or_default();
        assert!(last.starts_with(expected), "{program:?}: {lines}: {replies}");
    }
}

#[test]
fn every_default_and_sample_file_of_redis_and_valkey_is_accepted() {
    for program in [Product::Redis7, Product::Redis8, Product::Valkey]
        .into_iter()
        .filter_map(Product::program)
    {
        let site = Site::new("");
        let redis = site.start_as(&program, "", "");
        let all = site.call("CONFIG GET *");
        drop(redis);
        let all = Vec::from_iter(all.split('\n'));
        assert!(all.len() > 300);
        let sample = fs::read_to_string(program.with_file_name("../etc/redis.conf")).unwrap_or_default();
        let lines = all.chunks(2).map(|pair| format!("{} {:?}\n", pair[0], pair[1]));
        site.write("c", &(sample + &String::from_iter(lines)));
        let _server = site.start("");
        assert_eq!(site.get("tcp-keepalive"), "300");
        assert_eq!(site.read("log").matches("activerehashing").count(), 1);
    }
}

/// The stock files of Redis 8.12 and Valkey 9.2 set these, which release 0.1.7 does not know.
#[test]
fn the_directives_of_newer_releases_are_accepted() {
    let site = Site::new(
        "backupdirname backupdir\nbackup-sealed-ttl 0\noff-cpu-tracking yes\nhash-min-template-entries 0\n\
         hash-max-template-entries 0\nhash-rdb-load-min-template-entries 0\nhash-rdb-load-max-template-entries 0\n\
         hash-rdb-load-template-disassembly-threshold 0\nrepl-compression no\nrepl-throttling-enabled no\n",
    );
    for flags in [
        "--preload-file rdb:/other.rdb",
        "--tls-expected-peer-name a",
        "--client-default-resp 3",
    ] {
        assert!(!site.failure(flags, 2).contains("unknown directive"), "{flags}");
    }
    let _server = site.start("");
    assert!(
        site.read("log")
            .contains("no effect: backup-sealed-ttl, backupdirname")
    );
}

#[test]
fn files_includes_and_flags_give_the_values_that_redis_has() {
    for program in programs() {
        let site = Site::new(
            "# don't\r\n\tTimeOut  '7' \r\nsave 900 1\r\ndir data\r\ninclude ../*.d/*.conf\r\ninclude none/*\r\n\
             dbfilename \"a\\x20\\q.rdb\"\r\nmaxmemory 64MB\r\nunixsocketperm 660\r\nlua-time-limit 9",
        );
        site.write("data/other", "");
        site.write("a.d/1.conf", "maxclients 50\nsave 300 10\ndir ./\n");
        site.write("a.d/2.conf", "maxclients 60\nslowlog-max-len 5\n");
        site.write("a.d/.hidden.conf", "invalid\n");
        let _server = site.start_as(&program, "--slowlog-max-len 6", "");
        for (name, expected) in [
            ("timeout", "7"),
            ("save", "900 1 300 10"),
            ("dir", site.path("data").to_str().unwrap()),
            ("dbfilename", "a q.rdb"),
            ("appendonly", "no"),
            ("maxmemory", "67108864"),
            ("maxclients", "60"),
            ("slowlog-max-len", "6"),
            ("busy-reply-threshold", "9"),
            ("port", "0"),
        ] {
            assert_eq!(site.get(name), expected, "{program:?}: {name}");
        }
        assert_eq!(site.socket_mode(), 0o660);
        assert_replies(
            &site,
            &program,
            &[
                ("CONFIG SET dir ..", "ERR"),
                ("CONFIG SET dbfilename 'A Q.rdb'", "ERR"),
                ("CONFIG SET timeout 8 save x\nCONFIG GET timeout", "7"),
                ("SET k v\nCONFIG SET save '1 1'", "OK"),
            ],
        );
        wait_for("a save by the new rule", SOON, || {
            site.path("data/a q.rdb").metadata().ok()
        });
    }
}

#[test]
fn an_error_names_its_line_and_no_password() {
    for (config, flags, expected) in [
        ("\u{feff}hz 1\n\nhunter2 x", "", "c:3: unknown directive"),
        ("requirepass \"hunter2", "", "c:1: a quote is never closed"),
        (
            "requirepass hunter2 # mine",
            "",
            "c:1: requirepass: expected one value",
        ),
        ("# a\rrequirepass hunter2\r", "", "c:1: found a CR"),
        ("#\0 \0", "", "c:1: found a NUL byte"),
        ("user a on hunter2", "", "c:1: user: rule 2"),
        ("user a\nuser a", "", "c:2: user: this user is declared twice"),
        ("requirepass hunter2", "--aclfile c", "c:1: expected `user`"),
        ("aof-load-truncate no", "", "c:1: unknown directive"),
        ("tls-client-auth yes", "", "c:1: unknown directive"),
        ("cluster-enable yes", "", "c:1: unknown directive"),
        ("", "--appendfsync alway", "expected one of"),
        ("include c", "", "more than 16 nested files"),
        ("include absent", "", "c:1: include: cannot read"),
        ("slaveof primary.invalid 1", "", "c:1: slaveof: a node cannot"),
        ("cluster-enabled yes", "", "c:1: cluster-enabled"),
        ("loadmodule auth.so hunter2", "", "cannot load modules"),
        ("rename-command FLUSHAL hunter2", "", "no such command"),
        ("dbfilename ../x", "", "without a directory"),
        ("", "--hz --requirepass hunter2", "--hz: expected one value"),
        ("hz 10requirepass hunter2", "", "c:1: hz: expected one value"),
        ("", "--aclfile /dev/null", "not a regular file"),
        ("", "--sentinel", "--sentinel"),
        ("", "--requirepass=hunter2", "separate arguments"),
    ] {
        let log = Site::new(config).failure(flags, 2);
        assert!(
            log.contains(expected) && !log.contains("hunter2"),
            "{config}: {log}"
        );
    }
}

#[test]
fn declared_users_have_the_rights_that_redis_gives_them() {
    const USERS: &str = "user reader on nopass ~Q_* -@all +get +ping\nuser old off >pw ~* +@all\n\
                         user app on >one >two %R~r* ~a* +@all\nuser watcher on nopass &* +pubsub\n";
    for program in programs() {
        for (config, default, anonymous) in [
            (format!("requirepass pw\n{USERS}"), "", "NOAUTH"),
            (USERS.into(), "", "OK"),
            (format!("{USERS}user default off nopass ~* +@all"), "", "NOAUTH"),
            ("aclfile u".into(), "user default on nopass ~* +@read", "NOPERM"),
        ] {
            let site = Site::new(&config);
            site.write("u", &format!("{USERS}{default}"));
            let _server = site.start_as(&program, "", "AUTH app one");
            assert_replies(
                &site,
                &program,
                &[
                    ("SET k v", anonymous),
                    ("AUTH app two\nRESET\nSET k v", anonymous),
                    ("AUTH reader any\nGET Q_1", "OK"),
                    ("AUTH reader any\nGET k", "NOPERM"),
                    ("AUTH old pw", "WRONGPASS"),
                    ("AUTH app three", "WRONGPASS"),
                    ("AUTH app two\nSTRLEN r", "0"),
                    ("AUTH app two\nSET r v", "NOPERM"),
                    ("AUTH app two\nPUBLISH a m", "NOPERM"),
                    ("AUTH watcher x\nPUBSUB NUMPAT", "0"),
                    ("AUTH watcher x\nPUBLISH a m", "NOPERM"),
                ],
            );
        }
    }
}

#[test]
fn declared_rules_allow_the_commands_that_they_do_in_redis() {
    let cases = [
        ("+get", "SELECT 1", false),
        ("+get", "FUNCTION LIST", false),
        ("+get +select", "SELECT 1", true),
        ("+@read", "EVAL_RO 'return 1' 0", false),
        ("+@read", "PUBSUB NUMPAT", false),
        ("+@write", "EVAL 'return 1' 0", false),
        ("+@write", "PUBLISH a m", false),
        ("+@write", "SCRIPT FLUSH", false),
        ("+@write", "FUNCTION FLUSH", true),
        ("+@all -@write", "EVAL 'return 1' 0", true),
        ("+@all -@write", "PUBLISH a m", true),
        ("+@all -@write", "FUNCTION FLUSH", false),
        ("+@all -@dangerous", "INFO", false),
        ("+@all -@transaction", "MULTI", false),
        ("+client", "CLIENT LIST", true),
        ("+@all -eval", "FUNCTION FLUSH", true),
        ("+@all -flushall", "SWAPDB 1 2", true),
        ("+@connection -@admin", "CLIENT NO-EVICT on", false),
    ];
    let users = cases
        .iter()
        .enumerate()
        .map(|(at, (rules, ..))| format!("user u{at} on nopass ~* &* {rules}\n"));
    let users = String::from_iter(users);
    for program in programs() {
        let site = Site::new(&users);
        let _server = site.start_as(&program, "", "");
        for (at, (rules, line, is_allowed)) in cases.into_iter().enumerate() {
            let replies = site.call(&format!("AUTH u{at} x\n{line}"));
            assert_eq!(
                !replies.contains("NOPERM"),
                is_allowed,
                "{program:?}: {rules}: {line}: {replies}"
            );
        }
    }
}

#[test]
fn acl_save_fails_if_the_file_lacks_a_user() {
    for (flags, expected) in [("--aclfile u", "ERR the ACL file was not written"), ("", "OK")] {
        let site = Site::new("");
        site.write("u", "user a on >pw +@json");
        let _server = site.start(flags);
        assert_replies(
            &site,
            &raftline(),
            &[("ACL SAVE", "OK"), ("ACL SETUSER b on\nACL SAVE", expected)],
        );
    }
}

#[test]
fn appendonly_can_be_turned_on_at_runtime() {
    for next in programs() {
        let site = Site::new("");
        let mut server = site.start("");
        assert_eq!(site.call("SET a 1\nCONFIG SET appendonly yes save ''"), "OK\nOK");
        assert_eq!(site.get("appendonly"), "yes");
        wait_for("the rewrite", SOON, || {
            site.call("INFO persistence").find("aof_rewrite_in_progress:0")
        });
        assert!(site.path("appendonlydir/appendonly.aof.manifest").exists());
        site.call("SET b 2");
        kill_process(Pid::from_child(&server.0), Signal::TERM).unwrap();
        assert!(wait_for("the exit", SOON, || server.0.try_wait().unwrap()).success());
        let _server = site.start_as(&next, "--appendonly yes", "");
        assert_eq!(site.call("MGET a b\nCONFIG SET appendonly no"), "1\n2\nOK");
        assert_eq!(site.get("appendonly"), "no");
    }
}

#[test]
fn without_persistence_only_a_save_promises_durability() {
    let site = Site::new("save ''");
    let server = site.start("");
    let Some(_fault) = fail_syncs(server.0.id(), &site.path("raftline/log/0000000001.log")) else {
        return;
    };
    assert_replies(&site, &raftline(), &[("SET k v", "OK"), ("SAVE", "ERR")]);
    assert!(!site.path("dump.rdb").exists());
}

#[test]
fn health_checks_pass_with_the_certificates_that_redis_accepts() {
    let (host, authority, other) = (Host::reserve(), Authority::new(), Authority::new());
    let (ip, port) = (host.address(0).ip(), host.address(0).port());
    authority.files_for("redis".into());
    let [cert, key, ca] = ["cert.pem", "key.pem", "ca.pem"].map(|name| authority.path(name));
    let site = Site::new(&format!(
        "bind {ip}\ntls-port {port}\ntls-cert-file {cert}\ntls-key-file {key}\ntls-auth-clients no"
    ));
    let ping = |options: &str| site.cli(&format!("-h {ip} -p {port} --tls {options}"), "PING");
    let server = site.start("");
    for (trusted, expected) in [(&ca, "PONG"), (&cert, "PONG"), (&other.path("ca.pem"), "")] {
        assert_eq!(ping(&format!("--cacert {trusted}")), expected, "{trusted}");
    }
    drop(server);

    // rcgen writes only X.509 v3, so this sets the version field to v1.
    let pair = rcgen::generate_simple_self_signed(Vec::new()).unwrap();
    let mut der = pair.cert.der().to_vec();
    let at = der
        .windows(5)
        .position(|bytes| bytes == [0xa0, 3, 2, 1, 2])
        .unwrap();
    der[at + 4] = 0;
    let text = BASE64_STANDARD.encode(der);
    fs::write(
        cert,
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"),
    )
    .unwrap();
    // The key is still that of the previous certificate.
    site.failure("", 2);
    fs::write(key, pair.signing_key.serialize_pem()).unwrap();
    let _server = site.start("");
    assert_eq!(ping("--insecure"), "PONG");
}

#[test]
fn a_renamed_command_has_only_its_new_name() {
    for program in programs() {
        let site = Site::new(
            "rename-command FLUSHALL \"\"\nrename-command incr Up\nrename-command CONFIG ''\n\
            rename-command SLAVEOF ''\nmaxmemory 64mb",
        );
        let _server = site.start_as(&program, "", "");
        assert_replies(
            &site,
            &program,
            &[
                ("UP n", "1"),
                ("INCR n", "ERR unknown command"),
                ("flushall", "ERR unknown command"),
                ("ONCE t FLUSHALL", "ERR unknown command"),
                ("DELPREFIX n", "ERR unknown command"),
                ("MULTI\nFLUSHALL\nEXEC", "EXECABORT"),
                ("EVAL \"redis.call('flushall')\" 0", "ERR Unknown Redis command"),
                ("EVAL \"return redis.call('up', 'n')\" 0", "2"),
                ("MULTI\nup n\nEXEC", "3"),
            ],
        );
    }
}

#[test]
fn stored_settings_follow_the_file() {
    let site = Site::new("");
    for (config, expected) in [
        (
            "databases 32\nnotify-keyspace-events Ex\nstream-node-max-entries 7",
            ["32", "xE", "7"],
        ),
        ("databases 20", ["32", "", "100"]),
    ] {
        site.write("c", config);
        let _server = site.start("");
        assert_eq!(
            ["databases", "notify-keyspace-events", "stream-node-max-entries"].map(|name| site.get(name)),
            expected
        );
    }
}

#[test]
fn only_the_tls_port_has_tls_and_it_requires_a_certificate() {
    let (host, authority) = (Host::reserve(), Authority::new());
    let (ip, plain, secure) = (
        host.address(0).ip(),
        host.address(0).port(),
        host.address(1).port(),
    );
    authority.files_for(ip.to_string());
    let [cert, key, ca] = ["cert.pem", "key.pem", "ca.pem"].map(|name| authority.path(name));
    let site = Site::new(&format!(
        "bind {ip}\ntls-port {secure}\ntls-cert-file {cert}\ntls-key-file {key}"
    ));
    assert!(site.failure("", 2).contains("needs tls-ca-cert-file"));
    for list in [
        "--tls-ciphers ECDHE-ECDSA-AES256-GCM-SHA384",
        "--tls-ciphersuites TLS_AES_256_GCM_SHA384",
    ] {
        let log = site.failure(&format!("--tls-ca-cert-file {ca} {list}"), 2);
        assert!(log.contains("a node always offers"), "{log}");
    }
    let _server = site.start(&format!(
        "--port {plain} --tls-ca-cert-file {ca} --tls-ciphers DEFAULT:!MEDIUM"
    ));
    let ping = |options: String| site.cli(&format!("-h {ip} -p {options}"), "PING");
    assert_eq!(ping(plain.to_string()), "PONG");
    assert!(ping(secure.to_string()).contains("requires TLS"));
    assert_eq!(ping(format!("{secure} --tls --cacert {ca}")), "");
    assert_eq!(
        ping(format!("{secure} --tls --cacert {ca} --cert {cert} --key {key}")),
        "PONG"
    );
}

#[test]
fn a_daemon_keeps_the_configuration_from_standard_input() {
    struct Daemon(Pid);
    impl Drop for Daemon {
        fn drop(&mut self) {
            kill_process(self.0, Signal::TERM).ok();
        }
    }
    let site = Site::new("daemonize yes\npidfile pid\nlogfile own\nrequirepass 'a \"b'\nhz 5");
    let mut parent = site.spawn(&raftline(), "-", "");
    assert!(wait_for("the exit", SOON, || parent.0.try_wait().unwrap()).success());
    let daemon = Daemon(wait_for("the PID", SOON, || {
        Pid::from_raw(site.read("pid").trim().parse().ok()?)
    }));
    site.wait("AUTH 'a \"b'");
    assert!(site.call("PING").starts_with("NOAUTH"));
    assert!(site.read("own").contains("no effect: hz"));
    drop(daemon);
    wait_for("the stop", SOON, || (!site.path("pid").exists()).then_some(()));
    assert!(!site.path("s").exists());
}

#[test]
fn serve_has_a_unix_socket_that_another_server_replaces_only_when_it_is_stale() {
    let (site, host) = (Site::new(""), Host::reserve());
    site.write("s", "data");
    assert!(site.failure("", 1).contains("not a socket"));
    fs::remove_file(site.path("s")).unwrap();
    let mut command = Command::new(raftline());
    command
        .args(["serve", "--data-dir", "own"])
        .current_dir(&site.0)
        .stderr(Stdio::null());
    command.env("RAFTLINE_LISTEN__CLIENT", host.address(0).to_string());
    command.env("RAFTLINE_LISTEN__PEER", host.address(1).to_string());
    command
        .env("RAFTLINE_LISTEN__UNIX_SOCKET", "s")
        .env("RAFTLINE_LIMITS__CLIENT_THREADS", "1");
    let server = KillOnDrop(command.spawn().unwrap());
    site.wait("");
    assert_eq!(site.socket_mode(), 0o600);
    assert!(site.failure("", 1).contains("in use"));
    assert!(site.call("CLIENT INFO").contains("addr=s:0"));

    // A worker that has left takes no job.
    let mut worker = UnixStream::connect(site.path("s")).unwrap();
    worker.write_all(b"BLPOP jobs 0\n").unwrap();
    wait_for("the worker", SOON, || {
        site.call("INFO clients").find("blocked_clients:1")
    });
    drop(worker);
    assert_eq!(site.call("RPUSH jobs a\nBLPOP jobs 10"), "1\njobs\na");
    drop(server);
    assert!(site.path("s").exists());
    site.start("");
}
