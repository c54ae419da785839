//! The manual shows the settings that `compare faults` and `tests/compat` run.

use crate::libraries::{PAGE as EXAMPLES, is_java_settings};
use crate::page::{Block, blocks, files, read};

/// Asserts that the page's chosen blocks are the files of the directory.
fn assert_shows(page: &str, is_chosen: fn(&Block) -> bool, directory: &str) {
    let blocks = blocks(page).into_iter().filter(is_chosen);
    let mut shown = Vec::from_iter(blocks.map(|block| block.lines.join("\n") + "\n"));
    let mut measured = Vec::from_iter(files(directory, "").iter().map(|file| read(file)));
    shown.sort();
    measured.sort();
    assert_eq!(shown, measured);
}

#[test]
fn the_page_on_clients_has_the_measured_recipes() {
    assert_shows(
        "docs/reference/clients.md",
        |block| block.kind != "sh",
        "benches/compare/faults/scripts/recipes",
    );
}

#[test]
fn the_examples_have_the_measured_recipes_for_go() {
    assert_shows(
        EXAMPLES,
        |block| block.kind == "go" && block.lines[0] == "package recipes",
        "tests/compat/go/recipes",
    );
}

#[test]
fn the_examples_have_the_measured_recipes_for_java() {
    let settings = "tests/compat/java/src/main/resources/manual";
    assert_shows(EXAMPLES, is_java_settings, settings);

    let unindented = |text: String| Vec::from_iter(text.lines().map(str::trim)).join("\n");
    let sources = files("tests/compat/java", ".java");
    let program = unindented(sources.iter().map(|file| read(file)).collect());
    for block in blocks(EXAMPLES).iter().filter(|block| block.kind == "java") {
        let is_compiled = program.contains(&unindented(block.lines.join("\n")));
        assert!(
            is_compiled,
            "{}: tests/compat/java lacks this code",
            block.place()
        );
    }
}
