//! Suggests how to quote an argument that the line protocol rejected, such as `{"a":1}` or `O'Brien`.

use super::{blanks, is_blank};
use crate::base::escape;

/// Longer arguments are not repeated in an error message.
const SHOWN_MAX_BYTES: usize = 200;

const GENERAL: &str = r#"quote the whole argument, as in '{"a":1}' or "it's""#;

/// Returns advice for a quoting error at byte `offset`, or `None` if a closing quote is simply missing.
pub(super) fn for_quote_at(line: &[u8], offset: usize) -> Option<String> {
    let value = match argument_at(line, offset)? {
        [open @ (b'"' | b'\''), inner @ .., close] if open == close && inner.contains(open) => inner,
        [open @ (b'"' | b'\''), rest @ ..] => return rest.contains(open).then(|| GENERAL.into()),
        argument => argument,
    };
    let has_password = line
        .split(|byte| is_blank(*byte))
        .any(|argument| argument.eq_ignore_ascii_case(b"AUTH"));
    if has_password || value.len() > SHOWN_MAX_BYTES {
        return Some(GENERAL.into());
    }
    Some(format!("to send the quotes as data, write {}", quoted(value)))
}

/// The argument that contains `offset`, delimited as its author probably intended.
fn argument_at(line: &[u8], offset: usize) -> Option<&[u8]> {
    let mut start = 0;
    loop {
        start += blanks(line.get(start..)?);
        let rest = line.get(start..)?;
        let len = match *rest.first()? {
            quote @ (b'"' | b'\'') => {
                let is_end = |pair: &[u8]| matches!(pair, [a, b] if *a == quote && is_blank(*b));
                rest.windows(2).skip(1).position(is_end).map(|at| at + 2)
            }
            b'{' | b'[' => bracketed_len(rest),
            _ => rest.iter().position(|byte| is_blank(*byte)),
        };
        let len = len.unwrap_or(rest.len());
        if offset < start + len {
            return rest.get(..len);
        }
        start += len;
    }
}

/// The offset of the first blank outside all brackets and JSON strings.
fn bracketed_len(text: &[u8]) -> Option<usize> {
    let (mut depth, mut in_string, mut is_escaped) = (0_usize, false, false);
    text.iter().position(|&byte| {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b'{' | b'[' if !in_string => depth += 1,
            b'}' | b']' if !in_string => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && is_blank(byte)
    })
}

/// Prefers single quotes, which need no escapes.
fn quoted(value: &[u8]) -> String {
    match str::from_utf8(value) {
        Ok(text) if !text.contains(|c: char| c == '\'' || c.is_control()) && !text.ends_with('\\') => {
            format!("'{text}'")
        }
        _ => {
            let mut out = Vec::new();
            escape::quote(value, &mut out);
            String::from_utf8_lossy(&out).into_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::GENERAL;
    use crate::client::protocol::line::to_arguments;

    fn message(line: &str) -> String {
        let line = Bytes::from(line.to_string());
        to_arguments(&line, 100).unwrap_err().explain(&line)
    }

    #[test]
    fn the_suggestion_parses_to_the_intended_value() {
        for (line, suggestion, value) in [
            (r#"SET j {"a":1}"#, r#"'{"a":1}'"#, r#"{"a":1}"#),
            (
                r#"SET "a b" { "c": ["} "] } EX 5"#,
                r#"'{ "c": ["} "] }'"#,
                r#"{ "c": ["} "] }"#,
            ),
            (r#"SET j "{"b":2}" NX"#, r#"'{"b":2}'"#, r#"{"b":2}"#),
            (r#"SET j ["it's"]"#, r#""[\"it's\"]""#, r#"["it's"]"#),
            ("SET b O'Brien NX", r#""O'Brien""#, "O'Brien"),
            ("SET b 'it's late'", r#""it's late""#, "it's late"),
        ] {
            assert!(
                message(line).ends_with(&format!("write {suggestion}")),
                "{}",
                message(line)
            );
            assert_eq!(to_arguments(&suggestion.into(), 1).unwrap(), [value]);
        }
    }

    #[test]
    fn passwords_and_long_values_are_not_repeated() {
        for line in [
            "auth se'cret",
            "HELLO 3 AUTH app se'cret",
            &format!("SET a {}'", "x".repeat(300)),
        ] {
            assert!(message(line).ends_with(GENERAL), "{line}");
        }
        assert!(message("SET a \"b c").ends_with("is never closed"));
    }
}
