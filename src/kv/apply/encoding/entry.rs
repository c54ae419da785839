//! Encodes log entries of any feature level. The first byte selects the layout.
//!
//! ```text
//! 1 │ time │ write           a write, see `write`
//! 2 │ time │ tag │ fields    a control entry
//! 3 │ time │ origin │ write  a forwarded write; the origin is the sender (8 bytes) and a position
//! 4 │ time │ note │ write    a write of a proxy's client; the `note` is a byte string
//! ```

use bytes::Bytes;

use super::{ENTRY_VERSION, EntryEncoder, note, write};
use crate::kv::codec::fields::{Malformed, Reader, put_bytes, put_number, put_signed};
use crate::kv::codec::put_tag_and_number;
use crate::kv::{Confirmation, Control, ExecutionBudget, FeatureLevel, LogEntry, Write};

const CONTROL_ENTRY: u8 = 2;
const TAGGED_ENTRY: u8 = 3;
/// Since feature level 8.
const NOTED_ENTRY: u8 = 4;

const RAISE_LEVEL: u8 = 1;
const SET_CLOCK_OFFSET: u8 = 2;
const EXTEND_LEASES: u8 = 3;
/// Since feature level 7.
const SET_READ_LEASE: u8 = 4;
/// Since feature level 9.
const GAP: u8 = 5;

/// Lets the node that forwarded a write recognize its entry. It has no effect on the state. Needs feature level 2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OriginTag {
    /// Identifies the forwarding process.
    pub(crate) sender: u64,
    /// The number of writes that the process accepted before this one.
    pub(crate) position: u64,
}

impl OriginTag {
    /// Returns an entry's tag. Reads only the first byte of an entry that has none.
    #[inline]
    pub(crate) fn of(entry: &Bytes) -> Option<OriginTag> {
        if entry.first() != Some(&TAGGED_ENTRY) {
            return None;
        }
        tagged_header(&mut Reader::new(entry.clone()))
            .ok()
            .map(|(_, tag)| tag)
    }
}

fn tagged_header(reader: &mut Reader) -> Result<(u64, OriginTag), Malformed> {
    reader.version(TAGGED_ENTRY)?;
    let time_ms = reader.number()?;
    let (sender, position) = (u64::from_le_bytes(reader.array()?), reader.number()?);
    Ok((time_ms, OriginTag { sender, position }))
}

fn noted_header(reader: &mut Reader) -> Result<(u64, Bytes), Malformed> {
    reader.version(NOTED_ENTRY)?;
    Ok((reader.number()?, reader.bytes()?))
}

/// Reads what precedes a write, and returns the time.
#[inline]
fn write_header(reader: &mut Reader) -> Result<u64, Malformed> {
    match reader.peek(0) {
        Some(TAGGED_ENTRY) => Ok(tagged_header(reader)?.0),
        Some(NOTED_ENTRY) => Ok(noted_header(reader)?.0),
        _ => {
            reader.version(ENTRY_VERSION)?;
            reader.number()
        }
    }
}

impl LogEntry {
    /// Returns the time and content of an entry. Keys and values are slices of the input.
    ///
    /// # Errors
    /// If the entry is corrupt or needs a feature level above [`FeatureLevel::LATEST`]. A node must stop at such an
    /// entry, because skipping it would make its state diverge.
    #[inline]
    pub fn decode(input: Bytes) -> Result<(u64, LogEntry), Malformed> {
        match input.first() {
            Some(&CONTROL_ENTRY) => {
                control_entry(input).map(|(time_ms, control)| (time_ms, LogEntry::Control(control)))
            }
            _ => {
                let mut reader = Reader::new(input);
                let time_ms = write_header(&mut reader)?;
                let write = write::write(&mut reader)?;
                reader.end()?;
                Ok((time_ms, LogEntry::Write(write)))
            }
        }
    }

    /// The user that a valid entry with a write names. Reads only the start of the entry.
    pub(crate) fn user_of(entry: &Bytes) -> Option<String> {
        let mut reader = Reader::new(entry.clone());
        write_header(&mut reader).ok()?;
        write::user(&mut reader).ok()?.name().map(String::from)
    }

    /// The time and the note of an entry that has one. Reads only the first byte of any other.
    #[inline]
    pub(crate) fn note_of(entry: &Bytes) -> Option<(u64, Bytes)> {
        entry.first().filter(|layout| **layout == NOTED_ENTRY)?;
        noted_header(&mut Reader::new(entry.clone())).ok()
    }

    /// The inverse of [`LogEntry::decode`], except that it omits which node or proxy a write came from.
    pub fn encode(&self, time_ms: u64) -> Bytes {
        match self {
            LogEntry::Write(write) => EntryEncoder::default().encode_write(time_ms, write),
            LogEntry::Control(control) => EntryEncoder::default().encode_control(time_ms, control),
        }
    }
}

impl EntryEncoder {
    /// Encodes a write with the leader's time.
    pub(crate) fn encode_write(&mut self, time_ms: u64, write: &Write) -> Bytes {
        self.encode_proposal(time_ms, None, write, write.execution)
    }

    /// Also adds the tag of a forwarded write, and the budget of a transaction.
    #[inline]
    pub(crate) fn encode_proposal(
        &mut self,
        time_ms: u64,
        tag: Option<OriginTag>,
        write: &Write,
        execution: Option<ExecutionBudget>,
    ) -> Bytes {
        self.out.clear();
        if let Some(tag) = tag {
            put_tag_and_number(&mut self.out, TAGGED_ENTRY, time_ms);
            self.out.extend(tag.sender.to_le_bytes());
            put_number(&mut self.out, tag.position);
        } else if let Some(note) = write.note() {
            put_tag_and_number(&mut self.out, NOTED_ENTRY, time_ms);
            put_bytes(&mut self.out, &note.encoded);
        } else {
            put_tag_and_number(&mut self.out, ENTRY_VERSION, time_ms);
        }
        write.encode_with(execution, &mut self.out);
        self.finish()
    }

    /// Encodes an entry that has only a note, which releases the records of these clients.
    pub(crate) fn encode_release(&mut self, time_ms: u64, clients: &[(u128, u64)]) -> Bytes {
        self.out.clear();
        put_tag_and_number(&mut self.out, NOTED_ENTRY, time_ms);
        put_bytes(&mut self.out, &note::encode_release(clients));
        Write::new(Confirmation::default().into(), None).encode_with(None, &mut self.out);
        self.finish()
    }

    /// Encodes a control entry with the leader's time.
    pub fn encode_control(&mut self, time_ms: u64, control: &Control) -> Bytes {
        let out = &mut self.out;
        out.clear();
        put_tag_and_number(out, CONTROL_ENTRY, time_ms);
        match *control {
            Control::RaiseLevel(level) => put_tag_and_number(out, RAISE_LEVEL, level.0.into()),
            Control::SetClockOffset(offset_ms) => {
                out.push(SET_CLOCK_OFFSET);
                put_signed(out, offset_ms);
            }
            Control::ExtendLeases { outage_ms, grace_ms } => {
                put_tag_and_number(out, EXTEND_LEASES, outage_ms);
                put_number(out, grace_ms);
            }
            Control::SetReadLease { hold_ms } => put_tag_and_number(out, SET_READ_LEASE, hold_ms),
            Control::Gap => out.push(GAP),
        }
        self.finish()
    }
}

/// Returns the content of a valid control entry. Reads only the first byte of other entries.
#[inline]
pub fn decode_control(entry: &Bytes) -> Option<Control> {
    if entry.first() != Some(&CONTROL_ENTRY) {
        return None;
    }
    control_entry(entry.clone()).ok().map(|(_, control)| control)
}

/// Returns the time of an entry of any kind without decoding the rest.
pub fn decode_time(entry: &Bytes) -> Option<u64> {
    let mut reader = Reader::new(entry.clone());
    reader.byte().and_then(|_| reader.number()).ok()
}

fn control_entry(input: Bytes) -> Result<(u64, Control), Malformed> {
    let mut reader = Reader::new(input);
    reader.version(CONTROL_ENTRY)?;
    let time_ms = reader.number()?;
    let control = match reader.byte()? {
        RAISE_LEVEL => Control::RaiseLevel(level(&mut reader)?),
        SET_CLOCK_OFFSET => Control::SetClockOffset(reader.signed()?),
        EXTEND_LEASES => Control::ExtendLeases {
            outage_ms: reader.number()?,
            grace_ms: reader.number()?,
        },
        SET_READ_LEASE => Control::SetReadLease {
            hold_ms: reader.number()?,
        },
        GAP => Control::Gap,
        _ => return Err(reader.malformed("unknown control entry")),
    };
    reader.end()?;
    Ok((time_ms, control))
}

/// Reads a feature level that this release supports.
pub(in crate::kv) fn level(reader: &mut Reader) -> Result<FeatureLevel, Malformed> {
    match u32::try_from(reader.number()?).map(FeatureLevel) {
        Ok(FeatureLevel(0)) => Err(reader.malformed("feature level 0 does not exist")),
        Ok(level) if level <= FeatureLevel::LATEST => Ok(level),
        _ => {
            Err(reader.malformed("its feature level is higher than this release supports; upgrade raftline"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, encode_entry};

    /// These bytes are stored in logs and must never change.
    #[test]
    fn golden() {
        let extend = Control::ExtendLeases {
            outage_ms: 300,
            grace_ms: 5,
        };
        for (control, bytes) in [
            (Control::RaiseLevel(FeatureLevel::V2), &b"\x02\x07\x01\x02"[..]),
            (Control::SetClockOffset(-2), b"\x02\x07\x02\x03"),
            (Control::Gap, b"\x02\x07\x05"),
            (Control::SetReadLease { hold_ms: 125 }, b"\x02\x07\x04\x7d"),
            (extend, b"\x02\x07\x03\xac\x02\x05"),
        ] {
            let entry = LogEntry::Control(control).encode(7);
            assert_eq!(entry, bytes);
            assert_eq!(
                (decode_time(&entry), decode_control(&entry)),
                (Some(7), Some(control))
            );
            assert!((0..entry.len()).all(|length| LogEntry::decode(entry.slice(..length)).is_err()));
            assert!(Write::decode(entry.clone()).is_err());
            assert_eq!(LogEntry::decode(entry), Ok((7, LogEntry::Control(control))));
        }
        assert_eq!(decode_control(&encode_entry(7, &Command::FlushAll)), None);
    }

    /// These bytes are stored in logs and must never change.
    #[test]
    fn golden_with_origin() {
        let (sender, position) = (0x0102, 300);
        let (tag, write) = (
            OriginTag { sender, position },
            Command::RenewLease { id: 9 }.into(),
        );
        let entry = EntryEncoder::default().encode_proposal(7, Some(tag), &write, None);
        assert_eq!(entry, &b"\x03\x07\x02\x01\0\0\0\0\0\0\xac\x02\x01\x29\x09"[..]);
        assert_eq!((decode_time(&entry), OriginTag::of(&entry)), (Some(7), Some(tag)));
        assert!((0..entry.len()).all(|length| LogEntry::decode(entry.slice(..length)).is_err()));
        assert_eq!(LogEntry::decode(entry), Ok((7, LogEntry::Write(write))));
    }

    #[test]
    fn an_unsupported_level_asks_for_an_upgrade() {
        let raise = Control::RaiseLevel(FeatureLevel(FeatureLevel::LATEST.0 + 1));
        let error = LogEntry::decode(LogEntry::Control(raise).encode(7)).unwrap_err();
        assert!(error.reason.ends_with("upgrade raftline"), "{error}");
    }
}
