//! Text escapes of the line protocol, which represent any bytes as one printable line.
//!
//! Control characters, backslashes and invalid UTF-8 are escaped as `\n \r \t \\ \xHH` (lower-case digits). Everything
//! else is unchanged, so that text in any language stays readable. [`quote`] also escapes double quotes and encloses
//! the result in them, which makes it a valid argument in the line protocol.

use bytes::BufMut;

/// Appends `bytes`, escaped, to `out`.
pub fn escape(bytes: &[u8], out: &mut impl BufMut) {
    escape_with(bytes, out, false, char::is_control);
}

/// Appends `bytes` to `out` as one double-quoted argument.
pub fn quote(bytes: &[u8], out: &mut impl BufMut) {
    out.put_u8(b'"');
    escape_with(bytes, out, true, char::is_control);
    out.put_u8(b'"');
}

/// Escapes `bytes` for use in a message, truncating them after `max` bytes. It also escapes the characters that
/// change the direction of text, with which one name can look like another.
pub fn excerpt(bytes: &[u8], max: usize) -> String {
    let (shown, more) = match bytes.get(..max) {
        Some(start) if start.len() < bytes.len() => (start, "…"),
        _ => (bytes, ""),
    };
    let mut out = Vec::with_capacity(shown.len() + more.len());
    escape_with(shown, &mut out, false, |c| c.is_control() || is_bidi_control(c));
    out.extend_from_slice(more.as_bytes());
    // Escaping leaves only valid UTF-8.
    String::from_utf8_lossy(&out).into_owned()
}

/// Appends a message as one line. Only control characters are escaped, because people read it and nothing decodes it.
pub fn sentence(text: &str, out: &mut impl BufMut) {
    if text.bytes().all(|byte| is_plain(byte, false)) {
        out.put_slice(text.as_bytes());
        return;
    }
    for part in text.split_inclusive(char::is_control) {
        let printable = part.trim_end_matches(char::is_control);
        out.put_slice(printable.as_bytes());
        escape(part.get(printable.len()..).unwrap_or_default().as_bytes(), out);
    }
}

/// The value of a hexadecimal digit.
pub fn hex_digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|value| value as u8)
}

/// Says what to type in place of a character that looks like a space or a quote, if `text` has one.
pub(crate) fn lookalike(text: &str) -> Option<String> {
    text.chars().find_map(|character| {
        let (name, replacement) = match character {
            '\u{2018}'..='\u{201f}' => ("typographic quote", "\""),
            '\u{a0}' | '\u{2000}'..='\u{200b}' | '\u{202f}' | '\u{3000}' | '\u{feff}' => {
                ("invisible character", "a space")
            }
            _ => return None,
        };
        Some(format!(
            "replace the {name} U+{:04X} with {replacement}",
            u32::from(character)
        ))
    })
}

fn is_bidi_control(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_with(bytes: &[u8], out: &mut impl BufMut, quotes: bool, needs_hex: fn(char) -> bool) {
    let (plain, rest) = bytes.split_at(len_before(bytes, |byte| !is_plain(byte, quotes)));
    out.put_slice(plain);
    for chunk in rest.utf8_chunks() {
        // What precedes `at` has been appended.
        let (text, mut at) = (chunk.valid(), 0);
        for (start, character) in text.char_indices() {
            let escaped: &[u8] = match character {
                '\n' => b"\\n",
                '\r' => b"\\r",
                '\t' => b"\\t",
                '\\' => b"\\\\",
                '"' if quotes => b"\\\"",
                ' '..='~' => continue,
                other if needs_hex(other) => b"",
                _ => continue,
            };
            out.put_slice(text.as_bytes().get(at..start).unwrap_or_default());
            at = start + character.len_utf8();
            match escaped {
                [] => escape_bytes(text.as_bytes().get(start..at).unwrap_or_default(), out),
                _ => out.put_slice(escaped),
            }
        }
        out.put_slice(text.as_bytes().get(at..).unwrap_or_default());
        escape_bytes(chunk.invalid(), out);
    }
}

/// The number of bytes before the first that matches. If `is_end` is branch-free, this tests 16 bytes at a time.
#[inline]
pub(crate) fn len_before(bytes: &[u8], is_end: impl Fn(u8) -> bool) -> usize {
    let (chunks, _) = bytes.as_chunks::<16>();
    let has_end = |chunk: &[u8; 16]| chunk.iter().fold(false, |has, byte| has | is_end(*byte));
    let skipped = 16 * chunks.iter().take_while(|chunk| !has_end(chunk)).count();
    let rest = bytes.get(skipped..).unwrap_or_default();
    skipped + rest.iter().take_while(|byte| !is_end(**byte)).count()
}

#[inline]
fn is_plain(byte: u8, quotes: bool) -> bool {
    (byte.wrapping_sub(b' ') <= b'~' - b' ') & (byte != b'\\') & !(quotes & (byte == b'"'))
}

fn escape_bytes(bytes: &[u8], out: &mut impl BufMut) {
    for &byte in bytes {
        out.put_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 15)]);
    }
}

fn digit(nibble: u8) -> u8 {
    match nibble {
        0..=9 => b'0' + nibble,
        _ => b'a' + nibble - 10,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(bytes: &[u8]) -> String {
        let mut out = Vec::new();
        escape(bytes, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn only_characters_unsafe_in_a_line_are_escaped() {
        assert_eq!(escaped(b"hello \"world\" it's"), "hello \"world\" it's");
        assert_eq!(escaped("grüße 漢字 🦀".as_bytes()), "grüße 漢字 🦀");
        assert_eq!(escaped(b"a\nb\rc\td\\e"), "a\\nb\\rc\\td\\\\e");
        assert_eq!(escaped(b"\0\x1b\x7f"), "\\x00\\x1b\\x7f");
        assert_eq!(escaped(b"\xff\xc3("), "\\xff\\xc3(");
        assert_eq!(escaped("\u{85}".as_bytes()), "\\xc2\\x85");
    }

    #[test]
    fn quoted_strings_escape_the_quote() {
        let mut out = Vec::new();
        quote(b"say \"hi\"\n", &mut out);
        assert_eq!(out, b"\"say \\\"hi\\\"\\n\"");
    }

    #[test]
    fn sentences_stay_on_one_line() {
        let mut out = Vec::new();
        sentence("a\r\nb \\ ü\u{85}", &mut out);
        assert_eq!(String::from_utf8(out).unwrap(), "a\\r\\nb \\ ü\\xc2\\x85");
    }

    #[test]
    fn excerpts_are_truncated_and_marked() {
        assert_eq!(excerpt(b"abc", 3), "abc");
        assert_eq!(excerpt(b"abcd", 3), "abc…");
    }
}
