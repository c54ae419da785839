//! Checks that `cargo test` or `.ci/run` runs every suite, and that none inherits the product's variables.

use std::collections::BTreeSet;
use std::fs;

use super::{files, report, root};

/// The names of the targets that a manifest keeps out of `cargo test`. Benchmarks have no tests, nor do examples
/// without a `test` key.
fn left_out(manifest: &str) -> BTreeSet<&str> {
    let mut names = BTreeSet::new();
    for table in manifest.split("\n[") {
        let value = |key: &str| {
            let mut pairs = table
                .lines()
                .filter_map(|line| line.split('#').next()?.split_once('='));
            let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
            Some(value.trim().trim_matches('"'))
        };
        let has_tests =
            table.starts_with("[test]]") || value("test").is_some() && !table.starts_with("[bench]]");
        if has_tests && (value("test") == Some("false") || value("required-features").is_some()) {
            names.insert(value("name").unwrap_or("lib"));
        }
    }
    names
}

/// Compares those targets with the `suites` of the script.
fn mismatches(manifest: &str, script: &str) -> Vec<String> {
    let list = script
        .lines()
        .find_map(|line| line.strip_prefix("suites=(")?.strip_suffix(')'));
    let named: BTreeSet<&str> = list.unwrap_or_default().split_whitespace().collect();
    let describe = |name: &&str| match named.contains(name) {
        true => format!(".ci/run names `{name}`, which is no target with `test = false`"),
        false => format!("nothing runs `{name}`; add it to `suites` in .ci/run"),
    };
    left_out(manifest)
        .symmetric_difference(&named)
        .map(describe)
        .collect()
}

#[test]
fn every_suite_is_run() {
    let read = |path| fs::read_to_string(root().join(path)).unwrap();
    report(mismatches(&read("Cargo.toml"), &read(".ci/run")));
}

#[test]
fn a_suite_that_nothing_runs_is_found() {
    let manifest =
        |kind, key| format!("[package]\n[[{kind}]]\nname = \"a\"\n{key}\n[[test]]\nname = \"b\"\n");
    for (kind, key) in [
        ("test", "test = false"),
        ("test", "test=false # slow"),
        ("test", "required-features = [\"f\"]"),
        ("example", "test = false"),
    ] {
        let manifest = manifest(kind, key);
        assert_eq!(
            mismatches(&manifest, "# suites=(a)\nsuites=()"),
            ["nothing runs `a`; add it to `suites` in .ci/run"]
        );
        assert_eq!(mismatches(&manifest, "suites=(a)"), [""; 0]);
    }
    for (kind, key) in [("test", "# test = false"), ("bench", "test = false")] {
        assert_eq!(
            mismatches(&manifest(kind, key), "suites=(a)"),
            [".ci/run names `a`, which is no target with `test = false`"]
        );
    }
}

#[test]
fn every_suite_isolates_its_environment() {
    const CALL: &str = "support::isolate_environment!();";
    let mut problems = vec![];
    for path in files("tests") {
        let is_root = match path.iter().count() {
            2 => path.extension().is_some_and(|extension| extension == "rs"),
            3 => path.ends_with("main.rs"),
            _ => false,
        };
        if is_root && !fs::read_to_string(root().join(&path)).unwrap().contains(CALL) {
            problems.push(format!("{}: add `{CALL}`", path.display()));
        }
    }
    report(problems);
}
