//! Reads the pages of the manual: their code blocks, prose and tables.

use std::fs;
use std::path::Path;

/// The root of the repository. All paths here are relative to it.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The contents of a file.
pub fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).expect(path)
}

/// The files under a directory whose names end in `suffix`, sorted.
pub fn files(directory: &str, suffix: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(directory)).unwrap() {
        let path = format!("{directory}/{}", entry.unwrap().file_name().display());
        if root().join(&path).is_dir() && !path.ends_with("/node_modules") {
            found.extend(files(&path, suffix));
        } else if path.ends_with(suffix) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Every page of the manual, and the Markdown files beside the code.
pub fn pages() -> Vec<String> {
    let outside = [
        "README.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "benches/README.md",
        "config/sharding/README.md",
        "src/raft/tests/hazards.md",
        "tests/mutants/mutation-table.md",
    ];
    let outside = outside.into_iter().map(String::from);
    outside.chain(files("docs", ".md")).collect()
}

/// A page without its code blocks.
pub fn prose(page: &str) -> String {
    read(page).split("\n```").step_by(2).collect()
}

/// The contents of the `code spans` in a text.
pub fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The cells of each row, from all of a page's tables whose first column has this heading.
pub fn rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let text = prose(page);
    let start = format!("| {heading} |");
    let tables = text.split("\n\n").filter(|table| table.starts_with(&start));
    let cells = |line: &str| {
        let cells = line[1..].split_terminator(" |");
        cells.map(|cell| cell.trim().replace("\\|", "|")).collect()
    };
    let rows: Vec<_> = tables
        .flat_map(|table| table.lines().skip(2))
        .map(cells)
        .collect();
    assert!(!rows.is_empty(), "{page} has no table headed '{heading}'");
    rows
}

/// Fails with all problems at once.
#[track_caller]
pub fn report(problems: &[String]) {
    assert!(problems.is_empty(), "\n{}\n", problems.join("\n"));
}

/// A fenced code block.
pub struct Block {
    /// The page.
    pub page: String,
    /// The number of its first line in the page.
    pub line: usize,
    /// What it says behind the fence.
    pub kind: String,
    /// Its lines.
    pub lines: Vec<String>,
}

/// The blocks of a page, in order.
pub fn blocks(page: &str) -> Vec<Block> {
    let text = read(page);
    let mut blocks: Vec<Block> = Vec::new();
    let mut is_open = false;
    for (number, line) in (1..).zip(text.lines()) {
        match line.strip_prefix("```") {
            Some("") if is_open => is_open = false,
            Some(kind) => {
                assert!(
                    !is_open && !kind.is_empty(),
                    "{page}:{number}: what kind of block is it?"
                );
                is_open = true;
                blocks.push(Block {
                    page: page.to_owned(),
                    line: number + 1,
                    kind: kind.to_owned(),
                    lines: Vec::new(),
                });
            }
            None if is_open => blocks.last_mut().unwrap().lines.push(line.to_owned()),
            None => {}
        }
    }
    assert!(!is_open, "{page}: the last block has no end");
    blocks
}

impl Block {
    /// Where it stands.
    pub fn place(&self) -> String {
        format!("{}:{}", self.page, self.line)
    }

    /// A transcript as the runner takes it, its lines numbered as in the page.
    pub fn conversation(&self) -> String {
        conversation(self, self.lines.iter().cloned())
    }

    /// A session with a program as the runner takes it: what begins as a reply does, or is said by the program
    /// itself, must come, and all else is typed.
    pub fn dialog(&self) -> String {
        let is_reply = |line: &str| {
            let own = ["Trying ", "Connected to ", "Escape character is "];
            line.starts_with(['+', '-', ':', '_', '*', '>']) || own.iter().any(|own| line.starts_with(own))
        };
        let lines = self.lines.iter().enumerate().map(|(at, line)| match line {
            _ if at == 0 => "# the program's own line".to_owned(),
            line if is_reply(line) => format!("< {line}"),
            line => format!("> {line}"),
        });
        conversation(self, lines)
    }
}

/// Numbers that the node chooses are given names, and the lines their numbers in the page.
fn conversation(block: &Block, lines: impl Iterator<Item = String>) -> String {
    let mut text = "\n".repeat(block.line - 1);
    let mut known: Vec<String> = Vec::new();
    for line in lines {
        // Examples must stay on loopback.
        let mut line = line.replace("10.0.0.", "127.0.0.");
        for number in &known {
            line = line.replace(number.as_str(), &format!("{{{number}}}"));
        }
        match line.strip_prefix("< :47") {
            Some(rest) if rest.len() == 2 => {
                known.push(format!("47{rest}"));
                text.push_str(&format!(":= 47{rest}\n"));
            }
            _ => text.push_str(&format!("{line}\n")),
        }
    }
    text
}
