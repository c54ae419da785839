//! A backtracking matcher for Lua 5.1 patterns that charges for every step.
//!
//! As in Lua, a malformed part of a pattern is an error only once the matcher reaches it.

use std::ops::Range;

use arrayvec::ArrayVec;

use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Context, Fallible, Fault, Limit};

const CAPTURES_MAX: usize = 32;
/// A run of similar bytes is charged in chunks of this size.
const RUN_BYTES: usize = 32;

#[derive(Clone, Copy)]
pub(super) enum Capture<'a> {
    /// Started at this offset and not yet closed.
    Open(usize),
    Text(&'a [u8]),
    /// The offset of an empty pair of parentheses.
    Position(usize),
}

pub(super) struct Matcher<'a> {
    context: &'a Context,
    subject: &'a [u8],
    captures: ArrayVec<Capture<'a>, CAPTURES_MAX>,
}

impl<'a> Matcher<'a> {
    #[inline]
    pub(super) fn new(context: &'a Context, subject: &'a [u8]) -> Matcher<'a> {
        Matcher {
            context,
            subject,
            captures: ArrayVec::new(),
        }
    }

    /// Finds the first match at or after `from`.
    pub(super) fn find(
        &mut self,
        pattern: &[u8],
        from: usize,
        is_anchored: bool,
    ) -> Fallible<Option<Range<usize>>> {
        let mut start = from;
        while start <= self.subject.len() {
            self.captures.clear();
            let end = self.advance(pattern, start, 0)?;
            if end.is_some() || is_anchored {
                return Ok(end.map(|end| start..end));
            }
            start += 1;
            if let Some(class) = self.required_class(pattern)? {
                start = self.run_end(class, false, start)?;
            }
        }
        Ok(None)
    }

    /// The class that the first byte of every match is in, if the pattern starts with one.
    fn required_class<'p>(&self, pattern: &'p [u8]) -> Fallible<Option<&'p [u8]>> {
        if let [] | [b'$'] | [b'(' | b')', ..] | [b'%', b'b' | b'f' | b'0'..=b'9', ..] = pattern {
            return Ok(None);
        }
        let (class, rest) = self.split_class(pattern)?;
        Ok((!matches!(rest, [b'?' | b'*' | b'-', ..])).then_some(class))
    }

    /// The end of the bytes at `from` that are all in the class, or all outside it.
    #[inline]
    fn run_end(&self, class: &[u8], is_inside: bool, from: usize) -> Fallible<usize> {
        let (mut end, continues) = (from, |byte: &&u8| in_class(class, **byte) == is_inside);
        for chunk in self.text(from..self.subject.len()).chunks(RUN_BYTES) {
            let length = chunk.iter().take_while(continues).count();
            self.context.charge((1 + length) * class.len())?;
            end += length;
            if length < chunk.len() {
                break;
            }
        }
        Ok(end)
    }

    /// The captures of the last match.
    pub(super) fn captures(&self) -> &[Capture<'a>] {
        &self.captures
    }

    pub(super) fn text(&self, range: Range<usize>) -> &'a [u8] {
        self.subject.get(range).unwrap_or_default()
    }

    /// Matches all of `pattern` at offset `at`, and returns the end of the match.
    fn advance(&mut self, mut pattern: &[u8], mut at: usize, depth: usize) -> Fallible<Option<usize>> {
        if depth > RECURSION_MAX {
            return Err(Limit::Nesting.into());
        }
        loop {
            self.context.charge(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), rest, at, depth),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), rest, at, depth),
                [b')', rest @ ..] => return self.close(rest, at, depth),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(*open, *close, at)?, rest),
                [b'%', b'b', ..] => return Err(Fault::message("unbalanced pattern")),
                [b'%', b'f', rest @ ..] => {
                    if !rest.starts_with(b"[") {
                        return Err(Fault::message("missing '[' after '%f' in pattern"));
                    }
                    let (set, rest) = self.split_class(rest)?;
                    (self.frontier(set, at), rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(*digit, at)?, rest),
                _ => {
                    let (class, rest) = self.split_class(pattern)?;
                    match (self.accepts(class, at)?, rest) {
                        (false, [b'?' | b'*' | b'-', rest @ ..]) => (Some(at), rest),
                        (false, _) => return Ok(None),
                        (true, [b'*', rest @ ..]) => return self.longest(class, rest, at, depth),
                        (true, [b'+', rest @ ..]) => return self.longest(class, rest, at + 1, depth),
                        (true, [b'-', rest @ ..]) => return self.shortest(class, rest, at, depth),
                        (true, [b'?', rest @ ..]) => match self.advance(rest, at + 1, depth + 1)? {
                            None => (Some(at), rest),
                            end => return Ok(end),
                        },
                        (true, _) => (Some(at + 1), rest),
                    }
                }
            };
            let Some(end) = end else { return Ok(None) };
            (pattern, at) = (rest, end);
        }
    }

    /// Splits off the part of a pattern that matches one byte: `a`, `.`, `%a` or `[...]`.
    #[inline]
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Fallible<(&'p [u8], &'p [u8])> {
        let mut rest = match pattern {
            [b'%'] => return Err(Fault::message("malformed pattern (ends with '%')")),
            [b'%', ..] => return Ok(pattern.split_at(2)),
            [b'[', b'^', rest @ ..] | [b'[', rest @ ..] => rest,
            _ => return Ok(pattern.split_at(pattern.len().min(1))),
        };
        loop {
            rest = match rest {
                [] => {
                    self.context.charge(pattern.len())?;
                    return Err(Fault::message("malformed pattern (missing ']')"));
                }
                [b'%', _, rest @ ..] | [_, rest @ ..] => rest,
            };
            if let [b']', rest @ ..] = rest {
                self.context.charge(pattern.len() - rest.len())?;
                return Ok(pattern.split_at(pattern.len() - rest.len()));
            }
        }
    }

    #[inline]
    fn accepts(&self, class: &[u8], at: usize) -> Fallible<bool> {
        self.context.charge(class.len())?;
        Ok(self.subject.get(at).is_some_and(|&byte| in_class(class, byte)))
    }

    fn longest(&mut self, class: &[u8], rest: &[u8], from: usize, depth: usize) -> Fallible<Option<usize>> {
        for at in (from..=self.run_end(class, true, from)?).rev() {
            if let Some(end) = self.advance(rest, at, depth + 1)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(
        &mut self,
        class: &[u8],
        rest: &[u8],
        mut at: usize,
        depth: usize,
    ) -> Fallible<Option<usize>> {
        loop {
            let end = self.advance(rest, at, depth + 1)?;
            if end.is_some() || !self.accepts(class, at)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(
        &mut self,
        capture: Capture<'a>,
        rest: &[u8],
        at: usize,
        depth: usize,
    ) -> Fallible<Option<usize>> {
        if self.captures.try_push(capture).is_err() {
            return Err(Fault::message("too many captures"));
        }
        let end = self.advance(rest, at, depth + 1)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, rest: &[u8], at: usize, depth: usize) -> Fallible<Option<usize>> {
        let innermost = self
            .captures
            .iter()
            .enumerate()
            .rfind(|(_, capture)| matches!(capture, Capture::Open(_)));
        let Some((index, &Capture::Open(start))) = innermost else {
            return Err(Fault::message("invalid pattern capture"));
        };
        self.replace(index, Capture::Text(self.text(start..at)));
        let end = self.advance(rest, at, depth + 1)?;
        if end.is_none() {
            self.replace(index, Capture::Open(start));
        }
        Ok(end)
    }

    fn replace(&mut self, index: usize, capture: Capture<'a>) {
        if let Some(slot) = self.captures.get_mut(index) {
            *slot = capture;
        }
    }

    fn balanced(&self, open: u8, close: u8, at: usize) -> Fallible<Option<usize>> {
        let mut unclosed = 0;
        for (end, &byte) in (at + 1..).zip(self.text(at..self.subject.len())) {
            self.context.charge(1)?;
            match unclosed {
                0 if byte != open => break,
                1 if byte == close => return Ok(Some(end)),
                2.. if byte == close => unclosed -= 1,
                _ => unclosed += usize::from(byte == open),
            }
        }
        Ok(None)
    }

    fn frontier(&self, set: &[u8], at: usize) -> Option<usize> {
        // Offsets outside the subject count as NUL.
        let is_member = |at: usize| in_class(set, self.subject.get(at).copied().unwrap_or(0));
        (is_member(at) && !is_member(at.wrapping_sub(1))).then_some(at)
    }

    fn back_reference(&self, digit: u8, at: usize) -> Fallible<Option<usize>> {
        match self.captures.get(usize::from(digit.wrapping_sub(b'1'))) {
            None | Some(Capture::Open(_)) => Err(Fault::message("invalid capture index")),
            Some(Capture::Position(_)) => Ok(None),
            Some(&Capture::Text(text)) => {
                self.context.charge_bytes(text.len())?;
                Ok(Some(at + text.len()).filter(|&end| self.text(at..end) == text))
            }
        }
    }
}

#[inline]
fn in_class(class: &[u8], byte: u8) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => in_named_class(*name, byte),
        [b'[', b'^', members @ .., b']'] => !in_set(members, byte),
        [b'[', members @ .., b']'] => in_set(members, byte),
        literal => literal == [byte],
    }
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [literal, rest @ ..] => (*literal == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

#[inline]
fn in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}
