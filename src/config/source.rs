//! The values from the file and the environment, each with its key and location, and the problems found in them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use super::ConfigError;

/// Variables that have this prefix and contain [`SEPARATOR`] set keys.
const PREFIX: &str = "RAFTLINE_";
/// Before such a name, it marks a variable that a release without its key ignores. The plain variable overrides it.
const OPTIONAL: &str = "OPTIONAL_";
/// Separates the section from the key in a variable's name.
const SEPARATOR: &str = "__";

/// Where a value is defined. Sorts in the order that problems are reported: by line, then the environment.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Location {
    /// The file as a whole.
    File,
    /// A line of the file, from 1.
    Line(usize),
    /// An environment variable.
    Variable(String),
}

/// A TOML value with the spans of its parts.
#[derive(Clone, Debug)]
enum Value {
    String(String),
    /// Digits and radix.
    Integer(String, u32),
    Float(String),
    Boolean(bool),
    Datetime(String),
    /// The span and value of each element.
    List(Vec<(Range<usize>, Value)>),
    /// The name, span and value of each key.
    Table(Vec<(String, Range<usize>, Value)>),
}

/// A value with its key and location.
#[derive(Clone, Debug)]
pub(super) struct Item {
    /// The whole key: `raft.max_inflight`, `cluster.members[2].id`.
    pub key: String,
    location: Location,
    /// `None` for a variable that is not a TOML value; it can still be a bare string.
    value: Option<Value>,
    /// A variable's text.
    raw: Option<String>,
}

/// The keys of one table that have not been read yet.
#[derive(Debug)]
pub(super) struct Table {
    key: String,
    location: Location,
    items: BTreeMap<String, Item>,
}

/// The file, the environment, and the problems found in them.
pub(super) struct Source {
    file: String,
    line_ends: Vec<usize>,
    root: Table,
    /// By section and key.
    environment: BTreeMap<(String, String), Item>,
    /// The same for the optional variables.
    optional: BTreeMap<(String, String), Item>,
    /// All variables with the prefix, by the rest of their name. Most are unrelated: Kubernetes sets `RAFTLINE_PORT`.
    others: BTreeMap<String, String>,
    /// The location of each key that was read, for checks across keys.
    locations: BTreeMap<String, Location>,
    problems: Vec<(Location, String)>,
}

impl Source {
    /// Parses the file and picks the variables that set keys.
    pub(super) fn new(
        file: &str,
        text: &str,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Source, ConfigError> {
        let environment: Vec<_> = environment.into_iter().collect();
        let others = environment
            .iter()
            .filter_map(|(name, _)| Some((name.strip_prefix(PREFIX)?.to_ascii_lowercase(), name.clone())));
        let variables = |marker| {
            let items = environment
                .iter()
                .filter_map(|(name, value)| variable(marker, name, value));
            items.collect()
        };
        let mut source = Source {
            file: file.into(),
            others: others.collect(),
            line_ends: text.match_indices('\n').map(|(at, _)| at).collect(),
            root: Table::empty("", Location::File),
            environment: variables(""),
            optional: variables(OPTIONAL),
            locations: BTreeMap::new(),
            problems: Vec::new(),
        };
        match DeTable::parse(text) {
            Ok(table) => {
                let table = Value::table(table.get_ref());
                source.root.items = source.items("", &Location::File, &table);
                Ok(source)
            }
            Err(error) => {
                let location = error.span().map_or(Location::File, |span| source.line(&span));
                let key = error.span().and_then(|span| key_at(text, span.start));
                let key = key.map_or(String::new(), |key| format!("{key}: "));
                let hint = error.span().and_then(|span| lookalike_at(text, span.start));
                let text = format!(
                    "{key}invalid TOML: {}",
                    hint.as_deref().unwrap_or(error.message())
                );
                source.problems.push((location, text));
                Err(ConfigError {
                    problems: source.into_problems(),
                })
            }
        }
    }

    /// Takes a section with its variables; `known` are the keys it may have.
    pub(super) fn section(&mut self, name: &str, known: &[&str]) -> Table {
        let mut table = match self.root.items.remove(name) {
            None => Table::empty(name, Location::File),
            Some(item) => self
                .table(&item, known)
                .unwrap_or(Table::empty(name, item.location)),
        };
        self.locations.insert(name.into(), table.location.clone());
        for key in known {
            let place = (name.into(), (*key).into());
            if let Some(item) = self.environment.remove(&place).or(self.optional.remove(&place)) {
                table.items.insert((*key).into(), item);
            }
            if let Some(variable) = self.others.remove(&format!("{name}_{key}")) {
                let meant = format!("{PREFIX}{name}{SEPARATOR}{key}").to_ascii_uppercase();
                let text = format!("unknown variable: {meant} sets {name}.{key}");
                self.problems.push((Location::Variable(variable), text));
            }
        }
        table
    }

    /// The keys of an item that must be a table with no key but the `known` ones.
    pub(super) fn table(&mut self, item: &Item, known: &[&str]) -> Option<Table> {
        let Some(Value::Table(table)) = &item.value else {
            self.reject(item, &format!("a table with the keys {}", known.join(", ")));
            return None;
        };
        let (items, unknown): (BTreeMap<_, _>, BTreeMap<_, _>) = self
            .items(&item.key, &item.location, table)
            .into_iter()
            .partition(|(key, _)| known.contains(&key.as_str()));
        for item in unknown.into_values() {
            let text = format!("{}: unknown key, expected one of {}", item.key, known.join(", "));
            self.problems.push((item.location, text));
        }
        Some(Table {
            key: item.key.clone(),
            location: item.location.clone(),
            items,
        })
    }

    /// The elements of an item that must be a list.
    pub(super) fn list(&mut self, item: &Item, expected: &str) -> Option<Vec<Item>> {
        let Some(Value::List(elements)) = &item.value else {
            self.reject(item, expected);
            return None;
        };
        let element = |((span, value), number): (&(Range<usize>, Value), usize)| {
            self.item(format!("{}[{number}]", item.key), &item.location, span, value)
        };
        Some(elements.iter().zip(1..).map(element).collect())
    }

    /// Reads a key. Returns `None` if it is absent or invalid, and reports the latter.
    pub(super) fn read<T>(
        &mut self,
        table: &mut Table,
        key: &str,
        expected: &str,
        read: impl FnOnce(&Item) -> Option<T>,
    ) -> Option<T> {
        let item = self.take(table, key)?;
        let value = read(&item);
        if value.is_none() {
            self.reject(&item, expected);
        }
        value
    }

    /// Reads a required key.
    pub(super) fn require<T>(
        &mut self,
        table: &mut Table,
        key: &str,
        expected: &str,
        read: impl FnOnce(&Item) -> Option<T>,
    ) -> Option<T> {
        if table.items.contains_key(key) {
            self.read(table, key, expected, read)
        } else {
            self.report_missing(table, key, expected);
            None
        }
    }

    /// Takes a key without validating it.
    pub(super) fn take(&mut self, table: &mut Table, key: &str) -> Option<Item> {
        let item = table.items.remove(key)?;
        self.locations.insert(item.key.clone(), item.location.clone());
        Some(item)
    }

    /// Reports a missing key.
    pub(super) fn report_missing(&mut self, table: &Table, key: &str, expected: &str) {
        let text = format!("{}.{key}: missing, expected {expected}", table.key);
        self.problems.push((table.location.clone(), text));
    }

    /// Reports an invalid item.
    pub(super) fn reject(&mut self, item: &Item, expected: &str) {
        let text = format!("{}: found {item}, expected {expected}", item.key);
        self.problems.push((item.location.clone(), text));
    }

    /// Reports a problem with what an item refers to.
    pub(super) fn report(&mut self, item: &Item, problem: &str) {
        let text = format!("{}: {problem}", item.key);
        self.problems.push((item.location.clone(), text));
    }

    /// Whether a key was set explicitly.
    pub(super) fn is_given(&self, key: &str) -> bool {
        self.locations.contains_key(key)
    }

    /// Reports an invalid key that was already read or has its default.
    pub(super) fn reject_key(&mut self, key: &str, found: &str, expected: &str) {
        let section = key.split('.').next().unwrap_or(key);
        let location = self.locations.get(key).or_else(|| self.locations.get(section));
        let location = location.cloned().unwrap_or(Location::File);
        self.problems
            .push((location, format!("{key}: found {found}, expected {expected}")));
    }

    /// Reports the sections and variables that were never read. `known` lists the valid sections.
    pub(super) fn reject_unknown(&mut self, known: &[&str]) {
        for (name, item) in std::mem::take(&mut self.root.items) {
            let text = format!("{name}: unknown section, expected one of {}", known.join(", "));
            self.problems.push((item.location, text));
        }
        for ((section, key), item) in std::mem::take(&mut self.environment) {
            let text = format!("unknown variable: the configuration has no key {section}.{key}");
            self.problems.push((item.location, text));
        }
    }

    /// Whether the file or a variable has this section, or a misspelled variable is meant to set this key of it.
    pub(super) fn has_section(&self, name: &str, key: &str) -> bool {
        self.root.items.contains_key(name)
            || self.environment.keys().any(|(section, _)| section == name)
            || self.others.contains_key(&format!("{name}_{key}"))
    }

    /// Resolves a relative path against the file's directory if it exists there, and otherwise leaves it unchanged.
    pub(super) fn locate(&self, path: PathBuf) -> PathBuf {
        let beside = Path::new(&self.file)
            .parent()
            .map(|directory| directory.join(&path));
        beside.filter(|beside| beside.exists()).unwrap_or(path)
    }

    /// Whether any problem has been reported.
    pub(super) fn has_problems(&self) -> bool {
        !self.problems.is_empty()
    }

    /// The problems, in file order.
    pub(super) fn into_problems(mut self) -> Vec<String> {
        self.problems.sort_by(|a, b| a.0.cmp(&b.0));
        let file = &self.file;
        self.problems
            .iter()
            .map(|(location, text)| match location {
                Location::File => format!("{file}: {text}"),
                Location::Line(line) => format!("{file}:{line}: {text}"),
                Location::Variable(name) => format!("environment variable {name}: {text}"),
            })
            .collect()
    }

    fn items(
        &self,
        parent: &str,
        location: &Location,
        table: &[(String, Range<usize>, Value)],
    ) -> BTreeMap<String, Item> {
        table
            .iter()
            .map(|(name, span, value)| {
                let key = match parent {
                    "" => name.clone(),
                    _ => format!("{parent}.{name}"),
                };
                (name.clone(), self.item(key, location, span, value))
            })
            .collect()
    }

    /// An item nested in one at `parent`. Its location is its own line, or the variable that holds the parent.
    fn item(&self, key: String, parent: &Location, span: &Range<usize>, value: &Value) -> Item {
        let location = match parent {
            Location::Variable(_) => parent.clone(),
            Location::File | Location::Line(_) => self.line(span),
        };
        Item {
            key,
            location,
            value: Some(value.clone()),
            raw: None,
        }
    }

    fn line(&self, span: &Range<usize>) -> Location {
        Location::Line(1 + self.line_ends.partition_point(|end| *end < span.start))
    }
}

impl Table {
    fn empty(key: &str, location: Location) -> Table {
        Table {
            key: key.into(),
            location,
            items: BTreeMap::new(),
        }
    }
}

impl Value {
    fn table(table: &DeTable<'_>) -> Vec<(String, Range<usize>, Value)> {
        let keys = table.iter();
        keys.map(|(key, value)| {
            (
                key.get_ref().to_string(),
                key.span(),
                Value::from(value.get_ref()),
            )
        })
        .collect()
    }
}

impl From<&DeValue<'_>> for Value {
    fn from(value: &DeValue<'_>) -> Value {
        match value {
            DeValue::String(text) => Value::String(text.to_string()),
            DeValue::Integer(number) => Value::Integer(number.as_str().into(), number.radix()),
            DeValue::Float(number) => Value::Float(number.as_str().into()),
            DeValue::Boolean(value) => Value::Boolean(*value),
            DeValue::Datetime(value) => Value::Datetime(value.to_string()),
            DeValue::Array(array) => {
                let elements = array.iter();
                Value::List(elements.map(|e| (e.span(), Value::from(e.get_ref()))).collect())
            }
            DeValue::Table(table) => Value::Table(Value::table(table)),
        }
    }
}

impl Item {
    /// Whether the value may be a password, a hash or a pasted private key, which no message may repeat.
    fn may_be_secret(&self) -> bool {
        let is_harmless = [".name", ".keys", ".commands"]
            .iter()
            .any(|part| self.key.contains(part));
        (self.key.starts_with("auth") && !is_harmless) || self.is_pem()
    }

    /// Whether the value is the content of a PEM file.
    pub(super) fn is_pem(&self) -> bool {
        self.string().is_some_and(|text| text.contains("-----BEGIN"))
    }

    /// A string; a variable may give it bare.
    pub(super) fn string(&self) -> Option<&str> {
        match &self.value {
            Some(Value::String(text)) => Some(text),
            _ => self.raw.as_deref(),
        }
    }

    /// The comma-separated parts of a string, as the elements of a list. `None` for other values, and for a variable
    /// that is a malformed list of tables or strings.
    pub(super) fn split_at_commas(&self) -> Option<Vec<Item>> {
        let text = self.string().filter(|text| !text.contains(['{', '"', '\'']))?;
        let element = |(part, number): (&str, usize)| Item {
            key: format!("{}[{number}]", self.key),
            location: self.location.clone(),
            value: Some(Value::String(part.trim().into())),
            raw: None,
        };
        let is_list = matches!(self.value, Some(Value::List(_)));
        (!is_list).then(|| text.split(',').zip(1..).map(element).collect())
    }

    /// The length of a list.
    pub(super) fn list_len(&self) -> Option<usize> {
        match &self.value {
            Some(Value::List(elements)) => Some(elements.len()),
            _ => None,
        }
    }

    /// A non-negative integer.
    pub(super) fn integer(&self) -> Option<u64> {
        match &self.value {
            Some(Value::Integer(digits, radix)) => u64::from_str_radix(digits, *radix).ok(),
            _ => None,
        }
    }

    /// A number, with or without a fraction.
    pub(super) fn number(&self) -> Option<f64> {
        match &self.value {
            Some(Value::Integer(number, 10) | Value::Float(number)) => number.parse().ok(),
            _ => None,
        }
    }

    /// True or false.
    pub(super) fn boolean(&self) -> Option<bool> {
        match &self.value {
            Some(Value::Boolean(value)) => Some(*value),
            _ => None,
        }
    }
}

/// The value as a message shows it.
impl fmt::Display for Item {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Some(Value::List(_)) => f.write_str("a list"),
            Some(Value::Table(_)) => f.write_str("a table"),
            _ if self.may_be_secret() => f.write_str("an invalid value (not shown)"),
            Some(Value::String(text)) => write!(f, "{text:?}"),
            Some(Value::Integer(text, _) | Value::Float(text) | Value::Datetime(text)) => f.write_str(text),
            Some(Value::Boolean(value)) => value.fmt(f),
            None => write!(f, "{:?}", self.raw.as_deref().unwrap_or_default()),
        }
    }
}

/// Explains a syntax error at a character that looks like a space or a quote, as in text pasted from a web page.
fn lookalike_at(text: &str, at: usize) -> Option<String> {
    let token = text.get(at..)?.split([' ', '\n', '#', '"', '\'']).next()?;
    crate::base::escape::lookalike(token)
}

/// The key or section on the line at offset `at`, as far as it can be determined in invalid TOML.
fn key_at(text: &str, at: usize) -> Option<String> {
    let is_key = |key: &str| {
        let is_part = |c: char| c.is_ascii_alphanumeric() || "_-.".contains(c);
        !key.is_empty() && key.chars().all(is_part)
    };
    let section = |line: &str| {
        let name = line.trim().strip_prefix('[')?.trim_start_matches('[');
        let name = name.split(']').next()?.trim();
        is_key(name).then(|| name.to_string())
    };
    let start = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let line = text.get(start..)?.lines().next()?;
    if let Some(section) = section(line) {
        return Some(section);
    }
    let key_of = |line: &str| line.split('=').next().unwrap_or_default().trim().to_string();
    let mut before = text.get(..start)?.lines().rev();
    let begins_list = |line: &&str| line.matches('[').count() > line.matches(']').count();
    let key = if line.trim_start().starts_with('{') {
        // The line is inside a list that starts on an earlier line.
        key_of(before.clone().find(begins_list)?)
    } else {
        key_of(line)
    };
    let section = before.find_map(section);
    // A bare word among the users may be a password or a hash.
    if !line.contains('=') && section.as_ref().is_none_or(|section| section.starts_with("auth")) {
        return None;
    }
    is_key(&key).then(|| section.map_or(key.clone(), |section| format!("{section}.{key}")))
}

/// Whether a variable of this name sets a key.
pub(super) fn is_key_variable(name: &str) -> bool {
    name.strip_prefix(PREFIX)
        .is_some_and(|rest| rest.contains(SEPARATOR))
}

/// The item that a variable sets, by section and key; `None` for variables that mean something else.
fn variable(marker: &str, name: &str, raw: &str) -> Option<((String, String), Item)> {
    let (section, key) = name
        .strip_prefix(marker)?
        .strip_prefix(PREFIX)?
        .split_once(SEPARATOR)?;
    let (section, key) = (section.to_ascii_lowercase(), key.to_ascii_lowercase());
    let value = DeValue::parse(raw).ok();
    let value = value.map(|value| Value::from(value.get_ref()));
    let item = Item {
        key: format!("{section}.{key}"),
        location: Location::Variable(name.into()),
        value,
        raw: Some(raw.into()),
    };
    Some(((section, key), item))
}
