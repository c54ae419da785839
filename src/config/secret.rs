//! Reads secrets from files. No error shows a file's content.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, ensure};

use crate::base::text;

/// The longest password in a file or on standard input.
const PASSWORD_MAX_BYTES: usize = 1024;
pub(crate) const PASSWORD_FILE_MAX_BYTES: u64 = 4 * PASSWORD_MAX_BYTES as u64;

/// Reads the password that a client sends: the first in the file, which it may share with a node.
pub(crate) fn read_password(path: &Path) -> anyhow::Result<Vec<u8>> {
    Ok(read_passwords(path)?.0)
}

/// Reads a file that holds a password and, while that is being replaced, a second one.
pub(super) fn read_passwords(path: &Path) -> anyhow::Result<(Vec<u8>, Option<Vec<u8>>)> {
    let input = read_file(path, PASSWORD_FILE_MAX_BYTES)?;
    let (first, second) = passwords_in(&input).with_context(|| path.display().to_string())?;
    Ok((first.to_vec(), second.map(<[u8]>::to_vec)))
}

/// Is strict about further lines, because any stray text would become a password with all rights.
fn passwords_in(input: &[u8]) -> anyhow::Result<(&[u8], Option<&[u8]>)> {
    let mut lines = trim(input).split(|byte| *byte == b'\n');
    let first = password_in(lines.next().unwrap_or_default())?;
    let Some(second) = lines.next() else {
        return Ok((first, None));
    };
    ensure!(
        lines.next().is_none(),
        "the file has more than two lines; expected a password, or the old and the new one"
    );
    let second = password_in(second).context("line 2")?;
    ensure!(
        !first.trim_ascii().is_empty() && !second.trim_ascii().is_empty(),
        "one of the two lines has only spaces"
    );
    Ok((first, Some(second)))
}

/// Reads a whole file. The error omits a path that cannot be opened, which may be the secret itself, given by mistake.
pub(super) fn read_file(path: &Path, max_bytes: u64) -> anyhow::Result<Vec<u8>> {
    let file = File::open(path).context("cannot read the file")?;
    text::read(file, max_bytes).with_context(|| format!("cannot read {}", path.display()))
}

/// Strips the line endings that editors add.
fn trim(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

/// The password in an input of one line.
pub(crate) fn password_in(input: &[u8]) -> anyhow::Result<&[u8]> {
    let password = trim(input);
    ensure!(!password.is_empty(), "the password is empty");
    ensure!(
        password.len() <= PASSWORD_MAX_BYTES,
        "the password is longer than {PASSWORD_MAX_BYTES} bytes"
    );
    ensure!(
        !password.contains(&0),
        "the password contains a NUL byte; expected UTF-8 text"
    );
    ensure!(
        !password.contains(&b'\n') && !password.contains(&b'\r'),
        "the input has more than one line; expected only the password"
    );
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_are_not_part_of_the_password_but_spaces_are() {
        for input in [" p w ", " p w \n", " p w \r\n\r\n"] {
            assert_eq!(password_in(input.as_bytes()).unwrap(), b" p w ");
        }
        for input in ["", "\n", "a\nb", "a\rb", "p\0w\0", &"x".repeat(1025)] {
            assert!(password_in(input.as_bytes()).is_err(), "{input:?}");
        }
    }
}
