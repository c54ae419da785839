//! Clusters that are set up with `raftline init` and `raftline serve --data-dir`.

mod manual;
mod proxied;
mod recipes;
mod replacing;
mod wiped;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use support::cluster::Host;
use support::environment::NO_DATA;
use support::tools::{raftline, require_tool};
use support::wait::{SOON, let_pass, wait_until};
use tempfile::TempDir;

/// A directory in which shell commands run, and the nodes that were started there.
///
/// `$N1` to `$N7` are free client addresses, and `$P1` to `$P7` their peer addresses.
pub struct Deployment {
    directory: TempDir,
    host: Host,
    nodes: Vec<Child>,
}

impl Deployment {
    pub fn new() -> Deployment {
        Deployment {
            directory: TempDir::with_prefix("raftline's test ").unwrap(),
            host: Host::reserve(),
            nodes: Vec::new(),
        }
    }

    fn command(&self, script: &str) -> Command {
        let path = format!(
            "{}:{}",
            raftline().parent().unwrap().display(),
            std::env::var("PATH").unwrap()
        );
        // The bundles name the default data directory, which this subcommand would read.
        let (name, value) = NO_DATA;
        let script = script.replace(
            "raftline check-config ",
            &format!("{name}={value} raftline check-config "),
        );
        let mut command = Command::new("sh");
        command
            .args(["-ec", &format!("exec 2>&1; {script}")])
            .current_dir(&self.directory);
        command
            .env_clear()
            .env("PATH", path)
            .env("RAFTLINE_STORAGE__SEGMENT_SIZE", "1MiB");
        for id in 1..=7 {
            command.env(format!("N{id}"), self.host.address(4 * id).to_string());
            command.env(format!("P{id}"), self.host.address(4 * id + 1).to_string());
        }
        command
    }

    /// Runs a script, checks its exit code, and returns its output.
    pub fn sh(&self, code: i32, script: &str) -> String {
        let output = self.command(script).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).trim_end().to_owned();
        assert_eq!(output.status.code(), Some(code), "{script}\n{text}");
        text
    }

    /// Repeats a script until its output contains `expected`. One run can take a minute on a busy machine.
    pub fn wait_for(&self, script: &str, expected: &str) {
        wait_until(expected, 5 * SOON, || {
            let start = Instant::now();
            let text = String::from_utf8(self.command(script).output().unwrap().stdout).unwrap();
            if text.contains(expected) {
                Ok(())
            } else {
                // On a busy machine, the handshakes of constant polls would starve the nodes.
                let_pass(start.elapsed().min(Duration::from_secs(1)));
                Err(text)
            }
        });
    }

    /// Starts a node from its bundle in `prod`, and returns its process ID.
    pub fn start(&mut self, id: u64) -> u32 {
        self.spawn(&format!(
            "RAFTLINE_NODE__DATA_DIR=data-{id} raftline serve --config prod/node-{id}/raftline.toml"
        ))
    }

    fn spawn(&mut self, command: &str) -> u32 {
        self.nodes.push(
            self.command(&format!("exec env {command} >>log 2>&1"))
                .spawn()
                .unwrap(),
        );
        self.nodes.last().unwrap().id()
    }

    pub fn kill_all(&mut self) {
        for mut node in self.nodes.drain(..) {
            node.kill().ok();
            node.wait().ok();
        }
    }
}

impl Drop for Deployment {
    fn drop(&mut self) {
        self.kill_all();
    }
}

const CLI: &str = ". prod/admin.env; raftline cli --timeout 1m";

#[test]
fn a_node_without_a_file_grows_into_a_secured_cluster() {
    let mut it = Deployment::new();
    it.spawn("RAFTLINE_LISTEN__CLIENT=$N3 RAFTLINE_LISTEN__PEER=$P3 raftline serve --data-dir data-1");
    it.wait_for("raftline cli --addr $N3 SET precious data", "OK");
    it.kill_all();

    it.sh(0, "raftline init --dir prod $N1");
    it.start(1);
    let moved = it.sh(0, "echo RAFT ADD 1 $P1 $N1");
    it.wait_for(&format!("{CLI} STATUS"), &moved);
    assert_eq!(it.sh(0, &format!("{CLI} {moved} VOTER")), "OK");

    let instructions = it.sh(0, "raftline init --dir prod --add $N2 $N3");
    it.start(2);
    it.start(3);
    let (_, steps) = instructions.split_once("on this machine:").unwrap();
    let (commands, advice) = steps.split_once("\n\n").unwrap();
    assert_eq!(it.sh(0, commands), "OK\nOK");
    assert!(advice.contains("`join = true`"), "{advice}");
    it.wait_for(&format!("{CLI} --addr $N3 GET precious"), "data");
    it.wait_for(&format!("{CLI} STATUS"), "all is well");
    // Large values fill the socket buffers in both directions.
    it.wait_for(
        ". prod/admin.env; raftline bench --to leader -c 1 -p 64 --reads 50 --keys 2 --value-size 200kB --warmup 0 \
         -d 1s --stages --json && echo measured",
        "\nmeasured",
    );
}

#[test]
fn a_founder_that_is_set_to_join_does_not_start_a_second_cluster() {
    let mut it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod $N1; raftline init --dir prod --add $N2 $N3",
    );
    let founder = it.start(1);
    it.start(2);
    it.start(3);
    it.wait_for(&format!("{CLI} SET lock first"), "OK");
    for member in ["2 $P2 $N2", "3 $P3 $N3"] {
        it.sh(0, &format!("{CLI} RAFT ADD {member} VOTER"));
    }
    it.sh(
        0,
        r"sed -i 's/^\[cluster]/&\njoin = true/' prod/node-1/raftline.toml",
    );

    it.sh(0, &format!("kill -9 {founder}"));
    it.nodes[0].wait().unwrap();
    it.sh(0, "rm -r data-1");
    it.start(1);
    it.wait_for(&format!("{CLI} STATUS"), "waiting to be added");
    it.wait_for(
        ". prod/admin.env; raftline status --addr $N2",
        "empty data directory",
    );
    it.wait_for(&format!("{CLI} --addr $N2 GET lock"), "first");
    it.wait_for(&format!("{CLI} --addr $N2 RAFT ADD 1 $P1 $N1 VOTER"), "OK");
    it.wait_for(&format!("{CLI} GET lock"), "first");
}

#[test]
fn later_bundles_keep_the_modes_and_the_delivery() {
    let mut it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir plain $N1; ! grep -rE 'choices|^\\[redis|^\\[raft|^delivery|^cache' plain",
    );
    it.sh(
        0,
        "raftline init --dir prod --redis-mode sentinel --delivery at-least-once --read-mode lease \
         --cache-databases 1,2 $N1",
    );
    it.sh(2, "raftline init --dir prod --redis-mode cluster --add $N2");
    it.sh(2, "raftline init --dir prod --read-mode quorum --add $N2");
    it.sh(
        1,
        "raftline init --dir sharded --redis-mode sentinel --shards 2 $N1 $N2",
    );
    it.sh(
        0,
        "raftline init --dir prod --add $N2; raftline check-config prod/node-2/raftline.toml",
    );
    assert_eq!(
        it.sh(
            0,
            "grep -E '^(delivery|cache_databases|read_mode|mode) ' prod/node-2/raftline.toml"
        ),
        "delivery = \"at-least-once\"\ncache_databases = [1, 2]\nread_mode = \"lease\"\nmode = \"sentinel\""
    );
    it.start(1);
    it.wait_for(&format!("{CLI} CONFIG GET delivery"), "at-least-once");
    it.wait_for(&format!("{CLI} CONFIG GET cache-databases"), "1 2");
    it.wait_for(&format!("{CLI} SENTINEL MASTERS"), "num-slaves");
}

#[test]
fn the_url_of_the_application_names_no_database_that_evicts() {
    let it = Deployment::new();
    for (caches, application, cache) in [("1", "", "/1"), ("0", "/1", ""), ("1,0", "/2", "/1")] {
        let text = it.sh(
            0,
            &format!("raftline init --dir d{caches} --cache-databases {caches} a.example"),
        );
        let url = "redis://app:PASSWORD@127.0.0.1:6379";
        let line = format!("is then {url}{application}, and its cache's is {url}{cache}\n");
        assert!(text.contains(&line), "{text}");
    }
}

#[test]
fn init_overwrites_nothing_and_keeps_its_files_private() {
    let it = Deployment::new();
    it.sh(0, "raftline init --dir prod db1.example,192.0.2.2 2001:db8::3");
    const CONTENTS: &str = "cksum prod/*.* prod/node-*/*";
    let before = it.sh(0, CONTENTS);
    assert!(
        it.sh(1, "raftline init --dir prod other")
            .contains("already exists")
    );
    assert!(
        it.sh(
            0,
            "raftline init --dir prod --renew; raftline init --dir prod --renew"
        )
        .contains("renewal-2")
    );
    assert_eq!(it.sh(0, CONTENTS), before);
    for path in it.sh(0, "find prod").lines() {
        let mode = fs::metadata(it.directory.path().join(path))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o77, 0, "{path}");
    }
    let checked = it.sh(
        0,
        "for file in prod/*/raftline.toml; do raftline check-config $file; done",
    );
    assert_eq!(checked.lines().count(), 3, "{checked}");

    it.sh(2, "raftline init --dir new a a:7240");
    it.sh(2, "raftline init --dir new a localhost");
    it.sh(1, "raftline init --dir new --renew");
    assert!(
        it.sh(1, "raftline init --dir prod --add localhost")
            .contains("loopback")
    );
    assert!(
        it.sh(
            1,
            "cp prod/node-1/peer.key prod/ca.key; raftline init --dir prod --add b"
        )
        .contains("not the key")
    );
    it.sh(0, "test ! -e new; test ! -e prod/node-4");
}

#[test]
fn init_remembers_extra_names_and_forgotten_nodes() {
    let it = Deployment::new();
    let init = |code, arguments: &str| it.sh(code, &format!("raftline init --dir prod {arguments}"));
    let names = |file: &str| {
        let text = fs::read(it.directory.path().join(format!("prod/{file}.pem"))).unwrap();
        let (_, pem) = x509_parser::pem::parse_x509_pem(&text).unwrap();
        let certificate = pem.parse_x509().unwrap();
        let names = &certificate
            .subject_alternative_name()
            .unwrap()
            .unwrap()
            .value
            .general_names;
        names.iter().map(ToString::to_string).collect::<String>()
    };
    init(0, "--extra-name KV.example a b c");
    assert!(names("node-1/client").contains("kv.example") && !names("node-1/peer").contains("kv.example"));

    assert!(init(1, "--forget 2,4").contains("no node 4"));
    assert!(init(1, "--forget 1,2,3").contains("no other node"));
    assert!(init(0, "--forget 3").contains("RAFT REMOVE 3"));
    assert!(init(0, "--add --extra-name '*.lb.example' d").contains("only with --renew"));
    assert!(!init(0, "--renew --extra-name kv.example").contains("node-3"));
    assert_eq!(it.sh(0, "ls prod/renewal-1"), "node-1\nnode-2\nnode-4");
    for file in ["node-4/client", "renewal-1/node-2/client"] {
        let names = names(file);
        assert!(
            names.matches("kv.example").count() == 1 && names.contains("*.lb.example"),
            "{names}"
        );
    }
}

#[test]
fn expiry_is_a_problem_until_a_good_certificate_is_loaded() {
    let mut it = Deployment::new();
    it.sh(0, "raftline init --dir prod --valid-for 50m $N1");
    let (pid, status) = (it.start(1), format!("{CLI} STATUS"));
    it.wait_for(&status, "peer port\" expires on");
    let install = |number| {
        it.sh(
            0,
            &format!("cp prod/renewal-{number}/node-1/* prod/node-1; kill -HUP {pid}"),
        )
    };

    it.sh(
        0,
        "raftline init --dir prod --renew; sed -i 's/^host.*/host = \"other\"/' prod/cluster.toml",
    );
    it.sh(0, "raftline init --dir prod --renew");
    install(2);
    it.wait_for(&status, "the last reload failed");
    assert!(
        it.sh(2, "raftline check-config prod/node-1/raftline.toml")
            .contains("not valid for name")
    );
    install(1);
    it.wait_for(&status, "all is well");
}

#[test]
fn changed_secret_files_load_without_a_signal_and_members_compare_them() {
    let mut it = Deployment::new();
    // Each node's secrets are behind one link, as in a Kubernetes volume.
    it.sh(
        0,
        r#"raftline init --dir prod --valid-for 50m $N1 $N2; raftline init --dir prod --renew
        echo old >old; echo new >new
        for node in node-1 node-2; do
            cp new prod/renewal-1/$node/password; cd prod/$node
            mkdir first; mv client.* peer.* first; cp ../../old first/password; ln -s first ..data; ln -s ..data/* .
            printf '[auth]\npassword_file = "password"\n' >>raftline.toml; cd ../..
        done"#,
    );
    it.start(1);
    it.start(2);
    let status = |password: &str, node: &str| {
        format!("RAFTLINE_PASSWORD_FILE={password} raftline cli --ca prod/ca.pem --addr {node} STATUS")
    };
    for node in ["$N1", "$N2"] {
        it.wait_for(&status("old", node), "expires on");
    }

    // Node 1 gets a whole set. Node 2 gets a certificate without its key, and an unfinished configuration.
    it.sh(
        0,
        "ln -s ../renewal-1/node-1 next; mv -T next prod/node-1/..data
        cp prod/renewal-1/node-2/client.pem prod/node-2; echo '[' >>prod/node-2/raftline.toml",
    );
    it.wait_for(&status("new", "$N1"), "differ between this node and node 2");
    it.wait_for(&status("old", "$N1"), "WRONGPASS");
    it.wait_for(&status("old", "$N2"), "TLS files cannot be loaded");
    it.wait_for("cat log", "the key does not match");

    it.sh(0, "cp prod/renewal-1/node-2/* prod/node-2");
    for node in ["$N1", "$N2"] {
        it.wait_for(&status("new", node), "all is well");
    }
}

#[test]
fn an_unusable_peer_certificate_stops_only_a_node_that_needs_peers() {
    let mut it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod $N1; raftline init --dir prod --add $N2; \
         sed -i 's/\"peer\\./\"client./g' prod/node-*/raftline.toml",
    );
    let joining =
        "RAFTLINE_NODE__DATA_DIR=data-2 timeout 60 raftline serve --config prod/node-2/raftline.toml";
    assert!(it.sh(2, joining).contains("clientAuth"));

    let pid = it.start(1);
    it.wait_for(&format!("{CLI} STATUS"), "clientAuth");
    it.sh(
        0,
        &format!("sed -i 's/\"backup\"/\"renamed\"/' prod/node-1/raftline.toml; kill -HUP {pid}"),
    );
    it.wait_for(&format!("{CLI} ACL USERS"), "renamed");
}

#[test]
fn logins_and_administrative_commands_are_logged_without_secrets() {
    let mut it = Deployment::new();
    it.sh(
        0,
        r#"raftline init --dir prod $N1; hash=$(echo hunter2 | raftline hash-password)
        printf '[[auth.users]]\nname = "app"\npassword_hash = "%s"\n' "$hash" >> prod/node-1/raftline.toml"#,
    );
    let pid = it.start(1);
    it.wait_for(&format!("{CLI} AUTH app hunter2"), "OK");
    it.sh(
        0,
        &format!("{CLI} CONFIG SET slowlog-log-slower-than 0; {CLI} FLUSHALL"),
    );
    it.sh(0, &format!("{CLI} ACL SETUSER a on '>hunter2'"));
    it.wait_for("cat log", "ACL SETUSER a on >(redacted)");
    for command in [
        "AUTH admin hunter2",
        "AUTH hunter2 app",
        "ACL SETUSER a '>' hunter2",
        "CONFIG SET requirepass hunter2",
    ] {
        it.sh(1, &format!("{CLI} {command}"));
    }
    it.sh(
        0,
        &format!(
            "sed -i 's/^password_hash.*/password_hash = \"hunter2\"/' prod/node-1/*.toml; kill -HUP {pid}"
        ),
    );
    it.wait_for("cat log", "not reloaded");
    it.sh(
        0,
        r#"grep 'login failed user="admin" address="127' log; grep 'user="admin".*FLUSHALL' log"#,
    );
    let deletions = "printf '%s\\n' 'MSET a/1 x a/2 x b x' MULTI 'DELPREFIX a/' 'SET a/3 x' EXEC FLUSHALL";
    it.sh(0, &format!("{deletions} | ({CLI})"));
    for command in ["DELPREFIX", "FLUSHALL"] {
        let line = format!(r#"bulk deletion user="admin" command="{command}" keys=2 revision="#);
        it.wait_for("cat log", &line);
    }
    let flush = "$(raftline undo | awk '/FLUSHALL/ { id = $1 } END { print id }')";
    let undone = it.sh(0, &format!(". prod/admin.env; raftline undo {flush} --yes"));
    assert!(
        undone.contains("FLUSHALL by admin at") && undone.ends_with("restored 2 keys"),
        "{undone}"
    );
    it.wait_for("cat log", r#"command="RAFT BACKUP READ""#);
    let recorded = it.sh(0, &format!("cat log; {CLI} SLOWLOG GET 100"));
    assert!(!recorded.contains("hunter2"), "{recorded}");
}

#[test]
fn common_openssl_mistakes_are_explained() {
    if !require_tool("openssl") {
        return;
    }
    let it = Deployment::new();
    it.sh(
        0,
        "raftline init --dir prod db1; openssl verify -x509_strict -CAfile prod/ca.pem prod/node-1/*.pem",
    );
    for (command, expected) in [
        (
            "req -new -key peer.key -subj /CN=db1 | openssl x509 -req -CA ca.pem -CAkey ../prod/ca.key -out peer.pem",
            "no subjectAltName",
        ),
        ("req -x509 -key peer.key -subj /CN=db1 -out peer.pem", "CA:FALSE"),
        (
            "pkey -in client.key -aes256 -passout pass:word -out peer.key",
            "is encrypted",
        ),
        (
            "ec -in client.key -aes256 -passout pass:word -out peer.key",
            "is encrypted",
        ),
        ("ecparam -name secp521r1 -genkey -out peer.key", "P-256 or P-384"),
        ("pkey -in client.key -out peer.key", "does not match"),
    ] {
        it.sh(0, &format!("cp -rT prod/node-1 copy; cd copy; openssl {command}"));
        let error = it.sh(2, "raftline check-config copy/raftline.toml");
        assert!(error.contains(expected), "{command}: {error}");
    }
}

#[test]
fn variables_and_pipes_suffice_to_run_back_up_and_restore_a_node() {
    const NODE: &str = "RAFTLINE_LISTEN__CLIENT=$N1 RAFTLINE_LISTEN__PEER=$P1 RAFTLINE_LISTEN__ADMIN=$N2 \
                        RAFTLINE_CLUSTER__MEMBERS=$P1 RAFTLINE_NODE__NAME=${P1%:*} RAFTLINE_NODE__DATA_DIR";
    let mut it = Deployment::new();
    let error = it.sh(2, "unset RAFTLINE_STORAGE__SEGMENT_SIZE; raftline serve");
    assert!(error.contains("no configuration"), "{error}");
    let error = it.sh(
        2,
        &format!("{NODE}=data RAFTLINE_NODE__NAME=other raftline serve --data-dir data"),
    );
    assert!(error.contains("\"other\" matches no host"), "{error}");
    it.sh(2, &format!("{NODE}=data raftline serve --port 1"));
    let checked = it.sh(0, &format!("{NODE}=data raftline check-config"));
    assert!(checked.starts_with("environment: OK: node 1 "), "{checked}");
    assert!(it.sh(1, "raftline ready $N2").contains("cannot reach"));
    it.spawn(&format!("{NODE}=data raftline serve"));
    it.wait_for(&format!("{NODE}=data raftline ready && echo yes"), "ready\nyes");
    it.sh(1, "raftline ready $N1");
    it.sh(0, "raftline cli --addr $N1 --timeout 1m SET precious data");
    assert!(
        it.sh(0, "raftline backup --addr $N1 - >backup")
            .contains("1 key as of")
    );
    assert!(
        it.sh(1, "raftline backup --addr $N1 - >/dev/full")
            .contains("standard output")
    );
    it.kill_all();

    for (input, directory, expected) in [
        ("cat backup", "data", "already contains a node's data"),
        ("true", "new", "it is empty"),
        ("head -c -1 backup", "new", "truncated"),
    ] {
        let error = it.sh(1, &format!("{input} | raftline restore - --data-dir {directory}"));
        assert!(error.contains(expected), "{error}");
    }
    it.sh(
        0,
        "cat backup | raftline restore - --data-dir new; test ! -e new/*.tmp",
    );
    it.spawn(&format!("{NODE}=new raftline serve"));
    it.wait_for("raftline cli --addr $N1 GET precious", "data");
}

#[test]
fn errors_go_where_the_caller_expects_them() {
    let it = Deployment::new();
    it.sh(1, "raftline backup --addr $N1 - >backup");
    assert_eq!(it.sh(0, "cat backup"), "");
    let log = it.sh(
        1,
        "touch file; RAFTLINE_LISTEN__CLIENT=$N1 RAFTLINE_LISTEN__PEER=$P1 RAFTLINE_LOG__FORMAT=json \
         raftline serve --data-dir file/data",
    );
    let lines: Vec<serde_json::Value> = log.lines().map(|line| line.parse().expect(line)).collect();
    assert_eq!(lines.last().unwrap()["level"], "ERROR");
}

#[test]
fn init_writes_secured_shards_that_can_grow() {
    let mut it = Deployment::new();
    it.sh(2, "raftline init --dir prod --shards 2 $N1 $N2 $N3");
    it.sh(0, "raftline init --dir prod --shards 2 $N1 $N2");
    it.start(1);
    it.start(2);
    it.wait_for(&format!("{CLI} SET a 1"), "OK");
    it.wait_for(&format!("{CLI} --all-shards DBSIZE"), "0\n1");
    let unit = include_str!("../../systemd/raftline-backup.service");
    let timer = unit
        .lines()
        .find_map(|line| line.strip_prefix("ExecStart="))
        .unwrap();
    let timer = timer.replace("/var/lib/", "");
    let environment = "set -a; KEEP=1; . prod/node-1/backup.env; RAFTLINE_CA=prod/node-1/ca.pem";
    let saved = it.sh(0, &format!("{environment}; {timer}"));
    assert!(
        saved.contains("slots-0-8191") && saved.contains("slots-8192-16383"),
        "{saved}"
    );
    for request in ["FENCE 0-8191", "REMOVE 1", "BACKUP READ 0000000001.log 0 65536"] {
        let error = it.sh(1, &format!("{environment}; raftline cli RAFT {request}"));
        assert!(error.contains("NOPERM"), "{request}: {error}");
    }
    for slots in ["", "--slots 8000-9000"] {
        let error = it.sh(1, &format!("raftline init --dir prod --add $N3 {slots}"));
        assert!(error.contains("0-8191, 8192-16383"), "{error}");
    }
    let instructions = it.sh(0, "raftline init --dir prod --add $N3 --slots 8192-16383");
    it.start(3);
    let (_, steps) = instructions.split_once("on this machine:").unwrap();
    assert_eq!(it.sh(0, steps.split_once("\n\n").unwrap().0), "OK");
    it.wait_for(&format!("{CLI} --addr $N3 DBSIZE | sed s/^/keys=/"), "keys=1");

    let instructions = it.sh(0, "raftline init --dir prod --add $N3 --slots 0-99");
    assert!(instructions.contains("raftline split"), "{instructions}");
    it.sh(0, "raftline check-config prod/node-4/raftline.toml");
    assert_eq!(
        it.sh(0, "grep -o '{ id = .' prod/node-4/raftline.toml"),
        "{ id = 4"
    );
}
