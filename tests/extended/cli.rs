//! `raftline cli` against real nodes: what it prints, how it exits, and that it goes on when nodes die.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use raftline::kv::FeatureLevel;
use support::client::Reply;
use support::cluster::{Cluster, Host};
use support::membership::wait_for_page;
use support::process::KillOnDrop;
use support::tools::raftline;
use support::wait::{SOON, wait_for, wait_until};

use crate::terminal::Person;

/// An address where nobody listens: port 1 of a host that is no cluster's.
const NOBODY: &str = "127.0.0.1:1";

/// How a run ended.
struct Run {
    code: Option<i32>,
    out: String,
    err: String,
}

fn command(addresses: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(raftline());
    command.arg("cli").args(arguments).env("RAFTLINE_ADDR", addresses);
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    command
}

/// Runs it to its end.
fn cli(addresses: &str, arguments: &[&str], input: &[u8]) -> Run {
    let mut child = command(addresses, arguments).spawn().unwrap();
    // One that does not read its input closes it.
    child.stdin.take().unwrap().write_all(input).ok();
    ended(child)
}

fn ended(child: Child) -> Run {
    let output = child.wait_with_output().unwrap();
    Run {
        code: output.status.code(),
        out: String::from_utf8(output.stdout).unwrap(),
        err: String::from_utf8(output.stderr).unwrap(),
    }
}

impl Run {
    fn assert(&self, code: i32, out: &str, err: &str) {
        assert_eq!(
            (self.code, self.out.as_str(), self.err.as_str()),
            (Some(code), out, err)
        );
    }
}

/// All nodes, as `--addr` takes them.
fn addresses(cluster: &Cluster) -> String {
    let all: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    all.join(",")
}

#[test]
fn one_command_and_its_reply() {
    let cluster = Cluster::start(1);
    let addresses = addresses(&cluster);
    let run = |arguments: &[&str]| cli(&addresses, arguments, b"");
    run(&["SET", "k", "a b\n"]).assert(0, "OK\n", "");
    run(&["GET", "k"]).assert(0, "a b\n\n", "");
    run(&["--no-raw", "get", "k"]).assert(0, "\"a b\\n\"\n", "");
    run(&["--json", "MGET", "k", "none"]).assert(0, "[\"a b\\n\",null]\n", "");
    run(&["--no-raw", "GET", "none"]).assert(0, "(nil)\n", "");
    run(&["INCRBY", "n", "-5"]).assert(0, "-5\n", "");
    let not_a_number = "ERR value is not an integer or out of range";
    run(&["INCR", "k"]).assert(
        1,
        &format!("{not_a_number}\n"),
        &format!("raftline: {not_a_number}\n"),
    );
    run(&["--json", "NOSUCH"]).json_error("ERR");
    cli(&addresses, &["-x", "SET", "file"], b"\x00\xff").assert(0, "OK\n", "");
    run(&["--json", "GET", "file"]).assert(0, "{\"base64\":\"AP8=\"}\n", "");
    let help = run(&["help", "set"]);
    assert!(
        help.code == Some(0) && help.out.starts_with("SET key value "),
        "{}",
        help.out
    );
}

impl Run {
    fn json_error(&self, code: &str) {
        let value: serde_json::Value = serde_json::from_str(&self.out).unwrap();
        assert_eq!(
            (self.code, value["error"].as_str()),
            (Some(1), Some(code)),
            "{}",
            self.out
        );
    }
}

#[test]
fn failures_are_reported_with_their_exit_codes() {
    let unreachable = cli(&format!("{NOBODY},127.0.0.1:2"), &["GET", "k"], b"");
    assert_eq!((unreachable.code, unreachable.out.as_str()), (Some(1), ""));
    for part in [
        "the command was not executed",
        "127.0.0.1:1: Connection refused",
        "127.0.0.1:2: Connection refused",
        "raftline dev",
    ] {
        assert!(unreachable.err.contains(part), "{}", unreachable.err);
    }
    for arguments in [
        &["--jsn", "GET", "k"][..],
        &["--addr", "a b", "PING"],
        &["--timeout", "soon"],
        &["-x"],
    ] {
        let usage = cli(NOBODY, arguments, b"");
        assert_eq!(
            (usage.code, usage.out.as_str()),
            (Some(2), ""),
            "{arguments:?}: {}",
            usage.err
        );
        assert!(!usage.err.is_empty());
    }
}

#[test]
fn piped_commands_are_executed_line_by_line() {
    let cluster = Cluster::start(1);
    let addresses = addresses(&cluster);
    // The last line has no end, and is done like the others.
    let run = cli(
        &addresses,
        &[],
        b"SET a 1\r\n\nINCR a\nset b \"x y\n\n'INCR' b c\nGET a",
    );
    let wrong = "ERR wrong number of arguments for 'incr' command";
    let unbalanced = "ERR unbalanced quotes in request: the quote at column 7 is never closed; not sent";
    assert_eq!(
        (run.code, run.out.as_str()),
        (Some(1), format!("OK\n2\n{unbalanced}\n{wrong}\n2\n").as_str())
    );
    let lines: Vec<&str> = run.err.lines().collect();
    assert_eq!(lines[0], format!("line 4: {unbalanced}"));
    assert_eq!(lines[1], format!("line 6: {wrong}"));
    assert_eq!(lines[2..], ["raftline: 2 of 5 commands failed"]);
    cli(&addresses, &["--json"], b"GET a\nGET none\nKEYS *\n").assert(0, "\"2\"\nnull\n[\"a\"]\n", "");
    cli(&addresses, &[], b"").assert(0, "", "");
    cli(&addresses, &[], b"PING\nquit\nPING\n").assert(0, "PONG\nOK\n", "");
    let silence = "ERR not sent: raftline cli waits for every reply, so replies cannot be turned off";
    let told = format!("raftline: {silence}\n");
    cli(&addresses, &["CLIENT", "REPLY", "off"], b"").assert(1, &format!("{silence}\n"), &told);
}

#[test]
fn a_script_ends_with_an_error_when_its_output_is_closed() {
    let cluster = Cluster::start(1);
    let addresses = addresses(&cluster);
    let mut child = command(&addresses, &[]).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    input.write_all(b"SET a 1\n").unwrap();
    let mut line = String::new();
    out.read_line(&mut line).unwrap();
    assert_eq!(line, "OK\n");
    drop(out);
    input.write_all(b"INCR a\nINCR a\n").ok();
    drop(input);
    let told = "raftline: line 2: standard output was closed; the remaining lines were not executed\n";
    ended(child).assert(1, "", told);
    cli(&addresses, &["GET", "a"], b"").assert(0, "2\n", "");
}

#[test]
fn a_dead_address_is_skipped() {
    let cluster = Cluster::start(1);
    let all = format!("{NOBODY},{}", addresses(&cluster));
    cli(&all, &["SET", "k", "v"], b"").assert(0, "OK\n", "");
    cli(NOBODY, &["--addr", &all, "GET", "k"], b"").assert(0, "v\n", "");
}

#[test]
fn a_single_node_command_is_not_sent_when_given_several_addresses() {
    let cluster = Cluster::start(1);
    let all = format!("{NOBODY},{}", addresses(&cluster));
    let run = cli(&all, &["RAFT", "REBUILD"], b"");
    assert_eq!(run.code, Some(1));
    assert!(run.err.contains("acts on a single node"), "{}", run.err);
    let run = cli(&all, &[], b"PING\nraft rebuild\nPING\n");
    let refusal = "ERR not sent: RAFT REBUILD acts on a single node; pass only that node's address to --addr";
    let told = format!("line 2: {refusal}\nraftline: 1 of 3 commands failed\n");
    run.assert(1, &format!("PONG\n{refusal}\nPONG\n"), &told);
    cluster.assert_all_run();
}

/// The leader is killed while a script counts: every line is answered with the next number.
#[test]
fn a_script_counts_exactly_when_the_leader_is_killed() {
    const COUNT: usize = 400;
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let first = cluster.client_address(leader);
    let mut child = command(&format!("{first},{}", addresses(&cluster)), &["--timeout", "60s"])
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all("INCR n\n".repeat(COUNT).as_bytes()).unwrap();
    drop(input);
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut lines: Vec<String> = out.by_ref().take(COUNT / 4).map(Result::unwrap).collect();
    cluster.kill_9(leader);
    lines.extend(out.map(Result::unwrap));
    ended(child).assert(0, "", "");
    let expected: Vec<String> = (1..=COUNT).map(|n| n.to_string()).collect();
    assert_eq!(lines, expected);
    let other = cluster.ids_without(leader)[0];
    assert_eq!(cluster.call(other, "GET n"), Reply::text(COUNT.to_string()));
}

/// The leader is killed while a script does transactions: whatever EXEC says of one is true, and that nobody knows is
/// never said. One that was not sent whole is lost with its connection.
#[test]
fn transactions_execute_once_when_the_leader_is_killed() {
    const COUNT: usize = 200;
    let mut cluster = Cluster::start(3);
    let leader = cluster.leader();
    let first = cluster.client_address(leader);
    let all = format!("{first},{}", addresses(&cluster));
    let mut child = command(&all, &["--json", "--timeout", "60s"]).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input
        .write_all("MULTI\nINCR n\nEXEC\n".repeat(COUNT).as_bytes())
        .unwrap();
    drop(input);
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut lines: Vec<String> = out.by_ref().take(COUNT).map(Result::unwrap).collect();
    cluster.kill_9(leader);
    lines.extend(out.map(Result::unwrap));
    let run = ended(child);
    assert!(!run.err.contains("UNKNOWNRESULT"), "{}", run.err);
    let done: Vec<&String> = lines.iter().filter(|line| line.starts_with('[')).collect();
    let expected: Vec<String> = (1..=done.len()).map(|n| format!("[{n}]")).collect();
    assert_eq!(done, expected.iter().collect::<Vec<_>>());
    assert!(done.len() >= COUNT - 1, "{}", run.err);
    let other = cluster.ids_without(leader)[0];
    assert_eq!(cluster.call(other, "GET n"), Reply::text(done.len().to_string()));
}

/// Nothing that only reads is refused because its family writes.
#[test]
fn read_only_commands_of_write_families_are_accepted() {
    let cluster = Cluster::start(1);
    let addresses = addresses(&cluster);
    let run = |arguments: &[&str]| cli(&addresses, arguments, b"");
    let lease = run(&["LEASE", "GRANT", "60000"]).out;
    assert_eq!(run(&["SET", "k", "v", "LEASE", lease.trim()]).out, "OK\n");
    let info = run(&["LEASE", "INFO", lease.trim()]);
    assert_eq!((info.code, info.err.as_str()), (Some(0), ""));
    assert_eq!(run(&["GETEX", "k"]).out, "v\n");
    assert_eq!(run(&["ONCE", "mine", "APPEND", "k", "w"]).out, "2\n");
    assert_eq!(run(&["ONCE", "mine", "APPEND", "k", "w"]).out, "2\n");
    assert_eq!(run(&["SESSION", "HELP"]).code, Some(0));
}

/// Starts the interactive prompt, with its history under `home`.
fn prompt_on_pty(addresses: &str, home: &std::path::Path) -> Person {
    Person::runs(
        command(addresses, &[])
            .env("XDG_STATE_HOME", home)
            .env("NO_COLOR", "1"),
    )
}

#[test]
fn an_interactive_session_at_the_prompt() {
    let cluster = Cluster::start(1);
    let address = addresses(&cluster);
    let prompt = format!("{address}> ");
    let mut person = prompt_on_pty(&address, cluster.folder());
    person.sees("HELP lists the commands");
    person.sees(&prompt);
    person.types("help\r");
    person.sees("@sorted-set ");
    person.sees(&prompt);
    person.types("set greeting \"hello world\"\r");
    person.sees("OK\r\n");
    person.sees(&prompt);
    person.types("get greeting\r");
    person.sees("\"hello world\"\r\n");
    person.sees(&prompt);
    person.types("incr greeting\r");
    person.sees("(error) ERR value is not an integer or out of range\r\n");
    person.sees(&prompt);
    // The words of a command are completed, in the case that is typed.
    person.types("raft mem\t\r");
    person.sees("raft members ");
    person.sees("1) 1) (integer) 1\r\n   2) leader\r\n");
    person.sees(&prompt);
    // A line is forgotten at Ctrl-C.
    person.types("get nonsense");
    person.sees("nonsense");
    person.types("\x03");
    person.sees(&prompt);
    // Lines that are pasted are done one by one.
    person.types("\x1b[200~del greeting\nset a 1\x1b[201~\r");
    person.sees("(integer) 1\r\nOK\r\n");
    person.sees(&prompt);
    person.types("auth secret\r");
    person.sees("(error) ");
    person.sees(&prompt);
    // The arrow brings back what was kept.
    person.types("\x1b[A\x1b[A\r");
    person.sees("(integer) 0\r\n");
    person.sees(&prompt);
    person.types("\x04");
    assert_eq!(person.exit_code(), Some(0));
    let history = std::fs::read_to_string(cluster.folder().join("raftline/cli_history")).unwrap();
    assert!(
        history.contains("get greeting\n") && !history.contains("secret"),
        "{history}"
    );
}

/// The node dies and comes back while somebody sits at the prompt.
#[test]
fn the_prompt_outlives_the_node() {
    let mut cluster = Cluster::start(1);
    let address = addresses(&cluster);
    let mut person = prompt_on_pty(&address, cluster.folder());
    person.sees(&format!("{address}> "));
    cluster.kill_9(1);
    person.types("set k v\r");
    person.sees("Connection refused");
    cluster.restart(1);
    person.sees("OK\r\n");
    person.types("exit\r");
    assert_eq!(person.exit_code(), Some(0));
    wait_for("the value", SOON, || {
        (cluster.call(1, "GET k") == Reply::text("v")).then_some(())
    });
}

/// As with `| head -1`, also when nothing changes any more.
#[test]
fn a_feed_ends_when_its_output_is_closed() {
    let cluster = Cluster::start(1);
    let addresses = addresses(&cluster);
    cli(&addresses, &["SET", "a", "1"], b"").assert(0, "OK\n", "");
    let mut child = command(&addresses, &["FEED", "FROM", "0"]).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    out.read_line(&mut line).unwrap();
    assert!(line.ends_with("\tset\ta\t1\n"), "{line}");
    drop(out);
    let status = wait_for("the feed ends", SOON, || child.try_wait().unwrap());
    assert_eq!(status.code(), Some(0));
}

/// The node of a feed is killed in the middle: the feed goes on at another, and shows every change once.
#[test]
fn a_feed_outlives_its_node() {
    const COUNT: usize = 60;
    let mut cluster = Cluster::start(3);
    let feeding = cluster.follower();
    // Without the leader's address, it starts at the first.
    let followers = [feeding, 6 - feeding - cluster.leader()];
    let all = followers
        .map(|id| cluster.client_address(id).to_string())
        .join(",");
    let mut child = command(&all, &["--timeout", "60s", "FEED", "PREFIX", "k", "FROM", "0"])
        .spawn()
        .unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut writer = cluster.client(cluster.leader());
    let mut seen = Vec::new();
    for n in 0..COUNT {
        if n == COUNT / 2 {
            seen.extend(out.by_ref().take(n).map(Result::unwrap));
            cluster.kill_9(feeding);
        }
        // Two changes of one revision; the second one is what comes again after a loss.
        let reply = writer.call(&format!("MSET ka{n} x kb{n} y other{n} z")).unwrap();
        assert_eq!(reply, Reply::ok());
    }
    seen.extend(out.by_ref().take(2 * COUNT - seen.len()).map(Result::unwrap));
    child.kill().unwrap();
    let run = ended(child);
    let changes: Vec<&str> = seen.iter().map(|line| line.split_once('\t').unwrap().1).collect();
    let expected: Vec<String> = (0..COUNT)
        .flat_map(|n| [format!("set\tka{n}\tx"), format!("set\tkb{n}\ty")])
        .collect();
    assert_eq!(changes, expected, "{}", run.err);
    assert!(run.err.contains("resuming the feed"), "{}", run.err);
}

/// The feed ends before its first event or mark, so only the error says where to resume.
#[test]
fn a_feed_leaves_an_isolated_node_and_misses_nothing() {
    let cluster = Cluster::builder(3)
        .proxied()
        .set("limits", "request_timeout = \"2s\"")
        .start();
    let (leader, node) = (cluster.leader(), cluster.follower());
    cluster.whole();
    cluster.proxy().set_cut(node, cluster.ids_without(node), true);
    assert_eq!(cluster.call(leader, "SET missed 1"), Reply::ok());
    let both = [node, 6 - node - leader].map(|id| cluster.client_address(id).to_string());
    let mut child = command(&both.join(","), &[]).spawn().unwrap();
    child
        .stdin
        .take()
        .unwrap()
        .write_all(b"READ stale\nFEED\n")
        .unwrap();
    let out = BufReader::new(child.stdout.take().unwrap());
    let (sender, receiver) = std::sync::mpsc::channel();
    thread::spawn(move || sender.send(out.lines().nth(1)));
    let event = receiver.recv_timeout(SOON);
    child.kill().unwrap();
    let run = ended(child);
    assert!(run.err.contains("CLUSTERDOWN"), "{}", run.err);
    assert!(event.unwrap().unwrap().unwrap().ends_with("\tset\tmissed\t1"));
}

/// A node that restarts without its history file keeps no change from before its snapshot. After RESET the CLI returns
/// to RESP3, which it needs to recognize events.
#[test]
fn a_feed_begins_on_a_node_that_still_has_the_changes() {
    let mut cluster = Cluster::start(3);
    let [forgetful, other] = cluster.ids_without(cluster.leader())[..] else {
        panic!("two others")
    };
    assert_eq!(cluster.call(other, "SET f/1 a"), Reply::ok());
    cluster.caught_up(forgetful);
    assert_eq!(cluster.call(forgetful, "RAFT SNAPSHOT"), Reply::ok());
    let history = format!("feed-{:020}.history", cluster.answering(forgetful).snapshot_index);
    cluster.terminate(forgetful);
    std::fs::remove_file(cluster.data_folder(forgetful).join(history)).unwrap();
    cluster.restart(forgetful);
    cluster.caught_up(forgetful);
    let both = [forgetful, other].map(|id| cluster.client_address(id).to_string());
    let mut child = command(&both.join(","), &["--json"]).spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"RESET\nFEED PREFIX f/ FROM 0\n").unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let lines = [out.next(), out.next()].map(|line| line.unwrap().unwrap());
    child.kill().unwrap();
    ended(child);
    assert_eq!(lines[0], "\"RESET\"");
    let event: serde_json::Value = serde_json::from_str(&lines[1]).unwrap();
    assert_eq!(
        (&event["event"], &event["key"]),
        (&"set".into(), &"f/1".into()),
        "{event}"
    );
}

/// Passes one connection on to a node until it has answered this request, and keeps the answer; then all others.
fn proxy_dropping_one_reply(node: SocketAddr, request: &'static [u8]) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        let mut has_lost = false;
        for stream in listener.incoming() {
            let (mut near, mut far) = (stream.unwrap(), TcpStream::connect(node).unwrap());
            for stream in [&near, &far] {
                stream.set_read_timeout(Some(Duration::from_millis(5))).unwrap();
            }
            let (mut buffer, mut asked) = (vec![0; 1 << 16], Vec::new());
            loop {
                match near.read(&mut buffer) {
                    Ok(0) => break,
                    Ok(read) => {
                        asked.extend_from_slice(&buffer[..read]);
                        far.write_all(&buffer[..read]).unwrap();
                    }
                    Err(_) => {}
                }
                let Ok(read) = far.read(&mut buffer) else { continue };
                if !has_lost && asked.windows(request.len()).any(|part| part == request) {
                    has_lost = true;
                    break;
                }
                near.write_all(&buffer[..read]).unwrap();
            }
        }
    });
    address
}

#[test]
fn a_write_whose_reply_was_lost_gets_that_reply_even_if_it_is_an_error() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.call(1, "MSET n 1 word hello"), Reply::ok());
    let address = proxy_dropping_one_reply(cluster.client_address(1), b"INCR").to_string();
    cli(&address, &["INCR", "n"], b"").assert(0, "2\n", "");
    let address = proxy_dropping_one_reply(cluster.client_address(1), b"INCR").to_string();
    let not_a_number = "ERR value is not an integer or out of range";
    cli(&address, &["INCR", "word"], b"").assert(
        1,
        &format!("{not_a_number}\n"),
        &format!("raftline: {not_a_number}\n"),
    );
}

/// What one who resumes from too far back is told, and how.
#[test]
fn a_rejected_feed_reports_the_reason() {
    let cluster = Cluster::start(1);
    let run = cli(&addresses(&cluster), &["FEED", "NONSENSE"], b"");
    assert_eq!(run.code, Some(1));
    assert!(run.out.starts_with("ERR syntax error"), "{}", run.out);
}

#[test]
fn no_part_of_a_broken_transaction_is_committed() {
    let cluster = Cluster::start(1);
    let address = addresses(&cluster);
    let twice = format!("{address},{address}");
    for script in [
        "MULTI\nSET a 1\nSET b O'Brien\nSET c 1\nEXEC",
        "MULTI\nSET a 1\nSET b \"\\q\"\nONCE t EXEC",
        "MULTI\nSET a 1\nCLIENT REPLY OFF\nEXEC",
        "MULTI\nSET a 1\nRAFT REBUILD\nEXEC",
        "MULTI\nSET a 1\nDISCARD now\nSET b 1\nEXEC",
        "MULTI\nSET a 1\nONCE t EXEC now",
        "\u{feff}MULTI\nSET a 1\nNOSUCH\nEXEC",
        "MULTI'\nSET a 1\nEXEC",
        "multi;\nSET a 1\nEXEC",
        "WATCH a\nMULTI # begin\nSET a 1\nDISCARD",
        "WATCH O'Brien\nMULTI\nSET a 1\nEXEC",
    ] {
        // Nothing is left behind that would affect the next transaction.
        let input = format!("{script}\nDBSIZE\nSET a 2\nMULTI\nDEL a\nEXEC\n");
        let run = cli(&twice, &[], input.as_bytes());
        assert!(
            run.out.ends_with("\n0\nOK\nOK\nQUEUED\n1\n"),
            "{script}\n{}",
            run.out
        );
        assert_eq!(run.code, Some(1), "{script}");
    }
    for script in [
        "MULTI\nSET a 1\n",
        "MULTI\nSET a 1\nQUIT\nEXEC\n",
        "MULTI\nSET a 1\nEXEC'",
    ] {
        let run = cli(&address, &[], script.as_bytes());
        assert!(
            run.code == Some(1) && run.err.contains("without EXEC"),
            "{script}\n{}",
            run.err
        );
    }
    let mut person = prompt_on_pty(&address, cluster.folder());
    person.sees("> ");
    person.types("\x1b[200~MULTI\nSET a 1\nSET b O'Brien\nEXEC\x1b[201~\r");
    person.sees("EXECABORT");
    let script = "\u{feff}# setup\r\nMULTI\r\n  # it's empty\r\nEXISTS a b\r\nEXEC\r\n";
    cli(&address, &[], script.as_bytes()).assert(0, "OK\nQUEUED\n0\n", "");
}

#[test]
fn an_administrative_command_skips_a_removed_node() {
    let cluster = Cluster::start(3);
    cluster.make_leader(3);
    let all = [1, 2, 3]
        .map(|id| cluster.client_address(id).to_string())
        .join(",");
    // Only the leader's rejection is repeated, so the reply of a removed node still fails the test.
    let remove = |id: &str| {
        let run = wait_until("responsive voters", SOON, || {
            let run = cli(&all, &["RAFT", "REMOVE", id], b"");
            let output = format!("{}{}", run.out, run.err);
            if output.contains("a majority is") {
                Err(output)
            } else {
                Ok(run)
            }
        });
        run.assert(0, "OK\n", "");
    };
    remove("1");
    wait_for("node 1 to learn of its removal", SOON, || {
        format!("{:?}", cluster.call(1, "GET k"))
            .contains("was removed")
            .then_some(())
    });
    remove("2");
    assert_eq!(cluster.voters(3), [3]);
}

#[test]
#[ignore = "slow"]
fn a_script_may_run_for_longer_than_the_default_timeout() {
    let cluster = Cluster::builder(3).steady().start();
    wait_for_page(
        &cluster,
        cluster.leader(),
        &format!("feature level: {}", FeatureLevel::LATEST),
    );
    let all = [cluster.follower(), cluster.leader()].map(|id| cluster.client_address(id).to_string());
    let script =
        "local start = os.clock() while os.clock() - start < 11 do end return redis.call('INCR', 'runs')";
    cli(&all.join(","), &["EVAL", script, "0"], b"").assert(0, "1\n", "");
}

#[test]
fn an_administrative_command_skips_a_node_that_waits_to_be_added() {
    let mut cluster = Cluster::start(1);
    let new = cluster.join();
    let both = [new, 1].map(|id| cluster.client_address(id).to_string());
    let add = cluster.add_command(new);
    cli(&both.join(","), &Vec::from_iter(add.split(' ')), b"").assert(0, "OK\n", "");
    wait_for_page(&cluster, 1, &format!("member {new}:"));
}

#[test]
fn the_options_of_redis_cli_fail_and_name_their_equivalents() {
    for (arguments, advice) in [
        (&["-h", "host", "PING"][..], "--addr"),
        (&["--raw", "-hhost"], "--addr"),
        (&["-p", "1", "PING"], "--addr"),
        (&["-u", "redis://host", "PING"], "--addr"),
        (&["-n", "1", "PING"], "--db"),
        (&["-a", "secret", "PING"], "RAFTLINE_PASSWORD"),
    ] {
        let run = cli(NOBODY, arguments, b"");
        assert_eq!((run.code, run.out.as_str()), (Some(2), ""), "{arguments:?}");
        assert!(run.err.contains(advice), "{}", run.err);
    }
    assert!(cli(NOBODY, &["-h"], b"").out.contains("Usage:"));
}

#[test]
fn a_new_node_beside_a_dump_names_the_import_command() {
    let (directory, host) = (tempfile::tempdir().unwrap(), Host::reserve());
    std::fs::write(directory.path().join("dump.rdb"), "REDIS0009").unwrap();
    let mut command = Command::new(raftline());
    command.args(["serve", "--data-dir"]).arg(directory.path());
    command.env("RAFTLINE_LISTEN__CLIENT", host.address(1).to_string());
    command.env("RAFTLINE_LISTEN__PEER", host.address(2).to_string());
    let mut node = KillOnDrop(command.stderr(Stdio::piped()).spawn().unwrap());
    let first = BufReader::new(node.0.stderr.take().unwrap()).lines().next();
    let expected = format!("`raftline import {}/dump.rdb`", directory.path().display());
    assert!(first.unwrap().unwrap().contains(&expected));
}
