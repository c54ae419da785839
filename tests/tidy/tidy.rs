//! What the compiler does not check: that layers point down, that the wire format stays in its place, and that
//! files keep to the sizes that a reader can hold.

mod levels;
mod stages;
mod suites;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The layers of `docs/internals/architecture.md`. A module uses only modules of a smaller number.
const LAYERS: [(&str, u32); 19] = [
    ("base", 1),
    ("raft", 2),
    ("kv", 2),
    ("wire", 3),
    ("script", 3),
    ("storage", 4),
    ("net", 4),
    ("transport", 4),
    ("node", 5),
    ("client", 6),
    ("admin", 6),
    ("proxy", 6),
    ("config", 7),
    ("logging", 8),
    ("systemd", 8),
    ("server", 8),
    ("cmd", 9),
    ("unstable", 10),
    ("main", 11),
];
/// The only modules that may use a neighbour of their own layer, each with the neighbour.
const NEIGHBOURS: [(&str, &str); 3] = [("transport", "net"), ("server", "logging"), ("server", "systemd")];
const LINE_CHARS_MAX: usize = 120;
const FUNCTION_LINES_MAX: usize = 60;

/// A Rust file of `src`.
struct Source {
    /// Relative to the root of the repository.
    path: PathBuf,
    /// The top-level module it belongs to; `lib` for the root of the crate.
    module: String,
    text: String,
    /// Compiled for tests only.
    is_tests: bool,
}

impl Source {
    /// Its lines with their numbers, from 1.
    fn lines(&self) -> impl Iterator<Item = (usize, &str)> {
        self.text.lines().enumerate().map(|(n, line)| (n + 1, line))
    }

    /// The lines outside `#[cfg(test)]` items; none of a file of tests.
    fn lines_without_tests(&self) -> Vec<(usize, &str)> {
        let mut lines = self.lines().filter(|_| !self.is_tests);
        let mut kept = vec![];
        while let Some((number, line)) = lines.next() {
            if line.trim() == "#[cfg(test)]" {
                skip_item(lines.by_ref().map(|(_, line)| line), indent(line));
            } else {
                kept.push((number, line));
            }
        }
        kept
    }

    /// The modules that this file declares for tests only.
    fn test_modules(&self) -> Vec<PathBuf> {
        let lines: Vec<&str> = self.text.lines().collect();
        let declared = lines.windows(2).filter(|pair| pair[0] == "#[cfg(test)]");
        let name = |pair: &[&str]| Some(pair[1].strip_prefix("mod ")?.strip_suffix(';')?.to_string());
        declared
            .filter_map(name)
            .map(|name| self.path.with_file_name(name))
            .collect()
    }

    fn at(&self, line: usize, problem: &str) -> String {
        format!("{}:{line}: {problem}", self.path.display())
    }
}

fn indent(line: &str) -> &str {
    &line[..line.len() - line.trim_start().len()]
}

/// Consumes the lines of one item, field or statement that rustfmt has indented by `level`.
fn skip_item<'a>(lines: impl Iterator<Item = &'a str>, level: &str) {
    let mut in_block = false;
    for line in lines.map(|line| code(line).trim_end()) {
        let is_outer = indent(line) == level;
        let ends = match in_block {
            true => is_outer && line.trim_start().starts_with(['}', ']', ')']),
            false => line.ends_with(';') || is_outer && line.ends_with(['}', ',']),
        };
        if ends {
            return;
        }
        in_block |= line.ends_with('{');
    }
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
}

/// All files below a folder of the repository, relative to its root, in a fixed order.
fn files(folder: &str) -> Vec<PathBuf> {
    let mut found = vec![];
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            if path.ends_with("node_modules") {
                continue;
            }
            if path.is_dir() {
                folders.push(path);
            } else {
                found.push(path.strip_prefix(root()).unwrap().to_path_buf());
            }
        }
    }
    found.sort();
    found
}

fn sources() -> Vec<Source> {
    let rust = files("src")
        .into_iter()
        .filter(|path| path.extension().is_some_and(|e| e == "rs"));
    let source = |path: PathBuf| {
        let text = fs::read_to_string(root().join(&path)).unwrap();
        let module = path.iter().nth(1).unwrap().to_string_lossy();
        let module = module.strip_suffix(".rs").unwrap_or(&module).to_string();
        Source {
            path,
            module,
            text,
            is_tests: false,
        }
    };
    let mut sources: Vec<Source> = rust.map(source).collect();
    let tests: Vec<PathBuf> = sources.iter().flat_map(Source::test_modules).collect();
    for source in &mut sources {
        source.is_tests = tests
            .iter()
            .any(|module| source.path.starts_with(module) || source.path.with_extension("") == *module);
    }
    sources
}

/// Panics with all problems at once.
fn report(problems: Vec<String>) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

fn layer(module: &str) -> Option<u32> {
    LAYERS
        .iter()
        .find(|(name, _)| *name == module)
        .map(|(_, number)| *number)
}

/// The line without its comment. (A string that holds `//` is cut too, which hides no path.)
fn code(line: &str) -> &str {
    line.split_once("//").map_or(line, |(code, _)| code)
}

/// The top-level modules named by `crate::` paths, with the line of each. Follows `use crate::{a, b::c}`.
fn modules_used(text: &str) -> Vec<(usize, String)> {
    let code: Vec<&str> = text.lines().map(code).collect();
    let code = code.join("\n");
    let mut used = vec![];
    for (at, path) in code
        .match_indices("crate::")
        .chain(code.match_indices("raftline::"))
    {
        let line = code[..at].matches('\n').count() + 1;
        let rest = &code[at + path.len()..];
        let names = match rest.strip_prefix('{') {
            Some(group) => first_words_of_group(group),
            None => vec![first_word(rest)],
        };
        used.extend(names.into_iter().map(|name| (line, name)));
    }
    used
}

fn first_word(text: &str) -> String {
    text.chars()
        .take_while(|c| c.is_alphanumeric() || *c == '_')
        .collect()
}

/// The first word of each path of a `use` group, whose opening brace is behind us.
fn first_words_of_group(group: &str) -> Vec<String> {
    let (mut depth, mut begins, mut words) = (0, true, vec![]);
    for (at, c) in group.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => begins = true,
            c if begins && !c.is_whitespace() => {
                words.push(first_word(&group[at..]));
                begins = false;
            }
            _ => {}
        }
    }
    words
}

#[test]
fn layers_point_down() {
    let mut problems = vec![];
    for source in sources().iter().filter(|source| source.module != "lib") {
        let Some(own) = layer(&source.module) else {
            problems.push(source.at(1, "a module without a layer; give it one in LAYERS"));
            continue;
        };
        for (line, used) in modules_used(&source.text) {
            let Some(other) = layer(&used).filter(|_| used != source.module) else {
                continue;
            };
            if other >= own && !NEIGHBOURS.contains(&(&source.module, &used)) {
                problems.push(source.at(line, &format!("`{}` may not know `{used}`", source.module)));
            }
        }
    }
    report(problems);
}

/// The first segment of each path in `source` that starts at its top-level module.
fn siblings_used(source: &Source) -> Vec<String> {
    let text = source.text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let code = text.lines().map(code).collect::<Vec<_>>().join("\n");
    let depth = source.path.iter().count() - 2 - usize::from(source.path.ends_with("mod.rs"));
    let mut used = vec![];
    for prefix in [format!("crate::{}::", source.module), "super::".repeat(depth)] {
        for rest in code.split(&prefix).skip(1) {
            let group = rest.strip_prefix('{');
            used.extend(group.map_or_else(|| vec![first_word(rest)], first_words_of_group));
        }
    }
    used
}

/// Maps each name that the `mod.rs` of `module` imports or re-exports to the first segment of its path.
fn reexports(module: &str) -> BTreeMap<String, String> {
    let text = fs::read_to_string(root().join("src").join(module).join("mod.rs")).unwrap();
    let code = text.lines().map(code).collect::<Vec<_>>().join("\n");
    let mut origins = BTreeMap::new();
    for (_, path) in code.split(';').filter_map(|item| item.rsplit_once("use ")) {
        let path = path.trim_start_matches("self::");
        for name in path
            .split(',')
            .filter_map(|leaf| leaf.rsplit([':', '{', ' ']).next())
        {
            origins.insert(first_word(name), first_word(path));
        }
    }
    origins
}

/// Keeps the edges that lie on a cycle or between two cycles.
fn retain_cycles<T>(edges: &mut BTreeMap<(String, String), T>) {
    for _ in 0..edges.len() {
        let (starts, ends): (BTreeSet<_>, BTreeSet<_>) = edges.keys().cloned().unzip();
        edges.retain(|(from, to), _| ends.contains(from) && starts.contains(to));
    }
}

#[test]
fn subdirectories_have_no_import_cycles() {
    let (sources, mut problems) = (sources(), vec![]);
    for module in ["kv", "node", "client", "storage"] {
        let origins = reexports(module);
        let is_directory = |name: &str| root().join("src").join(module).join(name).is_dir();
        let mut edges = BTreeMap::new();
        for source in sources.iter().filter(|source| source.module == module) {
            let from = first_word(&source.path.iter().nth(2).unwrap().to_string_lossy());
            if source.is_tests || source.path.ends_with("tests.rs") || !is_directory(&from) {
                continue;
            }
            for name in siblings_used(source) {
                let to = origins
                    .get(&name)
                    .filter(|_| !is_directory(&name))
                    .unwrap_or(&name);
                if *to != from {
                    let problem = format!("import cycle: `{from}` uses `{to}` (as `{name}`)");
                    edges.insert((from.clone(), to.clone()), source.at(1, &problem));
                }
            }
        }
        retain_cycles(&mut edges);
        problems.extend(edges.into_values());
    }
    report(problems);
}

#[test]
fn import_cycles_are_found() {
    let source = Source {
        path: "src/node/a/file.rs".into(),
        module: "node".into(),
        text: "use crate::node::{b::X, c};\nuse super::super::d::Y;\nuse super::own;".into(),
        is_tests: false,
    };
    assert_eq!(siblings_used(&source), ["b", "c", "d"]);
    let edges = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "b"), ("d", "e")];
    let mut edges = BTreeMap::from(edges.map(|(from, to)| ((from.into(), to.into()), from)));
    retain_cycles(&mut edges);
    assert_eq!(edges.into_values().collect::<String>(), "bcd");
}

#[test]
fn only_the_item_after_cfg_test_is_skipped() {
    let items = [
        "mod tests;",
        "/// A comment;\nconst A: &str =\n    \"a\";",
        "use a::{\n    b,\n};",
        "const A: &[T] = &[\n    T {\n        a: 1,\n    },\n];",
        "field: u8,",
        "fn f() {}",
        "fn f(\n    a: u8,\n) -> u8 {\n    if a > 0 {\n        g();\n    }\n\n    a\n}",
    ];
    for item in items {
        for level in ["", "    "] {
            let text = format!("before\n#[cfg(test)]\n{item}\nafter").replace('\n', &format!("\n{level}"));
            let source = Source {
                path: "src/node/file.rs".into(),
                module: "node".into(),
                text,
                is_tests: false,
            };
            let kept = source.lines_without_tests();
            let kept: Vec<&str> = kept.iter().map(|(_, line)| line.trim()).collect();
            assert_eq!(kept, ["before", "after"], "{item}");
        }
    }
}

#[test]
fn only_wire_knows_the_wire_format() {
    let mut problems = vec![];
    for source in sources().iter().filter(|source| source.module != "wire") {
        for (line, text) in source.lines() {
            if ["prost", "wire::proto"]
                .iter()
                .any(|name| code(text).contains(name))
            {
                problems.push(source.at(line, "only src/wire names prost or its types"));
            }
        }
    }
    report(problems);
}

/// A node works with operations. Code that matches on the enums of release 0.1.0 would miss all later commands.
#[test]
fn only_api_knows_the_variants_of_command_and_query() {
    let enums = fs::read_to_string(root().join("src/kv/api/enums.rs")).unwrap();
    let mut variants = vec![];
    for name in ["Command", "Query"] {
        let (_, body) = enums.split_once(&format!("pub enum {name} {{")).unwrap();
        let lines = body.lines().take_while(|line| *line != "}");
        let names = lines.filter_map(|line| line.strip_prefix("    ")).map(first_word);
        variants.extend(
            names
                .filter(|word| !word.is_empty())
                .map(|word| format!("{name}::{word}")),
        );
    }
    assert!(variants.iter().any(|path| path == "Query::Get"), "{variants:?}");
    let mut problems = vec![];
    // `raftline bench` has a `Command::Set` of its own.
    let is_exempt = |path: &Path| path.starts_with("src/kv/api") || path.starts_with("src/cmd/bench");
    for source in sources().iter().filter(|source| !is_exempt(&source.path)) {
        for (line, text) in source.lines_without_tests() {
            for path in code(text).split(|c: char| !c.is_alphanumeric() && c != ':') {
                let path = path.rsplit("kv::").next().unwrap().trim_end_matches(':');
                if variants.iter().any(|variant| variant == path) {
                    problems.push(source.at(line, &format!("use the operation instead of `{path}`")));
                }
            }
        }
    }
    report(problems);
}

/// With a second queue in front of the log, the checks of the first would be stale when a write is appended.
#[test]
fn only_the_sequencer_stores_proposals() {
    let mut owners = vec![];
    for source in sources().iter().filter(|source| source.module == "node") {
        let mut is_in_type = false;
        for (_, line) in source.lines_without_tests() {
            let line = code(line);
            if line.starts_with(|c: char| !c.is_whitespace()) {
                is_in_type = line
                    .split(' ')
                    .any(|word| ["struct", "enum", "type"].contains(&word));
            }
            let owned = line.replace("&'a Proposal<", "").replace("struct Proposal<", "");
            if is_in_type && owned.contains("Proposal<") {
                owners.push(source.path.clone());
            }
        }
    }
    assert_eq!(owners, [Path::new("src/node/sequencer/mod.rs")]);
}

/// An entry restarts a running script, so only a few rare ones may be appended without asking `Scripts`.
#[test]
fn only_an_open_log_proposes() {
    let interrupting = [
        "cluster/clocks.rs",
        "cluster/configured.rs",
        "cluster/level.rs",
        "cluster/read_leases.rs",
        "cluster/slots.rs",
        "membership/leader_tasks.rs",
    ];
    let rules: [(&str, &[&str]); 4] = [
        ("raft.propose(", &["context/open_log.rs"]),
        ("Raft::propose", &[]),
        ("OpenLog::new", &["scripts/scheduler.rs"]),
        ("OpenLog::interrupting", &interrupting),
    ];
    let mut problems = vec![];
    for source in sources().iter().filter(|source| source.module == "node") {
        let lines = source.lines_without_tests();
        let text: String = lines.iter().map(|(_, line)| code(line).trim()).collect();
        for (call, owners) in rules {
            if text.contains(call) != owners.iter().any(|owner| source.path.ends_with(owner)) {
                problems.push(source.at(1, &format!("`{call}` belongs in exactly {owners:?}")));
            }
        }
    }
    report(problems);
}

/// `Limit` hides its number, except from the code that shows it.
#[test]
fn only_policy_computes_with_the_memory_limit() {
    let mut problems = vec![];
    for source in sources()
        .iter()
        .filter(|source| !source.path.ends_with("node/memory/policy.rs"))
    {
        for (number, line) in source.lines_without_tests() {
            let computes = [" / ", " * ", " - ", " + ", " < ", " > ", "saturating_"]
                .map(|sign| code(line).contains(sign));
            if code(line).contains("shown_bytes") && computes.contains(&true) {
                problems.push(format!(
                    "{}:{number}: computes with the limit",
                    source.path.display()
                ));
            }
        }
    }
    report(problems);
}

/// The type check for macOS finds the calls that do not exist there. These compile, but behave differently.
#[test]
fn only_platform_knows_the_operating_system() {
    let names = [
        "\"/proc",
        "\"/sys/",
        "target_os",
        "libc::",
        "setpriority",
        "fs::fsync",
        "fdatasync",
        "DSYNC",
    ];
    let mut problems = vec![];
    for source in sources()
        .iter()
        .filter(|source| !source.path.starts_with("src/base/platform"))
    {
        for (line, text) in source.lines_without_tests() {
            if let Some(name) = names.iter().find(|name| code(text).contains(*name)) {
                problems.push(source.at(line, &format!("`{name}` belongs in src/base/platform")));
            }
            if ["raft", "kv"].contains(&source.module.as_str()) && code(text).contains("platform") {
                problems.push(source.at(line, "deterministic code may not use `platform`"));
            }
        }
    }
    report(problems);
}

#[test]
fn lines_and_functions_are_short() {
    let mut problems = vec![];
    for source in sources() {
        let mut open: Option<(usize, &str)> = None;
        for (line, text) in source.lines_without_tests() {
            let indent = indent(text);
            match open {
                // rustfmt puts a function's last brace, and nothing else, below its first word.
                Some((first, of)) if indent == of && text.trim_start() == "}" => {
                    open = None;
                    if line - first > FUNCTION_LINES_MAX + 1 {
                        problems.push(source.at(first, &format!("a function of {} lines", line - first - 1)));
                    }
                }
                None if begins_function(text) && !text.ends_with([';', '}']) => open = Some((line, indent)),
                _ => {}
            }
        }
    }
    for folder in ["src", "tests", "examples", "benches", "proto"] {
        for path in files(folder) {
            let is_code = path.extension().is_some_and(|e| e == "rs" || e == "proto");
            let text = if is_code {
                fs::read_to_string(root().join(&path)).unwrap()
            } else {
                String::new()
            };
            for (n, line) in text
                .lines()
                .enumerate()
                .filter(|(_, l)| l.chars().count() > LINE_CHARS_MAX)
            {
                let chars = line.chars().count();
                problems.push(format!(
                    "{}:{}: a line of {chars} characters",
                    path.display(),
                    n + 1
                ));
            }
        }
    }
    report(problems);
}

fn begins_function(line: &str) -> bool {
    let words = line.split_whitespace();
    let is_modifier = |word: &str| {
        matches!(word, "pub" | "const" | "async" | "unsafe" | "extern") || word.starts_with("pub(")
    };
    words.into_iter().find(|word| !is_modifier(word)) == Some("fn")
}

#[test]
fn nothing_is_left_unfinished() {
    let mut problems = vec![];
    for source in sources() {
        for (line, text) in source.lines() {
            // Here they stand because they are looked for.
            for word in ["todo!", "unimplemented!", "dbg!", "FIXME", "XXX"] {
                if text.contains(word) {
                    problems.push(source.at(line, word));
                }
            }
        }
    }
    report(problems);
}

#[test]
fn every_file_says_what_it_is() {
    let silent = sources()
        .into_iter()
        .filter(|source| !source.text.starts_with("//! "));
    report(
        silent
            .map(|source| source.at(1, "missing module comment (`//!`)"))
            .collect(),
    );
}

/// A queue without a bound is where memory goes when something is slow.
#[test]
fn unbounded_queues_say_what_bounds_them() {
    const NEAR_LINES: usize = 12;
    let mut problems = vec![];
    for source in sources() {
        let lines = source.lines_without_tests();
        for (at, (line, text)) in lines.iter().enumerate() {
            let makes_one = code(text).contains("unbounded_channel(") || code(text).contains("unbounded(");
            let near = &lines[at.saturating_sub(NEAR_LINES)..=at];
            let says = near
                .iter()
                .any(|(_, l)| l.contains("//") && l.to_lowercase().contains("bound"));
            if makes_one && !says {
                problems.push(source.at(
                    *line,
                    "an unbounded queue: a comment before it says what bounds it",
                ));
            }
        }
    }
    report(problems);
}

/// Every script of a `testscripts` or `transcripts` folder is run: something beside the folder reads all of it.
#[test]
fn every_script_is_run() {
    let is_script = |path: &PathBuf| {
        path.iter()
            .any(|part| part == "testscripts" || part == "transcripts")
    };
    let scripts: Vec<PathBuf> = files("src")
        .into_iter()
        .chain(files("tests"))
        .filter(is_script)
        .collect();
    let mut problems = vec![];
    for folder in scripts.iter().map(|script| script.parent().unwrap()) {
        let beside = folder
            .ancestors()
            .find(|a| a.ends_with("testscripts") || a.ends_with("transcripts"));
        let (name, owner) = (
            beside.unwrap().file_name().unwrap(),
            beside.unwrap().parent().unwrap(),
        );
        let runs = |path: &PathBuf| {
            let text = fs::read_to_string(root().join(path)).unwrap_or_default();
            path.extension().is_some_and(|e| e == "rs") && text.contains(&*name.to_string_lossy())
        };
        let readers = files(owner.to_str().unwrap());
        if !readers.iter().any(runs) {
            problems.push(format!(
                "{}: no file of {} runs it",
                folder.display(),
                owner.display()
            ));
        }
    }
    problems.dedup();
    report(problems);
}

#[test]
fn paths_are_found_in_code() {
    let text = "use crate::raft::{Index, Term};\nuse crate::{\n    kv::{self, Store},\n    node,\n};\n\
                // crate::server\nlet x = crate::wire::decode(raftline::base::x);\n";
    let mut used = modules_used(text);
    used.sort();
    let expected = [(1, "raft"), (2, "kv"), (2, "node"), (7, "base"), (7, "wire")];
    assert_eq!(used, expected.map(|(line, name)| (line, name.to_string())));
    assert!(begins_function("    pub(crate) async fn f() {") && !begins_function("let fn_name = 1;"));
}

/// Rewording such an error would make two releases apply a transaction differently.
#[test]
fn the_errors_of_limits_keep_their_texts() {
    let kv = sources()
        .into_iter()
        .filter(|source| source.module == "kv" && !source.is_tests);
    let (table, others): (Vec<_>, Vec<_>) = kv.partition(|source| source.path.ends_with("reply/limit.rs"));
    let code = others
        .iter()
        .filter_map(|source| source.text.split("\nmod tests {").next());
    let code: String = code.collect();
    // Some texts are put together from a context, a reason and a number.
    let prefixes = table[0].text.split('"').skip(1).step_by(2);
    let parts = prefixes.flat_map(|prefix| prefix.split(" (").next().unwrap().split(": "));
    report(
        parts
            .filter(|part| !code.contains(part))
            .map(|part| format!("no error says `{part}`"))
            .collect(),
    );
}
