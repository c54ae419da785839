//! A command or a value as one line of bounded length, for people to read.

use std::fmt::{self, Display, Write};

use crate::base::escape::excerpt;

/// A longer string is truncated.
pub(in crate::kv) const STRING_MAX_BYTES: usize = 128;
/// Once a line is this long, further arguments are omitted.
const LINE_MAX_BYTES: usize = 512;

/// Arguments that are separated by spaces. `…` marks what was omitted.
#[derive(Debug, Default)]
pub(crate) struct Line {
    text: String,
    is_truncated: bool,
}

impl Line {
    /// Appends a name, a number or an option.
    pub(in crate::kv) fn word(&mut self, word: impl Display) -> &mut Line {
        let separator = if self.text.is_empty() { "" } else { " " };
        // It fails only when the line is full, which ends the formatting of a long argument.
        write!(self, "{separator}{word}").ok();
        self
    }

    /// Appends a user's bytes with the escapes of the line protocol, and with quotes if they need them.
    pub(in crate::kv) fn string(&mut self, bytes: &[u8]) -> &mut Line {
        if self.is_truncated {
            return self;
        }
        let text = excerpt(bytes, STRING_MAX_BYTES);
        if text.is_empty() || text.starts_with(['"', '\'']) || text.contains([' ', '\\']) {
            return self.word(format_args!("\"{}\"", text.replace('"', "\\\"")));
        }
        self.word(text)
    }

    /// Appends items until the line is full.
    pub(in crate::kv) fn each<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut append: impl FnMut(&mut Line, T) -> &mut Line,
    ) -> &mut Line {
        for item in items {
            if append(self, item).is_truncated {
                break;
            }
        }
        self
    }

    pub(in crate::kv) fn strings(&mut self, strings: impl IntoIterator<Item: AsRef<[u8]>>) -> &mut Line {
        self.each(strings, |line, string| line.string(string.as_ref()))
    }

    /// Returns the text, and leaves the line empty.
    pub(in crate::kv) fn finish(&mut self) -> String {
        let Line { text, is_truncated } = std::mem::take(self);
        if is_truncated { text + "…" } else { text }
    }
}

impl Write for Line {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.is_truncated |= self.text.len() >= LINE_MAX_BYTES;
        if self.is_truncated {
            return Err(fmt::Error);
        }
        self.text.push_str(text);
        Ok(())
    }
}
