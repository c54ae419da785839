//! Renders the parts of the reference that the binary declares, and fails if a page differs. `UPDATE=1` rewrites them.
//!
//! A generated part lies between `<!-- generated: KIND ARGUMENT… -->` and `<!-- end -->`.
//!
//! | Kind | Content | Source |
//! | --- | --- | --- |
//! | `names` | Every supported command and subcommand, by group | `HELP` |
//! | `commands` | The syntax and the summary of the commands in the arguments | `HELP` |
//! | `metrics` | The name of every metric | `/metrics` |
//! | `subcommands` | Every subcommand, with its summary | `raftline -h` |

use std::collections::BTreeSet;
use std::process::Command;
use std::{env, fs};

use support::cluster::Cluster;

use crate::page::{files, read, report, root};

const END: &str = "<!-- end -->";

#[test]
fn commands_match_help() {
    let cluster = Cluster::builder(1).like_the_manual().start().flushed();
    let groups = help(&cluster, "GROUPS");
    let groups = groups.iter().filter(|line| line.starts_with('@'));
    let rows = groups.map(|line| {
        let group = word(line, 0);
        let commands = help(&cluster, group);
        let supported = commands.iter().filter(|line| !line.contains(" - not supported"));
        let names = BTreeSet::from_iter(supported.map(|line| word(line, 0)));
        let names = Vec::from_iter(names.iter().map(|name| with_subcommands(&cluster, name)));
        format!("| `{group}` | {} |", names.join(", "))
    });
    let names = table("| Group | Commands |", rows);
    check("names", |_| names.clone());

    check("commands", |names| {
        let forms = names.iter().flat_map(|name| {
            let (summary, subcommands) = describe(&cluster, name);
            match subcommands.is_empty() {
                true => vec![summary],
                false => subcommands,
            }
        });
        table("| Command | Description |", forms.map(|form| command_row(&form)))
    });
}

fn help(cluster: &Cluster, topic: &str) -> Vec<String> {
    cluster.call(1, &format!("HELP {topic}")).into_texts()
}

/// The help line of a command, and those of its subcommands other than `HELP`.
fn describe(cluster: &Cluster, name: &str) -> (String, Vec<String>) {
    let mut lines = help(cluster, name);
    let summary = lines.remove(0);
    lines.retain(|line| word(line, 1) != "HELP");
    (summary, lines)
}

fn with_subcommands(cluster: &Cluster, name: &str) -> String {
    let (_, subcommands) = describe(cluster, name);
    let names = Vec::from_iter(subcommands.iter().map(|line| format!("`{}`", word(line, 1))));
    match names.is_empty() {
        true => format!("`{name}`"),
        false => format!("`{name}` ({})", names.join(", ")),
    }
}

/// `HELP` spells replies as the line protocol does.
fn command_row(help: &str) -> String {
    let help = help.replace('|', "\\|");
    let (syntax, summary) = help.split_once(" - ").unwrap();
    let summary = summary.replace(" _", " nil").replace("(_", "(nil");
    let summary = summary.replace("+OK", "OK");
    let (initial, rest) = summary.split_at(1);
    format!("| `{syntax}` | {}{rest} |", initial.to_uppercase())
}

#[test]
fn metrics_match_the_endpoint() {
    let cluster = Cluster::builder(1).like_the_manual().start().flushed();
    let response = cluster.http(1, "/metrics");
    let types = response.lines().filter_map(|line| line.strip_prefix("# TYPE "));
    let mut names = Vec::from_iter(types.map(|line| word(line, 0)));
    names.sort_unstable();
    check("metrics", |_| format!("```text\n{}\n```", names.join("\n")));
}

#[test]
fn subcommands_match_the_usage() {
    let output = Command::new(support::tools::raftline())
        .arg("-h")
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    let usage = String::from_utf8(output.stdout).unwrap();
    let (list, _) = usage.split_once("Options:\n").unwrap();
    let subcommands = list
        .lines()
        .filter_map(|line| line.strip_prefix("  ")?.split_once(' '));
    let rows = subcommands.map(|(name, summary)| format!("| `{name}` | {} |", summary.trim()));
    let subcommands = table("| Subcommand | Purpose |", rows);
    check("subcommands", |_| subcommands.clone());
}

fn word(line: &str, index: usize) -> &str {
    line.split(' ').nth(index).unwrap()
}

/// A table of two columns.
fn table(heading: &str, rows: impl Iterator<Item = String>) -> String {
    rows.fold(format!("{heading}\n| --- | --- |"), |table, row| {
        format!("{table}\n{row}")
    })
}

/// The arguments of a line, if it is a marker of this kind.
fn marker(line: &str, kind: &str) -> Option<Vec<String>> {
    let inside = line.strip_prefix("<!-- generated: ")?.strip_suffix(" -->")?;
    let mut words = inside.split(' ');
    (words.next() == Some(kind)).then(|| words.map(String::from).collect())
}

/// Compares each part of this kind with what `render` returns for its arguments. There must be at least one.
fn check(kind: &str, render: impl Fn(&[String]) -> String) {
    let (mut problems, mut is_found) = (Vec::new(), false);
    for page in files("docs", ".md") {
        let actual = read(&page);
        let (mut lines, mut expected) = (actual.lines(), String::new());
        while let Some(line) = lines.next() {
            expected += &format!("{line}\n");
            if let Some(arguments) = marker(line, kind) {
                is_found = true;
                assert!(lines.any(|line| line == END), "{page}: {line} has no end");
                expected += &format!("\n{}\n\n{END}\n", render(&arguments));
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
    assert!(is_found, "no page lists the {kind}");
    report(&problems);
}
