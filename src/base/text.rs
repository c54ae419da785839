//! Reads the text files that users write: configurations, passwords, certificates and scripts.
//!
//! Nothing here detects or converts an encoding. The result is bytes, because a password or a comment can have any.

use std::io::{self, ErrorKind, Read};

use super::units;

/// U+FEFF in UTF-8, which some editors write at the start of a file.
pub(crate) const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Reads all of `input`, without byte order marks. Concatenated files have them on later lines too.
///
/// # Errors
/// Besides I/O errors, the input has more than `max_bytes`. No error shows any of it.
pub(crate) fn read(input: impl Read, max_bytes: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(max_bytes + 1).read_to_end(&mut bytes)? as u64 > max_bytes {
        let problem = format!("it is larger than {}", units::size(max_bytes));
        return Err(io::Error::new(ErrorKind::FileTooLarge, problem));
    }
    let mut text = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        text.extend_from_slice(without_mark(line));
    }
    Ok(text)
}

/// Removes the byte order marks at the start of a line, for input that is too large for [`read`].
pub(crate) fn without_mark(mut line: &[u8]) -> &[u8] {
    while let Some(rest) = line.strip_prefix(BYTE_ORDER_MARK) {
        line = rest;
    }
    line
}

/// A text that must be UTF-8 is not. It is displayed after the file's name and a colon.
#[derive(Debug, thiserror::Error)]
#[error("{line}: this is not UTF-8; save the file as UTF-8")]
pub(crate) struct NotUtf8 {
    line: usize,
}

pub(crate) fn to_utf8(text: Vec<u8>) -> Result<String, NotUtf8> {
    String::from_utf8(text).map_err(|error| {
        let valid = error.as_bytes().iter().take(error.utf8_error().valid_up_to());
        NotUtf8 {
            line: 1 + valid.filter(|byte| **byte == b'\n').count(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_marks_at_the_start_of_a_line_are_removed() {
        let input = b"\xef\xbb\xbfa\xe9\r\n\xef\xbb\xbf\xef\xbb\xbfb\xef\xbb\xbf\0";
        assert_eq!(read(&input[..], 18).unwrap(), b"a\xe9\r\nb\xef\xbb\xbf\0");
    }

    #[test]
    fn an_endless_input_is_rejected_with_the_limit() {
        let error = read(io::repeat(b'a'), 4096).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than 4KiB");
    }

    #[test]
    fn other_encodings_are_rejected_with_their_line() {
        let error = to_utf8(b"a\n\xc3\xa9\n\xe9".to_vec()).unwrap_err();
        assert!(error.to_string().starts_with("3: this is not UTF-8"), "{error}");
    }
}
