//! The guide to queues shows the settings that `compare faults` runs.

use crate::page::{blocks, files, read};

#[test]
fn the_guide_to_queues_has_the_measured_recipes() {
    let blocks = blocks("docs/guides/queues.md");
    let blocks = blocks
        .iter()
        .filter(|block| !["console", "transcript"].contains(&block.kind.as_str()));
    let mut shown = Vec::from_iter(blocks.map(|block| block.lines.join("\n") + "\n"));
    let recipes = files("benches/compare/faults/scripts/recipes", "");
    let mut measured = Vec::from_iter(recipes.iter().map(|file| read(file)));
    shown.sort();
    measured.sort();
    assert_eq!(shown, measured);
}
