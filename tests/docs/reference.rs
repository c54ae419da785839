//! Compares the written tables of the reference with the server's error codes, settings and messages.

use std::collections::{BTreeMap, BTreeSet};

use raftline::unstable::config::{Config, ConfigError};
use support::environment::NO_DATA;

use crate::page::{code_spans, files, read, report, rows};

const CONFIGURATION: &str = "docs/reference/settings.md";

/// The code spans in the first column of the tables with this heading.
fn documented(page: &str, heading: &str) -> BTreeSet<String> {
    let rows = rows(page, heading);
    rows.iter()
        .flat_map(|row| code_spans(&row[0]))
        .map(String::from)
        .collect()
}

#[track_caller]
fn assert_same(documented: &BTreeSet<String>, actual: &BTreeSet<String>) {
    let missing = actual
        .difference(documented)
        .map(|item| format!("not in the manual: {item}"));
    let stale = documented
        .difference(actual)
        .map(|item| format!("not in the code: {item}"));
    report(&missing.chain(stale).collect::<Vec<_>>());
}

/// The codes that have no variant in `Code`, because the server writes them as text.
const TEXT_CODES: [&str; 11] = [
    "WRONGTYPE",
    "MOVED",
    "CROSSSLOT",
    "BUSYKEY",
    "NOGROUP",
    "BUSYGROUP",
    "NOSCRIPT",
    "NOTBUSY",
    "UNBLOCKED",
    "NOQUORUM",
    "INVALIDOBJ",
];

#[test]
fn error_codes_match_the_source() {
    let source: String = files("src", ".rs").iter().map(|file| read(file)).collect();
    let (_, rest) = source.split_once("pub enum Code {").unwrap();
    let lines = rest.lines().take_while(|line| *line != "}").map(str::trim);
    let variants = lines
        .filter(|line| !line.starts_with("//"))
        .filter_map(|line| line.strip_suffix(','));
    let as_text = TEXT_CODES
        .into_iter()
        .filter(|code| source.contains(&format!("\"{code} ")));
    assert_same(
        &documented("docs/reference/errors.md", "Code"),
        &variants.chain(as_text).map(str::to_uppercase).collect(),
    );
}

/// Parses a minimal configuration with these keys set to these TOML values. It overrides `node.data_dir`, whose default
/// a unit test checks.
fn parse(settings: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let members = r#"[{ id = 1, peer = "a:7239", client = "a:7238" }]"#;
    let mut keys = BTreeMap::from([("node.id", "1"), ("cluster.members", members)]);
    keys.extend(settings.iter().copied());
    let lines: Vec<String> = keys
        .iter()
        .map(|(key, value)| format!("{key} = {value}"))
        .collect();
    Config::parse(
        "example.toml",
        &lines.join("\n"),
        [(NO_DATA.0.into(), NO_DATA.1.into())],
    )
}

/// The names that the parser offers in place of an unknown section or key.
fn alternatives(unknown: &str) -> Vec<String> {
    let error = parse(&[(unknown, "1")]).unwrap_err();
    let list = error
        .problems()
        .iter()
        .find_map(|problem| problem.split_once("one of "));
    let (_, list) = list.unwrap_or_else(|| panic!("no list of names in: {error}"));
    list.split(", ").map(String::from).collect()
}

#[test]
fn configuration_keys_match_the_parser() {
    let mut actual = BTreeSet::new();
    for section in alternatives("unknown.key") {
        let keys = alternatives(&format!("{section}.unknown"));
        actual.extend(keys.iter().map(|key| format!("{section}.{key}")));
    }
    assert_same(&documented(CONFIGURATION, "Key"), &actual);
}

#[test]
fn configuration_defaults_and_ranges_match_the_parser() {
    let defaults = parse(&[]).unwrap();
    let mut problems = Vec::new();
    for row in rows(CONFIGURATION, "Key") {
        let key = row[0].trim_matches('`');
        if let Some(default) = code_spans(&row[1]).next()
            && parse(&[(key, default)]).as_ref() != Ok(&defaults)
        {
            problems.push(format!("{key}: the default is not {default}"));
        }
        if let [_, default, range, _] = row.as_slice()
            && !range.is_empty()
        {
            let too_large = match default.trim_matches(['`', '"']).chars().last() {
                _ if !default.contains('"') => "9999999999",
                Some('s' | 'm' | 'h') => "\"9999d\"",
                _ if key.contains("_time") => "\"9999d\"",
                _ => "\"9999TiB\"",
            };
            let error = parse(&[(key, too_large)]).unwrap_err().to_string();
            if !format!("{} ", error.replace([',', ';'], " ")).contains(&format!(" {range} ")) {
                problems.push(format!("{key}: the range is not {range}: {error}"));
            }
        }
    }
    report(&problems);
}

/// Catches a reworded message that an operator could no longer find in the manual.
#[test]
fn quoted_messages_occur_in_the_source() {
    let mut source = String::new();
    let paths = files("src", ".rs");
    for file in paths.iter().filter(|file| !file.contains("tests")) {
        let text = read(file);
        let code = text
            .lines()
            .take_while(|line| *line != "mod tests {")
            .map(str::trim_start);
        // Joins string literals that continue on the next line.
        source.extend(
            code.filter(|line| !line.starts_with("//"))
                .map(|line| line.trim_end_matches('\\')),
        );
    }
    let mut stale = documented("docs/reference/problems.md", "Message contains");
    stale.extend(documented("docs/concepts/memory.md", "The error says"));
    stale.retain(|phrase| !source.contains(phrase.trim_end_matches(" …")));
    assert!(
        stale.is_empty(),
        "no message contains {stale:?}; update the manual"
    );
}
