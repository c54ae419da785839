//! The first line of a library: `#!lua name=mylib`.

use bytes::Bytes;

use crate::base::escape::excerpt;
use crate::kv::{Error, Library, err};

/// Redis has this text for the names of functions too.
pub(super) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or underscores(_) and \
    must be at least one character long";

/// Returns the library's name.
pub(crate) fn library_name(code: &[u8]) -> Result<Bytes, Error> {
    let text = code
        .strip_prefix(b"#!")
        .ok_or_else(|| err("Missing library metadata"))?;
    let (line, _) = text.split_at(memchr::memchr(b'\n', text).ok_or_else(invalid)?);
    let mut options = line.split(u8::is_ascii_whitespace);
    let engine = options.next().unwrap_or_default();
    let mut name = None;
    for option in options.filter(|option| !option.is_empty()) {
        let option = unquote(option).ok_or_else(invalid)?;
        let Some((_, value)) = option
            .split_at_checked(5)
            .filter(|(key, _)| key.eq_ignore_ascii_case(b"name="))
        else {
            return Err(err(format!(
                "Invalid metadata value given: {}",
                excerpt(&option, 128)
            )));
        };
        if name.replace(Bytes::copy_from_slice(value)).is_some() {
            return Err(err(
                "Invalid metadata value, name argument was given multiple times",
            ));
        }
    }
    let name = name.ok_or_else(|| err("Library name was not given"))?;
    if !Library::is_name(&name) {
        return Err(Error::custom(INVALID_NAME));
    }
    if !engine.eq_ignore_ascii_case(b"lua") {
        return Err(err(format!("Engine '{}' not found", excerpt(engine, 128))));
    }
    Ok(name)
}

/// The Lua code. It keeps the header's line break, so that line numbers stay right.
pub(super) fn body(code: &[u8]) -> &[u8] {
    code.split_at(memchr::memchr(b'\n', code).unwrap_or(code.len())).1
}

/// Removes the quotes from `name="value"`. Returns `None` if they are unbalanced.
fn unquote(option: &[u8]) -> Option<Vec<u8>> {
    let (plain, quoted) = option.split_at(memchr::memchr2(b'"', b'\'', option).unwrap_or(option.len()));
    match quoted {
        [] => Some(plain.to_vec()),
        [open, inner @ .., close] if open == close => Some([plain, inner].concat()),
        _ => None,
    }
}

fn invalid() -> Error {
    err("Invalid library metadata")
}
