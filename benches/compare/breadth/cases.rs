//! Reads `cases.txt`, and expands a case into commands.
//!
//! A section starts with `[family] scale interface`. The scale names what grows with the [`Size`], and the interface
//! defaults to pipelined RESP2. `single` has no pipeline. `[data]` fills the servers, and `[unmeasured]` gives the
//! reasons for the remaining commands.
//!
//! A case is a line of stages, separated by `;`. All copies of a stage are sent, in pipelines of up to 100, before the
//! next stage starts. A case must leave the data about as it was.
//!
//! | Syntax | Meaning |
//! | --- | --- |
//! | `A , B` | Two commands |
//! | `(A)` | A stage that is not measured |
//! | `&A` | Each copy has a connection of its own, and its reply is not awaited |
//! | `A ~ B` | Valkey lacks `A`, and runs `B` |
//! | `< words >` | The words, once for each element. `>>` is a literal `>`. |
//! | `"text"`, `` `script` `` | One argument, and the digest of a loaded script |
//! | `$n`, `$h` | The number of elements, and half of it |
//! | `$e`, `$f` | Between `<` and `>`: the element's number, in order and shuffled |
//! | `$i`, `$r`, `$u` | The copy's number, a random element's number, and a rising number of seven digits |
//! | `$k` | A key of the copy, which is deleted after the last stage |
//! | `$v`, `$100`, `$bits` | A value of the size's length, one of 100 bytes, and the number of bits in `$v` |
//! | `$dump(key)` | The reply to `DUMP key` |
//! | `$generated` | A command from the generator of the comparison tests, which may fail |

use std::collections::BTreeSet;

use support::collection_commands::Generator;

const TEXT: &str = include_str!("cases.txt");

/// The servers hold collections and a database of this many elements, and strings of this many bytes.
#[derive(Clone, Copy, PartialEq)]
pub struct Size {
    pub elements: u64,
    pub bytes: usize,
}

pub const SIZES: [Size; 3] = [size(10, 100), size(1000, 10_000), size(100_000, 1_000_000)];

const fn size(elements: u64, bytes: usize) -> Size {
    Size { elements, bytes }
}

/// The idle connections beside a case whose scale is `connections`.
pub const CROWD: usize = 3000;

#[derive(Clone, Copy)]
pub struct Case {
    pub family: &'static str,
    pub scale: &'static str,
    pub interface: &'static str,
    pub line: &'static str,
}

pub struct Stage {
    pub is_measured: bool,
    pub has_own_connections: bool,
    pub words: Vec<String>,
}

fn lines() -> impl Iterator<Item = Case> {
    let mut header = vec![];
    let lines = TEXT
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.filter_map(move |line| {
        if line.starts_with('[') {
            header = line
                .split(['[', ']', ' '])
                .filter(|word| !word.is_empty())
                .collect();
            return None;
        }
        let [family, scale, interface] = [0, 1, 2].map(|at| header.get(at).copied().unwrap_or_default());
        Some(Case {
            family,
            scale,
            interface,
            line,
        })
    })
}

pub fn data() -> impl Iterator<Item = Case> {
    lines().filter(|case| case.family == "data")
}

pub fn all() -> impl Iterator<Item = Case> {
    lines().filter(|case| !case.scale.is_empty())
}

/// The names from `COMMAND LIST` that have neither a case nor a reason.
pub fn uncovered(names: &[String]) -> Vec<&String> {
    let mut measured = BTreeSet::new();
    let stages = all().flat_map(|case| case.stages(true));
    for stage in stages.filter(|stage| stage.is_measured) {
        for command in stage.words.split(|word| word == "," || word == ">") {
            measured.extend([1, 2].map(|len| command[..len.min(command.len())].join("|").to_lowercase()));
        }
    }
    let reasons = lines().filter(|case| case.family == "unmeasured");
    let excused: BTreeSet<_> = reasons
        .flat_map(|case| case.line.split_once(": ").unwrap().1.split(' '))
        .collect();
    let is_excused = |name: &str| {
        let (command, subcommand) = name.split_once('|').unwrap_or_default();
        excused.contains(name) || excused.contains(command) || subcommand == "help"
    };
    let is_uncovered = |name: &&String| !measured.contains(*name) && !is_excused(name);
    names.iter().filter(is_uncovered).collect()
}

impl Case {
    /// What the case runs on at this size, or `None` if it does not run there.
    pub fn amount(self, size: Size) -> Option<String> {
        match self.scale {
            "keys" | "elements" => Some(format!("{} {}", size.elements, self.scale)),
            "bytes" => Some(format!("{} bytes", size.bytes)),
            "connections" => (size == SIZES[1]).then(|| format!("{CROWD} clients")),
            "once" => (size == SIZES[1]).then(String::new),
            other => panic!("{other} is no scale"),
        }
    }

    /// The most copies in a pipeline.
    pub fn depth(self) -> usize {
        if self.interface == "single" { 1 } else { 100 }
    }

    /// A copy may have a connection, or add an element that a later stage removes.
    pub fn copies_max(self, size: Size) -> u64 {
        match &self.stages(true)[..] {
            stages if stages.iter().any(|stage| stage.has_own_connections) => 100,
            [_, _, ..] if self.scale == "elements" => size.elements.clamp(100, 2000),
            _ => 2000,
        }
    }

    pub fn stages(self, is_raftline: bool) -> Vec<Stage> {
        let stage = |text: &str| {
            let unmeasured = text.strip_prefix('(').and_then(|text| text.strip_suffix(')'));
            let text = unmeasured.unwrap_or(text);
            let (ours, other) = text.split_once(" ~ ").unwrap_or((text, text));
            Stage {
                is_measured: unmeasured.is_none(),
                has_own_connections: text.starts_with('&'),
                words: words(if is_raftline { ours } else { other }.trim_start_matches('&')),
            }
        };
        self.line.split(" ; ").map(stage).collect()
    }
}

/// A script keeps its opening quote.
fn words(mut text: &str) -> Vec<String> {
    let mut words = vec![];
    while let Some(first) = text.chars().next() {
        let end = if matches!(first, '"' | '`') { first } else { ' ' };
        let (word, rest) = text[1..].split_once(end).unwrap_or((&text[1..], ""));
        words.push(
            format!("{first}{word}")
                .trim_start_matches('"')
                .replace("\\n", "\n"),
        );
        text = rest.trim_start();
    }
    words
}

/// One copy of a case.
#[derive(Clone, Copy)]
pub struct Instance {
    pub size: Size,
    /// Its place in the round.
    pub number: u64,
    /// Counts the copies of all rounds.
    pub serial: u64,
}

impl Instance {
    pub fn commands(self, words: &[String]) -> Vec<Vec<String>> {
        if words == ["$generated"] {
            return vec![Generator::new(self.serial).command()];
        }
        let mut all = vec![];
        // Every second part is between `<` and `>`.
        for (at, part) in words.split(|word| word == "<" || word == ">").enumerate() {
            for element in 0..if at % 2 == 1 { self.size.elements } else { 1 } {
                all.extend(part.iter().map(|word| self.fill(word, element)));
            }
        }
        let mut commands = vec![vec![]];
        for word in all {
            match word.as_str() {
                "," => commands.push(vec![]),
                _ => commands.last_mut().unwrap().push(word),
            }
        }
        commands.retain(|command| !command.is_empty());
        commands
    }

    pub fn fill(self, word: &str, element: u64) -> String {
        /// A prime that divides no size.
        const STRIDE: u64 = 618_031;
        let Size { elements, bytes } = self.size;
        let Some((start, rest)) = word.split_once('$') else {
            return word.replace(">>", ">");
        };
        let (len, text) = match rest.as_bytes() {
            [b'1', b'0', b'0', ..] => (3, value(100)),
            [b'b', b'i', b't', b's', ..] => (4, (8 * bytes).to_string()),
            [b'v', ..] => (1, value(bytes)),
            [b'n', ..] => (1, elements.to_string()),
            [b'h', ..] => (1, (elements / 2).to_string()),
            [b'e', ..] => (1, element.to_string()),
            [b'f', ..] => (1, (element * STRIDE % elements).to_string()),
            [b'i', ..] => (1, self.number.to_string()),
            [b'r', ..] => (1, (self.serial * STRIDE % elements).to_string()),
            [b'u', ..] => (1, (1_000_000 + self.serial).to_string()),
            [b'k', ..] => (1, format!("own:{}", self.number)),
            _ => (0, "$".into()),
        };
        [start, &text, &self.fill(&rest[len..], element)].concat()
    }
}

/// Letters and digits that compress about as well as text.
fn value(bytes: usize) -> String {
    let mut rng = fastrand::Rng::with_seed(1);
    let words: Vec<String> = (0..bytes.min(4096) / 4)
        .map(|_| (0..4).map(|_| rng.alphanumeric()).collect())
        .collect();
    (0..bytes / 4)
        .map(|_| words[rng.usize(..words.len())].as_str())
        .collect()
}
