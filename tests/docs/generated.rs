//! Renders the parts of the reference that the binary declares, and fails if a page differs. `UPDATE=1` rewrites them.
//!
//! A generated part lies between `<!-- generated: KIND SELECTOR… -->` and `<!-- end -->`.
//!
//! | Kind | Source | Selectors |
//! | --- | --- | --- |
//! | `commands` | `HELP` | A command's name, or `@group` for the commands of that group that no marker names |
//! | `metrics` | `/metrics` | The first words of a name; the longest match wins |
//! | `flags` | `raftline SUBCOMMAND -h` | None |

use std::process::Command;
use std::{env, fs};

use support::cluster::Cluster;

use crate::page::{files, read, report, root};

const END: &str = "<!-- end -->";

/// The flags that the page lists once, for all subcommands that connect to a cluster.
const CONNECTION_FLAGS: [&str; 5] = ["--addr", "--user", "--ca", "--cert", "--key"];

/// A row of a table, and the selectors that can claim it, the most specific first.
struct Row {
    selectors: Vec<String>,
    text: String,
}

#[test]
fn command_tables_match_help() {
    let cluster = Cluster::builder(1).like_the_manual().start().flushed();
    let help = |topic: &str| cluster.call(1, &format!("HELP {topic}")).into_texts();
    let first_word = |line: &str| line.split(' ').next().unwrap().to_owned();
    let mut rows = Vec::new();
    for group in help("GROUPS").iter().filter(|line| line.starts_with('@')) {
        let group = first_word(group);
        for name in help(&group).iter().map(|line| first_word(line)) {
            let mut forms = help(&name);
            let summary = forms.remove(0);
            forms.retain(|form| !form.starts_with(&format!("{name} HELP ")));
            if forms.is_empty() {
                forms.push(summary);
            }
            rows.extend(forms.iter().map(|form| Row {
                selectors: vec![name.clone(), group.clone()],
                text: command_row(form),
            }));
        }
    }
    check_tables("commands", "| Command | Description |\n| --- | --- |", &rows);
}

/// `HELP` spells replies as the line protocol does.
fn command_row(help: &str) -> String {
    let help = help.replace('|', "\\|");
    let (syntax, summary) = help.split_once(" - ").unwrap();
    let summary = summary.replace(" _", " nil").replace("(_", "(nil");
    let summary = summary.replace("+OK", "OK").replace("+PONG", "PONG");
    let (initial, rest) = summary.split_at(1);
    format!("| `{syntax}` | {}{rest} |", initial.to_uppercase())
}

#[test]
fn metric_tables_match_the_endpoint() {
    let cluster = Cluster::builder(1).like_the_manual().start().flushed();
    let response = cluster.http(1, "/metrics");
    let types = response.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let rows = types.map(|line| {
        let (name, kind) = line.split_once(' ').unwrap();
        let start = format!("# HELP {name} ");
        let help = response.lines().find_map(|line| line.strip_prefix(&start));
        let prefixes = name.rmatch_indices('_').map(|(at, _)| &name[..at]);
        Row {
            selectors: [name].into_iter().chain(prefixes).map(String::from).collect(),
            text: format!("| `{name}` | {kind} | {} |", help.unwrap().trim_end_matches('.')),
        }
    });
    let heading = "| Metric | Type | Description |\n| --- | --- | --- |";
    check_tables("metrics", heading, &rows.collect::<Vec<_>>());
}

#[test]
fn flags_match_the_usage() {
    let usage = |arguments: &[&str]| {
        // The usage shows the values of environment variables.
        let mut command = Command::new(support::tools::raftline());
        let output = command.env_clear().args(arguments).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
    };
    let overview = usage(&["-h"]);
    let (_, list) = overview.split_once("Commands:\n").unwrap();
    let names = list.lines().map_while(|line| line.split_whitespace().next());
    let cli = usage(&["cli", "-h"]);
    let shared = CONNECTION_FLAGS.map(|flag| {
        let mut lines = cli.lines();
        lines
            .find(|line| line.split_whitespace().next() == Some(flag))
            .expect(flag)
    });
    let mut sections = vec![format!(
        "## Connection flags\n\n```text\n{}\n```",
        shared.join("\n")
    )];
    for name in names.filter(|name| *name != "help") {
        sections.push(subcommand_section(name, &usage(&[name, "-h"]), &shared));
    }
    assert_eq!(markers("flags").len(), 1);
    check("flags", |_| sections.join("\n\n"));
}

/// Replaces the `shared` lines with a link. A flag that this subcommand describes differently stays.
fn subcommand_section(name: &str, usage: &str, shared: &[&str]) -> String {
    let is_shared = |line: &&str| {
        shared
            .iter()
            .any(|flag| flag.split_whitespace().eq(line.split_whitespace()))
    };
    let (omitted, own): (Vec<_>, Vec<_>) = usage.lines().partition(is_shared);
    let mut section = format!("## raftline {name}\n\n```text\n{}\n```", own.join("\n"));
    if !omitted.is_empty() {
        section += "\n\nIt also takes the [connection flags](#connection-flags).";
    }
    section
}

/// Puts each row into the table with its most specific selector.
fn check_tables(kind: &str, heading: &str, rows: &[Row]) {
    let used: Vec<String> = markers(kind).concat();
    let claim = |row: &Row| row.selectors.iter().find(|own| used.contains(own)).cloned();
    let unclaimed = rows.iter().filter(|row| claim(row).is_none());
    let idle = used
        .iter()
        .filter(|selector| rows.iter().all(|row| claim(row).as_ref() != Some(selector)));
    let problems = unclaimed
        .map(|row| format!("no marker selects {}", row.text))
        .chain(idle.map(|selector| format!("{selector} selects no {kind}")));
    report(&problems.collect::<Vec<_>>());

    check(kind, |selectors| {
        let own = rows.iter().filter(|row| selectors.contains(&claim(row).unwrap()));
        own.fold(heading.to_owned(), |table, row| format!("{table}\n{}", row.text))
    });
}

/// The selectors of a line, if it is a marker of this kind.
fn marker(line: &str, kind: &str) -> Option<Vec<String>> {
    let inside = line.strip_prefix("<!-- generated: ")?.strip_suffix(" -->")?;
    let mut words = inside.split(' ');
    (words.next() == Some(kind)).then(|| words.map(String::from).collect())
}

fn markers(kind: &str) -> Vec<Vec<String>> {
    let manual: String = files("docs", ".md").iter().map(|page| read(page)).collect();
    manual.lines().filter_map(|line| marker(line, kind)).collect()
}

/// Compares each part of this kind with what `render` returns for its selectors.
fn check(kind: &str, render: impl Fn(&[String]) -> String) {
    let mut problems = Vec::new();
    for page in files("docs", ".md") {
        let actual = read(&page);
        let (mut lines, mut expected) = (actual.lines(), String::new());
        while let Some(line) = lines.next() {
            expected += &format!("{line}\n");
            if let Some(selectors) = marker(line, kind) {
                assert!(lines.any(|line| line == END), "{page}: {line} has no end");
                expected += &format!("\n{}\n\n{END}\n", render(&selectors));
            }
        }
        if expected.lines().eq(actual.lines()) {
            continue;
        }
        if env::var_os("UPDATE").is_some() {
            fs::write(root().join(&page), expected).unwrap();
        } else {
            problems.push(format!(
                "{page}: the {kind} differ from the binary's; run this test with UPDATE=1 and review the diff"
            ));
        }
    }
    report(&problems);
}
