//! Checks that the feature levels below the floor are named only where the past lives.

use std::fs;

use super::{Source, code, first_word, indent, report, root, skip_item, sources};

const EXEMPT_PATHS: [&str; 3] = ["src/kv/legacy", "src/kv/snapshot", "src/kv/level.rs"];

/// How the items start with which `kv` declares the level of an operation. A row of `operations!` names no path.
const DECLARATIONS: [&str; 3] = [
    "fn feature(&self)",
    "fn level(&self) -> FeatureLevel",
    ": Feature = ",
];

/// The number of the level whose name starts the text.
fn level_named(text: &str) -> Option<u32> {
    match first_word(text).as_str() {
        "BASE" => Some(1),
        name => name.strip_prefix('V')?.parse().ok(),
    }
}

/// The levels that a line names by a constant or a literal.
fn levels_in(line: &str) -> impl Iterator<Item = u32> {
    code(line)
        .split("FeatureLevel")
        .skip(1)
        .filter_map(|rest| match rest.strip_prefix("::") {
            Some(name) => level_named(name),
            None => rest.strip_prefix('(')?.split_once(')')?.0.parse().ok(),
        })
}

fn floor() -> u32 {
    let text = fs::read_to_string(root().join("src/kv/level.rs")).unwrap();
    let value = text.split_once("pub const FLOOR: FeatureLevel = FeatureLevel::");
    value
        .and_then(|(_, name)| level_named(name))
        .expect("src/kv/level.rs defines `FLOOR` as a numbered level")
}

/// The numbers of the lines that name a level below `floor`, but may not.
fn lines_below(floor: u32, source: &Source) -> Vec<usize> {
    let path = &source.path;
    let is_test = ["tests", "fuzzing"]
        .iter()
        .any(|name| path.with_extension("").iter().any(|part| part == *name));
    if is_test || EXEMPT_PATHS.iter().any(|exempt| path.starts_with(exempt)) {
        return vec![];
    }
    let (mut lines, mut found) = (source.lines_without_tests().into_iter(), vec![]);
    while let Some((number, line)) = lines.next() {
        if source.module == "kv" && DECLARATIONS.iter().any(|start| code(line).contains(start)) {
            let rest = lines.by_ref().map(|(_, line)| line);
            skip_item([line].into_iter().chain(rest), indent(line));
        } else if levels_in(line).any(|level| (1..floor).contains(&level)) {
            found.push(number);
        }
    }
    found
}

/// A node serves nobody below the floor, so only the effects of old entries can depend on such a level.
#[test]
fn only_legacy_names_levels_below_the_floor() {
    let (floor, mut problems) = (floor(), vec![]);
    let problem =
        format!("a feature level below {floor}: delete the condition, or name it in src/kv/legacy/rules.rs");
    for source in sources() {
        problems.extend(
            lines_below(floor, &source)
                .into_iter()
                .map(|line| source.at(line, &problem)),
        );
    }
    report(problems);
}

#[test]
fn levels_below_the_floor_are_found() {
    let lines = [
        "level == FeatureLevel::BASE",
        "level >= FeatureLevel::V8 || level < kv::FeatureLevel::V7",
        "FeatureLevel(3)",
        "FeatureLevel::V8, FeatureLevel::V10, FeatureLevel(0), FeatureLevel(n) // FeatureLevel::V2",
        "fn feature(&self) -> Option<Feature> {",
        "    FeatureLevel::V2",
        "}",
        "fn feature(&self) -> Option<Feature>;",
        "FeatureLevel::V2",
        "#[cfg(test)]",
        "const OLD: FeatureLevel = FeatureLevel::V2;",
    ];
    let found = |floor, path: &str| {
        let source = Source {
            path: path.into(),
            module: path.split('/').nth(1).unwrap().into(),
            text: lines.join("\n"),
            is_tests: false,
        };
        lines_below(floor, &source)
    };
    assert_eq!(found(8, "src/kv/state/store.rs"), [1, 2, 3, 9]);
    assert_eq!(found(9, "src/kv/state/store.rs"), [1, 2, 3, 4, 9]);
    assert_eq!(found(8, "src/node/file.rs"), [1, 2, 3, 6, 9]);
    for path in [
        "src/kv/legacy/rules.rs",
        "src/kv/level.rs",
        "src/kv/fuzzing.rs",
        "src/node/tests/file.rs",
    ] {
        assert_eq!(found(8, path), [0; 0], "{path}");
    }
}
