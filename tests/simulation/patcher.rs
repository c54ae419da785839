//! Injects deliberate bugs into a copy of the source tree.
//!
//! The `.txt` files in `tests/mutants` describe each bug as one or more replacements, which are applied in order:
//!
//! ```text
//! VoteTwice src/raft/election.rs
//! = A node votes for two candidates in one term
//! - voted_for == from
//! + $0 || $ON
//! ```
//!
//! The first line names the mutant and a file or directory. The anchor (`-`) must occur there exactly once. Whitespace
//! and commas are ignored, so reformatting does not break it. In the replacement (`+`, one or more lines), `$0` is the
//! matched text and `$ON` is true while the mutant is selected. One build therefore serves all mutants.
//! The second line (`=`) describes the bug.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

/// The contents of the `.txt` files, in the order of their names.
static DEFINITIONS: LazyLock<Vec<String>> = LazyLock::new(|| {
    let files = fs::read_dir(root().join("tests/mutants")).unwrap();
    let mut paths = Vec::from_iter(files.map(|entry| entry.unwrap().path()));
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "txt"));
    paths.sort();
    paths
        .iter()
        .map(|path| fs::read_to_string(path).unwrap())
        .collect()
});

const COPIED: [&str; 11] = [
    "Cargo.toml",
    "Cargo.lock",
    "benches",
    "build.rs",
    "config",
    "examples",
    "fuzz/cases",
    "proto",
    "src",
    "systemd",
    "tests",
];

/// Cargo runs tests and examples of the root package with this variable set.
fn root() -> PathBuf {
    env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| ".".into(), PathBuf::from)
}

/// File contents by relative path.
type Tree = BTreeMap<PathBuf, Vec<u8>>;

/// A mutant, as the mutation table lists it.
#[derive(Clone, Copy)]
pub struct Bug {
    /// The name that selects it.
    pub name: &'static str,
    /// The module that it changes.
    pub area: &'static str,
    /// What it does wrong.
    pub description: &'static str,
}

/// All mutants.
pub fn bugs() -> Vec<Bug> {
    let lines = DEFINITIONS.iter().flat_map(|text| text.lines());
    let described = lines.clone().zip(lines.skip(1)).filter_map(|(heading, line)| {
        let (name, scope) = heading.split_once(" src")?;
        Some(Bug {
            name,
            area: scope.trim_start_matches('/').trim_end_matches(".rs"),
            description: line.strip_prefix("= ")?,
        })
    });
    described.collect()
}

/// One edit of the source.
pub struct Replacement {
    /// The name of the mutant that it belongs to.
    pub mutant: &'static str,
    scope: &'static str,
    anchor: &'static str,
    /// The new text, with `$0` and `$ON` unexpanded.
    pub template: String,
}

/// The edits of all mutants, in order.
pub fn replacements() -> Vec<Replacement> {
    let mut all: Vec<Replacement> = Vec::new();
    let mut heading = None;
    for line in DEFINITIONS.iter().flat_map(|text| text.lines()) {
        match line.split_once(' ') {
            Some(("#" | "=", _)) => {}
            Some(("-", anchor)) => {
                let (mutant, scope) = heading.expect("an anchor follows a mutant's name");
                all.push(Replacement {
                    mutant,
                    scope,
                    anchor,
                    template: String::new(),
                });
            }
            Some(("+", code)) => {
                let last = all.last_mut().expect("a replacement follows an anchor");
                last.template.extend([code, " "]);
            }
            other => heading = other,
        }
    }
    all
}

impl Replacement {
    fn apply(&self, tree: &mut Tree) -> Result<(), String> {
        let Replacement {
            mutant,
            scope,
            anchor,
            template,
        } = self;
        let mut matches = Vec::new();
        for (path, text) in tree.iter().filter(|(path, _)| path.starts_with(scope)) {
            matches.extend(find(text, anchor).into_iter().map(|range| (path.clone(), range)));
        }
        let [(path, range)] = &matches[..] else {
            return Err(format!(
                "{mutant}: `{anchor}` must occur once in {scope}, found {matches:?}"
            ));
        };
        let text = tree.get_mut(path).unwrap();
        let switch = format!("crate::base::mutant::is_named({mutant:?})");
        let matched = str::from_utf8(&text[range.clone()]).unwrap();
        let code = template.replace("$ON", &switch).replace("$0", matched);
        text.splice(range.clone(), code.into_bytes());
        Ok(())
    }
}

/// Returns every occurrence of `anchor`, ignoring whitespace and commas.
pub fn find(text: &[u8], anchor: &str) -> Vec<Range<usize>> {
    let is_significant = |byte: &u8| !byte.is_ascii_whitespace() && *byte != b',';
    let anchor: Vec<u8> = anchor.bytes().filter(is_significant).collect();
    let match_at = |start: usize| {
        let end = anchor.iter().try_fold(start, |from, expected| {
            let at = from + text[from..].iter().position(is_significant)?;
            (text[at] == *expected).then_some(at + 1)
        })?;
        Some(start..end)
    };
    (0..text.len())
        .filter(|at| text[*at] == anchor[0])
        .filter_map(match_at)
        .collect()
}

fn read_tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    let mut pending = COPIED.map(|name| root.join(name)).to_vec();
    while let Some(path) = pending.pop() {
        if path.is_file() {
            tree.insert(path.strip_prefix(root).unwrap().into(), fs::read(&path).unwrap());
        } else if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            pending.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }
    tree
}

/// Returns the sources with all mutants injected. Panics with a list of the anchors that no longer match.
pub fn patched_tree() -> Tree {
    let mut tree = read_tree(&root());
    let errors: Vec<String> = replacements()
        .iter()
        .filter_map(|one| one.apply(&mut tree).err())
        .collect();
    assert!(errors.is_empty(), "update tests/mutants:\n{}", errors.join("\n"));
    // Cargo names artifacts by their features but not by the workspace's location. A feature that only the copy has
    // keeps its artifacts apart from the original's in the shared target directory.
    let feature = Replacement {
        mutant: "the manifest",
        scope: "Cargo.toml",
        anchor: "mutants = []",
        template: "mutants = [\"patched\"]\npatched = []".into(),
    };
    feature.apply(&mut tree).unwrap();
    let support_feature = Replacement {
        scope: "tests/support/Cargo.toml",
        anchor: "[dependencies]",
        template: "[features]\ndefault = []\n\n[dependencies]".into(),
        ..feature
    };
    support_feature.apply(&mut tree).unwrap();
    tree
}

/// Leaves unchanged files alone, so that Cargo does not rebuild them.
fn write_tree(tree: Tree, root: &Path) {
    let mut stale = read_tree(root);
    for (path, content) in tree {
        if stale.remove(&path).as_ref() != Some(&content) {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }
    for path in stale.keys() {
        fs::remove_file(root.join(path)).unwrap();
    }
}

/// Updates the copy in `target/mutants` and returns a Cargo command for its `mutants` example. The command uses this
/// program's target directory, so it reuses the compiled dependencies.
pub fn cargo(subcommand: &str) -> Command {
    let program = env::current_exe().unwrap();
    let target = program
        .ancestors()
        .nth(3)
        .expect("the program is in a target directory");
    let copy = target.join("mutants");
    write_tree(patched_tree(), &copy);

    let mut cargo = Command::new(env!("CARGO"));
    cargo.args([subcommand, "--locked", "--features=mutants", "--example=mutants"]);
    cargo.arg("--manifest-path").arg(copy.join("Cargo.toml"));
    cargo.arg("--target-dir").arg(target);
    cargo.current_dir(root()).env("RAFTLINE_PATCHED", "1");
    // The outer Cargo sets these, and build scripts that watch them would run again.
    for (name, _) in env::vars_os() {
        let has_prefix = |prefix| name.to_string_lossy().starts_with(prefix);
        if ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
            .into_iter()
            .any(has_prefix)
        {
            cargo.env_remove(name);
        }
    }
    cargo
}
