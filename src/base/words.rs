//! Plain wording for messages that people read.

use std::fmt::Display;

/// `1 key`, `2 keys`, `3 entries`. Pass the count as it is to be printed.
pub(crate) fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    match noun.strip_suffix("ry") {
        _ if count == "1" => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}ries"),
        None => format!("{count} {noun}s"),
    }
}

/// For a field of a log line that is left out while it is 0.
pub(crate) fn nonzero(count: u64) -> Option<u64> {
    (count > 0).then_some(count)
}

/// Replaces control characters with spaces, which makes a text one line that is safe to print.
pub(crate) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

/// Removes the ` (os error 111)` that the standard library adds to the description of a system error.
pub(crate) fn plain_error(text: &str) -> String {
    const START: &str = " (os error ";
    let mut parts = text.split(START);
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part
            .split_once(')')
            .filter(|(code, _)| code.parse::<i32>().is_ok())
        {
            Some((_, rest)) => plain += rest,
            None => plain.extend([START, part]),
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        let texts =
            [(0, "key"), (1, "key"), (1, "entry"), (11, "entry")].map(|(count, noun)| counted(count, noun));
        assert_eq!(texts, ["0 keys", "1 key", "1 entry", "11 entries"]);
    }

    #[test]
    fn error_numbers_are_removed_and_nothing_else() {
        let error = std::io::Error::from_raw_os_error(2);
        assert_eq!(
            plain_error(&format!("a ({error}); b: {error}")),
            "a (No such file or directory); b: No such file or directory"
        );
        for text in ["", "x (os error ", "x (os error one) (os error 5"] {
            assert_eq!(plain_error(text), text);
        }
    }
}
