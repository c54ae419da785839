//! Runs the procedures of the manual that need a cluster from `raftline init`. The code comes from the pages.

use std::path::Path;
use std::{env, fs};

use raftline::kv::FeatureLevel;
use support::cluster::corrected_ms;
use support::tools::{require_tool, skip};

use super::{CLI, Deployment};

/// Keys with binary data and expiry times. A list that spans several lines of an export is added separately.
const WRITES: &str = r#"
SET "text\xff" "two\nlines" PXAT 4102444800001
SET empty ""
HSET hash a 1 "\xfe" 2
PEXPIREAT hash 4102531200002
SADD set member
ZADD zset 1.5 low inf high
"#;

/// The export of `WRITES`.
const RECORDS: [&str; 5] = [
    r#"{"key":{"base64":"dGV4dP8="},"type":"string","value":"two\nlines","expires_at_ms":4102444800001}"#,
    r#"{"key":"empty","type":"string","value":""}"#,
    r#"{"key":"hash","type":"hash","value":[["a","1"],[{"base64":"/g=="},"2"]],"expires_at_ms":4102531200002}"#,
    r#"{"key":"set","type":"set","value":["member"]}"#,
    r#"{"key":"zset","type":"zset","value":[["low","1.5"],["high","inf"]]}"#,
];

/// The code block of a page that starts with this text.
pub(super) fn example(page: &str, start: &str) -> String {
    let text = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).unwrap();
    let fenced = text.split("\n```").skip(1).step_by(2);
    let mut blocks = fenced.filter_map(|block| Some(block.split_once('\n')?.1));
    let block = blocks.find(|block| block.starts_with(start));
    block
        .unwrap_or_else(|| panic!("no code block of {page} starts with {start:?}"))
        .into()
}

impl Deployment {
    /// Three running nodes, initialized with the command of the installation page.
    fn installed() -> Deployment {
        Deployment::initialized_as_in("docs/operations/install.md")
    }

    /// Three running nodes, initialized with the first `raftline init` of a page.
    pub(super) fn initialized_as_in(page: &str) -> Deployment {
        Deployment::initialized_with(&example(page, "raftline init"))
    }

    fn initialized_with(init: &str) -> Deployment {
        let mut it = Deployment::new();
        it.sh(0, &init.replace("10.0.0.", "$N"));
        for id in 1..=3 {
            it.start(id);
        }
        it.wait_for_latest_level();
        it
    }

    fn wait_for_latest_level(&self) {
        let level = format!("feature level: {}", FeatureLevel::LATEST);
        self.wait_for(&format!("{CLI} STATUS"), &level);
    }

    pub(super) fn save(&self, name: &str, text: &str) {
        fs::write(self.directory.path().join(name), text).unwrap();
    }

    pub(super) fn kill(&mut self, id: usize) {
        self.nodes[id - 1].kill().unwrap();
        self.nodes[id - 1].wait().unwrap();
    }

    /// Writes keys, and then takes the data directory from node 1 while it runs, so that it cannot write it again.
    fn lose_the_data_directory(&self) {
        self.save("writes", WRITES);
        self.sh(0, &format!("{CLI} < writes; {CLI} RPUSH list $(seq 2500)"));
        // A linearizable read proves that the node has applied every write.
        assert_eq!(self.sh(0, &format!("{CLI} --addr $N1 DBSIZE")), "6");
        self.sh(0, "mv data-1 taken && touch data-1 && rm -r taken");
        self.wait_for(
            ". prod/admin.env; raftline cli --timeout 1s PUBLISH probe 1 || true; raftline cli --addr $N1 STATUS",
            "PROBLEM: the data directory of this node was removed",
        );
    }

    /// Replaces `prod` with a new cluster, whose only node has the address `$N2` and the data directory `new`.
    fn start_new_cluster(&mut self) {
        self.sh(0, "mv prod lost; raftline init --dir prod $N2");
        self.spawn("RAFTLINE_NODE__DATA_DIR=new raftline serve --config prod/node-1/raftline.toml");
    }

    /// On a busy machine, delayed reports make log time lag. The leader corrects that, which shifts expiry times.
    fn without_clock_corrections(&self, export: String) -> String {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap();
        (1..=corrected_ms(log.lines())).fold(export, |export, ms| {
            let undo =
                |export: String, time: i64| export.replace(&(time + ms).to_string(), &time.to_string());
            [4_102_444_800_001, 4_102_531_200_002]
                .into_iter()
                .fold(export, undo)
        })
    }

    fn assert_has_every_key(&self) {
        let export = self.sh(0, ". prod/admin.env; raftline export");
        let export = self.without_clock_corrections(export);
        let records = export.lines().filter(|line| !line.contains(r#""key":"list""#));
        let (mut records, mut expected) = (records.collect::<Vec<_>>(), RECORDS);
        records.sort_unstable();
        expected.sort_unstable();
        assert_eq!(records, expected);
        assert_eq!(
            self.sh(0, &format!("{CLI} LRANGE list 0 -1")),
            self.sh(0, "seq 2500")
        );
    }
}

/// Runs the rescue command of the manual, and restores its file.
fn rescue(it: &mut Deployment) {
    let command = example("docs/operations/lost-majority.md", "raftline backup --stale");
    it.sh(0, &format!(". prod/admin.env; {command}"));
    it.sh(0, "raftline restore rescued.raftline --data-dir new");
    it.start_new_cluster();
    it.wait_for(&format!("{CLI} DBSIZE && echo serving"), "\nserving");
}

#[test]
fn the_rescue_without_a_quorum_keeps_collections_and_expiry_times() {
    let mut it = Deployment::installed();
    it.lose_the_data_directory();
    it.kill(2);
    it.kill(3);

    rescue(&mut it);
    it.assert_has_every_key();
}

#[test]
fn the_rescue_of_a_single_node_keeps_collections_and_expiry_times() {
    let mut it = Deployment::new();
    it.sh(0, "raftline init --dir prod $N1");
    it.start(1);
    it.wait_for_latest_level();
    it.lose_the_data_directory();

    rescue(&mut it);
    it.assert_has_every_key();
}

#[test]
fn the_client_examples_connect_with_tls_and_a_password() {
    const PAGE: &str = "docs/guides/examples.md";
    let (Ok(libraries), Ok(clients)) = (env::var("RAFTLINE_COMPAT"), env::var("RAFTLINE_CLIENTS")) else {
        return skip("RAFTLINE_COMPAT and RAFTLINE_CLIENTS do not name directories that .ci/run has filled");
    };
    if !["ruby", "php", "go"].into_iter().all(require_tool) {
        return;
    }
    let python = format!("'{libraries}/venv/bin/python'");
    let node = format!("NODE_PATH='{libraries}/node_modules' node");
    let go = "GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$PWD/go go run";
    let examples = [
        (python.as_str(), "# ", "sentinel.py"),
        (node.as_str(), "// ", "sentinel.cjs"),
        ("ruby", "# ", "sentinel.rb"),
        (go, "// ", "sentinel.go"),
    ];
    let save = |it: &Deployment, (interpreter, comment, name): (&str, &str, &str)| {
        it.save(name, &example(PAGE, &format!("{comment}{name}")));
        format!(". prod/admin.env; {interpreter} {name}")
    };
    count_visits("sentinel", |it| examples.map(|example| save(it, example)).into());
    count_visits("standalone", |it| {
        vec![save(it, ("php", "<?php // ", "connect.php"))]
    });
    // The Rust example is compiled in advance, from a copy.
    let copy = include_str!("../../clients/redis-rs/src/bin/cluster.rs");
    assert_eq!(example(PAGE, "// cluster.rs"), copy.trim_end());
    count_visits("cluster", |_| {
        vec![format!(". prod/admin.env; '{clients}/redis-rs/debug/cluster'")]
    });
}

/// Runs the commands that `prepare` returns on an installed cluster in this mode.
fn count_visits(mode: &str, prepare: impl Fn(&Deployment) -> Vec<String>) {
    let init = example("docs/operations/install.md", "raftline init");
    let mut it = Deployment::initialized_with(
        &init.replace("raftline init", &format!("raftline init --redis-mode {mode}")),
    );
    let commands = prepare(&it);
    // The examples have timeouts of a second, which a first login can exceed on a busy machine.
    for command in &commands {
        let compare = format!("[ \"$visits\" = \"$({CLI} INCRBY app/visits 0)\" ]");
        it.wait_for(
            &format!("visits=$({command}) && {compare} && echo counted"),
            "counted",
        );
    }

    // The examples do not depend on their first address.
    it.kill(1);
    for command in &commands {
        it.wait_for(&format!("{command} && echo connected"), "\nconnected");
    }
}

#[test]
fn the_sentinel_guide_keeps_the_service_name_and_logs_in_to_the_sentinels() {
    const PAGE: &str = "docs/guides/sentinel.md";
    let Ok(libraries) = env::var("RAFTLINE_COMPAT") else {
        return skip("RAFTLINE_COMPAT does not name a directory that .ci/run has filled");
    };
    let it = Deployment::initialized_as_in(PAGE);
    let program = (1..=3).fold(example(PAGE, "# moved.py"), |program, id| {
        let address = it.sh(0, &format!("echo $N{id}"));
        let (host, port) = address.split_once(':').unwrap();
        program.replace(&format!("\"10.0.0.{id}\", 7238"), &format!("\"{host}\", {port}"))
    });
    assert!(!program.contains("10.0.0."), "{program}");
    it.save("moved.py", &program);

    let create_user = example(PAGE, ". prod/admin.env");
    assert_eq!(
        it.sh(0, &format!("{create_user}\necho \"$APP_PASSWORD\" >password")),
        "OK"
    );
    let run = format!("APP_PASSWORD=$(cat password) '{libraries}/venv/bin/python' moved.py && echo finished");
    it.wait_for(&run, "True\nfinished");
}
