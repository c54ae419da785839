//! The write commands in a script's entry.
//!
//! A short command takes about ten times its length once it is parsed, so a long list stays encoded, and each pass
//! decodes one command at a time. Only its start is parsed, which spares a typical script that repeated work.

use std::borrow::Cow;
use std::ops::Range;

use bytes::Bytes;

use crate::kv::apply::encoding::step::write_step;
use crate::kv::codec::Field;
use crate::kv::codec::fields::Reader;
use crate::kv::ops::Feature;
use crate::kv::ops::flags::{ADDS_NO_DATA, OpFlags};
use crate::kv::{Malformed, Mutation};

/// The most commands and list items that stay parsed. No result depends on it.
const PARSED_MAX_ITEMS: usize = 1024;

/// A single buffer would briefly take twice its memory each time that it grows.
const CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Default)]
pub(in crate::kv) struct Commands {
    parsed: Vec<Mutation>,
    parsed_items: usize,
    encoded: Option<Box<Encoded>>,
}

/// The commands after the parsed ones, and what the event loop needs to know without decoding them.
#[derive(Debug, Default)]
struct Encoded {
    /// A decoded list refers to its whole entry, whose length decides which long values are copied out of it.
    chunks: Vec<(Bytes, Range<usize>)>,
    /// The chunk that is being written.
    open: Vec<u8>,
    len: usize,
    bytes: usize,
    feature: Option<Feature>,
    /// The largest size hint.
    longest: usize,
    /// The flags that one of them has, and those that one of them lacks.
    flags: OpFlags,
    missing_flags: OpFlags,
    /// See [`Commands::carried_bytes`].
    carried_bytes: usize,
}

fn carried_bytes(write: &Mutation) -> usize {
    if write.has(ADDS_NO_DATA) {
        0
    } else {
        write.size_hint()
    }
}

impl Encoded {
    fn count(&mut self, write: &Mutation) {
        self.len += 1;
        self.longest = self.longest.max(write.size_hint());
        self.feature = self.feature.max(write.feature());
        self.flags |= write.flags();
        self.missing_flags |= !write.flags();
        self.carried_bytes += carried_bytes(write);
    }

    fn push(&mut self, write: &Mutation) {
        self.count(write);
        let bytes = write.size_hint();
        if self.open.capacity() - self.open.len() < bytes {
            self.close_chunk();
            self.open.reserve(bytes.max(CHUNK_BYTES));
        }
        write.encode(&mut self.open);
    }

    fn close_chunk(&mut self) {
        let mut chunk = std::mem::take(&mut self.open);
        chunk.shrink_to_fit();
        let range = 0..chunk.len();
        self.add_chunk(chunk.into(), range);
    }

    fn add_chunk(&mut self, input: Bytes, range: Range<usize>) {
        self.bytes += range.len();
        self.chunks.push((input, range));
    }
}

impl Commands {
    /// Appends a command. [`Commands::finish`] must follow the last one.
    pub(super) fn push(&mut self, write: Mutation) {
        match self.stays_parsed(&write) {
            true => self.parsed.push(write),
            false => self.encoded.get_or_insert_default().push(&write),
        }
    }

    pub(super) fn finish(mut self) -> Commands {
        if let Some(encoded) = &mut self.encoded {
            encoded.close_chunk();
        }
        self
    }

    #[inline]
    fn stays_parsed(&mut self, next: &Mutation) -> bool {
        self.parsed_items += 1 + next.items();
        self.parsed_items <= PARSED_MAX_ITEMS
    }

    /// Checks every command.
    pub(super) fn decode(reader: &mut Reader) -> Result<Commands, Malformed> {
        let (mut commands, mut start) = (Commands::default(), 0);
        reader.list(|reader| {
            if commands.encoded.is_none() {
                start = reader.offset();
            }
            let write = write_step(reader)?;
            match commands.stays_parsed(&write) {
                true => commands.parsed.push(write),
                false => commands.encoded.get_or_insert_default().count(&write),
            }
            Ok(())
        })?;
        if let Some(encoded) = &mut commands.encoded {
            encoded.add_chunk(reader.input().clone(), start..reader.offset());
        }
        Ok(commands)
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        (self.len() as u64).encode(out);
        self.parsed.iter().for_each(|write| write.encode(out));
        for (input, range) in self.chunks() {
            out.extend_from_slice(input.get(range.clone()).unwrap_or_default());
        }
    }

    fn chunks(&self) -> &[(Bytes, Range<usize>)] {
        self.encoded.as_ref().map_or(&[], |encoded| &encoded.chunks)
    }

    pub(in crate::kv) fn len(&self) -> usize {
        self.parsed.len() + self.encoded.as_ref().map_or(0, |encoded| encoded.len)
    }

    pub(super) fn size_hint(&self) -> usize {
        let encoded_bytes = self.encoded.as_ref().map_or(0, |encoded| encoded.bytes);
        self.parsed.iter().map(Mutation::size_hint).sum::<usize>() + encoded_bytes
    }

    /// The size hint of the longest command.
    pub(super) fn longest(&self) -> usize {
        let of_encoded = self.encoded.as_ref().map_or(0, |encoded| encoded.longest);
        self.parsed
            .iter()
            .map(Mutation::size_hint)
            .fold(of_encoded, usize::max)
    }

    pub(super) fn feature(&self) -> Option<Feature> {
        let of_encoded = self.encoded.as_ref().and_then(|encoded| encoded.feature);
        self.parsed
            .iter()
            .filter_map(Mutation::feature)
            .max()
            .max(of_encoded)
    }

    /// Whether one of them has this flag, which is a single bit.
    pub(in crate::kv) fn any_has(&self, flag: OpFlags) -> bool {
        debug_assert!(flag.is_power_of_two());
        self.parsed.iter().any(|write| write.has(flag))
            || self
                .encoded
                .as_ref()
                .is_some_and(|encoded| encoded.flags & flag != 0)
    }

    /// The size of those that may add data.
    pub(in crate::kv) fn carried_bytes(&self) -> usize {
        let encoded_bytes = self.encoded.as_ref().map_or(0, |encoded| encoded.carried_bytes);
        self.parsed.iter().map(carried_bytes).sum::<usize>() + encoded_bytes
    }

    /// Whether each of them has all of these flags.
    pub(in crate::kv) fn all_have(&self, flags: OpFlags) -> bool {
        self.parsed.iter().all(|write| write.has(flags))
            && self
                .encoded
                .as_ref()
                .is_none_or(|encoded| encoded.missing_flags & flags == 0)
    }

    /// The first commands, which are all unless there are many.
    pub(in crate::kv) fn parsed(&self) -> &[Mutation] {
        &self.parsed
    }

    /// Decodes the commands after [`Commands::parsed`].
    pub(in crate::kv) fn rest(&self) -> Rest<'_> {
        Rest {
            chunks: self.chunks(),
            reader: None,
        }
    }

    pub(in crate::kv) fn iter(&self) -> impl Iterator<Item = Cow<'_, Mutation>> {
        let parsed = self.parsed.iter().map(Cow::Borrowed);
        parsed.chain(self.rest().map(Cow::Owned))
    }
}

/// See [`Commands::rest`].
#[derive(Default)]
pub(in crate::kv) struct Rest<'a> {
    chunks: &'a [(Bytes, Range<usize>)],
    /// With the end of its chunk.
    reader: Option<(Reader, usize)>,
}

impl Rest<'_> {
    #[inline(never)]
    fn decode_next(&mut self) -> Option<Mutation> {
        loop {
            if let Some((reader, end)) = &mut self.reader
                && reader.offset() < *end
            {
                let write = write_step(reader);
                debug_assert!(write.is_ok(), "a command that was encoded or checked: {write:?}");
                return write.ok();
            }
            let ((input, range), later) = self.chunks.split_first()?;
            self.reader = Some((Reader::starting_at(input.clone(), range.start), range.end));
            self.chunks = later;
        }
    }
}

impl Iterator for Rest<'_> {
    type Item = Mutation;

    #[inline]
    fn next(&mut self) -> Option<Mutation> {
        if self.chunks.is_empty() && self.reader.is_none() {
            return None;
        }
        self.decode_next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::ops::flags::{CONFLICTS_WITH_IMPORT, RENAMES};

    #[test]
    fn a_list_of_any_length_has_the_same_encoding_and_keeps_few_commands_parsed() {
        let (long, wide) = ("v".repeat(2 * CHUNK_BYTES), " k".repeat(PARSED_MAX_ITEMS));
        for (first, count) in [("INCR n", 0), ("INCR n", 9000), (&*format!("DEL{wide}"), 1)] {
            let pushes = (0..count).map(|n| format!("RPUSH queue job:{n}"));
            let last = [
                format!("SET k {long}"),
                "RENAME k l".into(),
                "XADD s 1 f v".into(),
            ];
            let lines = [first.to_owned()].into_iter().chain(pushes).chain(last);
            let writes: Vec<_> = lines.map(|line| Mutation::parse(&line)).collect();
            let (mut built, mut expected) = (Commands::default(), Vec::new());
            (writes.len() as u64).encode(&mut expected);
            for write in &writes {
                built.push(write.clone());
                write.encode(&mut expected);
            }
            let decoded = Commands::decode(&mut Reader::new(expected.clone().into())).unwrap();
            for commands in [built.finish(), decoded] {
                let mut encoded = Vec::new();
                commands.encode(&mut encoded);
                assert!(encoded == expected && commands.size_hint() + 8 >= encoded.len());
                assert!(commands.iter().map(Cow::into_owned).eq(writes.iter().cloned()));
                assert_eq!(commands.parsed().len() == writes.len(), count == 0);
                assert!(commands.parsed().len() <= PARSED_MAX_ITEMS);
                assert_eq!(
                    commands.feature(),
                    writes.iter().filter_map(Mutation::feature).max()
                );
                assert!(commands.any_has(RENAMES) && !commands.any_has(CONFLICTS_WITH_IMPORT));
                assert!(commands.all_have(0) && !commands.all_have(ADDS_NO_DATA));
                let adding = writes.iter().filter(|write| !write.has(ADDS_NO_DATA));
                assert_eq!(
                    commands.carried_bytes(),
                    adding.map(Mutation::size_hint).sum::<usize>()
                );
            }
            expected.pop();
            assert!(Commands::decode(&mut Reader::new(expected.into())).is_err());
        }
    }
}
