//! Finds the end of a reply and whether it is an error, for the load generator. Only errors are copied.

use anyhow::bail;

/// Whether a request succeeded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cmd) enum ReplyKind {
    /// Any reply but an error.
    Success,
    /// An error, with its text.
    Error(String),
}

/// The maximum length of a line, excluding the content of a bulk string.
const LINE_MAX_BYTES: usize = 64 << 10;

/// Returns the kind and length of the reply at the start of `input`, or `None` if it is incomplete. Arrays are an
/// error, because no request of the load generator returns one.
pub(in crate::cmd) fn skip_reply(input: &[u8]) -> anyhow::Result<Option<(ReplyKind, usize)>> {
    let Some(end) = input.iter().take(LINE_MAX_BYTES).position(|byte| *byte == b'\n') else {
        if input.len() >= LINE_MAX_BYTES {
            bail!("the server sent a line of more than {LINE_MAX_BYTES} bytes");
        }
        return Ok(None);
    };
    let line = input.get(..end).unwrap_or_default();
    let line = line.strip_suffix(b"\r").unwrap_or(line);
    match line.first() {
        Some(b'+' | b':' | b'_' | b'#') => Ok(Some((ReplyKind::Success, end + 1))),
        Some(b'-') => {
            let text = String::from_utf8_lossy(line.get(1..).unwrap_or_default()).into_owned();
            Ok(Some((ReplyKind::Error(text), end + 1)))
        }
        Some(b'$') => {
            let length = std::str::from_utf8(line.get(1..).unwrap_or_default()).ok();
            match length.and_then(|length| length.parse::<i64>().ok()) {
                Some(-1) => Ok(Some((ReplyKind::Success, end + 1))),
                Some(length @ 0..=0x2000_0000) => {
                    let whole = end + 1 + length as usize + 2;
                    Ok((input.len() >= whole).then_some((ReplyKind::Success, whole)))
                }
                _ => bail!("the server sent an invalid bulk string length"),
            }
        }
        _ => bail!(
            "unexpected reply from the server: '{}'",
            String::from_utf8_lossy(line)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_classified_and_never_consumed_in_part() {
        let all = b"+OK\r\n:12\r\n$-1\r\n_\r\n$5\r\nab\r\nc\r\n-ERR no\r\n";
        for cut in 0..=all.len() {
            let (mut rest, mut found) = (&all[..cut], Vec::new());
            while let Some((kind, bytes)) = skip_reply(rest).unwrap() {
                found.push(kind);
                rest = &rest[bytes..];
            }
            let whole = [5, 10, 15, 18, 29, 38].iter().filter(|end| **end <= cut).count();
            assert_eq!(found.len(), whole, "of the first {cut} bytes");
            if cut == all.len() {
                assert_eq!(found[5], ReplyKind::Error("ERR no".into()));
            }
        }
        for bad in ["*1\r\n", "$x\r\n", "$-2\r\n", "hello\r\n", "\r\n"] {
            assert!(skip_reply(bad.as_bytes()).is_err(), "{bad:?}");
        }
    }
}
