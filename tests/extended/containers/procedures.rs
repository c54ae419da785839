//! Follows the manual's procedures for containers.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use rustix::process::Signal;
use support::client::{Client, Reply};
use support::process::KillOnDrop;
use support::tools::require_tool;
use support::wait::{SOON, wait_for};

use super::engine::{Container, Engine, Spec, quote, sh, with_engine};
use super::{CLIENT_PORT, PASSWORD, StatefulSet, cli, create_secrets, poll, services, up, wait_for_voters};

/// The `kubectl exec` command in the manual that contains this text.
pub fn documented(text: &str) -> &'static str {
    let mut lines = include_str!("../../../docs/operations/kubernetes.md").lines();
    lines
        .find(|line| line.starts_with("kubectl exec ") && line.contains(text))
        .expect(text)
}

/// Runs a `kubectl exec` command in the engine's directory, and returns its output. The default address of a tool is
/// the pod's own node, because the pod has its own network.
pub fn kubectl(engine: &Engine, pod: &Container, line: &str) -> String {
    let (flags, command) = line.split_once(" -- ").unwrap();
    assert!(flags.contains(" -i ") || !command.contains(" < "), "{line}");
    let enter = pod.command(&["--"]);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("\"$@\" {command}"), "sh"]);
    shell.arg(enter.get_program()).args(enter.get_args());
    let variables = enter.get_envs().map(|(name, value)| (name, value.unwrap()));
    shell.env_clear().envs(variables).current_dir(engine.path(""));
    let output = shell.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn start_pods(engine: &mut Engine) -> [Container; 3] {
    let set = StatefulSet::read();
    let pods = [0, 1, 2].map(|ordinal| set.start(engine, ordinal));
    wait_for_voters(&pods[0], 3);
    pods
}

/// Runs a tool as the first process of a container of its own, against `node`.
fn run_tool(engine: &mut Engine, node: &Container, command: &str) -> Container {
    let mut spec = Spec {
        host_name: "tool".into(),
        dns_name: "tool".into(),
        arguments: command.split(' ').map(String::from).collect(),
        ..engine.image.clone()
    };
    let address = node.address(CLIENT_PORT).to_string();
    spec.variables.insert("RAFTLINE_ADDR".into(), address);
    spec.variables.insert("RAFTLINE_PASSWORD".into(), PASSWORD.into());
    engine.start(spec)
}

fn wait_for_reply(node: &Container, command: &[&str], part: &str) {
    poll(part, || {
        let reply = cli(node, command);
        reply.contains(part).then_some(()).ok_or(reply)
    });
}

#[test]
#[ignore = "slow"]
fn a_pod_imports_a_file_and_undoes_a_deletion() {
    with_engine(|engine| {
        create_secrets(engine);
        let [pod, ..] = &start_pods(engine);
        fs::write(engine.path("keys.jsonl"), r#"{"key":"old","value":"1"}"#).unwrap();
        kubectl(engine, pod, documented("< keys.jsonl"));
        assert_eq!(cli(pod, &["FLUSHALL"]), "OK");
        assert_eq!(cli(pod, &["SET", "new", "2"]), "OK");
        let deletions = kubectl(engine, pod, documented("raftline undo"));
        let row = deletions.lines().find(|row| row.contains("FLUSHALL")).unwrap();
        let id = row.split_whitespace().next().unwrap();
        for step in ["undo ID --dry-run", "undo ID --yes"] {
            kubectl(engine, pod, &documented(step).replace("ID", id));
        }
        assert_eq!(cli(pod, &["MGET", "old", "new"]), "1\n2");
    });
}

#[test]
#[ignore = "slow"]
fn a_pod_follows_a_redis_that_has_a_password() {
    /// The test's end of the private bridge.
    const HOST: &str = "192.0.2.254";
    if !require_tool("redis-server") {
        return;
    }
    with_engine(|engine| {
        create_secrets(engine);
        fs::write(engine.path("secrets/redis-password"), "source").unwrap();
        let mut redis = Command::new("redis-server");
        redis.args(["--bind", HOST, "--port", "6379", "--requirepass", "source"]);
        redis.args(["--repl-diskless-sync-delay", "0"]);
        redis.current_dir(engine.path("")).stdout(Stdio::null());
        let _redis = KillOnDrop(redis.spawn().unwrap());
        let address = format!("{HOST}:6379").parse().unwrap();
        let mut source = wait_for("Redis", SOON, || Client::connect(address, SOON).ok());
        for command in ["AUTH source", "SET key copied"] {
            assert_eq!(source.call(command).unwrap(), Reply::ok());
        }
        let [pod, ..] = &start_pods(engine);

        let line = documented("--follow").replace("10.0.0.9", HOST);
        let arguments: Vec<_> = line.split_once(" -- ").unwrap().1.split(' ').collect();
        let log = || File::options().append(true).open(engine.path("log")).unwrap();
        let mut import = KillOnDrop(
            pod.command(&arguments)
                .stdout(log())
                .stderr(log())
                .spawn()
                .unwrap(),
        );
        wait_for_reply(pod, &["GET", "key"], "copied");
        assert_eq!(source.call("SET key followed").unwrap(), Reply::ok());
        wait_for_reply(pod, &["GET", "key"], "followed");
        // `nsenter` does not pass signals on to its child.
        let parent = import.0.id();
        sh(&format!(
            "kill -INT $(grep -ls '^PPid:.{parent}$' /proc/[0-9]*/status | cut -d/ -f3)"
        ));
        assert!(wait_for("the switch", SOON, || import.0.try_wait().unwrap()).success());
        assert_eq!(cli(pod, &["SET", "key", "moved"]), "OK");
    });
}

#[test]
#[ignore = "slow"]
fn signals_end_a_tool_that_is_the_first_process() {
    with_engine(|engine| {
        create_secrets(engine);
        let [pod, ..] = &start_pods(engine);
        let waiter = run_tool(engine, pod, "cli BLPOP jobs 0");
        wait_for_reply(pod, &["INFO", "clients"], "blocked_clients:1");
        waiter.signal(Signal::INT);
        waiter.wait_for_code(130);

        let subscriber = run_tool(engine, pod, "cli SUBSCRIBE news");
        wait_for_reply(pod, &["PUBSUB", "CHANNELS"], "news");
        subscriber.signal(Signal::TERM);
        subscriber.wait_for_code(143);

        let mut spec = services(engine).remove(0);
        spec.arguments = ["restore", "-", "--data-dir=/var/lib/raftline"]
            .map(String::from)
            .into();
        let restore = engine.run(spec, Stdio::piped());
        let input = engine.path("data-0/standard-input.tmp");
        wait_for("the restore to read", SOON, || input.metadata().ok());
        restore.signal(Signal::INT);
        restore.wait_for_code(130);
    });
}

#[test]
#[ignore = "slow"]
fn the_old_and_the_new_password_overlap() {
    let log_in = |node: &Container, password: &str| {
        let mut client = Client::connect(node.address(CLIENT_PORT), SOON).unwrap();
        (client.call(&format!("AUTH {password}")).unwrap() == Reply::ok()).then_some(client)
    };
    with_engine(|engine| {
        create_secrets(engine);
        let specs = services(engine);
        let nodes = up(engine, specs);
        let file = quote(engine.path("secrets/password"));
        let mut old = log_in(&nodes[0], PASSWORD).unwrap();

        sh(&format!("echo new >>{file}"));
        assert_eq!(cli(&nodes[0], &["PING"]), "PONG");
        for node in &nodes {
            poll("the new password", || {
                log_in(node, "new").ok_or("rejected".into())
            });
            assert!(log_in(node, PASSWORD).is_some());
        }
        let mut new = log_in(&nodes[0], "new").unwrap();
        assert_eq!(old.call("SELECT 0").unwrap(), Reply::ok());

        sh(&format!("echo new >{file}"));
        assert_eq!(cli(&nodes[0], &["PING"]), "PONG");
        for node in &nodes {
            poll("the old password to end", || {
                log_in(node, PASSWORD).map_or(Ok(()), |_| Err("accepted".into()))
            });
        }
        assert_eq!(new.call("SELECT 0").unwrap(), Reply::ok());
        assert_eq!(old.call("SELECT 0").unwrap().code(), Some("NOAUTH"));
        wait_for_voters(&nodes[0], 3);
    });
}
