//! Derives completions and hints from the server's HELP output.
//!
//! A line of help is `NAME syntax - summary`. In the syntax, upper-case words are keywords and the others are
//! placeholders; `[…]` is optional, `A|B` is a choice, and `…` repeats.

/// The commands' syntax.
#[derive(Debug, Default)]
pub(super) struct Syntax {
    entries: Vec<Entry>,
}

/// One line of help.
#[derive(Debug)]
struct Entry {
    /// The words that name it: `SET`, or `RAFT ADD`.
    name: Vec<String>,
    /// The argument groups that follow: `key`, `[NX|XX]`.
    parts: Vec<String>,
}

impl Syntax {
    /// Adds a line of help; ignores a line of any other form.
    pub(super) fn add(&mut self, line: &str) {
        let Some((usage, _)) = line.split_once(" - ") else {
            return;
        };
        let mut parts = parts(usage);
        // The line of a subcommand has a keyword after the command's name.
        let is_known = self
            .entries
            .iter()
            .any(|entry| entry.name.first() == parts.first());
        let name_len = if is_known && parts.get(1).is_some_and(|word| is_capital(word)) {
            2
        } else {
            1
        };
        if parts.len() < name_len {
            return;
        }
        let name: Vec<String> = parts.drain(..name_len).collect();
        self.entries.push(Entry { name, parts });
    }

    /// The commands that have subcommands, for which HELP has more lines.
    pub(super) fn with_subcommands(&self) -> Vec<String> {
        let entries = self
            .entries
            .iter()
            .filter(|entry| entry.name.len() == 1 && !entry.subcommands().is_empty());
        entries.filter_map(|entry| entry.name.first().cloned()).collect()
    }

    /// Returns the offset of the line's last word and its completions, in lower case if it was typed that way and
    /// otherwise in upper case.
    pub(super) fn complete(&self, line: &str) -> (usize, Vec<String>) {
        let start = line.rfind([' ', '\t']).map_or(0, |at| at + 1);
        let (before, word) = line.split_at(start);
        let typed: Vec<&str> = before.split_whitespace().collect();
        let folded = word.to_uppercase();
        let mut found: Vec<String> = self
            .candidates(&typed)
            .into_iter()
            .filter(|candidate| candidate.starts_with(&folded))
            .collect();
        found.sort();
        found.dedup();
        if word.chars().any(char::is_lowercase) {
            found = found.iter().map(|name| name.to_lowercase()).collect();
        }
        (start, found)
    }

    /// The arguments that remain after the line, excluding the one being typed.
    pub(super) fn hint(&self, line: &str) -> Option<String> {
        let typed: Vec<&str> = line.split_whitespace().collect();
        let entry = self.entry(&typed)?;
        let arguments = typed.get(entry.name.len()..).unwrap_or_default();
        let (done, current) = match (line.ends_with([' ', '\t']), arguments.split_last()) {
            (true, _) | (false, None) => (arguments, None),
            (false, Some((last, done))) => (done, Some(*last)),
        };
        let mut rest = entry.rest(done);
        if current.is_some()
            && rest
                .first()
                .is_some_and(|part| !part.starts_with('[') && !is_repeat(part))
        {
            // That word is being typed.
            rest.remove(0);
        }
        let text = rest.join(" ");
        let blank = if line.ends_with([' ', '\t']) { "" } else { " " };
        (!text.is_empty()).then(|| format!("{blank}{text}"))
    }

    /// The keywords that may follow the typed words.
    fn candidates(&self, typed: &[&str]) -> Vec<String> {
        let names = || {
            self.entries
                .iter()
                .filter_map(|entry| entry.name.first().cloned())
        };
        let Some(entry) = self.entry(typed) else {
            return if typed.is_empty() {
                names().collect()
            } else {
                Vec::new()
            };
        };
        if typed.len() == 1 && entry.name.first().is_some_and(|name| name == "HELP") {
            return names().chain(entry.subcommands()).collect();
        }
        if typed.len() == 1 && !entry.subcommands().is_empty() {
            return entry.subcommands();
        }
        let arguments = typed.get(entry.name.len()..).unwrap_or_default();
        let rest = entry.rest(arguments);
        let fixed = rest.iter().take_while(|part| !part.starts_with('[')).count();
        match rest.first() {
            // ONCE and SEQ are followed by a whole command.
            Some(first) if *first == "command" => names().collect(),
            // Nothing can precede a required argument.
            Some(first) if fixed > 0 && !is_repeat(first) => keywords(first),
            _ => rest.iter().flat_map(|part| keywords(part)).collect(),
        }
    }

    /// The entry with the longest name that the typed words begin with.
    fn entry(&self, typed: &[&str]) -> Option<&Entry> {
        let begins = |entry: &&Entry| {
            entry.name.len() <= typed.len()
                && entry
                    .name
                    .iter()
                    .zip(typed)
                    .all(|(name, word)| name.eq_ignore_ascii_case(word))
        };
        self.entries
            .iter()
            .filter(begins)
            .max_by_key(|entry| entry.name.len())
    }
}

impl Entry {
    /// The subcommands, from a leading `STATUS|MEMBERS|…`.
    fn subcommands(&self) -> Vec<String> {
        match self.parts.first() {
            Some(first) if self.name.len() == 1 && first.contains('|') => keywords(first),
            _ => Vec::new(),
        }
    }

    /// The parts that remain after these arguments. Each argument fills one required part; an optional part remains
    /// until one of its keywords is typed.
    fn rest(&self, arguments: &[&str]) -> Vec<&str> {
        let mut count = arguments.len();
        let mut rest = Vec::new();
        for part in &self.parts {
            let is_optional = part.starts_with('[');
            if !is_optional && count > 0 && !is_repeat(part) {
                count -= 1;
            } else if !is_optional || !is_used(part, arguments) {
                rest.push(part.as_str());
            }
        }
        rest
    }
}

fn is_repeat(part: &str) -> bool {
    part == "…"
}

/// Whether one of the words of an optional part was typed.
fn is_used(part: &str, arguments: &[&str]) -> bool {
    let words = keywords(part);
    arguments
        .iter()
        .any(|argument| words.iter().any(|word| word.eq_ignore_ascii_case(argument)))
}

/// The keywords of a part, in upper case: its upper-case words, or all alternatives of a lower-case choice
/// (`quorum|lease|stale`).
fn keywords(part: &str) -> Vec<String> {
    let words = part.split(['[', ']', '|', ' ']).filter(|word| !word.is_empty());
    let is_choice = part.contains('|') && !part.contains(' ') && !part.starts_with('[');
    words
        .filter(|word| is_capital(word) || is_choice)
        .map(str::to_uppercase)
        .collect()
}

fn is_capital(word: &str) -> bool {
    word.len() > 1 && word.chars().all(|c| c.is_ascii_uppercase() || c == '-')
}

/// Splits a usage line at spaces, except within brackets.
fn parts(usage: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut depth = 0usize;
    for character in usage.chars() {
        match character {
            '[' => depth += 1,
            ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        match parts.last_mut() {
            Some(part) if character != ' ' || depth > 0 => part.push(character),
            _ => parts.push(String::new()),
        }
    }
    parts.retain(|part| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn syntax() -> Syntax {
        let mut syntax = Syntax::default();
        for line in [
            "GET key - the value",
            "GETDEL key - deletes it",
            "SET key value [NX|XX|IFEQ old|IFREV n] [EX s|PX ms|KEEPTTL] [GET] - stores it",
            "DEL key … - count",
            "READ quorum|lease|stale - how to read",
            "HELP [command] - this list",
            "RAFT STATUS|MEMBERS|ADD|HELP - the consensus",
            "RAFT STATUS - a picture",
            "RAFT ADD id peer client [VOTER] - takes a node in",
            "RAFT FORGOTTEN id - is not in the line above",
            "ONCE token command … - once",
            "no help at all",
        ] {
            syntax.add(line);
        }
        syntax
    }

    fn complete(line: &str) -> String {
        let (start, found) = syntax().complete(line);
        format!("{start}:{}", found.join(" "))
    }

    #[test]
    fn names_subcommands_and_options_are_completed() {
        assert_eq!(complete("ge"), "0:get getdel");
        assert_eq!(complete("R"), "0:RAFT READ");
        assert_eq!(complete("RAFT ST"), "5:STATUS");
        assert_eq!(complete("raft "), "5:ADD HELP MEMBERS STATUS");
        assert_eq!(complete("raft add 4 a:1 b:1 v"), "19:voter");
        assert_eq!(complete("read st"), "5:stale");
        assert_eq!(complete("HELP S"), "5:SET");
        assert_eq!(complete("SET k v "), "8:EX GET IFEQ IFREV KEEPTTL NX PX XX");
        assert_eq!(complete("SET k v NX "), "11:EX GET KEEPTTL PX");
        assert_eq!(complete("ONCE t SE"), "7:SET");
        assert!(complete("ONCE ").ends_with(':') && complete("ONCE t SET ").ends_with(':'));
    }

    #[test]
    fn keys_are_not_completed() {
        for line in ["SET ", "SET k ", "SET G", "GET ", "GET k ", "NOSUCH x", "DEL a "] {
            assert!(syntax().complete(line).1.is_empty(), "{line}");
        }
    }

    #[test]
    fn hints_show_the_remaining_arguments() {
        let hint = |line: &str| syntax().hint(line);
        let of = |text: &str| Some(text.to_string());
        assert_eq!(hint("get"), of(" key"));
        assert_eq!(hint("get "), of("key"));
        assert_eq!(hint("get k"), None);
        assert_eq!(
            hint("set k"),
            of(" value [NX|XX|IFEQ old|IFREV n] [EX s|PX ms|KEEPTTL] [GET]")
        );
        assert_eq!(hint("set k v nx "), of("[EX s|PX ms|KEEPTTL] [GET]"));
        assert_eq!(hint("DEL a "), of("…"));
        assert_eq!(hint("raft add 4 "), of("peer client [VOTER]"));
        assert_eq!(hint("raft status"), None);
        assert_eq!(hint("raft forgotten"), of(" id"));
        assert_eq!(hint("raft"), of(" STATUS|MEMBERS|ADD|HELP"));
        assert_eq!(hint("nosuch"), None);
        assert_eq!(hint(""), None);
    }

    #[test]
    fn subcommands_are_known() {
        assert_eq!(syntax().with_subcommands(), ["READ", "RAFT"]);
    }

    #[test]
    fn arbitrary_lines_do_not_panic() {
        let mut syntax = syntax();
        for line in ["", " - ", "[ - ]", "A [B - c", "é|ü ] - x", "RAFT ADD - twice"] {
            syntax.add(line);
            syntax.complete(line);
            syntax.hint(line);
        }
    }
}
