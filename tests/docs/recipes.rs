//! The guides show the settings that `compare faults` and `tests/compat` run.

use crate::page::{blocks, files, read};

/// Asserts that the page's blocks of the chosen kinds are the files of the directory.
fn assert_shows(page: &str, is_chosen: fn(&str) -> bool, directory: &str) {
    let blocks = blocks(page).into_iter().filter(|block| is_chosen(&block.kind));
    let mut shown = Vec::from_iter(blocks.map(|block| block.lines.join("\n") + "\n"));
    let mut measured = Vec::from_iter(files(directory, "").iter().map(|file| read(file)));
    shown.sort();
    measured.sort();
    assert_eq!(shown, measured);
}

#[test]
fn the_guide_to_queues_has_the_measured_recipes() {
    assert_shows(
        "docs/guides/queues.md",
        |kind| !["console", "transcript", "sh"].contains(&kind),
        "benches/compare/faults/scripts/recipes",
    );
}

#[test]
fn the_guide_to_go_has_the_measured_recipes() {
    assert_shows(
        "docs/guides/go.md",
        |kind| kind == "go",
        "tests/compat/go/recipes",
    );
}

#[test]
fn the_guide_to_java_has_the_measured_recipes() {
    let (page, settings) = (
        crate::libraries::JAVA_PAGE,
        "tests/compat/java/src/main/resources/manual",
    );
    assert_shows(page, |kind| ["properties", "yaml"].contains(&kind), settings);

    let unindented = |text: String| Vec::from_iter(text.lines().map(str::trim)).join("\n");
    let sources = files("tests/compat/java", ".java");
    let program = unindented(sources.iter().map(|file| read(file)).collect());
    for block in blocks(page).iter().filter(|block| block.kind == "java") {
        let is_compiled = program.contains(&unindented(block.lines.join("\n")));
        assert!(
            is_compiled,
            "{}: tests/compat/java lacks this code",
            block.place()
        );
    }
}
