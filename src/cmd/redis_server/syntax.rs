//! Splits Redis's configuration files and command lines into directives. No error quotes a value.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;

use crate::base::escape::excerpt;

/// A line of a file, or a flag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Directive {
    /// In lower case.
    pub name: String,
    pub values: Vec<Bytes>,
}

impl Directive {
    /// Parses a line by Redis's rules, which differ from the line protocol's: every escape is valid.
    pub(super) fn parse(mut line: &[u8]) -> Result<Directive> {
        let mut values = Vec::new();
        while let rest @ [_, ..] = line.trim_ascii_start() {
            line = rest;
            values.push(Bytes::from(take_argument(&mut line)?));
        }
        ensure!(!values.is_empty(), "expected a directive");
        let name = excerpt(&values.remove(0), 200).to_ascii_lowercase();
        Ok(Directive { name, values })
    }

    /// As one argument of a command line.
    pub(super) fn to_flag(&self) -> OsString {
        let values = self
            .values
            .iter()
            .map(|value| format!(" \"{}\"", value.escape_ascii()));
        format!("--{}{}", self.name, String::from_iter(values)).into()
    }

    pub(super) fn one(&self) -> Result<&Bytes> {
        match self.values.as_slice() {
            [value] => Ok(value),
            values => bail!("expected one value, found {}", values.len()),
        }
    }

    pub(super) fn text(&self) -> Result<&str> {
        str::from_utf8(self.one()?).context("the value is not UTF-8")
    }

    /// All values, separated by spaces.
    pub(super) fn joined(&self) -> String {
        String::from_utf8_lossy(&self.values.join(&b' ')).into_owned()
    }

    pub(super) fn choice(&self, choices: &[&'static str]) -> Result<&'static str> {
        let text = self.text()?;
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(text));
        found
            .copied()
            .with_context(|| format!("expected one of {}", choices.join(", ")))
    }

    pub(super) fn is_yes(&self) -> Result<bool> {
        Ok(self.choice(&["yes", "no"])? == "yes")
    }
}

fn take_argument(line: &mut &[u8]) -> Result<Vec<u8>> {
    let (mut argument, mut quote) = (Vec::new(), None);
    while let Some((&byte, rest)) = line.split_first() {
        *line = rest;
        match (quote, byte) {
            (None, b'"' | b'\'') => quote = Some(byte),
            (None, b' ' | b'\t' | b'\r' | b'\n') => break,
            (Some(open), _) if open == byte => {
                ensure!(
                    rest.first().is_none_or(u8::is_ascii_whitespace),
                    "expected a space after the closing quote"
                );
                return Ok(argument);
            }
            (Some(open), b'\\') if open == b'"' || rest.starts_with(b"'") => {
                argument.extend(take_escape(line))
            }
            _ => argument.push(byte),
        }
    }
    ensure!(quote.is_none(), "a quote is never closed");
    Ok(argument)
}

fn take_escape(line: &mut &[u8]) -> Option<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let [b'x', high, low, rest @ ..] = *line
        && let Some((high, low)) = digit(high).zip(digit(low))
    {
        *line = rest;
        return u8::try_from(high * 16 + low).ok();
    }
    Some(match line.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 7,
        b'b' => 8,
        other => *other,
    })
}

/// Calls `take` with each line that is neither blank nor a comment. An error names `file` and the line.
pub(super) fn each_line(file: &str, text: &[u8], mut take: impl FnMut(&[u8]) -> Result<()>) -> Result<()> {
    for (line, number) in text.split(|byte| *byte == b'\n').zip(1..) {
        let line = line.trim_ascii();
        // In such files, a comment could hide `requirepass`.
        ensure!(
            !line.contains(&0),
            "{file}:{number}: found a NUL byte; expected UTF-8 text"
        );
        ensure!(
            !line.contains(&b'\r'),
            "{file}:{number}: found a CR inside the line; end lines with LF or CR LF"
        );
        if !line.is_empty() && !line.starts_with(b"#") {
            take(line).with_context(|| format!("{file}:{number}"))?;
        }
    }
    Ok(())
}

/// `[FILE] [-] [--NAME VALUE...]... [-]`.
#[derive(Default)]
pub(super) struct CommandLine {
    pub file: Option<OsString>,
    pub reads_input: bool,
    pub flags: Vec<Directive>,
}

impl CommandLine {
    /// As in Redis, one argument may hold a flag and its values, and a flag's first value may start with `-`, except
    /// that of `--save`, which may have none.
    pub(super) fn parse(arguments: &[OsString]) -> Result<CommandLine> {
        let mut line = CommandLine::default();
        for (original, number) in arguments.iter().zip(1..) {
            let argument = Bytes::from(original.clone().into_vec());
            let is_input = argument == "-" && (line.flags.is_empty() || number == arguments.len());
            match (line.flags.last_mut(), argument.strip_prefix(b"--")) {
                (Some(last), _) if last.values.is_empty() && last.name != "save" => {
                    last.values.push(argument)
                }
                (_, Some(flag)) => line.flags.push(parse_flag(flag)?),
                _ if is_input => line.reads_input = true,
                (Some(last), None) => last.values.push(argument),
                (None, None) if number == 1 && !argument.starts_with(b"-") => {
                    line.file = Some(original.clone())
                }
                (None, None) => bail!("argument {number}: expected a flag that starts with --"),
            }
        }
        Ok(line)
    }
}

fn parse_flag(flag: &[u8]) -> Result<Directive> {
    let name = flag.split(|byte| b" \t=".contains(byte)).next();
    let shown = excerpt(name.unwrap_or_default(), 200);
    let parsed = Directive::parse(flag)
        .ok()
        .filter(|flag| !flag.name.contains('='));
    parsed.with_context(|| format!("--{shown}: expected the flag and its value as separate arguments"))
}
