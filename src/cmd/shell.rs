//! Questions to the operator, and commands that the operator can paste into a shell.

use std::fmt::Display;
use std::io::{self, Write};

/// Quotes the text as one argument, unless it needs no quotes.
pub(super) fn shell_word(text: impl Display) -> String {
    let text = text.to_string();
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+-@=_.,:/".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_plain) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// Asks on standard error, and returns whether the next line of standard input agrees.
pub(super) fn ask(question: &str) -> io::Result<bool> {
    write!(io::stderr(), "{question} [y/N] ")?;
    let mut line = String::new();
    io::stdin().read_line(&mut line)?;
    Ok(matches!(line.trim().to_lowercase().as_str(), "y" | "yes"))
}
