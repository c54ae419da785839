//! Checks that links, anchors and file paths lead somewhere. External links are not fetched.

use std::collections::BTreeSet;
use std::path::Path;

use crate::page::{code_spans, files, pages, prose, read, report, root};

const SOURCE_DIRECTORIES: [&str; 7] = [
    "src", "tests", "benches", "examples", "proto", "config", "systemd",
];

/// The targets of a page's links into the repository.
fn links(page: &str) -> Vec<String> {
    let text = prose(page);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    targets
        .filter(|target| !target.contains("://"))
        .map(String::from)
        .collect()
}

/// The anchor that GitHub gives a heading.
fn anchor(heading: &str) -> String {
    let mut title = heading.trim_start_matches('#').trim().to_lowercase();
    title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
    title.replace(' ', "-")
}

fn resolves(page: &str, link: &str) -> bool {
    let (file, fragment) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => Path::new(page).with_file_name(file).display().to_string(),
    };
    let is_heading = |line: &str| line.starts_with('#') && anchor(line) == fragment;
    root().join(&target).exists() && (fragment.is_empty() || prose(&target).lines().any(is_heading))
}

#[test]
fn links_and_anchors_resolve() {
    let mut problems = Vec::new();
    for page in pages() {
        let broken = links(&page).into_iter().filter(|link| !resolves(&page, link));
        problems.extend(broken.map(|link| format!("{page}: broken link {link}")));
    }
    report(&problems);
}

#[test]
fn broken_links_are_detected() {
    assert!(resolves("docs/README.md", "../README.md#guarantees"));
    assert!(!resolves("docs/README.md", "../README.md#missing"));
    assert!(!resolves("docs/README.md", "#missing"));
    assert!(!resolves("docs/README.md", "missing.md"));
}

#[test]
fn the_index_lists_every_page() {
    let mut listed = BTreeSet::from(["docs/README.md".to_owned()]);
    listed.extend(links("docs/README.md").iter().map(|link| format!("docs/{link}")));
    let mut missing = files("docs", ".md");
    missing.retain(|page| !listed.contains(page));
    assert!(missing.is_empty(), "docs/README.md does not link to {missing:?}");
}

#[test]
fn source_paths_in_the_manual_exist() {
    let is_path = |span: &&str| {
        span.split_once('/')
            .is_some_and(|(top, _)| SOURCE_DIRECTORIES.contains(&top))
    };
    let mut problems = Vec::new();
    for page in pages() {
        let text = prose(&page);
        let missing = code_spans(&text)
            .filter(is_path)
            .filter(|path| !root().join(path).exists());
        problems.extend(missing.map(|path| format!("{page}: {path} does not exist")));
    }
    report(&problems);
}

#[test]
fn pages_named_in_the_source_exist() {
    let mut problems = Vec::new();
    for suffix in [".rs", ".proto", ".toml", ".service", ".yml", ".yaml"] {
        for file in SOURCE_DIRECTORIES
            .iter()
            .flat_map(|directory| files(directory, suffix))
        {
            let text = read(&file);
            let words = text.split(|c: char| !c.is_alphanumeric() && !"/.-_#".contains(c));
            let named = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
            let broken = named.filter(|link| !resolves("README.md", link.trim_end_matches('.')));
            problems.extend(broken.map(|link| format!("{file}: {link} does not exist")));
        }
    }
    report(&problems);
}
