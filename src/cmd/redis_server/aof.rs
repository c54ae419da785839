//! Reads the commands of an append-only file.
//!
//! ```text
//! file       RDB part, perhaps │ (annotation or command)…
//! annotation "#" and the rest of the line
//! command    "*" count CRLF │ ("$" length CRLF │ bytes │ CRLF)…
//! ```
//!
//! The decoder of the client port is not used, because it accepts inline commands and has the limits of a request.

use std::io::{BufRead, Read};

use anyhow::{Context, Result, ensure};

use crate::base::escape::excerpt;
use crate::kv::{Argv, Span, parse_integer};

/// A sign, 19 digits, CR and LF.
const HEADER_MAX_BYTES: u64 = 22;
/// Most commands then need one allocation for their arguments.
const USUAL_BYTES: usize = 256;

const REPAIR: &str = "copy the file, and repair it with Redis's `redis-check-aof --fix`";

/// Passes on each command, and those of a transaction at its `EXEC`. The input starts at `offset` in its file. If it
/// ends inside a command or a transaction, returns the offset at which that starts.
pub(super) fn read(
    input: impl BufRead,
    offset: u64,
    mut sink: impl FnMut(&Argv) -> Result<()>,
) -> Result<Option<u64>> {
    let mut reader = Reader {
        input,
        offset,
        line: Vec::new(),
    };
    let (mut transaction, mut commands) = (None, Vec::new());
    while let Some(&first) = reader.input.fill_buf()?.first() {
        let start = reader.offset;
        if first == b'#' {
            reader.offset += reader.input.skip_until(b'\n')? as u64;
            continue;
        }
        match reader.command().with_context(|| format!("at byte {start}"))? {
            None => return Ok(transaction.or(Some(start))),
            Some(command) if command.is(0, "MULTI") => transaction = transaction.or(Some(start)),
            Some(command) if command.is(0, "EXEC") => transaction = None,
            Some(command) => commands.push((start, command)),
        }
        if transaction.is_none() {
            for (start, command) in commands.drain(..) {
                let shown = |at| excerpt(command.get(at).unwrap_or_default(), 80);
                sink(&command).with_context(|| format!("at byte {start}, {} '{}'", shown(0), shown(1)))?;
            }
        }
    }
    Ok(transaction)
}

/// Its methods return `None` if the input ends too early. No declared length sizes an allocation.
struct Reader<R> {
    input: R,
    offset: u64,
    line: Vec<u8>,
}

impl<R: BufRead> Reader<R> {
    fn command(&mut self) -> Result<Option<Argv>> {
        let Some(count) = self.header(b'*')? else {
            return Ok(None);
        };
        ensure!(count > 0, "a command has no name; {REPAIR}");
        let (mut text, mut ranges) = (Vec::with_capacity(USUAL_BYTES), Vec::new());
        for _ in 0..count {
            let Some(length) = self.header(b'$')? else {
                return Ok(None);
            };
            let start = text.len();
            if self.input.by_ref().take(length + 2).read_to_end(&mut text)? as u64 != length + 2 {
                return Ok(None);
            }
            ensure!(
                text.ends_with(b"\r\n"),
                "an argument has the wrong length; {REPAIR}"
            );
            ensure!(
                u32::try_from(text.len()).is_ok(),
                "a command is longer than 4 GiB"
            );
            self.offset += length + 2;
            ranges.push(Span::new(start..text.len() - 2));
        }
        let text = text.into();
        Ok(Some(Argv { text, ranges }))
    }

    fn header(&mut self, sign: u8) -> Result<Option<u64>> {
        let line = &mut self.line;
        line.clear();
        let length = self
            .input
            .by_ref()
            .take(HEADER_MAX_BYTES)
            .read_until(b'\n', line)? as u64;
        self.offset += length;
        if length < HEADER_MAX_BYTES
            && !line.ends_with(b"\n")
            && line.first().is_none_or(|first| *first == sign)
        {
            return Ok(None);
        }
        let digits = line
            .strip_prefix(&[sign])
            .and_then(|rest| rest.strip_suffix(b"\r\n"));
        let number = digits
            .and_then(parse_integer)
            .and_then(|number| number.try_into().ok());
        number.map(Some).with_context(|| {
            let (sign, found) = (char::from(sign), line.escape_ascii());
            format!("expected '{sign}', a number and CR LF, but found '{found}'; {REPAIR}")
        })
    }
}
