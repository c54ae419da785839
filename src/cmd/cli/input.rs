//! Turns lines from a file, a pipe or the prompt into commands.

use std::io::{self, BufRead, Read};

use bytes::Bytes;

use crate::base::text::without_mark;
use crate::client::line;
use crate::cmd::remote::Request;

/// The maximum number of arguments on a line.
const ARGUMENTS_MAX: usize = 1 << 20;

/// Reads the next line, or `None` at the end of the input.
///
/// # Errors
/// Besides I/O errors, the input cannot be split into commands safely, so no more of it may be executed.
pub(super) fn read_line(input: &mut impl BufRead, max_bytes: u64) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    input.take(max_bytes + 1).read_until(b'\n', &mut line)?;
    let problem = match line.as_slice() {
        [] => return Ok(None),
        _ if line.len() as u64 > max_bytes => format!("the line is longer than {max_bytes} bytes"),
        _ if !line.ends_with(b"\n") && has_unquoted_cr(line.trim_ascii()) => {
            "the lines end with CR; use LF or CR LF".into()
        }
        _ => return Ok(Some(line)),
    };
    Err(io::Error::new(io::ErrorKind::InvalidData, problem))
}

/// Whether the first CR in `line` is outside quotes.
fn has_unquoted_cr(line: &[u8]) -> bool {
    let before = memchr::memchr(b'\r', line).and_then(|at| line.get(..at));
    before.is_some_and(|before| parse(before).is_ok())
}

/// Splits a line into arguments. Blank lines and comments have none. Only a whole line can be a comment: after a
/// command, `#` is data.
///
/// # Errors
/// The line is malformed; the text is the error reply to show.
pub(in crate::cmd) fn parse(line: &[u8]) -> Result<Request, String> {
    let mut line = without_mark(line);
    while let [rest @ .., b'\r' | b'\n'] = line {
        line = rest;
    }
    if line.trim_ascii_start().starts_with(b"#") {
        if line.contains(&b'\r') {
            return Err(
                "ERR the comment contains a CR, which may hide a command; end lines with LF; not sent".into(),
            );
        }
        return Ok(Request::new());
    }
    line::to_arguments(&Bytes::copy_from_slice(line), ARGUMENTS_MAX)
        .map_err(|error| format!("ERR {}; not sent", error.explain(line)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminators_byte_order_marks_and_comments_are_not_arguments() {
        for line in [
            "SET a #b",
            "SET a #b\n",
            "SET a #b\r\n",
            "SET a #b\r\r\n",
            "\u{feff}SET a #b\n",
        ] {
            assert_eq!(parse(line.as_bytes()).unwrap(), ["SET", "a", "#b"], "{line:?}");
        }
        for line in [" \n", "# don't\n", "\t#x", "\u{feff}# a\r\n"] {
            assert!(parse(line.as_bytes()).unwrap().is_empty(), "{line:?}");
        }
    }

    #[test]
    fn a_cr_is_data_inside_quotes_and_an_error_inside_a_comment() {
        let line = read_line(&mut &b"GET \"a\rb\""[..], 16).unwrap().unwrap();
        assert_eq!(parse(&line).unwrap(), ["GET", "a\rb"]);
        assert!(parse(b"# c\rSET b 2\n").unwrap_err().contains("contains a CR"));
    }

    #[test]
    fn input_that_cannot_be_split_into_lines_is_an_error() {
        for (mut input, cause) in [
            (&b"DEL a\rGET b\r"[..], "end with CR"),
            (b"SET a 0123456789 DEL b\n", "longer than 16"),
        ] {
            assert!(
                read_line(&mut input, 16).unwrap_err().to_string().contains(cause),
                "{cause}"
            );
        }
    }
}
