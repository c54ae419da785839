//! Users and passwords: taken from the file, changed while nodes run, and given by `raftline cli`.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Output, Stdio};

use support::client::{Client, Reply};
use support::cluster::Cluster;
use support::tools::raftline;
use support::wait::{SOON, wait_for};

use crate::users::await_blocked;

/// The passwords are `secret`, `root` and `new`, by `printf %s secret | sha256sum`.
const SECRET: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";
const ROOT: &str = "4813494d137e1631bba301d5acab6e7bb7aa74ce1185d456565ef51d737677b2";
const NEW: &str = "11507a0e2f5e69d5dfa40a62a1bd7b6ee57e6bcd85c67c9b8431b36fff21c437";

/// `[auth]` with `default`, who may do everything, and `app` with this password, if any. What follows is `[cluster]`.
fn section(app: Option<&str>) -> String {
    let user = |name: &str, hash: &str, keys: &str, commands: &str| {
        let rights = format!("keys = [\"{keys}\"], commands = [{commands}]");
        format!("  {{ name = \"{name}\", password_hash = \"{hash}\", {rights} }},\n")
    };
    let app = app.map(|hash| {
        user(
            "app",
            hash,
            "app/*",
            "'+read', '+write', '+connection', '+acl|whoami'",
        )
    });
    let all = user("default", ROOT, "*", "\"+all\"") + &app.unwrap_or_default();
    format!("[auth]\nusers = [\n{all}]\n[cluster]")
}

fn code(reply: std::io::Result<Reply>) -> String {
    match reply.unwrap() {
        Reply::Error { code, .. } => code,
        other => format!("{other:?}"),
    }
}

#[test]
fn a_reloaded_file_applies_to_existing_connections() {
    let mut cluster = Cluster::start(1);
    let ok = || Reply::Text("OK".into());
    let mut client = cluster.client(1);
    assert_eq!(client.call("SET app/a 1").unwrap(), ok());

    cluster.reconfigure(1, "[cluster]", &section(Some(SECRET)));
    cluster.reload(1);
    assert_eq!(code(client.call("GET app/a")), "NOAUTH");
    assert_eq!(code(client.call("AUTH app wrong")), "WRONGPASS");
    assert_eq!(client.call("AUTH app secret").unwrap(), ok());
    assert_eq!(client.call("GET app/a").unwrap(), Reply::Text("1".into()));
    assert_eq!(code(client.call("GET b")), "NOPERM");

    // A file that is wrong changes nothing.
    cluster.reconfigure(1, SECRET, "none");
    cluster.reload(1);
    assert_eq!(
        cluster.log_lines(
            1,
            &[
                "not reloaded",
                "auth.users[2].password_hash: found an invalid value (not shown)"
            ]
        ),
        1
    );
    assert_eq!(client.call("INCR app/a").unwrap(), Reply::Integer(2));

    cluster.reconfigure(1, "none", NEW);
    cluster.reload(1);
    assert_eq!(code(client.call("GET app/a")), "NOAUTH");
    assert_eq!(client.call("AUTH app new").unwrap(), ok());

    cluster.reconfigure(1, &section(Some(NEW)), &section(None));
    cluster.reload(1);
    assert_eq!(code(client.call("GET app/a")), "NOAUTH");
    assert_eq!(code(client.call("AUTH app new")), "WRONGPASS");

    cluster.terminate(1);
    cluster.restart(1);
    let value = wait_for("a node with users that serves", SOON, || {
        let mut client = Client::connect(cluster.client_address(1), SOON).ok()?;
        assert_eq!(code(client.call("GET app/a")), "NOAUTH");
        assert_eq!(client.call("AUTH root").unwrap(), ok());
        client
            .call("GET app/a")
            .ok()
            .filter(|reply| !matches!(reply, Reply::Error { .. }))
    });
    assert_eq!(value, Reply::Text("2".into()));
}

#[test]
fn an_old_and_a_new_password_overlap() {
    let cluster = Cluster::start(1);
    let mut admin = cluster.client(1);
    wait_for("the feature level for lists", SOON, || {
        (admin.call("LPOP app/q").unwrap() == Reply::Nothing).then_some(())
    });
    let both = format!("[\"{SECRET}\", \"{NEW}\"]");
    let section = section(Some(SECRET)).replace(&format!("\"{SECRET}\""), &both);
    cluster.reconfigure(1, "[cluster]", &section);
    cluster.reload(1);
    let [mut old, mut new] = ["secret", "new"].map(|password| {
        let mut client = cluster.client(1);
        assert_eq!(client.call(&format!("AUTH app {password}")).unwrap(), Reply::ok());
        client
    });
    old.send("BLPOP app/q 0").unwrap();
    new.send("BLPOP app/q 0").unwrap();
    assert_eq!(admin.call("AUTH root").unwrap(), Reply::ok());
    await_blocked(&mut admin, 2);
    cluster.reconfigure(1, &both, &format!("\"{NEW}\""));
    cluster.reload(1);
    assert_eq!(code(old.receive()), "NOAUTH");
    assert_eq!(admin.call("LPUSH app/q x").unwrap(), Reply::Integer(1));
    assert_eq!(new.receive().unwrap().into_texts(), ["app/q", "x"]);
    assert_eq!(code(old.call("SET app/a 1")), "NOAUTH");
    assert_eq!(new.call("SET app/a 1").unwrap(), Reply::ok());
}

#[test]
fn bench_logs_in_on_each_connection() {
    let cluster = Cluster::start(1);
    cluster.reconfigure(1, "[cluster]", &section(Some(SECRET)));
    cluster.reload(1);
    let bench = |password: &str, user: &str| {
        let address = cluster.client_address(1).to_string();
        let load = ["--warmup", "0s", "--duration", "1s", "--to", "leader", "--stages"];
        let Output { status, stderr, .. } = Command::new(raftline())
            .args([
                "bench",
                "--addr",
                &address,
                "--user",
                user,
                "--read-mode",
                "stale",
            ])
            .args(load)
            .env("RAFTLINE_PASSWORD", password)
            .output()
            .unwrap();
        (status.code(), String::from_utf8(stderr).unwrap())
    };
    assert_eq!(bench("root", "default"), (Some(0), String::new()));
    let (code, told) = bench("wrong", "default");
    assert!(code == Some(1) && told.contains("WRONGPASS"), "{told}");
    let (code, told) = bench("", "app");
    assert!(code == Some(2) && told.contains("RAFTLINE_PASSWORD"), "{told}");
}

#[test]
fn the_cli_logs_in_again_after_reconnecting() {
    let cluster = Cluster::start(1);
    cluster.reconfigure(1, "[cluster]", &section(Some(SECRET)));
    cluster.reload(1);
    let cli = |password: Option<&str>, arguments: &[&str]| -> (Option<i32>, String, String) {
        let mut command = Command::new(raftline());
        command
            .arg("cli")
            .arg("--addr")
            .arg(cluster.client_address(1).to_string());
        command.args(arguments).env_remove("RAFTLINE_PASSWORD");
        command.envs(password.map(|password| ("RAFTLINE_PASSWORD", password)));
        let Output {
            status,
            stdout,
            stderr,
        } = command.output().unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (status.code(), text(stdout), text(stderr))
    };
    let as_app = ["--user", "app"];
    let well = |out: &str| (Some(0), out.to_owned(), String::new());
    assert_eq!(
        cli(Some("secret"), &[&as_app[..], &["ACL", "WHOAMI"]].concat()),
        well("app\n")
    );
    assert_eq!(cli(Some("root"), &["SET", "b", "1"]), well("OK\n"));
    let (code, _, err) = cli(Some("secret"), &[&as_app[..], &["GET", "b"]].concat());
    assert!(code == Some(1) && err.contains("NOPERM User app"), "{err}");
    for (password, expected) in [
        (None, "NOAUTH HELLO must be called"),
        (Some("wrong"), "WRONGPASS invalid"),
    ] {
        let (code, _, err) = cli(password, &["GET", "b"]);
        assert!(
            code == Some(1) && err.contains(expected) && err.contains("--user NAME"),
            "{err}"
        );
    }
    let (code, _, err) = cli(None, &as_app);
    assert!(code == Some(2) && err.contains("RAFTLINE_PASSWORD"), "{err}");

    let mut child = Command::new(raftline())
        .args([
            "cli",
            "--user",
            "app",
            "--addr",
            &cluster.client_address(1).to_string(),
        ])
        .env("RAFTLINE_PASSWORD", "secret")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut replies = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut root = cluster.client(1);
    assert_eq!(root.call("AUTH root").unwrap(), Reply::Text("OK".into()));
    for expected in ["1", "2"] {
        child.stdin.as_mut().unwrap().write_all(b"INCR app/n\n").unwrap();
        assert_eq!(replies.next().unwrap().unwrap(), expected);
        assert_eq!(root.call("CLIENT KILL USER app").unwrap(), Reply::Integer(1));
    }
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());
}
