//! The arguments that several commands share. The error texts are Redis's.

use super::prelude::*;
use crate::base::limits::STREAMS_MAX;
use crate::kv::types::stream::{References, Threshold, Trim};

/// Leaves the sum of a timeout and the Unix time within 63 bits.
const TIMEOUT_MAX_MS: i64 = i64::MAX - (1 << 42);

pub(super) fn invalid_id() -> Error {
    err("Invalid stream ID specified as stream command argument")
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
pub(super) struct TrimOptions {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<u64>,
    references: Option<References>,
}

impl TrimOptions {
    /// Parses the option at `at`. Returns the position after it, or `None` if it is none of these.
    pub(super) fn parse(&mut self, args: &Args<'_>, at: usize) -> Result<Option<usize>, Error> {
        let is_by_length = args.is_option(at, "MAXLEN", 1);
        if is_by_length || args.is_option(at, "MINID", 1) {
            if self.threshold.is_some() {
                return Err(err(
                    "syntax error, MAXLEN and MINID options at the same time are not compatible",
                ));
            }
            self.is_approximate = args.is_option(at + 1, "~", 1);
            let at = at + 1 + usize::from(self.is_approximate || args.is_option(at + 1, "=", 1));
            self.threshold = Some(match is_by_length {
                true => Threshold::MaxLen(args.integer_in(at, 0.., "The MAXLEN argument must be >= 0.")?),
                false => Threshold::MinId(args.id(at)?),
            });
            return Ok(Some(at + 1));
        }
        if args.is_option(at, "LIMIT", 1) {
            self.limit = Some(args.integer_in(at + 1, 0.., "The LIMIT argument must be >= 0.")?);
            return Ok(Some(at + 2));
        }
        let references = args.references(at).filter(|_| self.references.is_none());
        self.references = self.references.or(references);
        Ok(references.map(|_| at + 1))
    }

    pub(super) fn finish(self, is_required: bool) -> Result<Option<Trim>, Error> {
        let text = match (self.threshold, self.limit) {
            (None, Some(1..)) => "syntax error, LIMIT cannot be used without specifying a trimming strategy",
            (None, _) if is_required => "syntax error, XTRIM must be called with a trimming strategy",
            (_, Some(_)) if !self.is_approximate => {
                "syntax error, LIMIT cannot be used without the special ~ option"
            }
            (threshold, limit) => {
                return Ok(threshold.map(|threshold| Trim {
                    threshold,
                    is_approximate: self.is_approximate,
                    limit,
                    references: self.references.unwrap_or(References::Keep),
                }));
            }
        };
        Err(err(text))
    }
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Default)]
pub(super) struct ReadOptions {
    /// The group and the consumer.
    pub(super) member: Option<(Bytes, Bytes)>,
    /// The most entries per stream.
    pub(super) count: u64,
    pub(super) timeout_ms: Option<u64>,
    pub(super) skips_pending: bool,
    pub(super) keys: Vec<Bytes>,
    /// The positions of the IDs.
    pub(super) ids: Range<usize>,
}

impl ReadOptions {
    pub(super) fn parse(args: &Args<'_>, is_for_group: bool) -> Result<ReadOptions, Error> {
        let only_for_group = |option| {
            err(format!(
                "The {option} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };
        // A slice would keep the connection's buffer alive for the whole wait.
        let copy = |at| Bytes::copy_from_slice(args.bytes(at));
        let (mut options, mut at) = (ReadOptions::default(), 1);
        while !args.is_option(at, "STREAMS", 1) {
            if args.is_option(at, "BLOCK", 1) {
                options.timeout_ms = Some(args.timeout_ms(at + 1)?);
                at += 2;
            } else if args.is_option(at, "COUNT", 1) {
                options.count = args.count(at + 1)?;
                at += 2;
            } else if args.is_option(at, "GROUP", 2) {
                if !is_for_group {
                    return Err(only_for_group("GROUP"));
                }
                options.member = Some((copy(at + 1), copy(at + 2)));
                at += 3;
            } else if args.is(at, "NOACK") {
                if !is_for_group {
                    return Err(only_for_group("NOACK"));
                }
                options.skips_pending = true;
                at += 1;
            } else {
                return Err(args.syntax(at));
            }
        }
        let keys = at + 1..at + 1 + streams_len(args, at + 1, is_for_group)?;
        options.ids = keys.end..args.len();
        options.keys = keys.map(copy).collect();
        if options.count == 0 {
            options.count = u64::MAX;
        }
        Ok(options)
    }
}

/// The number of keys from `first` on, which as many IDs follow.
fn streams_len(args: &Args<'_>, first: usize, is_for_group: bool) -> Result<usize, Error> {
    match args.len() - first {
        rest if rest % 2 == 1 => Err(err(format!(
            "Unbalanced '{}' list of streams: for each stream key an ID or '{}' must be specified.",
            args.lower_name(),
            if is_for_group { '>' } else { '$' }
        ))),
        rest if rest / 2 > STREAMS_MAX => {
            Err(err(format!("a command can read at most {STREAMS_MAX} streams")))
        }
        rest => Ok(rest / 2),
    }
}

impl Args<'_> {
    /// Parses `ms-seq` or `ms`.
    pub(super) fn id(&self, at: usize) -> Result<StreamId, Error> {
        StreamId::parse(self.bytes(at), 0).ok_or_else(invalid_id)
    }

    pub(super) fn ids(&self, positions: Range<usize>) -> Result<Vec<StreamId>, Error> {
        positions.map(|at| self.id(at)).collect()
    }

    /// Parses an ID, `-` or `+`.
    pub(super) fn id_or_end(&self, at: usize, default_seq: u64) -> Result<StreamId, Error> {
        match self.bytes(at) {
            b"-" => Ok(StreamId::ZERO),
            b"+" => Ok(StreamId::MAX),
            text => StreamId::parse(text, default_seq).ok_or_else(invalid_id),
        }
    }

    /// Parses the lowest ID of a range. `(` excludes it.
    pub(super) fn first_id(&self, at: usize) -> Result<StreamId, Error> {
        match self.bytes(at).strip_prefix(b"(") {
            Some(text) => (StreamId::parse(text, 0).ok_or_else(invalid_id)?.next())
                .ok_or_else(|| err("invalid start ID for the interval")),
            None => self.id_or_end(at, 0),
        }
    }

    /// The same for the highest ID.
    pub(super) fn last_id(&self, at: usize) -> Result<StreamId, Error> {
        match self.bytes(at).strip_prefix(b"(") {
            Some(text) => (StreamId::parse(text, u64::MAX).ok_or_else(invalid_id)?.previous())
                .ok_or_else(|| err("invalid end ID for the interval")),
            None => self.id_or_end(at, u64::MAX),
        }
    }

    /// Parses an integer, and treats a negative one as 0.
    pub(super) fn count(&self, at: usize) -> Result<u64, Error> {
        Ok(self.integer(at)?.try_into().unwrap_or(0))
    }

    pub(super) fn references(&self, at: usize) -> Option<References> {
        let policies = [
            ("KEEPREF", References::Keep),
            ("DELREF", References::Delete),
            ("ACKED", References::Respect),
        ];
        let found = policies.into_iter().find(|(name, _)| self.is(at, name));
        found.map(|(_, references)| references)
    }

    fn timeout_ms(&self, at: usize) -> Result<u64, Error> {
        match parse_integer(self.bytes(at)) {
            None => Err(err("timeout is not an integer or out of range")),
            Some(..0) => Err(err("timeout is negative")),
            Some(TIMEOUT_MAX_MS..) => Err(err("timeout is out of range")),
            Some(ms) => Ok(ms.unsigned_abs()),
        }
    }
}
