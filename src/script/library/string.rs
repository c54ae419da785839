//! Bounded versions of the `string` functions.

use std::ops::Range;

use memchr::memmem;
use mlua::{Function, MultiValue, Value};

use super::pattern::{Capture, Matcher};
use crate::script::runtime::{Buffer, Call, Fallible, Fault, Module, VALUE_STEPS, c_string, type_name};

/// `index` evaluates `table[key]` in Lua, so that an error in a metamethod keeps its value.
pub(super) fn install(module: &Module<'_>, helpers: &Module<'_>, index: Function) -> mlua::Result<()> {
    module.guard("format", charge_strings)?;
    module.guard("char", charge_strings)?;
    module.define("lower", |call| {
        call.new_string(&call.bytes(1)?.to_ascii_lowercase())
    })?;
    module.define("upper", |call| {
        call.new_string(&call.bytes(1)?.to_ascii_uppercase())
    })?;
    module.define("reverse", |call| {
        call.new_string(&Vec::from_iter(call.bytes(1)?.iter().rev().copied()))
    })?;
    module.define("rep", rep)?;
    module.define("find", find)?;
    module.define("match", first_match)?;
    module.define("gsub", move |call| gsub(call, &index))?;
    helpers.define("find_next", find_next)
}

/// The same long string could be passed thousands of times.
fn charge_strings(call: &Call<'_>) -> Fallible<()> {
    let bytes = call
        .args
        .iter()
        .filter_map(Value::as_string)
        .map(|text| text.as_bytes().len())
        .sum();
    call.context.ensure_fits(bytes)?;
    call.context.charge(bytes)
}

fn rep(call: &Call<'_>) -> Fallible<Value> {
    let text = call.bytes(1)?;
    let count = usize::try_from(call.integer(2)?).unwrap_or(0);
    call.context.ensure_fits(text.len().saturating_mul(count))?;
    call.new_string(&text.repeat(count))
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

fn find(call: &Call<'_>) -> Fallible<MultiValue> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let from = start_offset(call, subject.len())?;
    let mut matcher = Matcher::new(call.context, &subject);
    call.context.charge(pattern.len())?;
    let found = if call.is_true(4) || !c_string(&pattern).iter().any(|byte| b"^$*+?.([%-".contains(byte)) {
        let rest = matcher.text(from..subject.len());
        let offset = memmem::find(rest, &pattern);
        call.context.charge_bytes(offset.unwrap_or(rest.len()))?;
        offset.map(|offset| from + offset..from + offset + pattern.len())
    } else {
        let (pattern, is_anchored) = split_anchor(&pattern);
        matcher.find(pattern, from, is_anchored)?
    };
    let Some(found) = found else {
        return Ok(MultiValue::from_iter([Value::Nil]));
    };
    let bounds = [found.start + 1, found.end].map(|position| Ok(Value::Integer(position as i64)));
    bounds
        .into_iter()
        .chain(matcher.captures().iter().map(|&capture| value(call, capture)))
        .collect()
}

fn first_match(call: &Call<'_>) -> Fallible<MultiValue> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let (pattern, is_anchored) = split_anchor(&pattern);
    let mut matcher = Matcher::new(call.context, &subject);
    match matcher.find(pattern, start_offset(call, subject.len())?, is_anchored)? {
        Some(found) => values(call, &matcher, &found),
        None => Ok(MultiValue::from_iter([Value::Nil])),
    }
}

/// One iteration of `gmatch`: returns the offset of the next search, then the captures.
fn find_next(call: &Call<'_>) -> Fallible<MultiValue> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let mut matcher = Matcher::new(call.context, &subject);
    let Some(found) = matcher.find(c_string(&pattern), call.integer(3)? as usize, false)? else {
        return Ok(MultiValue::new());
    };
    let mut results = values(call, &matcher, &found)?;
    results.push_front(Value::Integer(next_offset(&found) as i64));
    Ok(results)
}

fn next_offset(found: &Range<usize>) -> usize {
    found.end + usize::from(found.is_empty())
}

fn gsub(call: &Call<'_>, index: &Function) -> Fallible<(Value, i64)> {
    let (subject, pattern) = (call.bytes(1)?, call.bytes(2)?);
    let (pattern, is_anchored) = split_anchor(&pattern);
    let limit = call
        .integer_or(4, i64::MAX)?
        .min(if is_anchored { 1 } else { i64::MAX });
    let template = call.coerce_bytes(call.value(3))?;
    if template.is_none() && !matches!(call.value(3), Value::Function(_) | Value::Table(_)) {
        return Err(Fault::argument(3, "string/function/table expected"));
    }
    let mut matcher = Matcher::new(call.context, &subject);
    let mut out = Buffer::new(call);
    let (mut count, mut copied, mut from) = (0, 0, 0);
    while count < limit
        && let Some(found) = matcher.find(pattern, from, is_anchored)?
    {
        out.push(matcher.text(copied..found.start))?;
        match &template {
            Some(template) => expand(template, &matcher, &found, &mut out)?,
            None => substitute(call, index, &matcher, &found, &mut out)?,
        }
        (count, copied, from) = (count + 1, found.end, next_offset(&found));
    }
    out.push(matcher.text(copied..subject.len()))?;
    Ok((out.finish()?, count))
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
    call: &Call<'_>,
    index: &Function,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    out: &mut Buffer<'_>,
) -> Fallible<()> {
    call.context.tick(call.lua)?;
    let results = match call.value(3) {
        Value::Function(function) => call
            .context
            .call(call.lua, function, values(call, matcher, found)?)?,
        table => call.context.call(
            call.lua,
            index,
            (table, value(call, capture(matcher, found, 0)?)?),
        )?,
    };
    match results.front() {
        None | Some(Value::Nil | Value::Boolean(false)) => out.push(matcher.text(found.clone())),
        Some(result) => match call.coerce_bytes(result)? {
            Some(text) => out.push(&text),
            None => Err(Fault::Message(format!(
                "invalid replacement value (a {})",
                type_name(result)
            ))),
        },
    }
}

/// A pattern without captures captures the whole match.
fn capture<'a>(matcher: &Matcher<'a>, found: &Range<usize>, index: usize) -> Fallible<Capture<'a>> {
    match matcher.captures().get(index) {
        Some(&capture) => Ok(capture),
        None if index == 0 => Ok(Capture::Text(matcher.text(found.clone()))),
        None => Err(Fault::message("invalid capture index")),
    }
}

fn values(call: &Call<'_>, matcher: &Matcher<'_>, found: &Range<usize>) -> Fallible<MultiValue> {
    (0..matcher.captures().len().max(1))
        .map(|index| value(call, capture(matcher, found, index)?))
        .collect()
}

fn value(call: &Call<'_>, capture: Capture<'_>) -> Fallible<Value> {
    call.context.charge(VALUE_STEPS)?;
    match capture {
        Capture::Text(text) => call.new_string(text),
        Capture::Position(offset) => Ok(Value::Integer(offset as i64 + 1)),
        Capture::Open(_) => Err(Fault::message("unfinished capture")),
    }
}
