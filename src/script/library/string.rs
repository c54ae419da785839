//! Bounded versions of the `string` functions.

use std::ops::Range;

use memchr::memmem;

use super::pattern::{Capture, Matcher};
use crate::script::runtime::{
    Buffer, Call, Fallible, Fault, Module, Stored, VALUE_STEPS, Value, c_string, run_internal,
};

/// The upvalues of an iterator from `gmatch`.
const SUBJECT: u8 = 1;
const PATTERN: u8 = 2;
const OFFSET: u8 = 3;

pub(super) fn install(module: &Module<'_>, helpers: &Module<'_>) -> Fallible<()> {
    module.guard("format", charge_strings)?;
    module.guard("char", charge_strings)?;
    module.define("lower", |call| {
        call.push_string(&call.bytes(1)?.to_ascii_lowercase())
    })?;
    module.define("upper", |call| {
        call.push_string(&call.bytes(1)?.to_ascii_uppercase())
    })?;
    module.define("reverse", |call| {
        call.push_string(&Vec::from_iter(call.bytes(1)?.iter().rev().copied()))
    })?;
    module.define("rep", rep)?;
    module.define("find", find)?;
    module.define("match", first_match)?;
    let [index] = run_internal(
        module.lua,
        "return function(table, key) return table[key] end",
        &[],
    )?;
    module.define("gsub", move |call| gsub(call, &index))?;
    helpers.define("next_match", next_match)?;
    let iterator = helpers.get("next_match")?;
    module.define("gmatch", move |call| gmatch(call, &iterator))
}

/// The same long string could be passed thousands of times.
fn charge_strings(call: &mut Call<'_>) -> Fallible<()> {
    let length = |value| {
        if let Value::String(text) = value {
            text.len()
        } else {
            0
        }
    };
    let bytes = call.arguments().map(length).sum();
    call.context.ensure_fits(bytes)?;
    call.context.charge(bytes + call.count() * 4 * VALUE_STEPS)
}

fn rep(call: &mut Call<'_>) -> Fallible<()> {
    let text = call.bytes(1)?;
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    call.context.ensure_fits(text.len().saturating_mul(count))?;
    call.push_string(&text.repeat(count))
}

/// The offset for the optional third argument, which counts from the end if it is negative.
fn start_offset(call: &Call<'_>, length: usize) -> Fallible<usize> {
    let (position, length) = (call.integer_or(3, 1)?, length as i64);
    let offset = if position < 0 {
        length + position
    } else {
        position - 1
    };
    Ok(offset.clamp(0, length) as usize)
}

/// Removes a leading `^`, and says whether there was one.
fn split_anchor(pattern: &[u8]) -> (&[u8], bool) {
    match c_string(pattern) {
        [b'^', rest @ ..] => (rest, true),
        pattern => (pattern, false),
    }
}

fn is_special(byte: &u8) -> bool {
    matches!(
        byte,
        b'^' | b'$' | b'*' | b'+' | b'?' | b'.' | b'(' | b'[' | b'%' | b'-'
    )
}

/// Preparing a search in linear time takes longer than trying each offset of a short text.
fn find_plain(text: &[u8], needle: &[u8]) -> Option<usize> {
    match needle.first() {
        Some(&first) if text.len() <= 64 || needle.len() == 1 => memchr::memchr_iter(first, text)
            .find(|&at| text.get(at..).is_some_and(|rest| rest.starts_with(needle))),
        _ => memmem::find(text, needle),
    }
}

fn find(call: &mut Call<'_>) -> Fallible<()> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let from = start_offset(call, subject.len())?;
    let mut matcher = Matcher::new(call.context, &subject);
    call.context.charge(pattern.len())?;
    let is_plain =
        call.argument(4).is_true() || !pattern.iter().take_while(|&&byte| byte != 0).any(is_special);
    let found = if is_plain {
        let rest = matcher.text(from..subject.len());
        let offset = find_plain(rest, &pattern);
        call.context.charge_bytes(offset.unwrap_or(rest.len()))?;
        offset.map(|offset| from + offset..from + offset + pattern.len())
    } else {
        let (pattern, is_anchored) = split_anchor(&pattern);
        matcher.find(pattern, from, is_anchored)?
    };
    let Some(found) = found else {
        return call.push_nil();
    };
    call.push_number((found.start + 1) as f64)?;
    call.push_number(found.end as f64)?;
    matcher
        .captures()
        .iter()
        .try_for_each(|&capture| push_capture(call, capture))
}

fn first_match(call: &mut Call<'_>) -> Fallible<()> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let (pattern, is_anchored) = split_anchor(&pattern);
    let mut matcher = Matcher::new(call.context, &subject);
    match matcher.find(pattern, start_offset(call, subject.len())?, is_anchored)? {
        Some(found) => push_captures(call, &matcher, &found),
        None => call.push_nil(),
    }
}

fn gmatch(call: &mut Call<'_>, iterator: &Stored) -> Fallible<()> {
    call.push_stored(iterator)?;
    for number in [1, 2] {
        if !matches!(call.argument(number), Value::String(_) | Value::Number(_)) {
            return Err(call.expected_by("gmatch", number, "string"));
        }
        call.push_copy(number)?;
    }
    call.push_number(0.0)?;
    call.bind(OFFSET)
}

/// One iteration of `gmatch`. Its errors have no position.
fn next_match(call: &mut Call<'_>) -> Fallible<()> {
    let (Some(subject), Some(pattern), Value::Number(offset)) = (
        call.bound(SUBJECT)?.text(),
        call.bound(PATTERN)?.text(),
        call.bound(OFFSET)?,
    ) else {
        return Ok(());
    };
    let mut matcher = Matcher::new(call.context, &subject);
    let result = matcher
        .find(c_string(&pattern), offset as usize, false)
        .and_then(|found| {
            let Some(found) = found else { return Ok(()) };
            push_captures(call, &matcher, &found)?;
            call.set_bound(OFFSET, next_offset(&found) as f64)
        });
    result.map_err(|fault| match fault {
        Fault::Message(text) => Fault::Text(text),
        other => other,
    })
}

fn next_offset(found: &Range<usize>) -> usize {
    found.end + usize::from(found.is_empty())
}

/// `index` evaluates `table[key]` in Lua, so that metamethods run.
fn gsub(call: &mut Call<'_>, index: &Stored) -> Fallible<()> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let (pattern, is_anchored) = split_anchor(&pattern);
    let limit = call
        .integer_or(4, i64::MAX)?
        .min(if is_anchored { 1 } else { i64::MAX });
    let template = call.argument(3).text();
    if template.is_none() && !matches!(call.argument(3), Value::Function | Value::Table) {
        return Err(Fault::argument(3, "string/function/table expected"));
    }
    let mut matcher = Matcher::new(call.context, &subject);
    let mut out = Buffer::new(call.context);
    let (mut count, mut copied, mut from) = (0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(pattern, from, is_anchored)?
    {
        out.push(matcher.text(copied..found.start))?;
        match &template {
            Some(template) => {
                call.context.charge(template.len())?;
                expand(template, &matcher, &found, &mut out)?
            }
            None => substitute(call, index, &matcher, &found, &mut out)?,
        }
        (count, copied, from) = (count + 1, found.end, next_offset(&found));
    }
    out.push(matcher.text(copied..subject.len()))?;
    out.finish(call)?;
    call.push_number(count as f64)
}

/// Appends a replacement string, in which `%0` to `%9` stand for the match and its captures.
fn expand(
    template: &[u8],
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    out: &mut Buffer<'_>,
) -> Fallible<()> {
    let mut bytes = template.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(&[byte])?;
            continue;
        }
        match bytes.next().unwrap_or(0) {
            b'0' => out.push(matcher.text(found.clone()))?,
            digit @ b'1'..=b'9' => match capture(matcher, found, usize::from(digit - b'1'))? {
                Capture::Text(text) => out.push(text)?,
                Capture::Position(offset) => out.push((offset + 1).to_string().as_bytes())?,
                Capture::Open(_) => return Err(Fault::message("unfinished capture")),
            },
            literal => out.push(&[literal])?,
        }
    }
    Ok(())
}

/// Appends the replacement that a function or table gives.
fn substitute(
    call: &mut Call<'_>,
    index: &Stored,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    out: &mut Buffer<'_>,
) -> Fallible<()> {
    call.tick()?;
    if call.argument(3) == Value::Function {
        call.push_copy(3)?;
        push_captures(call, matcher, found)?;
        call.call_back(matcher.captures().len().max(1))?;
    } else if call.has_metatable(3)? {
        call.push_stored(index)?;
        call.push_copy(3)?;
        push_capture(call, capture(matcher, found, 0)?)?;
        call.call_back(2)?;
    } else {
        push_capture(call, capture(matcher, found, 0)?)?;
        call.get(3)?;
    }
    let result = call.last();
    match result.text() {
        Some(text) => out.push(&text)?,
        None if !result.is_true() => out.push(matcher.text(found.clone()))?,
        None => {
            return Err(Fault::Message(format!(
                "invalid replacement value (a {})",
                result.type_name()
            )));
        }
    }
    call.pop();
    Ok(())
}

/// A pattern without captures captures the whole match.
fn capture<'a>(matcher: &Matcher<'a>, found: &Range<usize>, index: usize) -> Fallible<Capture<'a>> {
    match matcher.captures().get(index) {
        Some(&capture) => Ok(capture),
        None if index == 0 => Ok(Capture::Text(matcher.text(found.clone()))),
        None => Err(Fault::message("invalid capture index")),
    }
}

fn push_captures(call: &mut Call<'_>, matcher: &Matcher<'_>, found: &Range<usize>) -> Fallible<()> {
    (0..matcher.captures().len().max(1))
        .try_for_each(|index| push_capture(call, capture(matcher, found, index)?))
}

#[inline]
fn push_capture(call: &mut Call<'_>, capture: Capture<'_>) -> Fallible<()> {
    call.context.charge(VALUE_STEPS)?;
    match capture {
        Capture::Text(text) => call.push_string(text),
        Capture::Position(offset) => call.push_number((offset + 1) as f64),
        Capture::Open(_) => Err(Fault::message("unfinished capture")),
    }
}
