//! `raftline dev`: its nodes start, are told of when they die, and never outlive it.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use support::tools::{require_tool, skip, which};
use support::wait::wait_for;

support::isolate_environment!();

const NODES: u16 = 3;

struct Dev {
    process: Child,
    out: BufReader<ChildStdout>,
    base_port: u16,
    pids: Vec<i32>,
    said: String,
}

impl Dev {
    fn start(base_port: u16, arguments: &[&str]) -> Dev {
        let mut process = Command::new(support::tools::raftline())
            .args(["dev", "--base-port", &base_port.to_string()])
            .args(arguments)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let out = BufReader::new(process.stdout.take().unwrap());
        let mut dev = Dev {
            process,
            out,
            base_port,
            pids: Vec::new(),
            said: String::new(),
        };
        dev.read_until("Ctrl-C stops all nodes.");
        let pids = dev.said.lines().filter_map(|line| line.split("   pid ").nth(1));
        dev.pids = pids
            .map(|rest| rest.split(' ').next().unwrap().parse().unwrap())
            .collect();
        assert_eq!(dev.pids.len(), usize::from(NODES), "{}", dev.said);
        dev
    }

    /// Reads what it says up to a line that contains `part`.
    fn read_until(&mut self, part: &str) {
        loop {
            let before = self.said.len();
            let count = self.out.read_line(&mut self.said).unwrap();
            assert_ne!(count, 0, "it ended without {part:?}:\n{}", self.said);
            if self.said[before..].contains(part) {
                return;
            }
        }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    /// Waits until the nodes accept connections, so that their handlers are in place.
    fn wait_until_listening(&self) {
        wait_until("the nodes listen", || {
            (0..NODES).all(|k| TcpListener::bind(("127.0.0.1", self.base_port + 10 * k + 2)).is_err())
        });
    }

    fn assert_nothing_is_left(&self) {
        let is_gone = |pid: &i32| !Path::new(&format!("/proc/{pid}")).exists();
        wait_until("the nodes are gone", || self.pids.iter().all(is_gone));
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

/// Waits until it is so.
fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    wait_for(what, Duration::from_secs(60), || is_so().then_some(()));
}

/// Ports from `base` on that nobody has; each test has a range of its own.
fn free_ports(base: u16) -> u16 {
    let offset = (std::process::id() % 100) as u16 * 40;
    (0..10)
        .map(|n| base + (offset + n * 400) % 4000)
        // The default ports of Redis, Sentinel and `raftline dev`, with the margin of one cluster below them.
        .filter(|port| !matches!(port, 6337..=6379 | 26_337..=26_379 | 7196..7330))
        .find(|port| (0..43).all(|n| TcpListener::bind(("127.0.0.1", port + n)).is_ok()))
        .expect("free ports")
}

#[test]
fn the_printed_command_works_and_sigterm_stops_all_nodes_and_removes_the_directory() {
    let mut dev = Dev::start(free_ports(14_000), &[]);
    dev.wait_until_listening();
    let folder = dev
        .said
        .split(" in ")
        .nth(1)
        .unwrap()
        .split(" (temporary")
        .next()
        .unwrap()
        .to_string();
    assert!(
        Path::new(&folder).join("node-3/raftline.toml").exists(),
        "{folder}"
    );
    dev.read_until("ready: node ");
    let line = dev
        .said
        .lines()
        .find(|line| line.contains("| nc "))
        .unwrap()
        .trim();
    if require_tool("nc") {
        let output = Command::new("sh").args(["-c", line]).output().unwrap();
        let replies = String::from_utf8(output.stdout).unwrap().replace("\r\n", "\n");
        assert_eq!(replies, "+OK\n+world\n+OK\n", "{line}");
    }
    dev.signal(Signal::TERM);
    dev.read_until("stopped");
    assert_eq!(dev.process.wait().unwrap().code(), Some(0), "{}", dev.said);
    dev.assert_nothing_is_left();
    assert!(!Path::new(&folder).exists(), "{folder}");
}

#[test]
fn the_printed_proxy_serves_and_no_node_outlives_a_kill() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().to_str().unwrap();
    let mut dev = Dev::start(free_ports(18_000), &["--dir", dir, "--proxy", "0"]);
    dev.wait_until_listening();
    let port = dev
        .said
        .lines()
        .find_map(|line| line.strip_prefix("Proxy: redis://127.0.0.1:"));
    assert_eq!(ask(port.unwrap().parse().unwrap(), 0, "INCR n"), ":1");
    dev.signal(Signal::KILL);
    dev.process.wait().unwrap();
    dev.assert_nothing_is_left();
}

/// One request to a node by its number, from 0; its reply's first line, empty where there is none.
fn ask(base_port: u16, node: u16, request: &str) -> String {
    let Ok(mut stream) = TcpStream::connect(("127.0.0.1", base_port + 10 * node)) else {
        return String::new();
    };
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    stream.write_all(format!("{request}\n").as_bytes()).unwrap();
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).ok();
    line.trim_end().into()
}

#[test]
fn a_rebuilt_node_is_reported_and_the_printed_restart_command_works() {
    let base_port = free_ports(26_000);
    let mut dev = Dev::start(base_port, &[]);
    dev.read_until("ready: node ");
    let addresses = [0, 10, 20].map(|offset| format!("127.0.0.1:{}", base_port + offset));
    let export = format!("export RAFTLINE_ADDR={}\n", addresses.join(","));
    assert!(dev.said.contains(&export), "{}", dev.said);
    assert!(!dev.said.contains("Sentinel"), "{}", dev.said);
    assert_eq!(ask(base_port, 0, "SET hello world"), "+OK");
    // A follower accepts it once the other one has caught up, which can be after the first write.
    let rebuilt = wait_for("a follower accepts a rebuild", Duration::from_secs(60), || {
        (0..NODES).find(|node| ask(base_port, *node, "RAFT REBUILD") == "+OK")
    });
    dev.read_until("2 of 3 nodes are running, a majority");
    let ended = format!(
        "node {} (pid {}) ended: exit status: 1",
        rebuilt + 1,
        dev.pids[usize::from(rebuilt)]
    );
    assert!(dev.said.contains(&ended), "{}", dev.said);
    assert!(dev.said.contains("because of RAFT REBUILD"), "{}", dev.said);
    let line = dev.said.split("to start it again: ").nth(1).unwrap();
    let line = format!("exec {}", line.lines().next().unwrap());
    let mut again = Command::new("sh")
        .args(["-c", &line])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    wait_until("it has everything again", || {
        ask(base_port, rebuilt, "GET hello") == "+world" && ask(base_port, rebuilt, "RAFT VERIFY") == "+OK"
    });
    assert_eq!(ask(base_port, rebuilt, "SET private-name 1"), "+OK");
    assert_serve_shows_no_data(base_port, rebuilt, "private-name");
    // It is not stopped with the others, and its folder is not removed under it.
    dev.signal(Signal::TERM);
    dev.read_until("is kept: a node that was started separately still uses");
    assert_eq!(dev.process.wait().unwrap().code(), Some(0), "{}", dev.said);
    dev.assert_nothing_is_left();
    again.kill().unwrap();
    again.wait().unwrap();
    let folder = dev.said.lines().last().unwrap().split(" is kept").next().unwrap();
    std::fs::remove_dir_all(folder).unwrap();
}

#[test]
fn a_node_exit_is_reported_and_a_given_directory_is_kept() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().to_str().unwrap();
    let base_port = free_ports(22_000);
    let choices = [
        "--slow",
        "2",
        "--read-mode",
        "lease",
        "--delivery",
        "at-least-once",
    ];
    let mut dev = Dev::start(base_port, &[&["--dir", dir][..], &choices].concat());
    dev.wait_until_listening();
    kill_process(Pid::from_raw(dev.pids[1]).unwrap(), Signal::KILL).unwrap();
    dev.read_until("2 of 3 nodes are running, a majority");
    assert!(dev.said.contains("ended: signal: 9 (SIGKILL)"), "{}", dev.said);
    assert!(
        dev.said.contains("to start it again: ") && dev.said.contains("serve --config "),
        "{}",
        dev.said
    );
    let config = std::fs::read_to_string(folder.path().join("node-2/raftline.toml")).unwrap();
    assert!(config.contains("election_timeout = \"1s\""), "{config}");
    assert!(config.contains("delivery = \"at-least-once\""), "{config}");
    assert!(config.contains("read_mode = \"lease\""), "{config}");

    // Its ports are taken, and the message names one.
    let run = |arguments: &[&str]| {
        let mut command = Command::new(support::tools::raftline());
        let output = command.arg("dev").args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8(output.stderr).unwrap())
    };
    let (code, error) = run(&["--base-port", &base_port.to_string()]);
    assert_eq!(code, Some(1));
    assert!(
        error.contains(&format!(
            "port {base_port}, the client port of node 1, cannot be used"
        )),
        "{error}"
    );

    dev.signal(Signal::INT);
    dev.read_until("stopped");
    assert_eq!(dev.process.wait().unwrap().code(), Some(0));
    dev.assert_nothing_is_left();
    let (code, error) = run(&[
        "--base-port",
        &base_port.to_string(),
        "--dir",
        dir,
        "--nodes",
        "1",
    ]);
    assert_eq!(code, Some(2));
    assert!(
        error.contains(&format!("use --nodes 3 --base-port {base_port}")),
        "{error}"
    );
}

fn http(port: u16, request: &str, headers: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let request = format!(
        "{request} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

const JSON: &str = "Host: localhost\r\nContent-Type: application/json\r\n";
const KEYS: &str = r#"{"keys":{"db":0,"prefix":[],"from":[]}}"#;

/// Asks the console of `dev` for the keys or an entry of a node, by its ID.
fn browse(base_port: u16, id: u16, request: &str) -> String {
    let body = format!(r#"{{"node":{id},"request":{request}}}"#);
    http(base_port + 3, "POST /browse", JSON, &body)
}

/// Checks a node that runs under `serve`, by its number, from 0.
fn assert_serve_shows_no_data(base_port: u16, node: u16, key: &str) {
    let admin = base_port + 10 * node + 2;
    for body in [KEYS, r#"{"entry":{"index":1,"term":1}}"#] {
        let response = http(admin, "POST /browse", JSON, body);
        assert!(response.contains("404 Not Found"), "{response}");
    }
    for page in ["/cluster", "/member", "/status", "/metrics"] {
        let response = http(admin, &format!("GET {page}"), JSON, "");
        assert!(response.contains("200 OK"), "{response}");
        assert!(!response.contains(key), "{response}");
    }
    let response = browse(base_port, node + 1, KEYS);
    assert!(response.contains("was started separately"), "{response}");
    wait_until("the console shows the key on another node", || {
        browse(base_port, (node + 1) % NODES + 1, KEYS).contains(key)
    });
}

#[test]
fn bind_opens_all_ports_but_the_peers_and_keeps_the_origin_check() {
    let base_port = free_ports(6000);
    let mut dev = Dev::start(base_port, &["--bind", "0.0.0.0"]);
    assert!(dev.said.contains("has full access"), "{}", dev.said);
    dev.read_until("ready: node ");
    // A listener on 127.0.0.1 does not accept connections to 127.0.0.2.
    let is_open = |offset| TcpStream::connect(("127.0.0.2", base_port + offset)).is_ok();
    assert_eq!([0, 1, 2, 3].map(is_open), [true, false, true, true]);
    for (headers, expected) in [
        ("Host: 127.0.0.2\r\n", "200 OK"),
        ("Host: other.test\r\n", "403 Forbidden"),
        (
            "Host: 127.0.0.2\r\nOrigin: http://other.test\r\n",
            "403 Forbidden",
        ),
    ] {
        let response = http(base_port + 3, "GET /cluster", headers, "");
        assert!(response.contains(expected), "{response}");
    }
    dev.signal(Signal::TERM);
    assert!(dev.process.wait().unwrap().success());
}

fn assert_commands_are_relayed(console: u16) {
    let call = |body: String| {
        let response = http(console, "POST /client", JSON, &body);
        response.split_once("\r\n\r\n").unwrap().1.to_string()
    };
    let id = call(r#"{"open":{"node":2}}"#.into());
    for (line, expected) in [
        ("RAFT EVENTS 512", "lost the connection to node 1"),
        ("RAFT EVENTS -1", "-ERR the count must be"),
        ("PING\\nPING", "exactly one line"),
        ("QUIT", "the node closed it"),
        ("PING", "the connection is closed"),
    ] {
        let mut output = call(format!(r#"{{"send":{{"id":"{id}","line":"{line}"}}}}"#));
        wait_until(expected, || {
            output.contains(expected) || {
                output += &call(format!(r#"{{"receive":{{"id":"{id}"}}}}"#));
                false
            }
        });
    }
}

#[test]
fn the_controls_check_their_requests_and_outlive_node_1() {
    const KILL: &str = r#"{"node":1,"action":"kill"}"#;
    let base_port = free_ports(2000);
    let mut dev = Dev::start(base_port, &[]);
    dev.read_until("ready: node ");
    let (console, admin) = (base_port + 3, base_port + 12);
    for (port, headers, body, expected) in [
        (admin, JSON, KILL, "404 Not Found"),
        (console, "Host: other.test\r\n", KILL, "403 Forbidden"),
        (console, &format!("{JSON}Origin: null\r\n"), KILL, "403 Forbidden"),
        (console, "Host: 127.0.0.2\r\n", KILL, "403 Forbidden"),
        (console, "Host: localhost\r\n", KILL, "must be application/json"),
        (console, JSON, "{", "invalid request"),
        (console, JSON, &KILL.replace('1', "9"), "there is no node 9"),
        (console, JSON, KILL, "200 OK"),
    ] {
        let response = http(port, "POST /control", headers, body);
        assert!(response.contains(expected), "{response}");
    }
    let response = http(admin, "POST /browse", "Host: other.test\r\n", KEYS);
    assert!(response.contains("403 Forbidden"), "{response}");
    let response = browse(base_port, 2, r#"{"entry":{"index":1,"term":999}}"#);
    assert!(response.contains("no longer in this node's log"), "{response}");
    for (port, request) in [
        (console, "GET /cluster"),
        (admin, "GET /cluster"),
        (admin, "GET /status"),
    ] {
        wait_until("the problem is reported", || {
            http(port, request, JSON, "").contains("no connection to node 1")
        });
    }
    let response = http(console, "POST /control", JSON, KILL);
    assert!(response.contains("200 OK"), "a second kill: {response}");
    assert_commands_are_relayed(console);
    dev.signal(Signal::TERM);
    assert!(dev.process.wait().unwrap().success());
}

#[test]
fn the_console_shows_elections_and_log_repair_in_a_browser() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    if !require_tool("node") || !require_tool("chromium") {
        return;
    }
    if !root.join("tests/console/node_modules/playwright-core").exists() {
        return skip("playwright-core is not installed; run npm ci --prefix tests/console");
    }
    let output = Command::new("node")
        .arg(root.join("tests/console/scenario.mjs"))
        .arg(support::tools::raftline())
        .arg(which("chromium").unwrap())
        .arg(free_ports(10_000).to_string())
        .output()
        .unwrap();
    let text = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&text));
}

#[test]
fn shards_run_on_consecutive_ports_and_their_directory_is_not_reused_for_others() {
    let directory = tempfile::tempdir().unwrap();
    // Above the ranges of the other tests, and below the ephemeral ports.
    let is_free = |port: &u16| (0..24).all(|n| TcpListener::bind(("127.0.0.1", port + n)).is_ok());
    let port = (30_100..32_000).step_by(30).find(is_free).unwrap();
    let arguments = [
        "--dir",
        directory.path().to_str().unwrap(),
        "--nodes",
        "1",
        "--shards",
        "3",
    ];
    let mut dev = Dev::start(port, &arguments);
    dev.read_until("ready: node ");
    assert!(dev.said.contains("Console of shard 5461-10921: "), "{}", dev.said);
    assert_eq!(ask(port, 0, "SET hello world"), "+OK");
    assert_eq!(
        ask(port, 1, "GET a"),
        format!("-MOVED 15495 127.0.0.1:{}", port + 20)
    );
    kill_process(Pid::from_raw(dev.pids[2]).unwrap(), Signal::KILL).unwrap();
    dev.read_until("0 of 1 nodes of shard 10922-16383 are running");
    dev.signal(Signal::TERM);
    dev.read_until("stopped");
    dev.process.wait().unwrap();
    let mut unsharded = Command::new(support::tools::raftline());
    unsharded
        .args(["dev", "--base-port", &port.to_string()])
        .args(&arguments[..4]);
    let error = String::from_utf8(unsharded.output().unwrap().stderr).unwrap();
    assert!(error.contains("use --shards 3 --nodes 1"), "{error}");
}
