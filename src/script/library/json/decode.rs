//! `cjson.decode`.

use super::settings::Settings;
use crate::base::escape::hex_digit;
use crate::base::limits::RECURSION_MAX;
use crate::script::runtime::{Call, Fallible, Fault, Limit, VALUE_STEPS, c_string};

/// Pushes the value.
pub(super) fn decode(call: &mut Call<'_>, settings: Settings, input: &[u8]) -> Fallible<()> {
    if let [0, _, ..] | [_, 0, ..] = input {
        return Err(Fault::message("JSON parser does not support UTF-16 or UTF-32"));
    }
    let rest = c_string(input);
    let mut decoder = Decoder {
        call,
        settings,
        length: rest.len(),
        rest,
        marked: rest,
    };
    let token = decoder.token()?;
    decoder.value(token, 0)?;
    match decoder.token()? {
        Token::End => Ok(()),
        other => Err(decoder.expected("the end", &other)),
    }
}

enum Token {
    /// These two are on the stack. A scalar has the name that errors give it.
    String,
    Scalar(&'static str),
    Punctuation(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a, 'c> {
    call: &'a mut Call<'c>,
    settings: Settings,
    length: usize,
    rest: &'a [u8],
    /// The input from the position that an error would report.
    marked: &'a [u8],
}

impl<'a> Decoder<'a, '_> {
    fn value(&mut self, token: Token, depth: usize) -> Fallible<()> {
        match token {
            Token::String | Token::Scalar(_) => Ok(()),
            Token::Punctuation(b'[') => self.table(b']', depth + 1),
            Token::Punctuation(b'{') => self.table(b'}', depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    /// Reads an array or object up to its closing bracket.
    fn table(&mut self, closer: u8, depth: usize) -> Fallible<()> {
        self.check_depth(depth)?;
        let table = self.call.push_table(0, 0)?;
        for index in 1.. {
            match self.token()? {
                Token::Punctuation(byte) if byte == closer && index == 1 => break,
                token if closer == b']' => {
                    self.value(token, depth)?;
                    self.call.set_element(table, index)?;
                }
                token => {
                    self.key(token)?;
                    self.token().and_then(|token| self.value(token, depth))?;
                    self.call.set(table)?;
                }
            }
            match self.token()? {
                Token::Punctuation(b',') => {}
                Token::Punctuation(byte) if byte == closer => break,
                other if closer == b']' => return Err(self.expected("comma or array end", &other)),
                other => return Err(self.expected("comma or object end", &other)),
            }
        }
        Ok(())
    }

    fn key(&mut self, token: Token) -> Fallible<()> {
        let Token::String = token else {
            return Err(self.expected("object key string", &token));
        };
        match self.token()? {
            Token::Punctuation(b':') => Ok(()),
            other => Err(self.expected("colon", &other)),
        }
    }

    fn check_depth(&self, depth: usize) -> Fallible<()> {
        if depth as i64 > self.settings.decode_depth {
            return Err(self.error(&format!("Found too many nested data structures ({depth})")));
        }
        if depth > RECURSION_MAX {
            return Err(Limit::Nesting.into());
        }
        Ok(())
    }

    fn token(&mut self) -> Fallible<Token> {
        let before = self.rest.len();
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
        self.marked = self.rest;
        let input = self.rest;
        let token = match input {
            [] => Token::End,
            [byte @ (b'[' | b']' | b'{' | b'}' | b',' | b':'), rest @ ..] => {
                self.rest = rest;
                Token::Punctuation(*byte)
            }
            _ if self.skip(b"\"") => self.string()?,
            _ if self.skip(b"true") => self
                .call
                .push_boolean(true)
                .map(|()| Token::Scalar("T_BOOLEAN"))?,
            _ if self.skip(b"false") => self
                .call
                .push_boolean(false)
                .map(|()| Token::Scalar("T_BOOLEAN"))?,
            _ if self.skip(b"null") => self.call.push_null().map(|()| Token::Scalar("T_NULL"))?,
            _ => self.number()?,
        };
        self.call
            .context
            .charge(VALUE_STEPS + (before - self.rest.len()) / 4)?;
        Ok(token)
    }

    fn skip(&mut self, prefix: &[u8]) -> bool {
        self.rest
            .strip_prefix(prefix)
            .map(|rest| self.rest = rest)
            .is_some()
    }

    fn skip_ignoring_case(&mut self, prefix: &[u8]) -> bool {
        let matches = self
            .rest
            .get(..prefix.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(prefix));
        matches && self.rest.split_off(..prefix.len()).is_some()
    }

    fn skip_while(&mut self, accepts: impl Fn(&u8) -> bool) -> &'a [u8] {
        let count = self.rest.iter().take_while(|byte| accepts(byte)).count();
        self.rest.split_off(..count).unwrap_or_default()
    }

    /// Beyond JSON, accepts a plus sign, leading zeros, hexadecimal integers, `inf` and `nan` unless disabled.
    fn number(&mut self) -> Fallible<Token> {
        let is_lenient = self.settings.decode_invalid;
        let is_signed = self.skip(b"-") || (is_lenient && self.skip(b"+"));
        let unsigned = self.rest;
        match unsigned {
            [b'0', b'x' | b'X' | b'0'..=b'9', ..] if !is_lenient => {
                return Ok(Token::Invalid("invalid number"));
            }
            [b'0', b'x' | b'X', digit, rest @ ..] if digit.is_ascii_hexdigit() => {
                self.rest = rest;
                self.skip_while(u8::is_ascii_hexdigit);
            }
            [b'0'..=b'9', ..] => self.skip_decimal(),
            [b'.', b'0'..=b'9', ..] if is_signed => self.skip_decimal(),
            _ if is_lenient
                && ["infinity", "inf", "nan"]
                    .iter()
                    .any(|word| self.skip_ignoring_case(word.as_bytes())) => {}
            _ if is_signed => return Ok(Token::Invalid("invalid number")),
            _ => return Ok(Token::Invalid("invalid token")),
        }
        let (text, _) = self.marked.split_at(self.marked.len() - self.rest.len());
        let number = match str::from_utf8(text).ok().and_then(|text| text.parse().ok()) {
            Some(number) => Some(number),
            // Lua parses hexadecimal.
            None => {
                self.call.push_string(text)?;
                self.call
                    .coerce_number(self.call.top())
                    .inspect(|_| self.call.pop())?
            }
        };
        let Some(number) = number else {
            return Ok(Token::Invalid("invalid number"));
        };
        self.call.push_number(number).map(|()| Token::Scalar("T_NUMBER"))
    }

    fn skip_decimal(&mut self) {
        self.skip_while(u8::is_ascii_digit);
        if self.skip(b".") {
            self.skip_while(u8::is_ascii_digit);
        }
        if let [b'e' | b'E', b'+' | b'-', b'0'..=b'9', rest @ ..] | [b'e' | b'E', b'0'..=b'9', rest @ ..] =
            self.rest
        {
            self.rest = rest;
            self.skip_while(u8::is_ascii_digit);
        }
    }

    fn string(&mut self) -> Fallible<Token> {
        let mut text = Vec::new();
        loop {
            let plain = self.skip_while(|byte| !matches!(byte, b'"' | b'\\'));
            let is_complete = self.skip(b"\"");
            if is_complete && text.is_empty() {
                return self.call.push_bytes(plain).map(|()| Token::String);
            }
            self.call.context.charge(1)?;
            text.extend_from_slice(plain);
            if is_complete {
                return self.call.push_bytes(&text).map(|()| Token::String);
            }
            let position = self.rest;
            match self.escape() {
                Ok(character) => text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
                Err(problem) => {
                    self.marked = position;
                    return Ok(Token::Invalid(problem));
                }
            }
        }
    }

    fn escape(&mut self) -> Result<char, &'static str> {
        if self.rest.starts_with(b"\\u") {
            let character = char::decode_utf16(std::iter::from_fn(|| self.code_unit())).next();
            return character
                .and_then(Result::ok)
                .ok_or("invalid unicode escape code");
        }
        if !self.skip(b"\\") {
            return Err("unexpected end of string");
        }
        match self.rest.split_off_first() {
            Some(&byte @ (b'"' | b'\\' | b'/')) => Ok(byte.into()),
            Some(b'b') => Ok('\x08'),
            Some(b'f') => Ok('\x0c'),
            Some(b'n') => Ok('\n'),
            Some(b'r') => Ok('\r'),
            Some(b't') => Ok('\t'),
            _ => Err("invalid escape code"),
        }
    }

    fn code_unit(&mut self) -> Option<u16> {
        let digits = self.rest.split_off(..6)?.strip_prefix(b"\\u")?;
        digits
            .iter()
            .try_fold(0, |unit, &digit| Some(unit << 4 | u16::from(hex_digit(digit)?)))
    }

    fn expected(&self, wanted: &str, found: &Token) -> Fault {
        let found = match found {
            Token::String => "T_STRING",
            Token::Scalar(name) => name,
            Token::Punctuation(b'[') => "T_ARR_BEGIN",
            Token::Punctuation(b']') => "T_ARR_END",
            Token::Punctuation(b'{') => "T_OBJ_BEGIN",
            Token::Punctuation(b'}') => "T_OBJ_END",
            Token::Punctuation(b':') => "T_COLON",
            Token::Punctuation(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(problem) => problem,
        };
        self.error(&format!("Expected {wanted} but found {found}"))
    }

    fn error(&self, problem: &str) -> Fault {
        Fault::Message(format!(
            "{problem} at character {}",
            self.length - self.marked.len() + 1
        ))
    }
}
