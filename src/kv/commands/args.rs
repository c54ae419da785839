//! The arguments of a request, and helpers for parsing them. Position 0 is the command's name.

use std::borrow::Cow;
use std::fmt::Display;
use std::ops::{Range, RangeBounds};

use bytes::Bytes;

use crate::base::escape;
use crate::kv::codec::{Item, Items};
use crate::kv::commands::spec::CommandInfo;
use crate::kv::{Code, DbIndex, Error, parse_integer};

/// The position of an argument, in half the size of a range. No request reaches 4 GiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span(u32, u32);

impl Span {
    #[inline]
    pub(crate) fn new(range: Range<usize>) -> Span {
        Span(range.start as u32, range.end as u32)
    }

    #[inline]
    pub(crate) fn range(self) -> Range<usize> {
        self.0 as usize..self.1 as usize
    }
}

/// The arguments of a request, as ranges of its buffer. This avoids an allocation or reference count per argument.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Argv {
    pub(crate) text: Bytes,
    /// All lie within `text` once the request is complete.
    pub(crate) ranges: Vec<Span>,
}

impl Argv {
    /// Whether copying the arguments of such a request takes less memory than a handle for each, and is no slower.
    #[inline]
    pub(crate) fn is_worth_packing(bytes: usize, arguments: usize) -> bool {
        arguments > 16 && bytes < arguments * size_of::<Bytes>()
    }

    pub(crate) fn len(&self) -> usize {
        self.ranges.len()
    }

    #[inline]
    pub(crate) fn get(&self, at: usize) -> Option<&[u8]> {
        self.text.get(self.ranges.get(at)?.range())
    }

    /// Compares an argument with a keyword, ignoring case.
    pub(crate) fn is(&self, at: usize, keyword: &str) -> bool {
        self.get(at)
            .is_some_and(|argument| argument.eq_ignore_ascii_case(keyword.as_bytes()))
    }

    /// Returns an owned argument, which keeps the whole buffer alive.
    #[inline]
    pub(crate) fn owned(&self, at: usize) -> Option<Bytes> {
        Some(self.text.slice(self.ranges.get(at)?.range()))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Bytes> {
        self.ranges.iter().map(|span| self.text.slice(span.range()))
    }

    /// Returns the arguments from this position on, as a request.
    pub(crate) fn from(&self, at: usize) -> Argv {
        Argv {
            text: self.text.clone(),
            ranges: self.ranges.get(at..).unwrap_or_default().to_vec(),
        }
    }
}

impl FromIterator<Bytes> for Argv {
    fn from_iter<T: IntoIterator<Item = Bytes>>(arguments: T) -> Argv {
        let (mut text, mut ranges) = (Vec::with_capacity(64), Vec::new());
        for argument in arguments {
            ranges.push(Span::new(text.len()..text.len() + argument.len()));
            text.extend_from_slice(&argument);
        }
        let text = text.into();
        Argv { text, ranges }
    }
}

/// The arguments of a known command, whose arity has been checked.
#[derive(Debug)]
pub(crate) struct Args<'a> {
    /// The command, also if the request names a subcommand.
    pub(crate) spec: &'a CommandInfo,
    pub(crate) argv: &'a Argv,
}

impl<'a> Args<'a> {
    #[inline]
    pub(crate) fn new(spec: &'a CommandInfo, argv: &'a Argv) -> Result<Args<'a>, Error> {
        let args = Args { spec, argv };
        if !spec.takes(argv.len()) {
            return Err(args.wrong_arity());
        }
        Ok(args)
    }

    /// Checks the arity of a subcommand.
    pub(super) fn check_subcommand(&self, sub: &CommandInfo) -> Result<(), Error> {
        if !sub.takes(self.len()) {
            return Err(self.wrong_subcommand_arity());
        }
        Ok(())
    }

    pub(crate) fn len(&self) -> usize {
        self.argv.len()
    }

    /// Returns an owned argument, which is empty if it is missing.
    #[inline]
    pub(crate) fn owned(&self, at: usize) -> Bytes {
        self.argv.owned(at).unwrap_or_default()
    }

    #[inline]
    pub(crate) fn bytes(&self, at: usize) -> &[u8] {
        self.argv.get(at).unwrap_or_default()
    }

    pub(crate) fn rest(&self, from: usize) -> Vec<Bytes> {
        self.argv.iter().skip(from).collect()
    }

    /// Parses an item at every `step`th position, starting at `from`.
    #[inline]
    pub(in crate::kv) fn items<T: Item>(
        &self,
        from: usize,
        step: usize,
        item: impl Fn(usize) -> Result<T, Error>,
    ) -> Result<Items<T>, Error> {
        debug_assert!(self.spec.has(super::flag::PACKS));
        let bytes = self.argv.text.len();
        let encoded_bytes = Argv::is_worth_packing(bytes, self.len()).then_some(bytes);
        Items::collect((from..self.len()).step_by(step).map(item), encoded_bytes)
    }

    /// The key of a command with [`Args::items`]. Beside packed ones, it must not keep the request's text alive.
    #[inline]
    pub(in crate::kv) fn key(&self) -> Bytes {
        match Argv::is_worth_packing(self.argv.text.len(), self.len()) {
            true => Bytes::copy_from_slice(self.bytes(1)),
            false => self.owned(1),
        }
    }

    /// The arguments after the key.
    #[inline]
    pub(in crate::kv) fn elements(&self) -> Result<Items<Bytes>, Error> {
        self.items(2, 1, |at| Ok(self.owned(at)))
    }

    /// Compares an argument with a keyword, ignoring case.
    pub(crate) fn is(&self, at: usize, keyword: &str) -> bool {
        self.bytes(at).eq_ignore_ascii_case(keyword.as_bytes())
    }

    /// Whether this keyword is at `at` and at least `operands` arguments follow it.
    pub(crate) fn is_option(&self, at: usize, keyword: &str, operands: usize) -> bool {
        self.is(at, keyword) && at + operands < self.len()
    }

    pub(crate) fn integer(&self, at: usize) -> Result<i64, Error> {
        parse_integer(self.bytes(at)).ok_or_else(|| err("value is not an integer or out of range"))
    }

    /// Parses an integer within a range. `message` is the error for other integers.
    pub(crate) fn integer_in(
        &self,
        at: usize,
        range: impl RangeBounds<u64>,
        message: impl Display,
    ) -> Result<u64, Error> {
        match u64::try_from(self.integer(at)?) {
            Ok(number) if range.contains(&number) => Ok(number),
            _ => Err(err(message.to_string())),
        }
    }

    pub(crate) fn positive(&self, at: usize, message: &'static str) -> Result<u64, Error> {
        self.integer_in(at, 1.., message)
    }

    /// Parses the number of a database. Whether the cluster has it is known only when the command runs.
    pub(crate) fn database(&self, at: usize) -> Result<DbIndex, Error> {
        DbIndex::new(self.integer(at)?).ok_or_else(DbIndex::out_of_range)
    }

    /// Parses an integer of at least `min`. `message` is the error both for a smaller integer and for other text.
    pub(crate) fn at_least(&self, at: usize, min: i64, message: &'static str) -> Result<u64, Error> {
        let number = parse_integer(self.bytes(at)).filter(|number| *number >= min);
        number.map(i64::unsigned_abs).ok_or_else(|| err(message))
    }

    /// Parses the value of a `LIMIT` option.
    pub(crate) fn limit(&self, at: usize, max: u64) -> Result<u64, Error> {
        self.integer_in(at, 1..=max, format_args!("LIMIT must be between 1 and {max}"))
    }

    /// Returns the position of the value of the option at `at`, or a syntax error if the request ends there.
    pub(crate) fn value_at(&self, at: usize) -> Result<usize, Error> {
        if at + 1 >= self.len() {
            return Err(self.syntax(at + 1));
        }
        Ok(at + 1)
    }

    pub(crate) fn text(&self, at: usize) -> String {
        String::from_utf8_lossy(self.bytes(at)).into_owned()
    }

    /// Escapes and truncates an argument for an error message.
    pub(crate) fn shown(&self, at: usize) -> String {
        escape::excerpt(self.bytes(at), 128)
    }

    pub(crate) fn lower_name(&self) -> String {
        self.spec.name.to_ascii_lowercase()
    }

    pub(crate) fn wrong_arity(&self) -> Error {
        err(format!(
            "wrong number of arguments for '{}' command",
            self.lower_name()
        ))
    }

    pub(crate) fn wrong_subcommand_arity(&self) -> Error {
        let sub = escape::excerpt(&self.bytes(1).to_ascii_lowercase(), 32);
        err(format!(
            "wrong number of arguments for '{}|{sub}' command",
            self.lower_name()
        ))
    }

    /// Checks the arity of a subcommand, including both names.
    pub(crate) fn expect_len(&self, len: usize) -> Result<(), Error> {
        if self.len() == len {
            Ok(())
        } else {
            Err(self.wrong_subcommand_arity())
        }
    }

    pub(crate) fn unknown_subcommand(&self) -> Error {
        err(format!(
            "unknown subcommand '{}'. Try {} HELP.",
            self.shown(1),
            self.spec.name
        ))
    }

    /// Redis's error for a subcommand with too many optional arguments.
    pub(crate) fn subcommand_syntax(&self) -> Error {
        err(format!(
            "unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
            self.shown(1),
            self.spec.name
        ))
    }

    /// The syntax error for an unexpected or missing argument.
    pub(crate) fn syntax(&self, at: usize) -> Error {
        let what = match self.argv.get(at) {
            Some(_) => format!("unexpected '{}' (word {})", self.shown(at), at + 1),
            None => "an argument is missing at the end".into(),
        };
        err(format!(
            "syntax error: {what}; usage: {} {}",
            self.spec.name, self.spec.syntax
        ))
    }
}

/// An error with the code `ERR`.
pub(crate) fn err(text: impl Into<Cow<'static, str>>) -> Error {
    Error::new(Code::Err, text)
}
