//! The shape of `client/connection`: four stages that know only the state below them, and no cycle among the files.

use std::collections::{BTreeMap, BTreeSet};

use super::{Source, code, first_word, reexports, report, retain_cycles, sources};

const ROOT: [&str; 2] = ["client", "connection"];
const STAGES: [&str; 4] = ["decode", "check", "submit", "reply"];
const STATE: &str = "state";

/// The segments of a path from the root of the crate.
type Path = Vec<String>;

fn module_of(source: &Source) -> Path {
    let file = source.path.with_extension("");
    let segments = file
        .iter()
        .skip(1)
        .map(|part| part.to_string_lossy().into_owned());
    segments.filter(|segment| segment != "mod").collect()
}

/// The stage of a module, or the state. `None` for the files above them.
fn part_of(module: &[String]) -> Option<&str> {
    let name = module.get(ROOT.len())?.as_str();
    (name == STATE || STAGES.contains(&name)).then_some(name)
}

/// Appends the paths of the tree at the start of `text`, such as `a::{b, c::d}`. Returns the rest of the text.
fn expand<'a>(mut prefix: Path, text: &'a str, paths: &mut Vec<Path>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        while !rest.trim_start().starts_with('}') {
            rest = expand(prefix.clone(), rest.trim_start(), paths);
            rest = rest
                .trim_start_matches(|c| c != ',' && c != '}')
                .trim_start_matches(',');
        }
        return &rest.trim_start()[1..];
    }
    let word = first_word(text);
    let rest = &text[word.len()..];
    prefix.push(word);
    match rest.strip_prefix("::") {
        Some(rest) => expand(prefix, rest, paths),
        None => {
            paths.push(prefix);
            rest
        }
    }
}

/// Every path outside the tests of a file, as if it were written from the root of the crate. One that starts with an
/// imported name thus appears to lead to a child module, which does not exist.
fn paths_in(source: &Source) -> Vec<Path> {
    let lines: Vec<&str> = source
        .lines_without_tests()
        .iter()
        .map(|(_, line)| code(line))
        .collect();
    let (text, mut paths) = (lines.join("\n"), vec![]);
    let mut rest = text.as_str();
    while let Some(at) = rest.find(|c: char| c.is_alphabetic()) {
        rest = expand(vec![], &rest[at..], &mut paths);
    }
    let absolute = |path: Path| {
        let mut resolved = module_of(source);
        for segment in path {
            match segment.as_str() {
                "crate" => resolved.clear(),
                "super" => drop(resolved.pop()),
                "self" => {}
                _ => resolved.push(segment),
            }
        }
        resolved
    };
    paths
        .into_iter()
        .filter(|path| path.len() > 1)
        .map(absolute)
        .collect()
}

/// The name of the type that a line such as `impl<T> Name<T> {` gives methods.
fn extended_type(line: &str) -> Option<String> {
    let header = line.strip_prefix("impl")?.strip_suffix(" {")?;
    let name = header.rsplit_once("> ").map_or(header, |(_, name)| name);
    Some(first_word(name.rsplit(" for ").next()?.trim_start()))
}

/// `exported` holds the names that `client` re-exports from the connection.
fn problems(files: &[Source], exported: &BTreeSet<String>) -> Vec<String> {
    let modules: BTreeSet<Path> = files.iter().map(module_of).collect();
    let (mut problems, mut edges) = (vec![], BTreeMap::new());
    for source in files {
        let own = module_of(source);
        for mut path in paths_in(source) {
            if matches!(&path[..], [client, name, ..] if client == ROOT[0] && exported.contains(name)) {
                path.insert(1, ROOT[1].into());
            }
            let used = (0..=path.len())
                .rev()
                .map(|len| &path[..len])
                .find(|used| modules.contains(*used));
            let Some(used) = used.filter(|used| *used != own) else {
                continue;
            };
            let (from, to) = (own.join("::"), used.join("::"));
            if let Some(part) = part_of(&own)
                && ![Some(part), Some(STATE)].contains(&part_of(used))
            {
                problems.push(source.at(1, &format!("`{part}` may not know `{to}`")));
            }
            edges.insert(
                (from, to.clone()),
                source.at(1, &format!("import cycle through `{to}`")),
            );
        }
        // Another stage could call such a method without naming its module.
        for (line, text) in source.lines_without_tests() {
            let defines = |other: &Source, name: &str| {
                let mut words = other.text.split("struct ").chain(other.text.split("enum "));
                part_of(&module_of(other)) == part_of(&own) && words.any(|rest| first_word(rest) == name)
            };
            if let Some(name) =
                extended_type(text).filter(|name| !files.iter().any(|other| defines(other, name)))
            {
                problems.push(source.at(line, &format!("`{name}` gets its methods where it is defined")));
            }
        }
    }
    retain_cycles(&mut edges);
    problems.extend(edges.into_values());
    problems.dedup();
    problems
}

#[test]
fn the_stages_of_a_connection_use_only_the_state() {
    let mut files = sources();
    files.retain(|source| source.path.starts_with("src/client/connection") && !source.is_tests);
    for part in STAGES.into_iter().chain([STATE]) {
        assert!(
            files.iter().any(|file| part_of(&module_of(file)) == Some(part)),
            "{part}"
        );
    }
    let exported = reexports(ROOT[0])
        .into_iter()
        .filter(|(_, origin)| origin == ROOT[1]);
    report(problems(&files, &exported.map(|(name, _)| name).collect()));
}

#[test]
fn a_stage_that_knows_too_much_is_found() {
    let sound = [
        ("mod.rs", "use decode::run;\nfn f() { reply::run() }"),
        (
            "event_loop.rs",
            "struct Connection;\nimpl<S: A + B> Connection<S> {",
        ),
        (
            "decode/mod.rs",
            "use super::state::{self, Context as C};\nuse receive::*;",
        ),
        (
            "decode/receive.rs",
            "// super::super::reply\n#[cfg(test)]\nuse super::run;",
        ),
        ("reply/mod.rs", "use crate::client::connection::state::Context;"),
        ("state/mod.rs", "use context::Context;"),
        (
            "state/context.rs",
            "struct Context;\nimpl Drop for Context<'_> {\nuse super::input::Input;",
        ),
        ("state/input.rs", ""),
    ];
    let with = |changed: &str, addition: &str| {
        let files = sound.map(|(file, text)| Source {
            path: format!("src/client/connection/{file}").into(),
            module: "client".into(),
            text: format!("{text}\n{}", if file == changed { addition } else { "" }),
            is_tests: false,
        });
        problems(&files, &BTreeSet::from(["Ends".into()])).join("\n")
    };
    assert_eq!(with("", ""), "");
    for (file, addition, expected) in [
        (
            "reply/mod.rs",
            "use super::{\n    state::A,\n    decode::{b, c},\n};",
            "know `client::connection::decode`",
        ),
        (
            "decode/receive.rs",
            "super::super::reply::run();",
            "know `client::connection::reply`",
        ),
        (
            "reply/mod.rs",
            "use super::event_loop::Connection;",
            "know `client::connection::event_loop`",
        ),
        (
            "reply/mod.rs",
            "use crate::client::Ends;",
            "know `client::connection`",
        ),
        (
            "state/input.rs",
            "use crate::client::connection::reply;",
            "`state` may not know",
        ),
        ("state/input.rs", "use super::context::Context;", "import cycle"),
        ("decode/receive.rs", "use super::run;", "import cycle"),
        (
            "reply/mod.rs",
            "impl<'a> Context<'a> {",
            "`Context` gets its methods",
        ),
    ] {
        let found = with(file, addition);
        assert!(found.contains(expected), "{addition}: {found}");
    }
}
